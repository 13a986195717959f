//! `--mixed`: the files of a migration tool, and dumps.

use std::process::Command;

use serde_json::json;

use crate::common::dotfill;
use crate::database::{Database, UNIQUE};
use crate::server::binaries;

#[test]
fn other_statements_are_listed_and_never_run() {
    let mut scene = Database::new(UNIQUE);
    scene.sql_file(
        "-- +goose Up
         ALTER TABLE users ADD COLUMN code text, ADD CONSTRAINT positive CHECK (id > 0);
         DELETE FROM users WHERE email <> 'secret'::text;
         CREATE INDEX users_email ON users (email);
         -- +goose Down
         DROP INDEX users_email;",
    );
    scene.ensure(&[]).expect(2).expect_words(&["m.sql:2: ", "--mixed"]);
    let output = scene.ensure(&["--mixed"]).expect_complete();
    let left = json!([
        { "line": 2, "statement": "ALTER TABLE users ADD COLUMN code text" },
        { "line": 3, "statement": "DELETE FROM users WHERE email <> .." },
    ]);
    assert_eq!(output.json["left"], left);
    assert_eq!(output.json["down"], json!([{ "line": 6, "statement": "DROP INDEX users_email" }]));
    assert_eq!(output.json["constraints"][0]["how"], "built");
    assert_eq!(scene.sql.cell("SELECT count(*) FROM users"), "2000");
    assert!(scene.sql.try_run("SELECT code FROM users").is_err());
    let status = dotfill(&["status", &scene.file, "--url", &scene.url, "--mixed"]).expect(0);
    assert!(status.stdout.contains("line 3: left to your migration tool: DELETE"));
    assert!(status.stdout.contains("line 6: down section, left out: DROP INDEX users_email"));

    scene.sql_file("UPDATE users SET gone = NULL");
    assert_eq!(scene.ensure(&["--mixed"]).expect_complete().json["indexes"], json!([]));
    scene.sql_file("CREATE INDEX i ON users (gone);\nDROP INDEX i");
    scene.ensure(&["--mixed"]).expect(2).expect_words(&["m.sql:2: ", "could remove"]);
    assert_eq!(scene.sql.cell("SELECT to_regclass('i')"), "NULL");
}

#[test]
fn an_index_that_is_not_checked_is_not_called_verified() {
    let mut scene = Database::new(UNIQUE);
    scene.sql_file("DO $$ BEGIN CREATE INDEX IF NOT EXISTS by_day ON users (gone); END $$");
    let said = dotfill(&["ensure", &scene.file, "--url", &scene.url, "--mixed"]).expect(0).stdout;
    assert!(said.contains("not checked: index by_day") && !said.contains("verified"), "{said}");
    assert_eq!(scene.ensure(&["--mixed"]).json["left"][0]["unchecked"], json!(["index by_day"]));
}

#[test]
fn names_are_cut_as_the_server_cuts_them() {
    let mut scene = Database::new(UNIQUE);
    let (long, wide) = ("n".repeat(70), "\u{e9}".repeat(40));
    let index = format!("CREATE INDEX IF NOT EXISTS \"{wide}\" ON t{long} (c{long});");
    let file = format!(
        "CREATE TABLE t{long} (c{long} int); {index}
         ALTER TABLE t{long} ADD CONSTRAINT k{long} FOREIGN KEY (c{long}) REFERENCES users,
           ADD CONSTRAINT small CHECK (c{long} < {});",
        "9".repeat(70)
    );
    scene.sql.run(&file);
    scene.sql_file(&file);
    let json = scene.ensure(&["--mixed"]).expect_complete().json;
    assert_eq!(json["indexes"][0]["index"], "\u{e9}".repeat(31));
    for one in [&json["indexes"][0], &json["constraints"][0], &json["constraints"][1]] {
        assert_eq!(one["how"], "found", "{json}");
    }
    scene.sql_file(&format!("{index}\n{}", index.replace("\" ON", "2\" ON")));
    scene.ensure(&[]).expect(2).expect_words(&["m.sql:2: ", "also created"]);
    scene.sql_file(&format!("{index}\nDROP INDEX \"{}\"", "\u{e9}".repeat(31)));
    scene.ensure(&["--mixed"]).expect(2).expect_words(&["could remove"]);
}

#[test]
fn the_settings_of_the_file_decide_what_it_means() {
    let mut scene = Database::new(UNIQUE);
    scene.sql.run("CREATE SCHEMA shop; CREATE TABLE shop.users (at timestamptz)");
    scene.sql_file(
        "SELECT set_config('search_path', 'shop', false); BEGIN; SET LOCAL search_path = public; COMMIT;
         SET TIME ZONE -3; CREATE INDEX i ON users (at) WHERE at > '2020-01-01'; RESET ALL",
    );
    scene.ensure(&["--mixed"]).expect_complete();
    let found = scene.sql.cell("SET TIME ZONE 0; SELECT pg_get_indexdef('shop.i'::regclass)");
    assert!(found.contains("2020-01-01 03:00:00+00"), "{found}");
}

#[test]
fn a_dump_is_found_where_it_was_made_and_built_once_elsewhere() {
    let mut scene = Database::new(UNIQUE);
    let objects =
        "CREATE INDEX a_whole ON events (k); CREATE UNIQUE INDEX z_whole ON events (k, id);
      ALTER TABLE events ADD CONSTRAINT owned FOREIGN KEY (id) REFERENCES users;
      CREATE INDEX lines ON users (id) WHERE email <> E'\\r\\n'; COMMENT ON INDEX lines IS 'x'";
    scene.sql.run(&format!(
        "CREATE TABLE events (id int, k int) PARTITION BY LIST (k);
         CREATE TABLE one PARTITION OF events FOR VALUES IN (1);
         CREATE TABLE mid PARTITION OF events DEFAULT PARTITION BY LIST (k);
         CREATE TABLE rest PARTITION OF mid DEFAULT; {objects}"
    ));
    let mut pg_dump = Command::new(binaries().join("pg_dump"));
    let dump = pg_dump.args([&scene.url, "--section=post-data"]).output().unwrap();
    assert!(dump.status.success(), "{dump:?}");
    scene.sql_file(str::from_utf8(&dump.stdout).unwrap());
    let list = "SELECT pg_get_indexdef(indexrelid), indisvalid,
        (SELECT inhparent::regclass FROM pg_inherits WHERE inhrelid = indexrelid)
      FROM pg_index WHERE indexrelid >= 16384 AND indrelid::regclass::text !~ 'toast' ORDER BY 1";
    let before = scene.sql.run(list);
    for how in ["found", "built"] {
        let output = scene.ensure(&["--mixed"]).expect_complete();
        let indexes = output.json["indexes"].as_array().unwrap();
        assert!(indexes.len() == 9 && indexes.iter().all(|one| one["how"] == how), "{indexes:?}");
        assert_eq!(output.json["constraints"][0]["how"], how);
        assert_eq!(scene.sql.run(list), before);
        scene
            .sql
            .run("DROP INDEX a_whole, z_whole, lines; ALTER TABLE events DROP CONSTRAINT owned");
    }
}

#[test]
fn named_parts_come_first_also_if_their_tables_are_to_come() {
    let mut scene = Database::new(UNIQUE);
    scene.sql_file("CREATE INDEX whole ON ONLY events (k); CREATE INDEX part ON one (k)");
    let mut caller = scene.start(&["--timeout", "1m"]);
    caller.wait_for("waiting until it is created");
    scene.sql.run(
        "CREATE TABLE events (k int) PARTITION BY LIST (k); CREATE TABLE one PARTITION OF events DEFAULT",
    );
    caller.end().expect_complete();
    assert_eq!(
        scene.sql.run("SELECT indexname FROM pg_indexes WHERE tablename = 'one'"),
        [["part"]]
    );
}

#[test]
fn an_invalid_index_fails_a_step_that_may_have_skipped_it() {
    let mut scene = Database::new(UNIQUE);
    scene.sql.run("CREATE TABLE notes AS SELECT 1 AS n FROM generate_series(1, 2)");
    assert!(scene.sql.try_run("CREATE UNIQUE INDEX CONCURRENTLY by_n ON notes (n)").is_err());
    for (file, code) in [
        ("DO $$ BEGIN CREATE UNIQUE INDEX IF NOT EXISTS by_n ON notes (n); END $$", 1),
        ("CREATE INDEX CONCURRENTLY ON public.notes (n)", 1),
        ("ALTER TABLE notes ADD UNIQUE (n)", 1),
        ("SELECT create_missing_indexes()", 1),
        ("DO $$ BEGIN CREATE INDEX IF NOT EXISTS by_day ON users (gone); END $$", 0),
        ("UPDATE notes SET n = 1", 0),
    ] {
        scene.sql_file(file);
        let output = scene.ensure(&["--mixed"]).expect(code);
        if code != 0 {
            output.expect_words(&["public.by_n is INVALID", "REINDEX"]);
            dotfill(&["status", &scene.file, "--url", &scene.url, "--mixed"]).expect(4);
        }
    }
}

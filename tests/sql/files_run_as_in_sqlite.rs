//! A file that `sqlite3` runs on an idle database runs here too: pragmas, temporary tables, dumps, old spellings.

use std::time::Duration;

use crate::sql_file::{HUNDRED, SqlFile, contents, contents_without_way_back};

const FAMILY: &str = "CREATE TABLE p (id INTEGER PRIMARY KEY, name TEXT UNIQUE, more);
    INSERT INTO p (name) VALUES ('rex'), ('Bo'), ('mia');
    CREATE TABLE c (p REFERENCES p DEFERRABLE INITIALLY DEFERRED, n); INSERT INTO c VALUES (1, 1), (2, 2);";

fn scene(sql: &str) -> SqlFile {
    let mut scene = SqlFile::new(&format!("{HUNDRED} {FAMILY}"), sql);
    // A busy machine must not decide the result.
    scene.options.sql.max_lock = Some(Duration::from_mins(1));
    scene
}

#[test]
#[ignore = "slow"]
fn the_result_is_sqlites_and_can_be_rolled_back() {
    for sql in [
        "CREATE TEMP TABLE x AS SELECT id, n * 2 AS d FROM t; CREATE INDEX x_id ON x (id); DELETE FROM x WHERE d > 50;
         UPDATE t SET n = (SELECT d FROM x WHERE x.id = t.id)",
        "CREATE TABLE temp.x (a); CREATE TEMP VIEW v AS SELECT a + 1 AS b FROM x; INSERT INTO x VALUES (1), (5);
         ALTER TABLE x ADD z; DELETE FROM t WHERE n IN (SELECT b FROM v); DROP VIEW v; DROP TABLE x",
        "CREATE TEMP TRIGGER g BEFORE DELETE ON t WHEN old.n % 2 BEGIN SELECT RAISE(IGNORE); END; DELETE FROM t",
        "UPDATE t SET n = (SELECT sum(n) FROM t AS o WHERE o.id <= t.id) WHERE n < 20",
        "BEGIN; UPDATE c SET p = p + 10; UPDATE p SET id = id + 10; COMMIT",
        "PRAGMA case_sensitive_like = ON; UPDATE p SET more = name LIKE 'b%'",
        "CREATE TABLE k (a CHECK (a > 50)); PRAGMA ignore_check_constraints = 1; INSERT INTO k SELECT n FROM t;
         UPDATE p SET more = (SELECT count(*) FROM k); DROP TABLE k",
        "PRAGMA cache_size = -2000; PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL; PRAGMA table_info(t); PRAGMA nonsense = 1;
         UPDATE t SET n = 1; ANALYZE; REINDEX; PRAGMA optimize; PRAGMA integrity_check; PRAGMA wal_checkpoint(TRUNCATE)",
        "CREATE TABLE b (id INTEGER PRIMARY KEY, name); INSERT INTO b (name) SELECT name FROM p",
        "CREATE TABLE b (id INTEGER PRIMARY KEY, name); INSERT INTO b SELECT NULL, name FROM p WHERE name > 'A'",
        "CREATE TABLE b (k PRIMARY KEY, name); INSERT OR IGNORE INTO b SELECT 1, name FROM p",
    ] {
        let plain = scene(sql);
        let (before, expected) = (contents(&plain.db), plain.in_one_go().expect(sql));
        plain.run();
        assert_eq!(contents(&plain.db), expected, "{sql}");

        let mut open = scene(sql);
        open.options.sql.reversible = true;
        open.run();
        assert_eq!(contents_without_way_back(&open.db), expected, "{sql}");
        open.rollback();
        assert_eq!(contents(&open.db), before, "{sql}");
    }
}

#[test]
fn a_file_without_an_online_way_has_sqlites_result_and_cannot_be_reversible() {
    for (sql, reason) in [
        (
            "CREATE TEMP TABLE p (a); INSERT INTO p VALUES (7); INSERT INTO main.t (n) SELECT a FROM p; DROP TABLE p;
             UPDATE p SET more = 1",
            "a temporary object has the same name as the ordinary \"p\"",
        ),
        (
            "INSERT INTO p (name) VALUES ('a'); UPDATE t SET n = 0 WHERE n < 9; CREATE TABLE k (a);
             INSERT INTO c VALUES (last_insert_rowid(), changes()); INSERT INTO k VALUES (last_insert_rowid())",
            "it depends on the order of all writes",
        ),
    ] {
        let mut scene = scene(sql);
        let (before, expected) = (contents(&scene.db), scene.in_one_go().expect(sql));
        scene.options.sql.reversible = true;
        scene.fails(&["cannot be reversible", reason]);
        assert_eq!(contents(&scene.db), before, "{sql}");
        scene.options.sql.reversible = false;
        scene.run();
        assert_eq!(contents(&scene.db), expected, "{sql}");
    }
}

#[test]
fn the_last_rowid_changes_within_a_statement() {
    let scene = scene(
        "INSERT INTO p (name) VALUES ('a'); INSERT INTO t (n) VALUES (last_insert_rowid()), (last_insert_rowid())",
    );
    scene.run();
    assert_eq!(scene.read("SELECT n FROM t WHERE id > 1000"), "4,1001");
}

#[test]
fn a_limit_on_a_delete_works_in_one_transaction() {
    let scene =
        scene("CREATE TEMP TABLE x (a); DELETE FROM t WHERE n > 1 ORDER BY n DESC LIMIT 97");
    scene.run();
    assert_eq!(scene.read("SELECT n FROM t"), "1,2,3");
}

#[test]
fn recursive_triggers_fire_in_place() {
    let mut scene = scene("PRAGMA recursive_triggers = ON; UPDATE c SET n = 10");
    scene.write("CREATE TRIGGER g AFTER UPDATE ON c WHEN new.n < 20 BEGIN UPDATE c SET n = n + 1 WHERE p = new.p; END");
    scene.options.sql.in_place = true;
    scene.run();
    assert_eq!(scene.read("SELECT n FROM c"), "20,20");
}

#[test]
fn the_header_is_set_and_rolled_back() {
    let mut scene =
        scene("UPDATE t SET n = 0; PRAGMA user_version = 7; PRAGMA main.application_id(-3)");
    let header = "SELECT user_version || ' ' || application_id FROM pragma_user_version, pragma_application_id";
    scene.options.sql.reversible = true;
    scene.run();
    assert_eq!(scene.read(header), "7 -3");
    scene.rollback();
    assert_eq!(scene.read(header), "0 0");
}

#[test]
fn a_dump_with_statistics_and_a_virtual_table_loads() {
    let source = SqlFile::new(
        "CREATE TABLE u (id INTEGER PRIMARY KEY AUTOINCREMENT, s); CREATE INDEX i ON u (s); INSERT INTO u VALUES (4, 'x');
         CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES ('some words'); ANALYZE",
        "",
    );
    let dump = std::process::Command::new("sqlite3")
        .arg(&source.db)
        .arg(".dump")
        .output()
        .expect("sqlite3");
    let scene = scene(&String::from_utf8(dump.stdout).expect("text"));
    scene.run();
    assert_eq!(scene.read("SELECT a FROM f('words')"), "some words");
    assert_eq!(scene.read("SELECT stat FROM sqlite_stat1 WHERE idx = 'i'"), "1 1");
    assert_eq!(scene.read("SELECT seq FROM sqlite_sequence"), "4");
    assert_eq!(scene.read("PRAGMA integrity_check"), "ok");
}

#[test]
fn an_edit_of_the_schema_must_leave_it_readable() {
    let edit = |sql: &str| {
        format!(
            "PRAGMA writable_schema = 1;\nUPDATE sqlite_master SET sql = {sql} WHERE name = 't'"
        )
    };
    let scene = scene(&edit("'CREATE TABLE t ('"));
    scene.fails(&["m.sql:2", "malformed"]);
    scene.edit(&edit("replace(sql, 'note TEXT', 'note TEXT DEFAULT ''new''')"));
    let application = crate::sql_file::connect(&scene.db);
    application.execute_batch("SELECT 1 FROM t LIMIT 0").expect("the old schema");
    scene.run();
    application.execute_batch("INSERT INTO t (id) VALUES (1)").expect("a row");
    assert_eq!(scene.read("SELECT note FROM t WHERE id = 1"), "new");
}

#[test]
fn a_failure_in_one_transaction_changes_nothing() {
    for (sql, words) in [
        ("CREATE TEMP TABLE x (a); UPDATE t SET n = 0;\nUPDATE p SET name = 'same'", "UNIQUE"),
        ("UPDATE c SET p = p + 10;\nUPDATE p SET id = id + 20", "FOREIGN KEY"),
    ] {
        let mut scene = scene(sql);
        scene.options.tuning.batch_rows_max = 1000;
        let before = contents(&scene.db);
        scene.fails(&["m.sql:", words]);
        // A cut-over keeps its triggers, so that it can continue.
        let mut after = contents(&scene.db);
        after.retain(|name, _| !name.contains("_dotfill"));
        assert_eq!(after, before, "{sql}");
    }
}

#[test]
fn double_quoted_text_needs_its_flag() {
    let sql = "UPDATE t SET note = \"it's\" || \"n\" WHERE \"n\" IN (SELECT \"n\" FROM c WHERE \"x\" = 'x');
               INSERT INTO p (\"name\") VALUES (\"a\"), (\"id\")";
    for views in ["", "CREATE VIEW v AS SELECT \"text\" AS a"] {
        let mut scene = scene(sql);
        scene.write(views);
        let expected = scene.in_one_go().expect(sql);
        scene.fails(&["no such column"]);
        scene.options.sql.double_quoted_text = true;
        scene.run();
        assert_eq!(contents(&scene.db), expected);
    }
}

#[test]
fn foreign_keys_stay_off_when_the_file_continues() {
    let mut scene = scene("DELETE FROM t");
    scene
        .write("CREATE TABLE k (t REFERENCES t ON DELETE CASCADE); INSERT INTO k SELECT id FROM t");
    scene.options.sql.foreign_keys = Some(false);
    scene.run_part(50.0);
    scene.options.sql.foreign_keys = None;
    scene.run();
    assert_eq!(scene.read("SELECT count(*) FROM t UNION ALL SELECT count(*) FROM k"), "0,100");
}

#[test]
fn a_table_to_which_no_row_refers_can_be_dropped() {
    let mut scene = scene("DROP TABLE p");
    scene.fails(&["m.sql:1", "--foreign-keys=off"]);
    scene.options.sql.foreign_keys = Some(false);
    scene.run();
    assert_eq!(scene.read("SELECT count(*) FROM c"), "2");
    self::scene("DELETE FROM c; DROP TABLE p").run();
}

#[test]
fn an_insert_without_rows_starts_the_counter() {
    let scene = scene(
        "CREATE TABLE r (id INTEGER PRIMARY KEY AUTOINCREMENT, n); INSERT INTO r (n) SELECT n FROM t WHERE n < 0;
         UPDATE sqlite_sequence SET seq = 500 WHERE name = 'r'",
    );
    scene.run();
    assert_eq!(scene.read("INSERT INTO r (n) VALUES (1) RETURNING id"), "501");
}

#[test]
fn free_pages_are_given_back() {
    let fill = "INSERT INTO t (note) VALUES (zeroblob(2000000))";
    let mut scene = scene("PRAGMA auto_vacuum = INCREMENTAL;\nVACUUM");
    scene.options.sql.max_lock = Some(Duration::ZERO);
    scene.fails(&["m.sql:2", "--max-lock="]);
    scene.options.sql.max_lock = Some(Duration::from_mins(1));
    scene.run();
    assert_eq!(scene.read("PRAGMA auto_vacuum"), "2");
    scene.write(&format!("{fill}; DELETE FROM t WHERE n IS NULL"));
    scene.file.set_file_name("later.sql");
    scene.edit("PRAGMA incremental_vacuum");
    scene.run();
    // Closing the file then frees the pages of its own tables.
    assert_eq!(scene.read("SELECT freelist_count < 40 FROM pragma_freelist_count"), "1");
}

#[test]
fn secure_delete_also_covers_the_undo_log() {
    let mut scene = scene("PRAGMA secure_delete = ON; DELETE FROM t");
    scene.write("PRAGMA secure_delete = ON; UPDATE t SET note = 'SECRET-' || hex(randomblob(20))");
    scene.options.close = true;
    scene.run();
    let bytes = std::fs::read(&scene.db).expect("the file");
    assert!(!bytes.windows(7).any(|window| window == b"SECRET-"));
}

/// With `auto_vacuum`, the root of each new table takes the place of a page of the application's.
#[test]
fn secure_delete_also_covers_the_pages_that_auto_vacuum_moves() {
    let scene = scene("PRAGMA secure_delete = ON; ALTER TABLE t DROP COLUMN note");
    scene.write(
        "PRAGMA secure_delete = ON; UPDATE t SET note = 'SECRET-' || hex(zeroblob(400));
         PRAGMA auto_vacuum = FULL; VACUUM",
    );
    scene.run();
    let bytes = std::fs::read(&scene.db).expect("the file");
    assert!(!bytes.windows(7).any(|window| window == b"SECRET-"));
}

#[test]
fn a_locked_file_that_takes_too_long_is_rolled_back() {
    let mut scene = scene(
        "PRAGMA writable_schema = 1; UPDATE sqlite_schema SET sql = sql WHERE name = 't'; UPDATE t SET n = 0;
         WITH RECURSIVE endless(x) AS (SELECT 1 UNION ALL SELECT x FROM endless) SELECT count(*) FROM endless",
    );
    let before = contents(&scene.db);
    scene.options.sql.max_lock = Some(Duration::from_millis(50));
    scene.fails(&["--max-lock"]);
    assert_eq!(contents(&scene.db), before);
}

#[test]
fn a_tokenizer_of_the_application_stops_only_what_needs_it() {
    let scene = scene("UPDATE t SET n = 0;\nINSERT INTO c VALUES (3, 3)");
    scene.write(
        "CREATE VIRTUAL TABLE f USING fts5(a, tokenize = 'ascii');
         CREATE TRIGGER g AFTER INSERT ON c BEGIN INSERT INTO f VALUES (new.n); END;
         PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = replace(sql, 'ascii', 'own') WHERE name = 'f'",
    );
    scene.fails(&["m.sql:2", "tokenizer"]);
    scene.edit("ALTER TABLE t RENAME TO u");
    scene.run();
    assert_eq!(scene.read("SELECT count(*) FROM u"), "100");
}

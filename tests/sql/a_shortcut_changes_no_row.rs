//! Slices leave out columns and triggers, and draw their own random values. The result is that of the file in one go all the
//! same, on both sides of each condition.

use crate::a_file_cuts_over::prepare;
use crate::sql_file::{SqlFile, assert_same, contents};

const NUMBERS: &str = "CREATE TEMP TABLE numbers AS WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 2100) SELECT i FROM c";
const TABLE: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, n INT, note TEXT, gone INT);
    INSERT INTO t SELECT i, i % 20, 'w' || i, NULL FROM numbers WHERE i <= 200";

fn scene(schema: &str, sql: &str) -> SqlFile {
    let mut scene = SqlFile::new(&format!("{NUMBERS}; {schema}"), sql);
    (scene.options.sql.atomic, scene.options.tuning.batch_rows_max) = (true, 60);
    scene
}

/// Runs the file, compares the result with that in one go, and returns the way.
#[track_caller]
fn way(scene: &SqlFile) -> String {
    let plain = scene.in_one_go();
    let way = scene.run().script.and_then(|script| script.way).unwrap();
    assert_same(
        &contents(&scene.db),
        &plain.expect("the plain file succeeds"),
        &scene.migration().text,
    );
    way
}

#[test]
#[ignore = "slow"]
fn a_large_table_of_any_key_is_only_read() {
    for key in [
        "(id TEXT PRIMARY KEY, @)",
        "(id TEXT NOT NULL UNIQUE, @) STRICT",
        "(id TEXT PRIMARY KEY, @) WITHOUT ROWID",
    ] {
        let columns = "name TEXT NOT NULL, rank INT NOT NULL CHECK (rank > 0), photo BLOB NOT NULL, mail TEXT NOT NULL UNIQUE";
        let schema = format!(
            "CREATE TABLE users {}; CREATE INDEX by_rank ON users (rank);
             INSERT INTO users SELECT 'u' || i, 'name ' || i, 3000 - i, x'00', 'm' || i FROM numbers;
             CREATE TABLE posts (id TEXT PRIMARY KEY, author TEXT REFERENCES users (id), old TEXT);
             INSERT INTO posts SELECT 'p' || i, 'u' || (i * 9), '' FROM numbers WHERE i <= 200",
            key.replace('@', columns)
        );
        for sql in [
            "ALTER TABLE posts DROP COLUMN old",
            "UPDATE posts SET author = 'u1', old = (SELECT name FROM users WHERE users.id = author)",
            "UPDATE posts SET old = (SELECT name FROM (SELECT author AS id) NATURAL JOIN users)",
        ] {
            scene(&schema, sql).switches_after("UPDATE users SET name = 'new' WHERE id = 'u18'");
        }
    }
}

#[test]
fn a_column_that_no_statement_names_may_be_read() {
    let schema = format!(
        "{TABLE}; CREATE TABLE wide (id INTEGER PRIMARY KEY, t INT REFERENCES t, place INT, word TEXT);
         CREATE INDEX wide_t ON wide (t, place); INSERT INTO wide SELECT i, 1 + i % 100, -i, 'w' || i FROM numbers"
    );
    for sql in [
        "CREATE TABLE r (id INTEGER PRIMARY KEY, t INT, place INT, word TEXT); INSERT INTO r SELECT * FROM wide",
        "UPDATE t SET note = (SELECT group_concat(word) FROM wide WHERE wide.t = t.id)",
        "DELETE FROM t WHERE id > 150",
    ] {
        let mut scene = scene(&schema, sql);
        scene.options.tuning.batch_rows_max = if sql.contains("INSERT") { 1000 } else { 60 };
        assert_eq!(way(&scene), "cut-over");
    }
    scene(&schema, "DELETE FROM t WHERE id > 99").fails(&["row (100)", "FOREIGN KEY"]);
}

#[test]
#[ignore = "slow"]
fn the_key_of_a_child_is_loaded_if_it_matters() {
    for key in [
        "(id TEXT PRIMARY KEY NOT NULL, @)",
        "(id ANY PRIMARY KEY, @) STRICT",
        "(id TEXT NOT NULL, @, UNIQUE (t, id))",
        "(id TEXT PRIMARY KEY, @) WITHOUT ROWID",
    ] {
        let schema = format!(
            "{TABLE}; CREATE TABLE child {}; CREATE INDEX child_t ON child (t);
             INSERT INTO child SELECT 'c' || (9000 - i), 1 + i % 100, i FROM numbers",
            key.replace('@', "t INT, place INT")
        );
        for value in ["group_concat(place)", "max(child.id)"] {
            let sql =
                format!("UPDATE t SET note = (SELECT {value} FROM child WHERE child.t = t.id)");
            let mut scene = scene(&schema, &sql);
            // The proof would repair a wrong slice.
            scene.options.sql.no_proof = true;
            scene.switches_after("REPLACE INTO child VALUES ('c8990', 150, 0)");
        }
    }
}

#[test]
fn a_row_that_its_own_table_would_refuse_is_kept() {
    let edit = |from: &str, to: &str| {
        format!(
            "PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = replace(sql, '{from}', '{to}')"
        )
    };
    for (damage, repair) in [
        (
            format!(
                "UPDATE t SET note = NULL WHERE n = 3; {}",
                edit("note TEXT", "note TEXT NOT NULL")
            ),
            "note = coalesce(typeof(note), '')",
        ),
        (
            format!(
                "UPDATE t SET note = NULL WHERE n = 3; {}",
                edit("note TEXT", "note TEXT NOT NULL ON CONFLICT IGNORE")
            ),
            "note = ''",
        ),
        (
            format!("CREATE INDEX i ON t (n); {}", edit("CREATE INDEX", "CREATE UNIQUE INDEX")),
            "n = id + 100",
        ),
    ] {
        let scene = scene(
            &format!("{TABLE}; {damage}"),
            &format!("UPDATE t SET {repair}; ALTER TABLE t DROP COLUMN gone"),
        );
        assert_eq!(way(&scene), "cut-over");
        assert_eq!(scene.read("SELECT count(*) FROM t"), "200");
    }
}

#[test]
fn a_stored_value_changes_only_with_its_row() {
    for key in ["(id INTEGER PRIMARY KEY, @)", "(id INT PRIMARY KEY, @) WITHOUT ROWID"] {
        // As if another version of SQLite had computed the values.
        let schema = format!(
            "CREATE TABLE t {}; CREATE UNIQUE INDEX t_tax ON t (tax); INSERT INTO t (id, n) SELECT i, i FROM numbers WHERE i <= 200;
             PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = replace(sql, 'n * 2', 'n * 2.0 + 1000')",
            key.replace('@', "half AS (n / 2), tax INT AS (n * 2) STORED, n INT, gone")
        );
        for (sql, wanted) in [
            ("DELETE FROM t WHERE id = 9 OR n > 190", "2,4,1006"),
            ("UPDATE t SET n = n WHERE n % 2 = 0; ALTER TABLE t DROP COLUMN gone", "2,1004,1006"),
        ] {
            let mut scene = scene(&schema, sql);
            scene.switches_after("UPDATE t SET n = n WHERE id = 3");
            assert_eq!(scene.read("SELECT tax FROM t WHERE id <= 3 ORDER BY id"), wanted, "{sql}");
        }
    }
}

#[test]
fn rows_that_share_a_random_value_get_the_same() {
    let by_group = "SELECT n, hex(randomblob(9)) AS r FROM t GROUP BY n";
    let rows = "CREATE TEMP TABLE m AS SELECT id, n, hex(randomblob(9)) AS r FROM t";
    let result = "CREATE TABLE r (id INTEGER PRIMARY KEY, note TEXT); INSERT INTO r";
    for (sql, table, wanted) in [
        (format!("UPDATE t SET note = g.r FROM ({by_group}) AS g WHERE g.n = t.n"), "t", "20"),
        (
            format!(
                "WITH g AS MATERIALIZED ({by_group}) UPDATE t SET note = (SELECT r FROM g WHERE g.n = t.n)"
            ),
            "t",
            "20",
        ),
        (
            format!("CREATE VIEW g AS {by_group}; UPDATE t SET note = g.r FROM g WHERE g.n = t.n"),
            "t",
            "20",
        ),
        ("UPDATE t SET note = (SELECT random())".to_owned(), "t", "1"),
        (
            "DELETE FROM t WHERE id NOT IN (SELECT id FROM t ORDER BY random() LIMIT 30)"
                .to_owned(),
            "t",
            "30",
        ),
        (
            format!("{result} SELECT id, first_value(random()) OVER (PARTITION BY n) FROM t"),
            "r",
            "20",
        ),
        (format!("{rows}; {result} SELECT id, min(r) OVER (PARTITION BY n) FROM m"), "r", "20"),
        (
            format!(
                "CREATE TEMP TABLE g AS {by_group} LIMIT 99; UPDATE t SET note = (SELECT r FROM g WHERE g.n = t.n)"
            ),
            "t",
            "20",
        ),
        ("UPDATE t SET note = hex(randomblob(9))".to_owned(), "t", "200"),
    ] {
        let mut scene = scene(TABLE, &sql);
        prepare(&mut scene);
        scene.write("UPDATE t SET gone = 1 WHERE id = 7");
        scene.run();
        assert_eq!(
            scene.read(&format!("SELECT count(DISTINCT note) FROM {table}")),
            wanted,
            "{sql}"
        );
    }
}

#[test]
fn a_replaced_row_fires_its_triggers_if_they_are_recursive() {
    let schema = format!(
        "{TABLE}; CREATE TABLE counts (id INTEGER PRIMARY KEY, rows INT); INSERT INTO counts SELECT id, 1 FROM t;
         CREATE TABLE import AS SELECT * FROM t WHERE id > 90;
         CREATE TRIGGER up AFTER INSERT ON t BEGIN UPDATE counts SET rows = rows + 1 WHERE id = new.id; END;
         CREATE TRIGGER down AFTER DELETE ON t BEGIN UPDATE counts SET rows = rows - 1 WHERE id = old.id; END"
    );
    for (setting, wanted) in [("ON", "200"), ("OFF", "310")] {
        let scene = scene(
            &schema,
            &format!("PRAGMA recursive_triggers = {setting}; REPLACE INTO t SELECT * FROM import"),
        );
        way(&scene);
        assert_eq!(scene.read("SELECT sum(rows) FROM counts"), wanted);
    }
}

#[test]
fn only_a_search_trigger_that_changes_nothing_is_skipped() {
    let fill = "INSERT INTO f (rowid, note) SELECT id, note FROM t";
    let (own, external) = ("fts5(note)", "fts5(note, content = t, content_rowid = id)");
    let (delete, add) = (
        "DELETE FROM f WHERE rowid = old.id;",
        "INSERT INTO f (rowid, note) VALUES (new.id, new.note);",
    );
    let (remove, set) = (
        "INSERT INTO f (f, rowid, note) VALUES ('delete', old.id, old.note);",
        "UPDATE f SET note = new.note WHERE rowid = old.id;",
    );
    let after = |body: String| format!("CREATE TRIGGER a AFTER UPDATE ON t {body} END");
    let pair = after(format!("BEGIN {delete} {add}"));
    let stale = format!("{fill}; UPDATE f SET note = 'stale' WHERE rowid = 8");
    for (module, rows, triggers, wanted) in [
        (external, fill, after(format!("BEGIN {remove} {add}")), "cut-over"),
        (
            external,
            fill,
            format!(
                "CREATE TRIGGER b BEFORE UPDATE ON t BEGIN {delete} END; {}",
                after(format!("BEGIN {add}"))
            ),
            "cut-over",
        ),
        (own, fill, pair.clone(), "cut-over"),
        (own, fill, after(format!("BEGIN {set}")), "cut-over"),
        (own, &stale, after(format!("WHEN old.note IS NOT new.note BEGIN {delete}")), "cut-over"),
        (own, fill, after(format!("BEGIN {delete}")), "locked"),
        (external, fill, after(format!("BEGIN {remove}")), "locked"),
        (own, "SELECT 1", pair, "locked"),
        (own, &stale, after(format!("BEGIN {set}")), "locked"),
        (
            own,
            fill,
            after("BEGIN UPDATE f SET note = 'stale' WHERE rowid = old.id;".to_owned()),
            "locked",
        ),
        (own, fill, after("BEGIN INSERT INTO f (note) VALUES (new.note);".to_owned()), "locked"),
    ] {
        let schema = format!("{TABLE}; CREATE VIRTUAL TABLE f USING {module}; {rows}; {triggers}");
        let mut scene = scene(&schema, "UPDATE t SET gone = 1 WHERE n % 2 = 0");
        scene.options.sql.max_lock = Some(std::time::Duration::from_secs(50));
        assert_eq!(way(&scene), wanted, "{schema}");
        let query = "SELECT group_concat(rowid) FROM f('w*')";
        let plain = crate::sql_file::connect(&scene.folder.path("plain.db"));
        assert_eq!(
            scene.read(query),
            plain.query_row(query, [], |row| row.get::<_, String>(0)).unwrap(),
            "{schema}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_slice_leaves_out_only_unrelated_tables() {
    let table = |name: &str| {
        format!(
            "CREATE TABLE {name} (id INTEGER PRIMARY KEY, n INT); CREATE UNIQUE INDEX {name}_n ON {name} (n);
             INSERT INTO {name} SELECT i, i + unicode('{name}') FROM numbers WHERE i <= 150;"
        )
    };
    let rebuild = |name: &str, new: &str| {
        format!(
            "CREATE TABLE {new} (id INTEGER PRIMARY KEY, n TEXT NOT NULL); INSERT INTO {new} SELECT * FROM {name};
             DROP TABLE {name}; ALTER TABLE {new} RENAME TO {name};"
        )
    };
    let swap = "ALTER TABLE a RENAME TO x; ALTER TABLE b RENAME TO 'A'; ALTER TABLE x RENAME TO b; UPDATE a SET n = -n;";
    let trigger =
        "CREATE TRIGGER g AFTER DELETE ON a BEGIN UPDATE b SET n = -n WHERE id = old.id; END";
    let key = "ALTER TABLE b ADD p REFERENCES a ON DELETE CASCADE; UPDATE b SET p = id";
    let view = "CREATE VIEW v AS SELECT * FROM a";
    let index = "DROP INDEX a_n; CREATE UNIQUE INDEX a_n ON b (n, id); UPDATE a SET n = 0; UPDATE b SET n = -n;";
    let counter =
        "CREATE TABLE d (id INTEGER PRIMARY KEY AUTOINCREMENT, n); INSERT INTO d SELECT * FROM a;
                   UPDATE sqlite_sequence SET seq = 900;";
    for (link, sql) in [
        ("", (rebuild("a", "x") + &rebuild("b", "y")).as_str()),
        ("", (rebuild("a", "x") + &rebuild("b", "x")).as_str()),
        ("", swap),
        ("", index),
        ("", counter),
        (trigger, "DELETE FROM a WHERE id % 2;"),
        (key, "DELETE FROM a WHERE id % 2;"),
        (view, "UPDATE b SET n = (SELECT -n FROM v WHERE v.id = b.id);"),
    ] {
        let schema = ["a", "b", "c"].map(table).concat() + link;
        scene(&schema, &format!("{sql} {}", rebuild("c", "z")))
            .switches_after("UPDATE a SET n = 999 WHERE id = 7; DELETE FROM c WHERE id = 9");
    }
}

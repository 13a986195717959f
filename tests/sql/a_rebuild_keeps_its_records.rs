//! Which rebuilds copy nothing, and that each ends as in one go. A table that is not copied keeps its root page.

use crate::a_file_cuts_over::prepare;
use crate::older::Older;
use crate::program::Program;
use crate::sql_file::{SqlFile, assert_same, connect, contents};

const OLD: &str = "(id INTEGER PRIMARY KEY, n INT, note TEXT DEFAULT 'a')";
const ROWS: &str = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 5000)
    INSERT INTO t (id, n, note) SELECT x, x % 90, 'Note ' || x FROM c; CREATE INDEX i ON t (n);
    CREATE TABLE p (id INTEGER PRIMARY KEY); INSERT INTO p SELECT id - 1 FROM t WHERE id < 200";
const WRITES: &str = "UPDATE t SET n = 77, note = 'Other' WHERE id = 5; DELETE FROM t WHERE id = 6;
    UPDATE t SET id = 7000 WHERE id = 7; INSERT INTO t (id, n, note) VALUES (8000, 3, 'X')";
pub const ROOT: &str = "SELECT rootpage FROM sqlite_schema WHERE name = 't'";
const ALL: &str = "SELECT * FROM t";
const NAMED: &str = "(id, n, note) SELECT id, n, note FROM t";

fn schema(more: &str) -> String {
    format!("CREATE TABLE t {OLD}; {ROWS}; {more}")
}

fn scene(more: &str, sql: &str) -> SqlFile {
    let mut scene = SqlFile::new(&schema(more), sql);
    scene.options.tuning.batch_rows_max = 2000;
    scene
}

/// A rebuild whose definition has `to` in place of `from`.
fn rebuild(from: &str, to: &str, rows: &str) -> String {
    assert!(OLD.contains(from));
    format!(
        "CREATE TABLE u {}; INSERT INTO u {rows}; DROP TABLE t; ALTER TABLE u RENAME TO t; CREATE INDEX i ON t (n);",
        OLD.replace(from, to)
    )
}

fn not_null() -> String {
    rebuild("n INT", "n INT NOT NULL", ALL)
}

/// Runs the file, and compares the result with the file in one go. Returns whether `t` has kept its b-tree.
#[track_caller]
pub fn is_kept(scene: &SqlFile) -> bool {
    let (root, expected) = (scene.read(ROOT), scene.in_one_go().expect("a result"));
    scene.run();
    assert_same(&contents(&scene.db), &expected, &scene.migration().text);
    Older::open(&scene.db).assert_sound();
    scene.read(ROOT) == root
}

#[test]
#[ignore = "slow"]
fn only_the_listed_differences_keep_the_records() {
    for (from, to, rows, keeps) in [
        ("n INT", "n BIGINT NOT NULL CHECK (u.n < 90)", ALL, true),
        ("n INT", "n DECIMAL REFERENCES p", ALL, true),
        ("n INT", "n INT CHECK (hex(n) <> '')", ALL, true),
        ("'a'", "'b' UNIQUE", ALL, true),
        (")", ") STRICT", ALL, true),
        (")", ", a TEXT, b BOOLEAN NOT NULL DEFAULT false, c INT DEFAULT '-1')", NAMED, true),
        (")", ", a TEXT DEFAULT 'x')", "SELECT *, 'x' FROM t", true),
        (")", ", a TEXT)", "SELECT *, 'x' FROM t", false),
        (")", ", a DEFAULT 1.0)", NAMED, false),
        (")", ", a DEFAULT (1 + 1))", NAMED, false),
        (")", ", a UNIQUE)", NAMED, false),
        (")", ", a AS (n + 1) STORED)", NAMED, false),
        (")", ") WITHOUT ROWID", ALL, false),
        ("n INT", "a, n INT", NAMED, false),
        ("n INT", "n REAL", ALL, false),
        ("n INT", "n INT UNIQUE ON CONFLICT IGNORE", ALL, false),
        ("TEXT", "TEXT COLLATE NOCASE", ALL, false),
        ("KEY", "KEY DESC", ALL, false),
        (")", ")", "(id, note, n) SELECT * FROM t", false),
        (")", ")", "(id, n) SELECT id, n FROM t", false),
        (")", ")", "SELECT id, n, 'note' FROM t", false),
        (")", ")", "SELECT id, coalesce(n, 0) + 1, note FROM t", false),
        (")", ")", "SELECT * FROM t WHERE id <> 4000", false),
        (")", ")", "SELECT * FROM t; UPDATE u SET n = 0 WHERE id = 4000", false),
        (")", ")", "SELECT * FROM t; DELETE FROM t WHERE id = 4000", false),
    ] {
        let sql = rebuild(from, to, rows);
        assert_eq!(is_kept(&scene("", &sql)), keeps, "{sql}");
    }
}

#[test]
#[ignore = "slow"]
fn one_row_that_would_change_brings_the_copy_back() {
    let edit = |from: &str, to: &str| {
        format!(
            "PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = replace(sql, '{from}', '{to}'); PRAGMA writable_schema = RESET;"
        )
    };
    let filled = rebuild("n INT", "n INT NOT NULL", "SELECT id, coalesce(n, 0), note FROM t");
    let short = "ALTER TABLE t ADD late DEFAULT 1; UPDATE t SET late = 1 WHERE id <>";
    let late = |default: &str| rebuild(")", &format!(", late DEFAULT {default})"), ALL);
    let long = "ALTER TABLE t ADD late; UPDATE t SET late = 1 WHERE id = 4000;";
    let typed = |value: &str| {
        let (untyped, typed) = (edit("n INT", "n BLOB"), edit("n BLOB", "n INT"));
        format!("DROP INDEX i; {untyped} UPDATE t SET n = {value} WHERE id = 4000; {typed}")
    };
    let damaged = "DROP INDEX i; CREATE INDEX i ON t (n) WHERE id <> 9;";
    for (more, sql, keeps) in [
        (String::new(), filled.clone(), true),
        ("UPDATE t SET n = NULL WHERE id = 4000".to_owned(), filled, false),
        (format!("{short} 0"), late("2"), true),
        (format!("{short} 4000"), late("2"), false),
        (format!("{short} 4000"), late("1 NOT NULL"), true),
        (format!("{long} {}", edit(", late", "")), rebuild(")", ", a)", NAMED), false),
        (typed("'5 apples'"), not_null(), true),
        (typed("'5'"), not_null(), false),
        (typed("5.0"), not_null(), false),
        (format!("{damaged} {}", edit("WHERE id <> 9", "")), not_null(), false),
    ] {
        assert_eq!(is_kept(&scene(&more, &sql)), keeps, "{more}; {sql}");
    }
}

#[test]
#[ignore = "slow"]
fn the_rebuilds_of_frameworks_keep_the_records() {
    let new = r#"("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "n" bigint NOT NULL, "note" varchar(80) REFERENCES "p" ("id"))"#;
    let (all, sorted) = (r#""id", "n", "note""#, "`note`, `id`, `n`");
    let usual = |names: &str, values: &str| {
        format!(
            r#"CREATE TABLE "new__t" {new}; INSERT INTO "new__t" ({names}) SELECT {values} FROM "t";
            DROP TABLE "t"; ALTER TABLE "new__t" RENAME TO "t"; CREATE INDEX "j" ON "t" ("note", "n");"#
        )
    };
    let rails = format!(
        r#"CREATE TEMPORARY TABLE "at" {OLD}; CREATE UNIQUE INDEX "tk" ON "at" ("note"); CREATE INDEX "ti" ON "at" ("n");
        INSERT INTO "at" ({all}) SELECT {all} FROM "t"; DROP TABLE "t";
        CREATE TABLE "t" {new}; CREATE UNIQUE INDEX "k" ON "t" ("note"); CREATE INDEX "i" ON "t" ("n");
        INSERT INTO "t" ({all}) SELECT {all} FROM "at"; DROP TABLE "at";"#
    );
    for sql in [
        usual(all, all),
        usual(all, all).repeat(2),
        format!("PRAGMA defer_foreign_keys = ON; {}", usual(sorted, sorted)),
        format!("DROP INDEX i; {}", usual(all, "t.id, t.n AS n, t.note")),
        format!(
            "ALTER TABLE t RENAME TO o; CREATE TABLE t {new}; INSERT INTO t SELECT * FROM o; DROP TABLE o"
        ),
        rails,
    ] {
        let sql = format!("PRAGMA foreign_keys = OFF; {sql}");
        let mut scene = scene("CREATE UNIQUE INDEX k ON t (note)", &sql);
        let root = scene.read(ROOT);
        scene.switches_after(WRITES);
        assert_eq!(scene.read(ROOT), root, "{sql}");
        assert_eq!(scene.read("SELECT name || seq FROM sqlite_sequence WHERE name = 't'"), "t8000");
        assert_eq!(
            scene.read("SELECT name FROM sqlite_schema WHERE name GLOB '_dotfill_cut*'"),
            ""
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_refused_row_is_named_whenever_it_was_written() {
    for (from, to, value, words) in [
        ("n INT", "n INT NOT NULL", "n = NULL", "NOT NULL"),
        ("n INT", "n INT CHECK (n < '90')", "n = 100", "CHECK"),
        ("n INT", "n INT REFERENCES p", "n = 900", "FOREIGN KEY"),
        ("TEXT", "TEXT UNIQUE", "note = 'Note 1'", "UNIQUE"),
        (")", ") STRICT", "n = 0.5", "cannot store REAL"),
        (")", ", a INT DEFAULT 95 CHECK (\"a\" > n))", "n = 99", "CHECK"),
    ] {
        for is_late in [false, true] {
            let mut scene = scene("", &rebuild(from, to, NAMED));
            let root = scene.read(ROOT);
            if is_late {
                prepare(&mut scene);
            }
            scene.write(&format!("UPDATE t SET {value} WHERE id = 4000"));
            scene.fails(&[words, "(4000)"]);
            scene.fails(&[words, "(4000)"]);
            scene.write("DELETE FROM t WHERE id = 4000");
            scene.run();
            assert_eq!(scene.read(ROOT), root, "{to}");
        }
    }
    let mut scene = scene("", &rebuild("n INT", "n INT REFERENCES p", ALL));
    prepare(&mut scene);
    scene.write("DELETE FROM p WHERE id = 7");
    scene.fails(&["FOREIGN KEY", "(7)"]);
}

#[test]
fn a_write_without_triggers_is_found_where_a_copy_is_proven_again() {
    for (change, prove) in [("CREATE TABLE other (x)", false), ("", true)] {
        let mut scene = scene("", &not_null());
        prepare(&mut scene);
        let conn = connect(&scene.db);
        conn.set_db_config(rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)
            .unwrap();
        conn.execute_batch(&format!("UPDATE t SET n = NULL WHERE id = 9; {change}")).unwrap();
        scene.options.sql.prove = prove;
        scene.fails(&["NOT NULL", "(9)"]);
    }
}

#[test]
#[ignore = "slow"]
fn commands_name_it_stop_it_and_take_it_back() {
    let program = Program::new(&format!("PRAGMA journal_mode = WAL; {}", schema("")));
    program.write("m.sql", &format!("{} CREATE UNIQUE INDEX j ON t (note)", not_null()));
    let (root, before) = (program.ask(ROOT), contents(&program.path("a.db")));
    program.ends(0, "plan m.sql").says(&["no copy", "the rows of t are only checked"]);
    assert_eq!(program.ends(0, "plan m.sql --json").json()["kept_tables"][0], "t");
    program.ends(4, "run m.sql --prepare").says(&["5,000 rows checked"]);
    program.ends(0, "rollback m.sql");
    assert_same(&contents(&program.path("a.db")), &before, &"");
    assert_eq!(program.ends(4, "run m.sql --stage 20 --json").json()["rows_written"], 1000);
    let report = program.ends(0, "run m.sql --json").json();
    assert_eq!(
        (&report["copy_proof"], &report["rows_written"]),
        (&"not needed".into(), &4000.into())
    );
    program.ends(0, "verify m.sql");
    assert_eq!(program.ask(ROOT), root);

    let before = contents(&program.path("a.db"));
    program.write("n.sql", &rebuild("'a'", "'b'", ALL));
    program.ends(4, "run n.sql --prepare");
    assert_eq!(program.ends(0, "run n.sql --reversible --json").json()["copy_proof"], "passed");
    program.ends(0, "rollback n.sql");
    assert_same(&contents(&program.path("a.db")), &before, &"");
}

/// `SQLite` does not read a partial index for `IS NOT NULL` if the column is `NOT NULL`.
#[test]
fn conditions_on_required_columns_are_checked_without_their_index() {
    let required = |sql: &str| {
        let mut scene = SqlFile::new(
            &schema("")
                .replace("n INT,", "n INT NOT NULL REFERENCES p,")
                .replace("CREATE TABLE t", "PRAGMA foreign_keys = OFF; CREATE TABLE t"),
            sql,
        );
        scene.options.tuning.batch_rows_max = 2000;
        scene
    };
    let unique = "CREATE UNIQUE INDEX one ON t (n, note) WHERE n IS NOT NULL";
    assert!(is_kept(&required(&format!("{} {unique}", rebuild("n INT", "n INT", ALL)))));
    required(unique).switches_after(WRITES);
    required(&unique.replace(", note", "")).fails(&["UNIQUE"]);
    let mut dropping = required("DROP TABLE p");
    dropping.options.sql.atomic = true;
    dropping.fails(&["refer to \"p\""]);
}

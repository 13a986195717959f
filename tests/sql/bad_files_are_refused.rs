//! What cannot run is refused with file, line and remedy, before anything is written.

use dotfill::internal::engine;
use dotfill::internal::monitor::Quiet;
use dotfill::migration::Migration;

use crate::sql_file::{HUNDRED, SqlFile};

fn in_place(schema: &str, sql: &str) -> SqlFile {
    let mut scene = SqlFile::new(schema, sql);
    scene.options.sql.in_place = true;
    scene
}

#[test]
fn a_bad_second_statement_keeps_the_first_from_running() {
    for (sql, words) in [
        ("UPDATE t SET n = ", "incomplete input"),
        ("UPDATE t SET n = 1 WHERE", "incomplete input"),
        ("UPDAT t SET n = 1", "syntax error"),
        ("UPDATE t SET n = 1 DELETE FROM t", "syntax error"),
        ("UPDATE t SET n = nite", "did you mean \"note\""),
        ("UPDATE t SET n = \"nothing\"", "--double-quoted-text"),
        ("DELETE FROM missing", "no such table: missing"),
        ("UPDATE t SET n = fold(n)", "--functions"),
        ("UPDATE t SET n = (SELECT sum(n) FROM t AS o WHERE o.id <= t.id)", "depends on the order"),
        ("INSERT INTO t (n) VALUES (last_insert_rowid())", "last_insert_rowid()"),
        ("DROP TABLE t", "never cascades"),
        ("DELETE FROM _dotfill_changes", "dotfill's own"),
        ("CREATE TEMP TABLE x (a)", "cannot run in place"),
        ("ATTACH 'b.db' AS b", "allow_attach"),
        ("VACUUM INTO 'b.db'", "cannot run online"),
        ("CREATE TABLE t (a)", "already exists"),
    ] {
        let mut scene = SqlFile::new(
            &format!("{HUNDRED} CREATE TABLE c (t REFERENCES t); INSERT INTO c VALUES (10)"),
            &format!("UPDATE t SET n = 0;\n{sql}"),
        );
        scene.options.sql.in_place = true;
        let before = std::fs::read(&scene.db).expect("the file");
        scene.fails(&["m.sql:2", words]);
        assert!(std::fs::read(&scene.db).expect("the file") == before, "{sql} has written");
    }
}

#[test]
fn a_value_may_not_read_what_a_trigger_writes_for_another_row() {
    let scene = |condition: &str, sql: &str| {
        let schema = format!(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, code UNIQUE, b, c);
             INSERT INTO t (code, b) VALUES (1, 0), (2, 0), (3, 0);
             CREATE TRIGGER g AFTER UPDATE OF c ON t BEGIN UPDATE t SET b = b + 10 {condition}; END;"
        );
        in_place(&schema, sql)
    };
    for other in ["WHERE id = new.id + 1", "WHERE b = new.b", "WHERE id = new.id OR id = 3", ""] {
        scene(other, "UPDATE t SET c = b").fails(&[
            "m.sql:1",
            "trigger \"g\"",
            "depends on the order",
        ]);
    }
    let (next, from) =
        ("WHERE id = new.id + 1", "UPDATE t SET c = s.b FROM t AS s WHERE s.id = t.id");
    for (condition, sql, expected) in [
        ("WHERE id = NEW.id", "UPDATE t SET c = b", "10 0,10 0,10 0"),
        ("WHERE b < 5 AND (old.\"code\" IS t.code)", "UPDATE t SET c = b", "10 0,10 0,10 0"),
        ("WHERE rowid = new.rowid", "UPDATE t SET c = b", "10 0,10 0,10 0"),
        (next, "UPDATE t SET c = code WHERE b = 0", "0 1,10 2,10 3"),
        (next, from, "0 0,10 0,10 0"),
    ] {
        let scene = scene(condition, sql);
        scene.run();
        assert_eq!(
            scene.read("SELECT group_concat(b || ' ' || c) FROM t"),
            expected,
            "{condition}"
        );
    }
}

#[test]
fn a_value_may_not_read_what_a_foreign_key_writes_for_another_row() {
    let schema = "CREATE TABLE t (code UNIQUE, parent REFERENCES t (code) ON UPDATE CASCADE, path);
                  INSERT INTO t VALUES ('A', NULL, NULL), ('B', 'A', NULL)";
    in_place(schema, "UPDATE t SET code = lower(code), path = parent")
        .fails(&["a foreign key", "depends on the order"]);
}

#[test]
fn an_error_names_the_line_of_the_fault() {
    SqlFile::new(HUNDRED, "\nUPDATE t\nSET n = 1\nWHER n = 2").fails(&["m.sql:4", "syntax error"]);
    SqlFile::new(HUNDRED, "UPDATE t SET n = 1,\n  note = nite\nWHERE n = 2")
        .fails(&["m.sql:2", "nite"]);
}

#[test]
fn a_renamed_file_does_not_run_twice() {
    let mut scene = SqlFile::new(HUNDRED, "UPDATE t SET n = n * 10");
    scene.run();
    scene.file = scene.file.with_file_name("renamed.sql");
    scene.edit("-- again\nupdate t set n = n*10;");
    scene.fails(&["migration m,", "--run-again"]);
    scene.options.sql.run_again = true;
    scene.run();
    assert_eq!(scene.read("SELECT max(n) FROM t"), "10000");
}

#[test]
fn a_file_waits_for_an_unfinished_one_that_writes_its_table() {
    let scene = SqlFile::in_place(HUNDRED, "UPDATE t SET n = n * 10");
    scene.run_part(50.0);
    let other =
        Migration::parse("DELETE FROM t WHERE n < 100", "other.sql".as_ref()).expect("a file");
    let error = engine::run(&scene.db, &other, &scene.options, &Quiet).expect_err("a refusal");
    assert!(error.to_string().contains("migration m writes table \"t\""), "{error}");
    scene.run();
    engine::run(&scene.db, &other, &scene.options, &Quiet).expect("a run");
    assert_eq!(scene.read("SELECT count(*) FROM t"), "91");
}

#[test]
fn an_unclosed_comment_may_follow_a_statement_but_not_cut_one_short() {
    let scene = SqlFile::new(HUNDRED, "SELECT 1;\nDELETE FROM t /* only the first\nWHERE id = 10;");
    scene.fails(&["m.sql:2", "never closed"]);
    scene.edit("SELECT 1;\nDELETE FROM t -- only the first\rWHERE id = 10\n; /* to do");
    scene.fails(&["m.sql:2", "carriage return"]);
    scene.edit("DELETE FROM t WHERE id = 10;\n/* to do: it's\nDELETE FROM t;");
    scene.run();
    assert_eq!(scene.read("SELECT count(*) FROM t"), "99");
}

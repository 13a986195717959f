//! What cannot run is refused with file, line and remedy, before anything is written.

use dotfill::engine;
use dotfill::migration::Migration;
use dotfill::monitor::Quiet;

use crate::scene::{HUNDRED, Scene};

#[test]
fn a_bad_second_statement_keeps_the_first_from_running() {
    for (sql, words) in [
        ("UPDATE t SET n = ", "incomplete input"),
        ("UPDATE t SET n = 1 WHERE", "incomplete input"),
        ("UPDAT t SET n = 1", "syntax error"),
        ("UPDATE t SET n = 1 DELETE FROM t", "syntax error"),
        ("UPDATE t SET n = nite", "did you mean \"note\""),
        ("UPDATE t SET n = \"nothing\"", "no such column"),
        ("DELETE FROM missing", "no such table: missing"),
        ("UPDATE t SET n = fold(n)", "--functions"),
        ("UPDATE t SET n = (SELECT sum(n) FROM t AS o WHERE o.id <= t.id)", "depends on the order"),
        ("INSERT INTO t (n) VALUES (last_insert_rowid())", "last_insert_rowid()"),
        ("DROP TABLE t", "never cascades"),
        ("DELETE FROM _dotfill_changes", "dotfill's own"),
        ("ATTACH 'b.db' AS b", "cannot run online"),
        ("CREATE TABLE t (a)", "already exists"),
    ] {
        let scene = Scene::new(
            &format!("{HUNDRED} CREATE TABLE c (t REFERENCES t)"),
            &format!("UPDATE t SET n = 0;\n{sql}"),
        );
        let before = std::fs::read(&scene.db).expect("the file");
        scene.fails(&["m.sql:2", words]);
        assert!(std::fs::read(&scene.db).expect("the file") == before, "{sql} has written");
    }
}

#[test]
fn an_error_names_the_line_of_the_fault() {
    Scene::new(HUNDRED, "\nUPDATE t\nSET n = 1\nWHER n = 2").fails(&["m.sql:4", "syntax error"]);
    Scene::new(HUNDRED, "UPDATE t SET n = 1,\n  note = nite\nWHERE n = 2")
        .fails(&["m.sql:2", "nite"]);
}

#[test]
fn a_renamed_file_does_not_run_twice() {
    let mut scene = Scene::new(HUNDRED, "UPDATE t SET n = n * 10");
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
    let scene = Scene::new(HUNDRED, "UPDATE t SET n = n * 10");
    scene.run_part(50.0);
    let other =
        Migration::parse("DELETE FROM t WHERE n < 100", "other.sql".as_ref()).expect("a file");
    let error = engine::run(&scene.db, &other, &scene.options, &Quiet).expect_err("a refusal");
    assert!(error.to_string().contains("migration m writes table \"t\""), "{error}");
    scene.run();
    engine::run(&scene.db, &other, &scene.options, &Quiet).expect("a run");
    assert_eq!(scene.read("SELECT count(*) FROM t"), "91");
}

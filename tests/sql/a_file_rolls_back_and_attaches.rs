//! `ROLLBACK` and `ATTACH` in a file give what they give in `SQLite`.

use std::time::Duration;

use dotfill::internal::engine::{self, RunError};

use crate::sql_file::{HUNDRED, SqlFile, connect, contents};

const SMALL: &str = "CREATE TABLE k (id INTEGER PRIMARY KEY AUTOINCREMENT, a UNIQUE CHECK (a > 0)); INSERT INTO k (a) VALUES (1);";

fn scene(sql: &str) -> SqlFile {
    let mut scene = SqlFile::new(&format!("{HUNDRED} {SMALL}"), sql);
    // A busy machine must not decide the result.
    scene.options.sql.max_lock = Some(Duration::from_mins(1));
    scene
}

/// `OLD` in `sql` is the path of a database with another table `t`, and a table `u`.
fn with_old(sql: &str) -> SqlFile {
    let mut scene = scene("");
    let old = scene.folder.path("old.db");
    let schema = "CREATE TABLE t (x, y); INSERT INTO t VALUES (1, 'p'), (2, 'q'); CREATE TABLE u (z); INSERT INTO u VALUES (7)";
    connect(&old).execute_batch(schema).expect("a database");
    scene.edit(
        &sql.replace("OLD", &old.to_string_lossy()).replace("OWN", &scene.db.to_string_lossy()),
    );
    scene.options.sql.allow_attach = true;
    scene
}

#[track_caller]
fn ends_as_in_one_go(scene: &SqlFile) {
    let sql = scene.migration().text;
    let (before, expected) = (contents(&scene.db), scene.in_one_go().expect(&sql));
    for is_exact in [false, true] {
        let plan = engine::plan_script(&scene.db, &scene.migration(), &scene.options, is_exact);
        assert!(plan.expect(&sql).statements.iter().all(|one| one.failure.is_none()), "{sql}");
    }
    scene.run();
    assert_eq!(contents(&scene.db), expected, "{sql}");
    if scene.options.sql.in_place {
        scene.rollback();
        assert_eq!(contents(&scene.db), before, "{sql}");
    }
}

#[test]
fn what_a_file_rolls_back_leaves_nothing() {
    for sql in [
        "BEGIN; DELETE FROM t; DROP TABLE k; ROLLBACK",
        "BEGIN; UPDATE t SET n = 0; SAVEPOINT x; DELETE FROM t; ROLLBACK TO x; UPDATE t SET n = n + 1; COMMIT",
        "SAVEPOINT a; INSERT INTO k (a) VALUES (2); SAVEPOINT \"A\"; INSERT INTO k (a) VALUES (3); ROLLBACK TO a;
         INSERT INTO k (a) VALUES (3); ROLLBACK TRANSACTION TO SAVEPOINT [a]; RELEASE a; INSERT INTO k (a) VALUES (4); RELEASE A",
        "SAVEPOINT a; SAVEPOINT b; DELETE FROM k; RELEASE b; SAVEPOINT c; DROP TABLE k; ROLLBACK TO c;
         INSERT INTO k (a) VALUES (1); ROLLBACK TO a; INSERT INTO k (a) VALUES (5); COMMIT",
        "BEGIN; ALTER TABLE t DROP COLUMN note; ALTER TABLE t RENAME TO w; CREATE TABLE t AS SELECT n FROM w; ROLLBACK;
         UPDATE t SET note = 'b'",
        "BEGIN; CREATE TEMP TABLE t (z); INSERT INTO t VALUES (1); ROLLBACK; UPDATE t SET n = 0",
        "BEGIN; INSERT INTO k (a) VALUES (2), (3); ROLLBACK; INSERT INTO t (n, note) VALUES (last_insert_rowid(), changes())",
    ] {
        ends_as_in_one_go(&scene(sql));
    }
    let mut in_place = scene(
        "UPDATE t SET n = 0; BEGIN; ALTER TABLE t DROP COLUMN note; DELETE FROM t; ROLLBACK; UPDATE t SET note = 1",
    );
    in_place.options.sql.in_place = true;
    ends_as_in_one_go(&in_place);
}

#[test]
fn a_statement_that_is_rolled_back_can_fail_the_file() {
    for (check, words) in [
        ("INSERT INTO k (a) VALUES (1)", "UNIQUE constraint failed"),
        ("INSERT INTO k (a) SELECT min(n) FROM t", "CHECK constraint failed"),
        ("CREATE UNIQUE INDEX i ON t (n)", "UNIQUE constraint failed"),
    ] {
        let scene = scene(&format!(
            "UPDATE t SET n = 0;\nBEGIN; DELETE FROM k WHERE a > 1;\n{check};\nROLLBACK"
        ));
        scene.fails(&["m.sql:3", words]);
        assert_eq!(
            scene.read("SELECT sum(n) FROM t UNION ALL SELECT a FROM k"),
            "5050,1",
            "{check}"
        );
    }
}

#[test]
fn only_a_check_of_small_tables_lets_the_file_cut_over() {
    let file =
        |check| format!("UPDATE t SET n = n * 2; SAVEPOINT s; {check}; ROLLBACK TO s; RELEASE s");
    scene(&file("INSERT INTO k (a) VALUES (2)")).switches_after("INSERT INTO t (n) VALUES (3)");
    let mut large = scene(&file("INSERT INTO k (a) SELECT max(n) FROM t"));
    large.options.sql.max_lock = Some(Duration::ZERO);
    assert!(matches!(large.fails(&["rolls it back", "--max-lock"]), RunError::Blocked { .. }));
}

#[test]
fn a_rollback_without_its_beginning_or_end_is_refused() {
    for (sql, words) in [
        ("DELETE FROM t;\nROLLBACK", "no transaction is active"),
        ("SAVEPOINT a; SAVEPOINT b; ROLLBACK TO a;\nROLLBACK TO b", "no such savepoint"),
        ("BEGIN; DELETE FROM t;\nBEGIN; ROLLBACK", "within the one of line 1"),
        ("BEGIN; VACUUM;\nROLLBACK", "cannot VACUUM"),
        ("BEGIN;\nROLLBACK DELETE FROM t", "syntax error"),
        ("BEGIN;\nDELETE FROM missing; ROLLBACK", "no such table"),
        ("\nSAVEPOINT a; DELETE FROM k; ROLLBACK TO a;\nDELETE FROM t", "would discard line 3"),
    ] {
        scene(sql).fails(&["m.sql:2", words]);
    }
}

#[test]
fn committing_instead_is_an_edit() {
    let scene = scene("BEGIN; DELETE FROM t; ROLLBACK");
    scene.run();
    scene.edit("BEGIN; DELETE FROM t; COMMIT");
    scene.fails(&["is not the one that has run here"]);
}

#[test]
fn an_attached_database_is_read() {
    for sql in [
        "ATTACH 'OLD' AS old; INSERT INTO t (n, note) SELECT x, y FROM old.t; DETACH old; UPDATE t SET n = n + 1",
        "ATTACH DATABASE 'file:OLD?mode=ro' AS \"Old\"; BEGIN; CREATE TABLE u AS SELECT * FROM old.u; CREATE INDEX i ON u (z);
         UPDATE t SET note = o.y FROM old.t AS o WHERE o.x = t.n; COMMIT; DETACH DATABASE OLD2; ANALYZE",
        "BEGIN; ATTACH 'OLD' AS a; DELETE FROM t; ROLLBACK; DELETE FROM t WHERE n > (SELECT count(*) FROM u)",
    ] {
        ends_as_in_one_go(&with_old(&sql.replace("OLD2", "old")));
    }
}

#[test]
fn an_attached_database_is_never_written() {
    for (sql, words) in [
        ("DELETE FROM old.t", "can only be read"),
        ("DROP TABLE IF EXISTS u", "can only be read"),
        ("CREATE TABLE old.copy AS SELECT * FROM t", "can only be read"),
        ("PRAGMA old.user_version = 3", "can only be read"),
        ("VACUUM old", "can only be read"),
        ("DETACH old; INSERT INTO k (a) SELECT count(*) FROM u", "has detached"),
        ("DETACH old; ATTACH 'OLD' AS old", "choose another"),
        ("ANALYZE u", "can only be read"),
        ("PRAGMA foreign_key_check(u)", "no longer attached"),
        ("PRAGMA old.integrity_check", "no longer attached"),
        (
            "ATTACH 'Cargo.toml' AS other",
            "\"Cargo.toml\" cannot be attached: file is not a database",
        ),
        ("DETACH other", "no such database"),
        ("ATTACH 'OLD.absent' AS other", "there is no file"),
        ("ATTACH 'OWN' AS other", "is being migrated"),
        ("ATTACH ':memory:' AS other", "temporary tables"),
    ] {
        let scene = with_old(&format!("ATTACH 'OLD' AS old; UPDATE t SET n = 0;\n{sql}"));
        let files = || ["a.db", "old.db"].map(|name| std::fs::read(scene.folder.path(name)).ok());
        let before = files();
        scene.fails(&["m.sql:2", words]);
        assert!(files() == before, "{sql} has written");
    }
}

#[test]
fn the_eleventh_database_is_refused() {
    let each = (0..11).map(|n| format!("ATTACH 'OLD' AS a{n}; DETACH a{n};"));
    with_old(&each.collect::<Vec<_>>().join("\n")).fails(&["m.sql:11", "at most 10", "split it"]);
}

#[test]
fn reading_an_attached_database_keeps_to_the_lock_limit() {
    let mut scene = with_old("ATTACH 'OLD' AS old; INSERT INTO k (a) SELECT z FROM u");
    scene.options.sql.max_lock = Some(Duration::ZERO);
    assert!(matches!(scene.fails(&["attaches", "--max-lock 100ms"]), RunError::Blocked { .. }));
}

#[test]
fn alone_on_the_database_a_locked_file_has_no_limit() {
    // A temporary table hides `k`, so the file has no online way. It is estimated at more than twice the limit.
    let mut scene = scene("CREATE TEMP TABLE k (a); UPDATE t SET note = 'b' WHERE n = 1");
    scene.write("INSERT INTO t (n) SELECT 0 FROM t, t AS u, (SELECT 1 FROM t LIMIT 10)");
    scene.options.sql.max_lock = None;
    assert_eq!(scene.run().script.and_then(|script| script.way).as_deref(), Some("locked"));
}

//! A rollback succeeds only if every row is restored or overwritten, and nothing discards the others unasked.

use dotfill::internal::engine::{self, RunError};
use dotfill::internal::monitor::Quiet;
use dotfill::migration::Migration;

use crate::sql_file::{HUNDRED, SqlFile, assert_same, contents};

#[track_caller]
fn assert_blocked(scene: &SqlFile, words: &str) {
    let error = scene.try_rollback().expect_err("rows stay");
    assert!(matches!(error, RunError::Blocked { .. }), "{error}");
    assert!(error.to_string().contains(words), "{error}");
}

/// Each of 100 runs has `states` states, and refers to the last.
fn runs(states: u32, timing: &str) -> String {
    format!(
        "PRAGMA foreign_keys = OFF; {HUNDRED}
        CREATE TABLE owner (id INTEGER PRIMARY KEY); INSERT INTO owner SELECT n FROM t;
        CREATE TABLE run (id INTEGER PRIMARY KEY, owner REFERENCES owner, state REFERENCES state ON DELETE SET NULL {timing});
        CREATE TABLE state (id INTEGER PRIMARY KEY, run NOT NULL REFERENCES run ON DELETE CASCADE {timing});
        CREATE INDEX by_state ON run (state); CREATE INDEX by_run ON state (run);
        INSERT INTO run SELECT n, n, n * {states} FROM t;
        WITH c (x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 100 * {states})
        INSERT INTO state SELECT x, (x - 1) / {states} + 1 FROM c"
    )
}

#[test]
fn rows_that_refer_to_each_other_return() {
    for timing in ["", "DEFERRABLE INITIALLY DEFERRED"] {
        let scene = SqlFile::in_place(&runs(3, timing), "DELETE FROM run WHERE id % 2");
        let before = contents(&scene.db);
        scene.run();
        assert_eq!(scene.try_rollback().expect("all rows return").rows_cleared, 200);
        assert_same(&contents(&scene.db), &before, &timing);
    }
}

#[test]
fn such_rows_return_from_different_records() {
    // All states belong to one run, so one transaction fills more than one record.
    let schema = runs(45, "") + "; UPDATE state SET run = 100";
    let scene = SqlFile::in_place(&schema, "DELETE FROM run WHERE id = 100");
    let before = contents(&scene.db);
    scene.run();
    scene.try_rollback().expect("all rows return");
    assert_same(&contents(&scene.db), &before, &"after the rollback");
}

#[test]
fn such_rows_stay_out_together_if_one_has_lost_a_parent() {
    for timing in ["", "DEFERRABLE INITIALLY DEFERRED"] {
        let scene = SqlFile::in_place(&runs(3, timing), "DELETE FROM run WHERE id % 2");
        scene.run();
        scene.write("DELETE FROM owner WHERE id = 5");
        assert_blocked(&scene, "4 rows are not restored");
        assert_eq!(scene.read("SELECT count(*) FROM run"), "99");
        assert_eq!(scene.read("SELECT count(*) FROM pragma_foreign_key_check"), "0");
        scene.write("INSERT INTO owner VALUES (5)");
        scene.try_rollback().expect("the rest returns");
        assert_eq!(scene.read("SELECT count(*) FROM state"), "300");
    }
}

/// Each of `rows` parents has a child, and refers to another parent.
fn parents(rows: u32, action: &str) -> String {
    format!(
        "CREATE TABLE p (id INTEGER PRIMARY KEY, name TEXT UNIQUE, up REFERENCES p ON DELETE SET NULL);
        CREATE TABLE c (id INTEGER PRIMARY KEY, p REFERENCES p {action});
        CREATE INDEX by_up ON p (up); CREATE INDEX by_parent ON c (p);
        CREATE TABLE s (x INTEGER PRIMARY KEY);
        WITH n (x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < {rows}) INSERT INTO s SELECT x FROM n;
        INSERT INTO p SELECT x, 'n' || x, nullif(x / 3, 0) FROM s; INSERT INTO c SELECT x, x FROM s"
    )
}

#[test]
fn replaced_parents_return_to_their_children() {
    let in_turn = "SELECT x % 7 + 1, 'n' || x FROM s WHERE x % 7 > 3";
    let renamed = "SELECT x, 'N' || x FROM s";
    for (keys, action, rows) in [
        ("ON", "ON DELETE CASCADE", in_turn),
        ("OFF", "ON DELETE CASCADE", in_turn),
        ("ON", "ON DELETE SET NULL", "SELECT x * 3 % 20 + 1, 'n' || x FROM s"),
        ("ON", "", renamed),
        ("OFF", "", renamed),
    ] {
        for batch_rows in [2, 1000] {
            let sql = format!("PRAGMA foreign_keys = {keys}; REPLACE INTO p (id, name) {rows}");
            let mut scene = SqlFile::in_place(&parents(20, action), &sql);
            scene.options.tuning.batch_rows_max = batch_rows;
            let before = contents(&scene.db);
            scene.run();
            scene.try_rollback().unwrap_or_else(|error| panic!("{error}\n{sql}"));
            assert_same(&contents(&scene.db), &before, &sql);
        }
    }
}

#[test]
fn a_replacing_parent_stays_if_the_former_one_cannot_return() {
    let sql = "PRAGMA foreign_keys = OFF; REPLACE INTO p (id, name) SELECT x, 'N' || x FROM s";
    let scene = SqlFile::in_place(&parents(20, ""), sql);
    let before = contents(&scene.db);
    scene.run();
    scene.write("INSERT INTO p (id, name) VALUES (99, 'n15')");
    assert_blocked(&scene, "1 row is not restored");
    assert_eq!(scene.read("SELECT name FROM p WHERE name GLOB 'N*'"), "N15");
    assert_eq!(scene.read("SELECT count(*) FROM pragma_foreign_key_check"), "0");
    scene.write("DELETE FROM p WHERE id = 99");
    scene.try_rollback().expect("the name is free");
    assert_same(&contents(&scene.db), &before, &sql);
}

#[test]
fn a_former_parent_does_not_get_the_children_of_a_row_that_only_reuses_its_key() {
    let sql = "PRAGMA foreign_keys = ON;
        REPLACE INTO p (id, name) SELECT iif(x = 1, 50, 20), iif(x = 1, 'n20', 'new') FROM s WHERE x <= 2";
    let scene = SqlFile::in_place(&parents(20, "ON DELETE CASCADE"), sql);
    scene.run();
    scene.write("INSERT INTO c VALUES (99, 20)");
    assert_blocked(&scene, "not restored");
    assert_eq!(scene.read("SELECT name FROM p JOIN c ON c.p = p.id WHERE c.id = 99"), "new");
}

/// Rolls a purge of ten rows back, after the application has taken the keys of two.
fn with_two_unrestored_rows() -> SqlFile {
    let scene = SqlFile::in_place(HUNDRED, "DELETE FROM t WHERE n <= 10");
    scene.run();
    scene.write("INSERT INTO t VALUES (10, 77, 'new'), (20, 78, 'new')");
    scene.rollback();
    scene
}

#[track_caller]
fn assert_both_return(scene: &SqlFile) {
    let error = engine::forget_with(&scene.db, "m", &scene.options).expect_err("the only copy");
    assert!(
        error.to_string().contains("2 rows") || error.to_string().contains("not closed"),
        "{error}"
    );
    scene.write("DELETE FROM t WHERE note = 'new'");
    scene.try_rollback().expect("the keys are free");
    assert_eq!(scene.read("SELECT n FROM t WHERE id IN (10, 20)"), "1,2");
}

#[test]
fn unrestored_rows_outlast_nightly_runs() {
    let mut scene = with_two_unrestored_rows();
    (scene.options.sql.in_place, scene.options.sql.repeat) = (false, true);
    scene.run();
    scene.write("UPDATE t SET n = 0 WHERE id > 500");
    scene.run_part(30.0);
    scene.run();
    scene.run();
    assert_both_return(&scene);
}

#[test]
fn unrestored_rows_outlast_a_down_migration() {
    let mut scene = with_two_unrestored_rows();
    scene.run();
    let down = scene.folder.path("undo-it.sql");
    std::fs::write(&down, "UPDATE t SET n = n WHERE id = 1000").expect("a file");
    scene.options.sql.down = Some(Migration::load(&down).expect("a down migration"));
    scene.try_rollback().expect("the down migration");
    scene.options.sql.down = None;
    assert_both_return(&scene);
}

#[test]
fn only_anyway_accepts_or_discards_a_row_whose_key_is_taken() {
    let mut scene = SqlFile::in_place(HUNDRED, "DELETE FROM t WHERE n <= 10");
    let close =
        |scene: &SqlFile| engine::close(&scene.db, &scene.migration(), &scene.options, &Quiet);
    let forget = |scene: &SqlFile| engine::forget_with(&scene.db, "m", &scene.options);
    let assert_kept = |error: RunError| {
        assert!(error.to_string().contains("2 rows are not restored"), "{error}");
    };
    scene.run();
    scene.write("INSERT INTO t VALUES (10, 77, 'new'), (20, 78, 'new')");
    assert_blocked(&scene, "2 rows are not restored");
    scene.fails(&["its rollback is unfinished"]);
    assert_kept(forget(&scene).expect_err("the only copy"));
    scene.rollback();
    assert_kept(forget(&scene).expect_err("the only copy"));
    assert_kept(close(&scene).expect_err("the only copy"));

    // The next run inherits them, and therefore stays open.
    scene.options.sql.in_place = false;
    scene.run();
    assert_kept(close(&scene).expect_err("the only copy"));
    scene.options.sql.anyway = true;
    close(&scene).expect("it discards them");
    scene.options.sql.anyway = false;
    forget(&scene).expect("nothing is left to lose");
}

#[test]
fn overwritten_cells_need_no_flag() {
    let scene = SqlFile::in_place(HUNDRED, "UPDATE t SET n = n + 1000");
    scene.run();
    scene.write("UPDATE t SET n = 7 WHERE id = 10; DELETE FROM t WHERE id = 20");
    scene.write("UPDATE t SET n = NULL WHERE id = 30");
    assert_eq!(scene.try_rollback().expect("the application wins").kept.len(), 3);
    engine::forget(&scene.db, "m").expect("no row is lost");
}

#[test]
fn a_doubtful_row_is_overwritten_only_after_it_was_accepted() {
    let mut scene = SqlFile::in_place(
        &format!("{HUNDRED} ALTER TABLE t ADD tag; UPDATE t SET tag = id"),
        "UPDATE t SET n = 0",
    );
    scene.run();
    scene.write("DELETE FROM t WHERE id = 1000; INSERT INTO t VALUES (1000, 0, 'new', 'new')");
    assert_blocked(&scene, "may be a new row");
    scene.options.sql.anyway = true;
    for expected in ["0", "100"] {
        scene.try_rollback().expect("accepted");
        assert_eq!(scene.read("SELECT n FROM t WHERE id = 1000"), expected);
    }
}

#[test]
fn unrecorded_writes_stop_it_before_it_begins() {
    let schema = format!(
        "{HUNDRED} CREATE VIRTUAL TABLE f USING fts5(note); INSERT INTO f (rowid, note) SELECT id, note FROM t"
    );
    let scene =
        SqlFile::in_place(&schema, "DELETE FROM f WHERE rowid < 55; DELETE FROM t WHERE id < 55");
    scene.run();
    assert_blocked(&scene, "virtual table");
    assert_eq!(scene.read("SELECT count(*) FROM t"), "95");

    let scene =
        SqlFile::in_place(&schema, "UPDATE t SET n = -n; INSERT INTO f (f) VALUES ('optimize')");
    scene.run();
    scene.try_rollback().expect("no row of the index has changed");
}

#[test]
fn a_key_with_a_null_identifies_no_row() {
    let schema = format!(
        "{HUNDRED} CREATE TABLE q (org, team, owner, gb, PRIMARY KEY (org, team));
        INSERT INTO q SELECT 'acme', NULL, n, n FROM t"
    );
    let scene = SqlFile::in_place(&schema, "UPDATE q SET gb = gb * 1000");
    scene.run();
    scene.write("UPDATE q SET gb = -1 WHERE owner <= 3");
    scene.try_rollback().expect("the application wins");
    assert_eq!(scene.keys_left().len(), 3);

    let scene = SqlFile::in_place(&schema, "UPDATE q SET gb = 0");
    scene.run();
    scene.write(
        "CREATE TABLE r (org, team, owner, gb, PRIMARY KEY (org, team));
        INSERT INTO r SELECT * FROM q WHERE owner > 1; DROP TABLE q; ALTER TABLE r RENAME TO q",
    );
    assert_blocked(&scene, "100 rows are not restored");
    assert_eq!(scene.read("SELECT count(*) FROM q WHERE gb NOT IN (0, owner)"), "0");
}

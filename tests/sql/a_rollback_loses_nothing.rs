//! A rollback never destroys the only copy of a value, and can be repeated until everything is restored.

use dotfill::internal::engine::{self, RunError};

use crate::sql_file::{HUNDRED, SqlFile, contents};

#[track_caller]
fn assert_blocked(scene: &SqlFile, words: &str) {
    let error = scene.try_rollback().expect_err("an obstacle");
    assert!(
        matches!(error, RunError::Blocked { .. }) && error.to_string().contains(words),
        "{error}"
    );
}

#[test]
fn what_was_there_is_restored() {
    for (schema, sql) in [
        (
            "CREATE TABLE c (t REFERENCES t); PRAGMA foreign_keys = OFF; INSERT INTO c VALUES (10), (11), (12)",
            "UPDATE c SET t = NULL WHERE t = 11; DELETE FROM c WHERE t NOT IN (SELECT id FROM t)",
        ),
        (
            "CREATE TABLE p (id INTEGER PRIMARY KEY, code UNIQUE, up REFERENCES p (code) ON UPDATE CASCADE);
             CREATE TABLE c (code REFERENCES p (code) ON UPDATE CASCADE);
             INSERT INTO p VALUES (1, 'a', NULL), (2, 'b', 'a'), (3, 'c', 'b'); INSERT INTO c SELECT code FROM p",
            "UPDATE p SET code = nullif(code || '!', 'a!')",
        ),
        (
            "CREATE TABLE c (t, what); CREATE TABLE d (t); INSERT INTO c SELECT id, n FROM t; INSERT INTO d SELECT id FROM t;
             CREATE TRIGGER tidy AFTER DELETE ON t BEGIN DELETE FROM c WHERE t = OLD.id; UPDATE d SET t = NULL WHERE t = OLD.id; END",
            "CREATE TABLE old AS SELECT * FROM c; DELETE FROM t WHERE n > 80",
        ),
        (
            "CREATE TRIGGER sorts AFTER UPDATE ON t WHEN OLD.id <> NEW.id BEGIN SELECT sort_key(NEW.note); END",
            "UPDATE t SET n = n * 100",
        ),
        (
            "CREATE VIEW listing AS SELECT * FROM t; CREATE TABLE c (t REFERENCES t)",
            "PRAGMA legacy_alter_table = ON; ALTER TABLE t RENAME TO old;
             CREATE TABLE t (id INTEGER PRIMARY KEY, n NOT NULL, note); INSERT INTO t SELECT * FROM old",
        ),
        (
            "CREATE UNIQUE INDEX t_n ON t (n); CREATE TRIGGER x AFTER DELETE ON t BEGIN SELECT 1; END",
            "DROP INDEX t_n; DROP TRIGGER x; ALTER TABLE t RENAME n TO m; UPDATE t SET m = 0; CREATE INDEX t_n ON t (m)",
        ),
    ] {
        let scene = SqlFile::in_place(&format!("{HUNDRED} {schema}"), sql);
        let before = contents(&scene.db);
        scene.run();
        assert_eq!((scene.rollback().kept, contents(&scene.db)), (vec![], before), "{sql}");
    }
}

#[test]
fn an_obstacle_keeps_the_log_until_it_is_removed() {
    for (obstacle, words, removal) in [
        (
            "CREATE TRIGGER x AFTER INSERT ON t BEGIN SELECT sort_key(1); END",
            "sort_key",
            "DROP TRIGGER x",
        ),
        (
            "CREATE TRIGGER x BEFORE UPDATE ON t WHEN NEW.n = 7 BEGIN SELECT RAISE(ROLLBACK, 'no'); END",
            "row (70): no",
            "DROP TRIGGER x",
        ),
        (
            "CREATE TRIGGER x BEFORE INSERT ON t WHEN NEW.id = 990 BEGIN SELECT RAISE(IGNORE); END",
            "ignores",
            "DROP TRIGGER x",
        ),
        (
            "ALTER TABLE t RENAME TO u",
            "table \"t\" was dropped or renamed",
            "ALTER TABLE u RENAME TO t",
        ),
        ("CREATE INDEX x ON t (extra)", "\"extra\" stays", "DROP INDEX x"),
    ] {
        let scene = SqlFile::in_place(
            HUNDRED,
            "ALTER TABLE t ADD extra; UPDATE t SET n = n * 100; DELETE FROM t WHERE id > 900",
        );
        let before = contents(&scene.db);
        scene.run();
        scene.write(obstacle);
        assert_blocked(&scene, words);
        assert_blocked(&scene, words);
        assert!(matches!(scene.try_run(), Err(RunError::Refused { .. })), "{obstacle}");
        scene.write(removal);
        assert_eq!((scene.rollback().kept, contents(&scene.db)), (vec![], before), "{obstacle}");
    }
}

#[test]
fn a_file_whose_rollback_is_blocked_can_be_forgotten() {
    let mut scene = SqlFile::in_place(HUNDRED, "DELETE FROM t");
    scene.run();
    scene.write("DROP TABLE t");
    assert_blocked(&scene, "forget");
    engine::forget(&scene.db, "m").expect_err("the undo log has the only copy");
    scene.options.sql.anyway = true;
    assert!(engine::forget_with(&scene.db, "m", &scene.options).unwrap().unverified.is_some());
}

#[test]
fn a_row_whose_key_is_taken_keeps_its_copy_and_returns_later() {
    let sql = "ALTER TABLE t RENAME TO u; ALTER TABLE u ADD extra; UPDATE u SET note = 'b';
               CREATE TABLE archive AS SELECT id AS old_id, n FROM u; DELETE FROM u";
    let scene = SqlFile::in_place(HUNDRED, sql);
    scene.run();
    scene.write("INSERT INTO u VALUES (10, 0, 'b', NULL)");
    scene.rollback();
    assert_eq!(
        scene.read("SELECT old_id FROM archive UNION ALL SELECT n || note FROM t WHERE id <= 20"),
        "10,0b,2a"
    );
    scene.write("DELETE FROM t WHERE id = 10");
    assert_eq!(
        (scene.rollback().kept, contents(&scene.db)),
        (vec![], contents(&SqlFile::in_place(HUNDRED, "").db))
    );
}

#[test]
fn the_next_run_inherits_what_was_not_restored() {
    let scene = SqlFile::in_place(HUNDRED, "DELETE FROM t WHERE id = 10");
    scene.run();
    scene.write("INSERT INTO t VALUES (10, 0, 'new')");
    scene.rollback();
    scene.edit("UPDATE t SET n = -n WHERE id > 10");
    scene.run();
    scene.write("DELETE FROM t WHERE id = 10");
    scene.rollback();
    assert_eq!(scene.read("SELECT n || note FROM t WHERE id <= 20"), "1a,2a");
}

#[test]
fn earlier_values_follow_a_row_that_returns_under_another_rowid() {
    let scene = SqlFile::in_place(
        "CREATE TABLE t (a, b); INSERT INTO t VALUES ('old', 1)",
        "UPDATE t SET b = 2; DELETE FROM t",
    );
    scene.run();
    scene.write("INSERT INTO t VALUES ('new', 2)");
    scene.rollback();
    assert_eq!(scene.read("SELECT a || b FROM t"), "new2,old1");
}

#[test]
fn a_child_is_not_restored_if_the_application_has_deleted_its_parent() {
    let schema =
        format!("{HUNDRED} CREATE TABLE c (t REFERENCES t); INSERT INTO c VALUES (10), (20)");
    let scene = SqlFile::in_place(&schema, "DELETE FROM c");
    scene.run();
    scene.write("DELETE FROM t WHERE id = 10");
    assert_eq!((scene.rollback().kept.len(), scene.read("SELECT t FROM c")), (1, "20".to_owned()));
}

#[test]
fn an_emptied_cell_is_not_filled_in_what_may_be_a_new_row() {
    for (rest, empty) in [(")", "NULL"), (") WITHOUT ROWID", "NULL"), (" DEFAULT '-')", "'-'")] {
        let schema = format!(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, name, phone{rest}; CREATE TABLE phones (id, number);
             INSERT INTO t VALUES (1, 'Ann', '111'), (2, 'Bob', '222')"
        );
        let scene = SqlFile::in_place(
            &schema,
            &format!("INSERT INTO phones SELECT id, phone FROM t; UPDATE t SET phone = {empty}"),
        );
        scene.run();
        scene.write("DELETE FROM t WHERE id = 2; INSERT INTO t (id, name) VALUES (2, 'Eve')");
        assert!(scene.rollback().kept.concat().contains("t (2): another cell has changed"));
        assert_eq!(
            scene.read("SELECT name FROM t WHERE phone > '0' UNION ALL SELECT number FROM phones"),
            "Ann,222"
        );
    }
}

#[test]
fn a_replacement_that_the_application_has_written_stays_whole() {
    for (sql, write) in [
        (
            "ALTER TABLE t RENAME TO old; CREATE TABLE t AS SELECT * FROM old",
            "UPDATE t SET n = 42 WHERE id = 10",
        ),
        (
            "CREATE TABLE new AS SELECT * FROM t; ALTER TABLE t RENAME TO old; ALTER TABLE new RENAME TO t",
            "INSERT INTO t VALUES (1, 1, 'new')",
        ),
        (
            "ALTER TABLE t RENAME n TO old; ALTER TABLE t ADD n; UPDATE t SET n = old * 2",
            "UPDATE t SET n = 1 WHERE id = 10",
        ),
    ] {
        let scene = SqlFile::in_place(HUNDRED, sql);
        scene.run();
        scene.write(write);
        let before = contents(&scene.db);
        assert_blocked(&scene, "those writes would disappear");
        assert_eq!(contents(&scene.db), before, "{sql}");
        assert!(scene.run().script.unwrap().ran_earlier);
    }
}

#[test]
fn a_later_file_that_depends_on_this_one_is_rolled_back_first() {
    for (later, depends) in [
        ("UPDATE t SET note = n", true),
        ("CREATE TABLE sums AS SELECT sum(m) FROM v", true),
        ("DELETE FROM t WHERE id = 10", true),
        ("CREATE INDEX x ON t (extra)", true),
        ("UPDATE t SET note = 'n'; CREATE INDEX x ON t (n)", false),
    ] {
        let schema = format!("{HUNDRED} CREATE VIEW v AS SELECT n AS m FROM t");
        let first = SqlFile::in_place(&schema, "ALTER TABLE t ADD extra; UPDATE t SET n = n * 100");
        let mut second = SqlFile::in_place("", later);
        (second.db, second.file) = (first.db.clone(), second.file.with_file_name("later.sql"));
        second.edit(later);
        first.run();
        second.run();
        if depends {
            let error = first.try_rollback().expect_err(later).to_string();
            assert!(error.contains("the later migration later uses"), "{error}");
            second.rollback();
        }
        first.rollback();
        assert_eq!(first.read("SELECT sum(n) FROM t"), "5050");
    }
}

#[test]
fn deleting_an_inserted_row_takes_no_other_row_along() {
    for action in ["DELETE FROM c", "UPDATE c SET t = NULL"] {
        let schema = format!(
            "{HUNDRED} CREATE TABLE c (t); CREATE TRIGGER x AFTER DELETE ON t BEGIN {action} WHERE t = OLD.id; END"
        );
        let scene = SqlFile::in_place(&schema, "INSERT INTO t (id) SELECT id + 1 FROM t");
        scene.run();
        scene.write("INSERT INTO c VALUES (11)");
        assert_eq!(scene.rollback().kept.len(), 1);
        assert_eq!(scene.read("SELECT id FROM t WHERE id % 10 UNION ALL SELECT t FROM c"), "11,11");
    }
}

//! What may change between `--prepare` and the switch: the file, the options, the schema, and rows that were skipped.

use dotfill::internal::engine;
use parking_lot::Mutex;

use crate::a_file_cuts_over::prepare;
use crate::program::Program;
use crate::sql_file::{AfterCommit, HUNDRED, SqlFile, assert_same, connect, contents};

#[test]
fn other_settings_give_other_copies() {
    let child = "CREATE TABLE k (id INTEGER PRIMARY KEY, up REFERENCES k ON DELETE SET NULL);
        INSERT INTO k SELECT id, nullif(id - 10, 0) FROM t;";
    let logged = "CREATE TRIGGER up AFTER UPDATE ON t WHEN NEW.n < 103 BEGIN UPDATE t SET n = n + 1 WHERE id = NEW.id; END";
    for (schema, pragma, sql) in [
        ("", "case_sensitive_like = ON", "UPDATE t SET n = 0 WHERE note LIKE 'A'"),
        (child, "foreign_keys = OFF", "DELETE FROM k WHERE id % 20 = 0"),
        (logged, "recursive_triggers = ON", "UPDATE t SET n = 100"),
    ] {
        let edited = format!("PRAGMA {pragma}; {sql}");
        for [first, second] in [[sql, &edited], [&edited, sql]] {
            let mut scene = SqlFile::new(&format!("{HUNDRED} {schema}"), second);
            let expected = scene.in_one_go();
            scene.edit(first);
            prepare(&mut scene);
            scene.edit(second);
            scene.run();
            assert_same(&contents(&scene.db), &expected.expect("the plain file succeeds"), &second);
        }
    }
    let mut scene = SqlFile::new(&format!("{HUNDRED} {child}"), "DELETE FROM k WHERE id % 20 = 0");
    prepare(&mut scene);
    scene.options.sql.foreign_keys = Some(false);
    scene.run();
    assert_eq!(scene.read("SELECT count(up) FROM k"), "49");
}

const INSERT_ALL: &str =
    "CREATE TABLE w (id INTEGER PRIMARY KEY, note); INSERT INTO w SELECT id, note FROM t";

#[test]
fn an_index_does_not_follow_a_rotated_table() {
    let rotate = format!("ALTER TABLE t RENAME TO old; {HUNDRED} UPDATE t SET n = -n");
    SqlFile::new(HUNDRED, "CREATE INDEX i ON t (n)").switches_after(&rotate);

    let child = "CREATE TABLE child (id INTEGER PRIMARY KEY, up REFERENCES t);
        INSERT INTO child (id) SELECT NULL FROM t, t AS other LIMIT 2500;";
    let mut scene = SqlFile::new(&format!("{HUNDRED} {child}"), "DROP TABLE t");
    scene.options.tuning.batch_rows_max = 1000;
    prepare(&mut scene);
    scene.write(&format!(
        "CREATE TABLE moved AS SELECT * FROM child; ALTER TABLE child RENAME TO old; {child}
         UPDATE child SET up = 10 WHERE id = 1"
    ));
    scene.fails(&["refer to \"t\""]);
    scene.write("UPDATE child SET up = NULL");
    scene.run();
    assert!(!contents(&scene.db).contains_key("'t'"));
}

#[test]
fn a_column_that_is_added_again_stays_empty() {
    let again = "ALTER TABLE t DROP note; ALTER TABLE t ADD note TEXT";
    let keyed = "CREATE TABLE t (id, n INTEGER, note TEXT, PRIMARY KEY (id DESC)) WITHOUT ROWID";
    for (schema, writes) in [
        (HUNDRED.to_owned(), again.to_owned()),
        (HUNDRED.to_owned(), format!("{again}; UPDATE t SET note = 'b' WHERE id = 10")),
        (
            format!("{HUNDRED} ALTER TABLE t ADD x DEFAULT 7"),
            format!("ALTER TABLE t DROP x; {again}; ALTER TABLE t ADD x DEFAULT 7"),
        ),
        (
            format!("{HUNDRED} ALTER TABLE t RENAME TO u; {keyed}; INSERT INTO t SELECT * FROM u"),
            again.to_owned(),
        ),
    ] {
        SqlFile::new(&schema, "UPDATE t SET n = -n").switches_after(&writes);
    }
}

#[test]
fn a_trigger_that_is_created_again_hides_no_write() {
    for action in ["IGNORE", "FAIL, 'no'"] {
        let trigger =
            format!("CREATE TRIGGER up AFTER UPDATE ON t BEGIN SELECT RAISE({action}); END");
        let mut scene = SqlFile::new(&format!("{HUNDRED} {trigger}"), INSERT_ALL);
        prepare(&mut scene);
        scene.write(&format!("DROP TRIGGER up; {trigger}"));
        let written = connect(&scene.db).execute_batch("UPDATE t SET note = 'b' WHERE id = 30");
        assert_eq!(written.is_ok(), action == "IGNORE");
        scene.run();
        assert_eq!(scene.read("SELECT note FROM w WHERE id = 30"), "b");
    }
}

#[test]
fn a_table_that_is_rebuilt_with_all_triggers_is_copied_again() {
    let mut scene = SqlFile::new(HUNDRED, INSERT_ALL);
    prepare(&mut scene);
    let triggers = "SELECT group_concat(sql, ';') FROM sqlite_schema WHERE type = 'trigger'";
    let triggers: String = connect(&scene.db).query_row(triggers, [], |row| row.get(0)).unwrap();
    scene.write(&format!("DROP TABLE t; {HUNDRED} UPDATE t SET note = 'b'; {triggers}"));
    scene.run();
    assert_eq!(scene.read("SELECT DISTINCT note FROM w"), "b");
}

#[test]
fn harmless_changes_of_the_schema_keep_the_copies() {
    let trigger = "CREATE TRIGGER up AFTER DELETE ON t BEGIN SELECT 1; END";
    let schema = format!(
        "PRAGMA auto_vacuum = FULL; VACUUM; CREATE TABLE first (x); {HUNDRED} ALTER TABLE t ADD spare; {trigger}"
    );
    let mut scene = SqlFile::new(&schema, "UPDATE t SET n = random(); CREATE TABLE w (x)");
    prepare(&mut scene);
    let copy = scene.read("SELECT name FROM sqlite_schema WHERE name GLOB '_dotfill_cut*copy0'");
    let values = scene.read(&format!("SELECT n FROM {copy} WHERE id > 10"));
    scene.write(&format!(
        "CREATE TABLE IF NOT EXISTS t (x); CREATE TABLE other (x, y); ALTER TABLE other DROP y; DROP TABLE first;
         ANALYZE; DROP TRIGGER up; {trigger}; UPDATE t SET note = NULL WHERE id = 10"
    ));
    scene.run();
    assert_eq!(scene.read("SELECT n FROM t WHERE id > 10"), values);
}

#[test]
fn only_rows_that_still_fail_stay_listed() {
    for (key, options) in [("INTEGER", ""), ("INT NOT NULL", ""), ("INT", "WITHOUT ROWID")] {
        let schema = format!(
            "{HUNDRED} CREATE TABLE u (id {key} PRIMARY KEY, j TEXT, k) {options};
             INSERT INTO u SELECT id, iif(n <= 5, 'bad', '[1]'), NULL FROM t"
        );
        let mut scene = SqlFile::new(&schema, "UPDATE u SET k = j ->> 0");
        scene.options.sql.skip_errors = true;
        prepare(&mut scene);
        scene.write(
            "UPDATE u SET j = '[2]' WHERE id = 10; DELETE FROM u WHERE id = 20; UPDATE u SET id = 31 WHERE id = 30;
             UPDATE u SET j = 'worse' WHERE id = 40",
        );
        let (report, mut left) = (scene.run(), Vec::new());
        dotfill::internal::engine::rows_left(&scene.db, "m", &mut |row| {
            left.push(row.key);
            true
        })
        .unwrap();
        left.sort();
        assert_eq!((left.join(","), report.rows_skipped), ("31,40,50".to_owned(), 3), "{key}");
        assert_eq!(report.script.unwrap().statements[0].rows_written, 96);
        assert_eq!(scene.read("SELECT id FROM u WHERE k IS NULL ORDER BY id"), "31,40,50");
    }
}

#[test]
fn the_copy_begins_again_only_after_writes_to_many_different_rows() {
    let few_rows_often = "UPDATE t SET n = n + 1 WHERE id <= 500;".repeat(42);
    for (writes, begins_again) in [("UPDATE t SET n = n + 1", true), (&few_rows_often, false)] {
        let program = Program::new(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, n); INSERT INTO t SELECT value, 1 FROM generate_series(1, 21000)",
        );
        program.write("m.sql", "UPDATE t SET n = n * 100");
        program.ends(4, "run m.sql --atomic --prepare");
        program.ask(writes);
        let ended = program.ends(0, "run m.sql --atomic --verbose");
        assert_eq!(ended.text.contains("the copy begins again"), begins_again, "{ended:?}");
        assert_eq!(program.ask("SELECT sum(n) FROM t"), "4200000");
    }
}

#[test]
fn an_index_may_appear_while_former_copies_are_removed() {
    let mut scene = SqlFile::new(HUNDRED, "UPDATE t SET n = n + 1");
    prepare(&mut scene);
    scene.edit("UPDATE t SET n = -n");
    let wanted = scene.read("SELECT -sum(n) FROM t");
    let stage = "SELECT coalesce(state ->> '$.cutover.stage', '') FROM _dotfill_scripts";
    let monitor = AfterCommit(Mutex::new(|| {
        if scene.read(stage) == "discarding" {
            scene.write("CREATE INDEX IF NOT EXISTS late ON t (n)");
        }
    }));
    engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).unwrap();
    assert_eq!(scene.read("SELECT sum(n) FROM t INDEXED BY late WHERE n < 1"), wanted);
    assert_eq!(scene.read("PRAGMA integrity_check"), "ok");
}

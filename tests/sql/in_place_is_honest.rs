//! What a run in place cannot do for the application's writes, it says; and a panic is an error.

use std::sync::atomic::AtomicUsize;

use dotfill::internal::engine::{self, RunError};
use dotfill::internal::monitor::Recorder;

use crate::common::panic::PanicAt;
use crate::sql_file::{HUNDRED, SqlFile, assert_same, contents};

fn notes(scene: &SqlFile) -> String {
    let recorder = Recorder::default();
    engine::run(&scene.db, &scene.migration(), &scene.options, &recorder).unwrap();
    recorder.notes().join("\n")
}

#[test]
fn plan_names_values_that_are_rewritten_from_themselves() {
    let mut scene = SqlFile::new(HUNDRED, "");
    for (sql, cuts_over, is_warned) in [
        ("UPDATE t SET n = n * 100", false, true),
        ("UPDATE t SET (n, note) = (note, n)", false, true),
        ("UPDATE t SET n = o.n * 2 FROM t AS o WHERE o.id = t.id", false, true),
        ("REPLACE INTO t SELECT id, n * 100, note FROM t", false, true),
        ("UPDATE t SET n = n * 100", true, false),
        ("UPDATE t SET n = id WHERE n IS NULL", false, false),
        ("UPDATE t SET (n, note) = (id, 'b') WHERE n > 1", false, false),
        ("ALTER TABLE t ADD m DEFAULT 1; UPDATE t SET m = m + n", false, false),
        ("-- dotfill: allow mixed-values\nUPDATE t SET n = n * 100", false, false),
    ] {
        scene.edit(sql);
        scene.options.sql.in_place = !cuts_over;
        let plan =
            engine::plan_script(&scene.db, &scene.migration(), &scene.options, false).expect(sql);
        let found = plan.warnings.iter().find(|one| one.name == "mixed-values");
        assert_eq!(
            found.is_some_and(|one| one.remedy.contains("without --in-place")),
            is_warned,
            "{sql}"
        );
    }
}

#[test]
fn run_warns_of_them_only_beside_a_writer() {
    let sql = "UPDATE t SET n = n * 100";
    assert!(!notes(&SqlFile::in_place(HUNDRED, sql)).contains("mixed-values"));
    let scene = SqlFile::in_place(HUNDRED, sql);
    scene.run_part(50.0);
    scene.write("INSERT INTO t VALUES (5, 1, 'new')");
    let notes = notes(&scene);
    assert!(notes.matches("mixed-values").count() == 1 && notes.contains("\"t\".\"n\""), "{notes}");
}

#[test]
fn a_followed_row_whose_source_changes_is_listed_as_stale() {
    let sql = "ALTER TABLE t ADD remark; UPDATE t SET remark = note WHERE remark IS NULL AND n > 1";
    let program = crate::program::Program::new(HUNDRED);
    program.write("m.sql", sql);
    let mut follower = program.command("run m.sql --follow").spawn().unwrap();
    let wait_for = |sql: &str, value: &str| {
        while program.ask(sql) != value {
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
    };
    wait_for("SELECT count(*) FROM pragma_table_info('t')", "4");
    wait_for("SELECT phase FROM _dotfill_migrations", "following");
    // Row 10 was never meant, row 40 gets both forms, and row 50 is repaired later.
    program.ask(
        "BEGIN IMMEDIATE; UPDATE t SET note = 'b' WHERE id IN (10, 20, 50); UPDATE t SET n = 9 WHERE id = 30;
         UPDATE t SET note = 'b', remark = 'b' WHERE id = 40; INSERT INTO t VALUES (1, 2, 'new', NULL); COMMIT",
    );
    wait_for("SELECT remark FROM t WHERE id = 1", "new");
    program.ask("UPDATE t SET remark = note WHERE id = 50; UPDATE t SET n = 9 WHERE id = 20");
    program.ends(0, "stop m");
    follower.wait().unwrap();
    program.ends(0, "close m.sql").says(&["1 row is stale", "row (20)"]);
}

const VISITS: &str = "CREATE TABLE visits (t REFERENCES t ON DELETE CASCADE, port);
    INSERT INTO visits SELECT id, 'north' FROM t UNION ALL SELECT id, 'north' FROM t";

#[test]
fn a_stored_row_whose_parent_the_application_deletes_is_left_out() {
    for (key, select) in [
        ("", "DISTINCT port, t FROM visits"),
        ("DEFERRABLE INITIALLY DEFERRED", "random(), t FROM visits GROUP BY t"),
    ] {
        let sql = format!(
            "CREATE TABLE ports (t REFERENCES t {key}, port); INSERT INTO ports (port, t) SELECT {select}"
        );
        let scene = SqlFile::in_place(&format!("{HUNDRED} {VISITS}"), &sql);
        scene.run_part(50.0);
        scene.write("PRAGMA foreign_keys = ON; DELETE FROM t WHERE id IN (900, 990)");
        // Two rows are left out, and the cascade has deleted their four sources.
        assert_eq!(scene.run().script.unwrap().rows_left, 2 + 4);
        assert_eq!(scene.read("SELECT sum(t) FROM ports"), (50500 - 900 - 990).to_string());
    }
}

#[test]
fn a_stored_row_that_never_had_a_parent_fails() {
    let sql = "CREATE TABLE ports (t REFERENCES t); INSERT INTO ports SELECT DISTINCT t + (t = 990) FROM visits";
    SqlFile::new(&format!("{HUNDRED} {VISITS}"), sql).fails(&["FOREIGN KEY"]);
}

#[test]
#[ignore = "slow"]
fn a_panic_is_an_error_that_keeps_the_work_and_frees_the_lease() {
    let schema = format!(
        "{HUNDRED} INSERT INTO t (n, note) SELECT n, zeroblob(900) FROM t, (VALUES (1), (2))"
    );
    for sql in [
        "UPDATE t SET n = n * 100; CREATE INDEX i ON t (n)",
        "UPDATE t SET n = n * 100; ALTER TABLE t DROP note",
    ] {
        let mut scene = SqlFile::new(&schema, sql);
        (scene.options.no_wait, scene.options.sql.online_indexes) = (true, true);
        scene.options.tuning.batch_rows_max = 60;
        let (before, expected, mut stages) =
            (contents(&scene.db), scene.in_one_go().unwrap(), Vec::new());
        // Each run gets a little further.
        for call in 3.. {
            let panics = PanicAt(AtomicUsize::new(call));
            let Err(error) = engine::run(&scene.db, &scene.migration(), &scene.options, &panics)
            else {
                break;
            };
            assert!(matches!(error, RunError::Panicked { .. }), "{error}");
            if error.to_string().contains("tables are unchanged") {
                assert_eq!(contents(&scene.db)["'t'"], before["'t'"], "{sql}");
            }
            stages.push(error.to_string());
        }
        stages.dedup();
        assert!(stages.len() > 1, "{stages:?}");
        assert_same(&contents(&scene.db), &expected, &sql);
    }
}

//! The application writes hundreds of rows after every transaction of a job, which must still end.

use dotfill::internal::engine::{self, Outcome};

use crate::random_files_end_as_in_one_go::Dice;
use crate::sql_file::{AfterCommit, HUNDRED, SqlFile, connect, has_low_thresholds, seed_count};

/// A job that needs more transactions does not advance.
const COMMITS_MAX: u64 = 2000;

/// Runs `sql`, while the application adds 1 to `hits` in hundreds of rows after each commit.
fn run_beside_bursts(sql: &str, dice: &mut Dice) -> SqlFile {
    let rows = if crate::common::is_long_run() { 10_000 } else { 1500 };
    // With low thresholds a round of catching up takes 32 writes instead of 4,096, so the bursts shrink alike.
    let burst = if has_low_thresholds() { 2 + dice.below(2) } else { 300 + dice.below(100) };
    let schema = format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER, hits INTEGER, note TEXT);
         WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT {rows})
         INSERT INTO t SELECT x, x, 0, 'a' FROM c; CREATE INDEX by_n ON t (n)"
    );
    let mut scene = SqlFile::new(&schema, sql);
    scene.options.tuning.batch_rows_max = 1000;
    scene.options.sql.online_indexes = true;
    scene.options.sql.max_lock = Some(std::time::Duration::from_secs(10));
    let conn = connect(&scene.db);
    let mut commits = 0;
    let counted = &mut commits;
    let application = AfterCommit(parking_lot::Mutex::new(move || {
        *counted += 1;
        assert!(*counted < COMMITS_MAX, "{sql} does not end beside bursts of {burst} rows");
        let first = 500 + dice.below(rows - 500 - burst);
        let write = "UPDATE t SET hits = hits + 1 WHERE id > ?1 AND id <= ?2";
        conn.execute(write, [first, first + burst]).expect("a write");
    }));
    let report = engine::run(&scene.db, &scene.migration(), &scene.options, &application);
    drop(application);
    assert_eq!(report.expect(sql).outcome, Outcome::Complete);
    assert_eq!(scene.read("SELECT sum(hits) FROM t"), (commits * burst).to_string(), "{sql}");
    assert_eq!(scene.read("PRAGMA integrity_check"), "ok");
    scene
}

#[test]
#[ignore = "slow"]
fn every_kind_of_job_ends_with_every_write() {
    for seed in 0..seed_count(1) {
        let mut dice = Dice(seed);
        for (sql, wrong) in [
            ("UPDATE t SET note = n", "WHERE note <> n"),
            ("UPDATE t SET note = n; UPDATE t SET hits = 0 WHERE id = 1", "WHERE note <> n"),
            ("UPDATE t SET note = n WHERE hits >= 0", "WHERE note <> n"),
            // The undo log of an emptied cell covers the other cells of its row.
            ("UPDATE t SET note = nullif(n < 1000, 0)", "WHERE note = 'a'"),
            ("DELETE FROM t WHERE n <= 500", "WHERE n <= 500"),
            ("CREATE INDEX by_hits ON t (hits)", "INDEXED BY by_hits WHERE hits < 0"),
            ("UPDATE t SET n = -id; ALTER TABLE t DROP note", "WHERE n <> -id"),
        ] {
            let scene = run_beside_bursts(sql, &mut dice);
            assert_eq!(scene.read(&format!("SELECT count(*) FROM t {wrong}")), "0", "{sql}");
        }
    }
}

#[test]
fn only_a_change_that_can_matter_to_the_file_gets_a_mark() {
    for (index, sql, marks) in [
        ("", "UPDATE t SET note = n", "0"),
        ("", "INSERT INTO copy (id) SELECT id FROM t", "0"),
        ("", "INSERT INTO copy SELECT * FROM t", "1"),
        ("", "UPDATE t SET note = twice", "1"),
        ("", "UPDATE t SET note = n; UPDATE t SET other = 0", "1"),
        ("", "UPDATE t SET note = n; DELETE FROM t WHERE n = 1", "1"),
        ("", "UPDATE t SET note = NULL", "1"),
        ("CREATE UNIQUE INDEX u ON t (note, twice)", "UPDATE t SET note = n", "1"),
    ] {
        let schema = format!(
            "{HUNDRED} ALTER TABLE t ADD other; ALTER TABLE t ADD twice AS (coalesce(2 * other, -id));
             CREATE TABLE copy (id, n, note, other, twice); {index}"
        );
        let mut scene = SqlFile::in_place(&schema, sql);
        scene.options.tuning.stage_percent = Some(40.0);
        let application = AfterCommit(parking_lot::Mutex::new(|| {
            scene.write("UPDATE t SET other = coalesce(other, 0) + 1 WHERE id = 10");
        }));
        engine::run(&scene.db, &scene.migration(), &scene.options, &application).expect(sql);
        let count = scene.read(
            "SELECT 'SELECT ' || group_concat('(SELECT count(*) FROM ' || name || ')', ' + ') \
             FROM sqlite_schema WHERE type = 'table' AND name GLOB '_dotfill_marks_*'",
        );
        assert_eq!(scene.read(&count), marks, "{sql}");
        scene.options.tuning.stage_percent = None;
        scene.run();
    }
}

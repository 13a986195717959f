//! What grows with the table is written in batches, and searched for without the write lock.

use std::sync::Mutex;
use std::sync::atomic::Ordering;

use dotfill::internal::engine::{self, AdvanceOptions, Outcome};
use dotfill::internal::monitor::{Monitor, Progress, Quiet};
use dotfill::internal::state::Mode;
use rusqlite::Connection;

use crate::common::{merge, plain_db};
use crate::epoch::plain::Plain;
use crate::epoch::set_migration::{PROJECTS, SetMigration, projects, shown, tags};

/// Calls a function after each commit of a job, with a connection of the application.
struct AfterCommit<F>(Mutex<(Connection, F)>);

fn after_commit<F: FnMut(&Connection) + Send>(job: &Plain, call: F) -> AfterCommit<F> {
    AfterCommit(Mutex::new((Connection::open(&job.db).unwrap(), call)))
}

impl<F: FnMut(&Connection) + Send> Monitor for AfterCommit<F> {
    fn progress(&self, _: &Progress) {}
    fn note(&self, _: &str) {}
    fn commit(&self, done: bool) {
        if done {
            let (conn, call) = &mut *self.0.lock().unwrap();
            call(conn);
        }
    }
}

fn insert_sql(objects: u32) -> String {
    format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {objects})
         INSERT INTO projects SELECT 'P' || i, '', '[\"a\"]' FROM n"
    )
}

/// Counts rows. A table that does not exist has none.
fn count(conn: &Connection, rows: &str) -> i64 {
    conn.query_row(&format!("SELECT count(*) FROM {rows}"), [], |row| row.get(0)).unwrap_or(0)
}

#[track_caller]
fn assert_steps(counts: &[i64], reached: i64, step_max: i64) {
    assert!(counts.contains(&reached), "{counts:?}");
    assert!(counts.windows(2).all(|two| (two[0] - two[1]).abs() <= step_max), "{counts:?}");
}

fn begin_cohort(job: &Plain) {
    job.run();
    job.advance(Mode::ReadNewWriteOld);
    job.advance(Mode::ReadNewWriteBoth);
    let share = AdvanceOptions { percent: Some(99), ..Plain::asked(Mode::ReadNewWriteNew) };
    assert!(job.try_advance(&share, &Quiet).unwrap().gate);
}

#[test]
fn a_large_cohort_is_deleted_in_batches_also_after_an_interrupt() {
    let db = plain_db(&format!("{PROJECTS}; {}", insert_sql(2100)));
    let mut job = Plain::new(db.db(), &tags("reject"));
    job.options.tuning.batch_rows_max = 500;
    begin_cohort(&job);
    db.execute_batch("CREATE VIEW broken AS SELECT * FROM missing").unwrap();
    let mut counts = vec![count(&db, "_dotfill_cohort_1")];
    let interrupt = after_commit(&job, |conn| {
        job.options.cancel.store(count(conn, "_dotfill_cohort_1") == 0, Ordering::Relaxed);
    });
    let report = job.try_advance(&Plain::asked(Mode::ReadNewWriteNew), &interrupt).unwrap();
    assert_eq!((report.mode, report.outcome), (Mode::ReadNewWriteNew, Outcome::Interrupted));

    job.options.cancel.store(false, Ordering::Relaxed);
    let watch = after_commit(&job, |conn| counts.push(count(conn, "_dotfill_excohort_1")));
    engine::run(&job.db, &job.migration, &job.options, &watch).unwrap();
    drop(watch);
    assert_steps(&counts, 0, 500);
    assert_eq!(count(&db, "sqlite_schema WHERE instr(sql, 'cohort_1')"), 0);
}

#[test]
fn old_writes_are_marked_in_batches() {
    let [a, b] = &[projects(), projects()];
    a.run(&insert_sql(30), []);
    merge(a, b);
    let scene = SetMigration::new(&tags("reject"), &[a, b]);
    scene.write_both(&[a, b]);
    scene.ack(b);
    scene.advance_all(&[a], "read-new-write-new");
    b.run(r#"UPDATE projects SET tags = '["accepted"]'"#, []);
    merge(b, a);

    let job = Plain::new(a.db(), &tags("reject"));
    let mut counts = vec![0];
    let marked = "_dotfill_oldwrite_1 WHERE counts";
    let watch = after_commit(&job, |conn| counts.push(count(conn, marked)));
    engine::run(&job.db, &job.migration, &job.options, &watch).unwrap();
    drop(watch);
    assert_steps(&counts, 30, 7);

    scene.run(b);
    scene.advance_all(&[b], "read-new-write-new");
    scene.run(a);
    assert_eq!([shown(a, "P1"), shown(a, "P30")], [["accepted"]; 2]);
}

#[test]
fn the_search_for_missed_writes_continues_after_an_interrupt() {
    let db = plain_db(&format!("{PROJECTS}; {}", insert_sql(30)));
    let job = Plain::new(db.db(), &tags("translate"));
    job.close_epoch();
    let miss = r#"DROP TRIGGER _dotfill_1_epoch_update; UPDATE projects SET tags = '["missed"]'"#;
    db.execute_batch(miss).unwrap();
    let noted = "_dotfill_oldwrite_1 WHERE k1 NOT NULL";
    let interrupt = after_commit(&job, |conn| {
        job.options.cancel.store(count(conn, noted) > 0, Ordering::Relaxed);
    });
    engine::run(&job.db, &job.migration, &job.options, &interrupt).unwrap();
    assert!((1..=7).contains(&count(&db, noted)));

    job.options.cancel.store(false, Ordering::Relaxed);
    job.run();
    assert_eq!(count(&db, "project_tags_visible WHERE element = 'missed'"), 30);
    assert_eq!(count(&db, "_dotfill_oldwrite_1"), 0);
}

/// A client of the cohort removes one more element, from the new form alone.
const REMOVE: &str = "INSERT INTO project_tag_removes SELECT dot FROM project_tag_adds
    WHERE id IN _dotfill_cohort_1 AND dot NOT IN project_tag_removes LIMIT 1";

#[test]
fn an_epoch_closes_while_its_cohort_keeps_removing() {
    let db = plain_db(&format!("{PROJECTS}; {}", insert_sql(100)));
    let job = Plain::new(db.db(), &tags("reject"));
    begin_cohort(&job);
    let remove = after_commit(&job, |conn| {
        if count(conn, "_dotfill_cohort_1") > 0 {
            assert_eq!(conn.execute(REMOVE, []).unwrap(), 1);
        }
    });
    assert!(job.try_advance(&Plain::asked(Mode::ReadNewWriteNew), &remove).unwrap().advanced);
    assert_eq!(count(&db, "project_tags_visible") + count(&db, "project_tag_removes"), 100);
}

#[test]
fn a_remove_after_the_last_search_still_blocks_the_way_back() {
    let db = plain_db(&format!("{PROJECTS}; {}", insert_sql(10)));
    let job = Plain::new(db.db(), &tags("reject"));
    begin_cohort(&job);
    let gates = "_dotfill_events WHERE kind = 'gate'";
    let before = count(&db, gates);
    // The first remove hides nothing. The second follows the commit of the search for the first.
    let mut writes = ["INSERT INTO project_tag_removes VALUES (x'00')", REMOVE].into_iter();
    let remove = after_commit(&job, |conn| {
        if count(conn, gates) > before {
            conn.execute_batch(writes.next().unwrap_or_default()).unwrap();
        }
    });
    let to = Mode::ReadNewWriteOld;
    let report = engine::roll_back_to(&job.db, &job.migration, to, &job.options, &remove).unwrap();
    assert_eq!((report.safe, report.mode), (false, Mode::ReadNewWriteBoth));
}

//! Every limit of a job holds, and what it stops is resumable.

use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use dotfill::internal::engine::{self, Outcome, RunReport};
use dotfill::internal::monitor::{Monitor, Progress};

use crate::common::{PlainDb, Replica, plain_db, with_enough_time};
use crate::job::{Job, assert_none, migration, one_column};
use crate::watch::AfterCommit;

const WRONG: &str = "SELECT count(*) FROM t WHERE target IS NOT 'v-' || src";

fn plain(rows: u32) -> (PlainDb, Job) {
    let db = plain_db(&format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, src TEXT, filler TEXT);
         WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < {rows})
         INSERT INTO t SELECT i, 'src' || i, hex(zeroblob(30)) FROM i"
    ));
    let mut job = Job::new(db.db(), one_column("t", "target", "TEXT", "'v-' || src", ""));
    job.options.tuning.batch_rows_max = 20_000;
    (db, job)
}

fn machines(rows: u32, rest: &str) -> (Replica, Job) {
    let replica = Replica::machines();
    replica.insert_machines(rows);
    let toml = format!(
        "id = \"m\"\n{rest}\n{}",
        crate::job::column("machines", "owner", "TEXT", "'o-' || app", "strategy = 'replicate'")
    );
    let job = Job::new(replica.path(), migration(&toml));
    (replica, job)
}

fn resumed(db: &PlainDb, job: &mut Job) -> RunReport {
    job.options.tuning.stage_percent = None;
    let report = job.run();
    assert_none(db, WRONG);
    report
}

#[test]
fn records_per_transaction() {
    for limit in [1, 7, 50, 200] {
        let (replica, mut job) = machines(333, "");
        job.options.tuning.records_per_transaction = limit;
        job.options.tuning.batch_rows_max = 1000;
        job.run();
        // Drained rows are published too.
        replica.run("UPDATE machines SET owner = NULL, app = NULL WHERE id < 3", []);
        replica.run("INSERT INTO machines (id, app) SELECT id + 1000, app FROM machines", []);
        job.run();
        let most = "SELECT max(n) FROM (SELECT count(*) AS n FROM machines__crsql_clock
                    WHERE col_name = 'owner' AND site_id <> 0 GROUP BY site_id, db_version)";
        let most = u64::try_from(replica.count(most)).unwrap();
        assert!(most <= limit, "{most} records in a transaction, the limit is {limit}");
        assert_eq!(
            replica.count(
                "SELECT count(*) FROM machines WHERE owner IS NULL AND id > 2 AND app IS NOT NULL"
            ),
            0
        );
    }
}

/// An expression that readers evaluate, because it costs more than a microsecond.
pub const EXPENSIVE: &str = "'v-' || src || substr(hex(replace(hex(replace(hex(replace(hex(\
    zeroblob(4)), '0', src)), '3', src)), '1', src)), 1, 0)";

#[test]
fn batch_rows_max_whoever_evaluates() {
    for value in ["'v-' || src", EXPENSIVE] {
        let (db, mut job) = plain(2_500);
        job.migration = one_column("t", "target", "TEXT", value, "");
        job.options.tuning.batch_rows_max = 10;
        job.options.tuning.threads = if value == EXPENSIVE { 2 } else { 1 };
        let app = rusqlite::Connection::open(db.db()).unwrap();
        let (mut before, most) = (0, Arc::new(Mutex::new(0)));
        let seen = Arc::clone(&most);
        let monitor = AfterCommit::new(move |_| {
            let sql = "SELECT coalesce(sum(rows_written), 0) FROM _dotfill_changes";
            let now: i64 = app.query_row(sql, [], |row| row.get(0)).unwrap();
            let mut most = seen.lock().unwrap();
            *most = now.abs_diff(before).max(*most);
            before = now;
        });
        let report = job.run_to(Outcome::Complete, &monitor);
        let evaluated_by = if value == EXPENSIVE { "readers" } else { "writer" };
        assert_eq!(report.changes[0].evaluated_by, evaluated_by, "premise");
        assert_none(&db, WRONG);
        assert!(*most.lock().unwrap() <= 10, "{} rows in a batch", most.lock().unwrap());
    }
}

#[test]
fn rows_per_second() {
    with_enough_time("the job is faster than its limit, and pauses", |factor| {
        let ((db, mut job), rate) = (plain(3_000), 2_000 / factor);
        job.options.tuning.rows_per_second = Some(rate.into());
        let began = Instant::now();
        let report = job.run();
        let seconds = began.elapsed().as_secs_f64();
        assert_none(&db, WRONG);
        // At most rate x (span + 50 ms) and one batch, which is a twentieth of the rate.
        let most = f64::from(rate) * (seconds + 0.05) + 250.0;
        assert!(f64::from(3_000) <= most, "3000 rows in {seconds} s");
        report.paused_seconds > 0.0
    });
}

#[test]
fn rows_per_second_does_not_slow_the_ownership_scan() {
    let (db, mut job) = plain(3_000);
    let app = rusqlite::Connection::open(db.db()).unwrap();
    app.execute_batch("ALTER TABLE t ADD COLUMN target TEXT").unwrap();
    (job.options.tuning.rows_per_second, job.options.tuning.stage_percent) = (Some(10), Some(0.1));
    let report = job.run_to(Outcome::Interrupted, &dotfill::internal::monitor::Quiet);
    // The limit would hold the scan of 3,000 rows for five minutes.
    assert!(report.rows_written > 0 && report.paused_seconds < 40.0, "{report:?}");
}

/// Pauses a job by itself after some commits, and has it go on once it says that it pauses.
struct Operator<'a> {
    job: &'a Job,
    commits: AtomicU64,
    seen: Mutex<Vec<String>>,
}

impl Operator<'_> {
    fn ask(&self, change: impl FnOnce(&mut engine::Settings, &str)) {
        engine::ask(&self.job.db, self.job.migration.id.as_str(), change).unwrap();
    }
}

impl Monitor for Operator<'_> {
    fn progress(&self, progress: &Progress) {
        if let Some(reason) = progress.paused.as_ref().filter(|why| why.starts_with("paused")) {
            self.seen.lock().unwrap().push(reason.clone());
            self.ask(|settings, _| drop(settings.asked.0.remove("paused")));
        }
    }

    fn note(&self, _: &str) {}

    fn commit(&self, done: bool) {
        if done && self.commits.fetch_add(1, Ordering::Relaxed) == 5 {
            self.ask(|settings, by| drop(settings.asked.0.insert("paused".to_owned(), by.into())));
        }
    }
}

#[test]
fn an_operator_pauses_a_job_and_has_it_go_on() {
    let (db, mut job) = plain(2_000);
    job.options.tuning.rows_per_second = Some(2_000);
    let operator = Operator { job: &job, commits: AtomicU64::new(0), seen: Mutex::default() };
    let report = job.run_to(Outcome::Complete, &operator);
    assert_none(&db, WRONG);
    let seen = operator.seen.lock().unwrap();
    assert!(
        !seen.is_empty() && seen[0].starts_with("paused by ") && seen[0].contains('@'),
        "{seen:?}"
    );
    assert!(report.paused_seconds > 0.0);
}

#[test]
fn what_is_asked_for_holds_for_the_next_run_too() {
    let (db, mut job) = plain(1_000);
    job.options.tuning.stage_percent = Some(1.0);
    job.options.tuning.batch_rows_max = 50;
    job.run_to(Outcome::Interrupted, &dotfill::internal::monitor::Quiet);
    let id = job.migration.id.as_str();
    let ask = |value: serde_json::Value| {
        engine::ask(&job.db, id, |settings, _| {
            settings.asked = serde_json::from_value(value).unwrap();
        })
    };
    let error = ask(serde_json::json!({"hold-ms": 0})).unwrap_err().to_string();
    assert!(error.contains("--hold-ms is 0; write 1 to 1000"), "{error}");
    ask(serde_json::json!({"rows-per-second": 1_000})).unwrap();
    job.options.tuning.stage_percent = None;
    let report = job.run();
    assert!(report.seconds > 0.5, "{report:?}");
    assert_none(&db, WRONG);
}

#[test]
fn a_stage_ends_the_job_resumable() {
    let (db, mut job) = plain(10_000);
    job.options.tuning.batch_rows_max = 100;
    for percent in [1.0, 30.0, 60.0] {
        job.options.tuning.stage_percent = Some(percent);
        let report = job.run_to(Outcome::Interrupted, &dotfill::internal::monitor::Quiet);
        assert!(report.reason.unwrap().contains("--stage"));
        let done: i64 = db
            .query_row("SELECT count(*) FROM t WHERE target IS NOT NULL", [], |r| r.get(0))
            .unwrap();
        let want = 10_000.0 * percent / 100.0;
        let done = f64::from(i32::try_from(done).unwrap());
        assert!((want..want + 3_000.0).contains(&done), "{done} rows at {percent} %");
    }
    let rest = resumed(&db, &mut job);
    assert!(rest.rows_written < 5_000, "filled rows were written again");
}

#[test]
fn the_wal_stays_below_its_limit() {
    let (db, mut job) = plain(300_000);
    db.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
    let limit = 8 << 20;
    job.options.tuning.wal_bytes_max = limit;
    let report = job.run();
    assert_none(&db, WRONG);
    // One batch: every page of its rows, twice over.
    let batch = 20_000 * 150 * 2;
    assert!(
        report.wal_bytes_max <= limit + batch,
        "{} bytes of WAL, the limit is {limit}",
        report.wal_bytes_max
    );
    let written: u64 = fs::metadata(db.db()).unwrap().len();
    assert!(written > 2 * limit, "premise: the job writes more than the limit");
}

/// Rows of a megabyte, whose values are small, large, and large and dear.
#[test]
#[ignore = "slow"]
fn the_wal_stays_below_its_limit_whatever_a_row_weighs() {
    for value in ["substr(body, 1, 5)", "body || 'x'", "length(replace(hex(body), '3', 'three'))"] {
        let db = plain_db(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, body TEXT);
             WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < 1000)
             INSERT INTO t SELECT i, 'small' FROM i;
             UPDATE t SET body = hex(zeroblob(500000)) WHERE id > 960;
             PRAGMA wal_checkpoint(TRUNCATE)",
        );
        let limit = 16 << 20;
        let mut job = Job::new(db.db(), one_column("t", "target", "TEXT", value, ""));
        job.options.tuning.batch_rows_max = 20_000;
        job.options.tuning.wal_bytes_max = limit;
        let report = job.run();
        assert_none(&db, &format!("SELECT count(*) FROM t WHERE target IS NOT {value}"));
        let wal = report.wal_bytes_max;
        assert!(wal < 2 * limit, "{value}: {wal} bytes of WAL, the limit is {limit}");
        db.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
        job.rollback();
        let wal = fs::metadata(format!("{}-wal", db.db())).unwrap().len();
        assert!(wal < 2 * limit, "{value}: {wal} bytes of WAL after the way back");
    }
}

#[test]
fn a_budget_of_records_ends_the_job() {
    let (replica, job) = machines(200, "[budget]\nchange_records_per_row_max = 0.5");
    let report = job.run_to(Outcome::Budget, &dotfill::internal::monitor::Quiet);
    assert!(report.reason.unwrap().contains("change_records_per_row_max"));
    assert!(report.change_records_written < 20, "{}", report.change_records_written);
    let (_, higher) = machines(0, "[budget]\nchange_records_per_row_max = 1.0");
    let job = Job { db: replica.path().to_owned(), ..higher };
    assert_eq!(job.run().rows_written + report.rows_written, 200);
}

#[test]
fn a_budget_of_bytes_ends_the_job() {
    let (_replica, job) = machines(500, "[budget]\nwire_bytes_max = \"4KiB\"");
    let report = job.run_to(Outcome::Budget, &dotfill::internal::monitor::Quiet);
    assert!(report.reason.unwrap().contains("wire_bytes_max"));
    assert!(report.change_records_written < 100, "{}", report.change_records_written);
}

#[test]
fn a_budget_of_bytes_counts_the_values() {
    let (replica, mut job) = machines(100, "[budget]\nwire_bytes_max = 20_000");
    replica.run("UPDATE machines SET app = hex(zeroblob(500))", []);
    job.options.tuning.records_per_transaction = 1;
    let report = job.run_to(Outcome::Budget, &dotfill::internal::monitor::Quiet);
    assert_eq!(report.change_records_written, 19);
}

#[test]
fn a_cancelled_job_ends_after_its_batch() {
    let (db, mut job) = plain(10_000);
    job.options.tuning.batch_rows_max = 100;
    let cancel = Arc::clone(&job.options.cancel);
    let monitor = AfterCommit::new(move |commits| cancel.store(commits >= 9, Ordering::Relaxed));
    job.run_to(Outcome::Interrupted, &monitor);
    assert!(monitor.commits() <= 12, "{} commits", monitor.commits());
    job.options.cancel = Arc::default();
    resumed(&db, &mut job);
}

#[test]
fn a_row_that_is_too_heavy_for_a_batch_is_written_although_a_gap_follows_it() {
    let db = plain_db(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, src);
         WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < 2000)
         INSERT INTO t SELECT i, iif(i = 501, zeroblob(20000000), 'a') FROM i
         WHERE i NOT BETWEEN 530 AND 750",
    );
    let mut job = Job::new(db.db(), one_column("t", "target", "INT", "length(src)", ""));
    (job.options.tuning.batch_rows_max, job.options.tuning.threads) = (250, 1);
    assert_eq!(job.run().rows_written, 1779);
}

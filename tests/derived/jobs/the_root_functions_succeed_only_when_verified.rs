//! The functions at the crate's root return `Ok` only for finished, verified work.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dotfill::{Error, Migration, Monitor, Options, Phase, Progress, Stop};
use rusqlite::Connection;
use rusqlite::config::DbConfig;
use tempfile::TempDir;

const ROWS: u64 = 3000;

fn setup(value: &str) -> (TempDir, PathBuf, Migration) {
    let folder = TempDir::new().unwrap();
    let db = folder.path().join("app.db");
    let sql = format!(
        "CREATE TABLE t(id INTEGER PRIMARY KEY, a TEXT);
         WITH r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r WHERE n < {ROWS})
         INSERT INTO t SELECT n, 'A' || n FROM r"
    );
    Connection::open(&db).unwrap().execute_batch(&sql).unwrap();
    let text = format!(
        "id = 'm'\n[[change]]\nkind = 'column'\ntable = 't'\ncolumn = 'b'\ntype = 'TEXT'\nvalue = '{value}'"
    );
    (folder, db, Migration::parse(&text, Path::new("m.toml")).unwrap())
}

/// Cancels the run at its first commit.
struct CancelAtCommit(Arc<AtomicBool>);

impl Monitor for CancelAtCommit {
    fn progress(&self, _: &Progress) {}
    fn note(&self, _: &str) {}
    fn commit(&self, _: bool) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_cancelled_run_is_a_resumable_error() {
    let (_folder, db, migration) = setup("lower(a)");
    let flag = Arc::new(AtomicBool::new(false));
    let monitor = Arc::new(CancelAtCommit(Arc::clone(&flag)));
    let slow = Options::new().rows_per_second(100).cancel(flag).monitor(monitor);
    let error = dotfill::run(&db, &migration, &slow).unwrap_err();
    assert!(matches!(error, Error::Stopped(Stop::Interrupted)), "{error:?}");
    assert!(error.is_resumable());

    let report = dotfill::run(&db, &migration, &Options::new().close(true)).unwrap();
    assert_eq!(report.rows_total, ROWS);
    assert_eq!(dotfill::status(&db).unwrap()[0].phase, Phase::Closed);
    dotfill::forget(&db, "m", &Options::new()).unwrap();
    assert!(dotfill::status(&db).unwrap().is_empty());
}

#[test]
fn a_row_that_differs_is_an_error_of_verify() {
    let (_folder, db, migration) = setup("lower(a)");
    let options = Options::new();
    assert_eq!(dotfill::plan(&db, &migration, &options).unwrap().changes.len(), 1);
    dotfill::run(&db, &migration, &options).unwrap();
    assert_eq!(dotfill::verify(&db, &migration, &options).unwrap().rows_compared, ROWS);

    let conn = Connection::open(&db).unwrap();
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).unwrap();
    conn.execute("UPDATE t SET b = NULL WHERE id = 7", []).unwrap();
    let error = dotfill::verify(&db, &migration, &options).unwrap_err();
    assert!(matches!(error, Error::Unverified { rows: 1, .. }), "{error:?}");
    assert_eq!(dotfill::rollback(&db, &migration, &options).unwrap().rows_cleared, ROWS - 1);
}

#[test]
fn an_error_that_needs_a_correction_is_not_resumable() {
    let (_folder, db, migration) = setup("json(a)");
    for options in [Options::new().hold_ms(0), Options::new()] {
        let error = dotfill::run(&db, &migration, &options).unwrap_err();
        assert!(!error.is_resumable(), "{error:?}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_plain_begin_works_in_the_same_process_and_keeps_its_locks() {
    use std::os::unix::fs::MetadataExt;
    use std::time::{Duration, Instant};

    let (folder, db, migration) = setup("lower(a)");
    let app = Connection::open(&db).unwrap();
    app.execute_batch(
        "PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; CREATE TABLE visits (n)",
    )
    .unwrap();
    let write = "INSERT INTO visits VALUES (1)";
    let filled = || app.query_row("SELECT count(b) FROM t", [], |row| row.get(0)).unwrap_or(0_u64);
    let options = Options::new().batch_rows_max(20);
    let mut failures = 0;
    std::thread::scope(|scope| {
        let job = scope.spawn(|| dotfill::run(&db, &migration, &options).unwrap());
        // The job learns of the application by its commits.
        while filled() < 200 && !job.is_finished() {
            app.execute_batch(write).unwrap();
            std::thread::sleep(Duration::from_millis(2));
        }
        while filled() < ROWS && !job.is_finished() {
            let began = Instant::now();
            app.execute_batch("BEGIN; SELECT count(*) FROM visits").unwrap();
            std::thread::sleep(Duration::from_millis(2));
            // A busy machine can make any transaction a long one.
            failures +=
                u32::from(app.execute_batch(write).is_err() && began.elapsed().as_millis() < 10);
            app.execute_batch("COMMIT").unwrap();
        }
    });
    assert_eq!((failures, filled()), (0, ROWS));

    // Every connection locks this byte of the WAL index. The kernel's list can miss an entry while others change it.
    let index = folder.path().join("app.db-shm").metadata().unwrap().ino();
    let is_locked =
        |_| std::fs::read_to_string("/proc/locks").unwrap().contains(&format!(":{index} 128 128"));
    assert!((0..10).any(is_locked));
}

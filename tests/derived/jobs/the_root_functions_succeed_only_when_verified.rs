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

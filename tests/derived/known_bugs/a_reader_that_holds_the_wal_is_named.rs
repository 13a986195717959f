//! Known bug: a WAL of 85 % of the database because no checkpoint ever succeeded: a reader held a
//! snapshot, and nobody said so.
//!
//! Taken out: (1) the pause of `Wal::relieve` (`engine/wal.rs`); (2) the look at the read marks
//! (`LockWatch::readers` in `db/locks.rs` found nobody).
//! Seen: (1) the job went on and completed, with nobody named; (2) it paused, and named nobody.

use std::fs;
use std::time::Duration;

use crate::common::own_time::ends_within;
use crate::scene::{Scene, eventually};

const LIMIT: u64 = 4 << 20;

#[test]
fn and_the_job_waits_below_its_limit() {
    let folder = Scene::with_rows(300_000);
    let app = folder.conn();
    app.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
    let size = fs::metadata(folder.path("t.db")).unwrap().len();
    // A report that somebody has left open.
    app.execute_batch("BEGIN; SELECT count(*) FROM t;").unwrap();
    let running = folder.start("run", &["--wal-bytes-max", &LIMIT.to_string(), "--json"]);
    let me = std::process::id();
    let reason = || folder.status()["pause_reason"].as_str().unwrap_or_default().to_owned();
    eventually("the reader is named", || reason().contains(&format!("held by process {me}")));
    assert!(reason().starts_with("wal-bytes-max "), "{}", reason());
    // It waits and fills no row. Its heartbeat and the reason of the pause still take a few pages.
    let filled = || folder.number("SELECT count(label) FROM t");
    let before = filled();
    assert!(!ends_within(running.id(), Duration::from_secs(1)), "the job has not waited");
    assert_eq!(filled(), before);
    let wal = fs::metadata(folder.path("t.db-wal")).unwrap().len();
    assert!(wal <= LIMIT, "{wal} bytes of WAL beside {size} of the database");
    let percent = folder.status()["percent"].as_f64().unwrap();
    assert!(percent > 0.0 && percent < 99.0, "premise: {percent} %");

    app.execute_batch("COMMIT").unwrap();
    let report = running.end().expect(0).json();
    assert_eq!(report["rows_written"], 300_000);
    assert!(report["paused_seconds"].as_f64().unwrap() > 0.4, "{report}");
    assert!(report["wal_bytes_max"].as_u64().unwrap() <= LIMIT, "{report}");
}

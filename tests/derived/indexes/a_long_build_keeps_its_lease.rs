//! A build that takes longer than a lease period: nobody can beat while it holds the write lock, and
//! nobody takes over; those who wait get its proof. A signal ends it with nothing written.

use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::Duration;

use dotfill::internal::engine::Outcome;
use dotfill::internal::monitor::{Monitor, Progress, Stage};

use crate::common::{PlainDb, dotfill, migration_file, plain_db, with_enough_time};
use crate::indexes::scene::{assert_proven, index, sql};
use crate::job::Job;

/// Rows whose entries take more than a second to make: each hashes some kilobytes.
const REST: &str = "expressions = ['length(hex(zeroblob(n * 1000)))']";

fn slow(factor: u32) -> PlainDb {
    plain_db(&format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, n INT);
         WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < 6000 * {factor})
         INSERT INTO t SELECT i, 200 FROM i;"
    ))
}

#[test]
#[ignore = "slow"]
fn those_who_wait_get_its_proof() {
    with_enough_time("the build takes longer than a lease period", |factor| {
        build_by_three(&slow(factor)) > 1.0
    });
}

/// Returns the seconds for which the build has held the lock.
fn build_by_three(db: &PlainDb) -> f64 {
    let toml = format!("id = \"m\"\n{}", crate::indexes::scene::section(REST));
    let file = migration_file(db.folder(), &toml);
    let start = || {
        Command::new(env!("CARGO_BIN_EXE_dotfill"))
            .args(["run", &file, "--db", db.db(), "--lease-seconds", "1", "--json"])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    };
    let mut held = 0.0;
    let mut built = 0;
    for child in [start(), start(), start()] {
        let output = child.wait_with_output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{said}");
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(report["outcome"], "done");
        if let Some(seconds) = report["changes"][0]["index"]["build_seconds"].as_f64() {
            held = seconds;
            built += 1;
        }
    }
    assert_eq!(built, 1, "built once");
    assert_proven(&Job::new(db.db(), index(REST)));
    dotfill(&["close", &file, "--db", db.db()]).expect(0);
    held
}

/// Sets the job's signal a moment after the build has begun.
struct Signal(std::sync::Arc<std::sync::atomic::AtomicBool>);

impl Monitor for Signal {
    fn progress(&self, progress: &Progress) {
        if progress.phase == Stage::Building {
            let cancel = std::sync::Arc::clone(&self.0);
            std::thread::spawn(move || {
                std::thread::sleep(Duration::from_millis(100));
                cancel.store(true, Ordering::Relaxed);
            });
        }
    }

    fn note(&self, _: &str) {}
}

#[test]
#[ignore = "slow"]
fn a_signal_ends_it_with_nothing_written() {
    let db = slow(1);
    let job = Job::new(db.db(), index(REST));
    let report =
        job.run_to(Outcome::Interrupted, &Signal(std::sync::Arc::clone(&job.options.cancel)));
    assert_eq!(report.reason.as_deref(), Some("interrupted by a signal"));
    assert_eq!(sql(&db), None);
    job.options.cancel.store(false, Ordering::Relaxed);
    job.run();
    assert_proven(&job);
}

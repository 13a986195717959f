//! `apply --follow`: files that come into the folder are applied, rows that arrive get their value,
//! until it is told to stop.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;

use rusqlite::Connection;
use tempfile::TempDir;

use crate::common::{Client, eventually, plain_db};
use crate::deltas::export;
use crate::job::{Job, assert_none, assert_sound, one_column};
use dotfill::internal::engine::{self, ApplyReport, Deltas, Outcome, RunOptions};
use dotfill::internal::monitor::Quiet;

const TABLE: &str = "CREATE TABLE t (id INTEGER NOT NULL PRIMARY KEY, src TEXT);";

fn rows(from: u32, to: u32) -> String {
    format!(
        "WITH RECURSIVE i(i) AS (SELECT {from} UNION ALL SELECT i + 1 FROM i WHERE i < {to})
         INSERT INTO t (id, src) SELECT i, 'src ' || i FROM i;"
    )
}

#[test]
#[ignore = "slow"]
fn into_a_plain_table() {
    let migration = one_column("t", "target", "TEXT", "'v-' || src", "strategy = 'derive'");
    let a = plain_db(&format!("{TABLE}{}", rows(1, 400_000)));
    let job = Job { options: RunOptions::default(), ..Job::new(a.db(), migration.clone()) };
    job.run();
    let whole = a.folder().join("deltas");
    export(a.db(), &migration, &whole);
    let mut files: Vec<_> =
        fs::read_dir(&whole).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    files.sort();
    assert!(files.len() >= 4, "premise: several segments");

    let folder = TempDir::new().unwrap();
    let (db, dir) = (folder.path().join("b.db"), folder.path().join("growing"));
    fs::create_dir(&dir).unwrap();
    let b = Client::open(&db);
    b.execute_batch(TABLE).unwrap();
    b.execute_batch(&rows(1, 399_000)).unwrap();
    fs::copy(whole.join(&files[0]), dir.join(&files[0])).unwrap();

    let options = RunOptions { follow: true, ..RunOptions::default() };
    let cancel = Arc::clone(&options.cancel);
    let runner: thread::JoinHandle<ApplyReport> = {
        let (db, dir) = (db.clone(), dir.clone());
        thread::spawn(move || engine::apply(&db, Deltas::Folder(dir), &options, &Quiet).unwrap())
    };
    for file in &files[1..] {
        fs::copy(whole.join(file), folder.path().join("part")).unwrap();
        fs::rename(folder.path().join("part"), dir.join(file)).unwrap();
        thread::yield_now();
    }
    let filled = |conn: &Connection| -> i64 {
        let sql = "SELECT count(*) FROM t WHERE target = 'v-' || src";
        conn.query_row(sql, [], |row| row.get(0)).unwrap_or(0)
    };
    let phase = |conn: &Connection| -> String {
        conn.query_row("SELECT phase FROM _dotfill_migrations", [], |row| row.get(0))
            .unwrap_or_default()
    };
    // Polling a count of all rows would take a core from the job.
    let wait_for_row = |id: u32| {
        eventually(&format!("row {id} is filled"), || {
            assert!(!runner.is_finished(), "the job has ended before row {id}");
            let sql = "SELECT target IS NOT NULL FROM t WHERE id = ?1";
            b.query_row(sql, [id], |row| row.get::<_, bool>(0)).unwrap_or(false)
        });
    };
    // Each step has its own deadline, so a slow job passes and a stuck one fails.
    for id in (19_000..=399_000).step_by(20_000) {
        wait_for_row(id);
    }
    eventually("the chain is applied", || phase(&b) == "applied" && filled(&b) == 399_000);
    // In one transaction: a row that is there for a moment would be filled.
    let user = "UPDATE t SET target = 'user' WHERE id = 399001";
    b.execute_batch(&format!("BEGIN; {}; {user}; COMMIT", rows(399_001, 399_500))).unwrap();
    wait_for_row(399_500);
    eventually("new rows are filled", || filled(&b) == 399_499);
    cancel.store(true, Ordering::Relaxed);
    let report = runner.join().unwrap();
    assert_eq!(report.outcome, Outcome::Interrupted);
    assert_eq!((report.rows, report.rows_arrived, report.orphans), (400_000, 499, 500));
    assert_eq!(report.phase, "applied");
    assert_none(&b, "SELECT count(*) FROM t WHERE target IS NOT 'v-' || src AND id <> 399001");
    assert_sound(&b);
}

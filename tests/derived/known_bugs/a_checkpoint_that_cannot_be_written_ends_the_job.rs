//! Known bug: a failed checkpoint write that is ignored, and stops all later ones.
//!
//! The checkpoint is part of the transaction of its rows: where it cannot be written, neither are they,
//! and the job ends. (`tests/faults` fails every write of the file in turn, with the same claim.)
//!
//! Taken out: the `?` behind `change.save` in `Session::transact_change`.
//! Seen: all 400 rows are filled, and nothing says how far the job is.

use dotfill::internal::engine::Outcome;
use rusqlite::Connection;

use crate::common::plain_db;
use crate::job::{Job, assert_none, one_column};
use crate::watch::AfterCommit;

const ROWS: u64 = 400;

#[test]
#[ignore = "slow"]
fn and_no_row_is_written_without_it() {
    let db = plain_db(&format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, src TEXT);
         WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < {ROWS})
         INSERT INTO t SELECT i, 'src' || i FROM i;"
    ));
    let job = Job::new(db.db(), one_column("t", "target", "TEXT", "'v-' || src", ""));
    let app = Connection::open(db.db()).unwrap();
    let monitor = AfterCommit::new(move |commits| {
        if commits == 20 {
            app.execute_batch("ALTER TABLE _dotfill_changes RENAME TO away").unwrap();
        }
    });
    let error = job.try_run(&monitor).expect_err("the checkpoint cannot be written").to_string();
    assert!(error.contains("_dotfill_changes"), "{error}");
    db.execute_batch("ALTER TABLE away RENAME TO _dotfill_changes").unwrap();
    let count = |sql: &str| db.query_row(sql, [], |row| row.get::<_, u64>(0)).unwrap();
    let filled = count("SELECT count(*) FROM t WHERE target IS NOT NULL");
    assert!(filled > 0 && filled < ROWS, "premise: {filled} rows");
    assert_eq!(filled, count("SELECT rows_written FROM _dotfill_changes"));

    let report = job.run_to(Outcome::Complete, &dotfill::internal::monitor::Quiet);
    assert_eq!(report.rows_written, ROWS - filled, "each row is written once");
    assert_none(&db, "SELECT count(*) FROM t WHERE target IS NOT 'v-' || src");
}

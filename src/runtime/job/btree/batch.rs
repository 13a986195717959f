//! One paced transaction that does as many small steps as fit into its time.

use std::time::{Duration, Instant};

use rusqlite::Connection;

use crate::db::{DbError, Sql};
use crate::job::Job;
use crate::job::error::Result;
use crate::job::pace::{Batch, BatchKind};

/// What is left of a transaction's share.
pub struct Budget {
    /// The time of all steps.
    pub time: Duration,
    rows_max: u64,
    bytes_left: u64,
    began: Instant,
    step_began: Instant,
    /// The rows that count for `--rows-per-second` and `--max-rows`.
    rows: u64,
}

impl Budget {
    /// Records a step. Returns whether another one like it fits.
    pub fn spend(&mut self, rows: u64, bytes: u64) -> bool {
        let now = Instant::now();
        let step = now - std::mem::replace(&mut self.step_began, now);
        self.rows += rows;
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        now - self.began + step / 2 < self.time
            && self.rows < self.rows_max
            && bytes < self.bytes_left
    }
}

/// Waits for the job's turn, runs `body` in a transaction, and leaves the others their gap.
pub fn transact<T>(
    job: &mut Job<'_>,
    body: impl FnOnce(&Connection, &mut Budget) -> Result<T>,
) -> Result<T> {
    job.turn()?;
    let (budget, bytes_left) = (job.pace.budget(), job.pace.next_batch_bytes());
    // The commit takes the rest.
    let time = budget.time * 3 / 4;
    let mut rows = 0;
    let done = job.session.transact_interruptible(|conn| {
        let began = Instant::now();
        let mut budget =
            Budget { time, rows_max: budget.rows, bytes_left, began, step_began: began, rows };
        let value = body(conn, &mut budget)?;
        rows = budget.rows;
        Ok(value)
    });
    let done = done.map_err(|error| job.explain_interruption(error))?;
    Ok(job.pace.after_commit(done, Batch::new(BatchKind::Unsized, rows)))
}

/// The pages of a table or an index, counted up to `limit`.
pub(super) fn count_pages(conn: &Connection, name: &str, limit: u64) -> Result<u64, DbError> {
    let sql = "SELECT count(*) FROM (SELECT 1 FROM dbstat WHERE name = ?1 LIMIT ?2)";
    conn.value("measure a table", sql, (name, limit))
}

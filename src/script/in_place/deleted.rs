//! Tells the monitor how many of its matching rows a `DELETE` has deleted.

use std::time::{Duration, Instant};

use super::purge::count_matches;
use crate::analyse::{Batched, Verb};
use crate::job::deadline;
use crate::job::monitor::Deleted;
use crate::runner::Runner;

/// The rows that are left are counted once, after this time, and for at most a tenth of it.
const COUNT_AFTER: Duration = Duration::from_millis(1500);

/// The progress of a statement that walks its table, and so does not know its matching rows.
pub(super) struct DeletedRows {
    /// `None` once the rows were counted.
    count_at: Option<Instant>,
    total: Option<u64>,
}

impl DeletedRows {
    pub fn new() -> Self {
        Self { count_at: Some(Instant::now() + COUNT_AFTER), total: None }
    }

    /// Between two batches of a statement that has written so many `rows`.
    pub fn report(&mut self, runner: &Runner<'_, '_>, batched: &Batched, rows: u64) {
        if batched.verb != Verb::Delete {
            return;
        }
        let can_count = batched.query.calls.is_empty() && !batched.query.is_ordered();
        if can_count && self.count_at.take_if(|at| Instant::now() >= *at).is_some() {
            let conn = runner.job.conn();
            let count = || count_matches(conn, batched, u64::MAX).ok();
            let cancel = &runner.job.options.cancel;
            let (left, _) = deadline::within(conn, Some(COUNT_AFTER / 10), cancel, count);
            self.total = left.map(|left| rows + left);
        }
        runner.job.monitor.deleting(Some(Deleted { rows, total: self.total }));
    }
}

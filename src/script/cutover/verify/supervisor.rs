//! Applies the job's pauses and limits to a running proof, decides when its snapshot must end, and shows its progress.
//!
//! The proof copies the remaining pages and ends its snapshot early if the application has filled
//! an eighth of the WAL's limit, if a pause is due, or after a time if another process has the
//! database open. A pause waits for that copy.

use std::time::{Duration, Instant};

use crate::job::Job;
use crate::job::checkpointer::count_pages;
use crate::job::error::{Result, RunError, Stop};
use crate::proof::{Cost, Watch};
use crate::runner::wal_limit::WalLimit;

/// Why a snapshot was given up.
pub(super) const WAL_IS_FULL: Stop = Stop::Window(String::new());

/// Beside an application, whose own checkpoints may wait for it, a snapshot is used for so long, and for about the time of
/// one scan. Then it is copied.
const SNAPSHOT_TIME: Duration = Duration::from_secs(2);
const SCANNED_BYTES_PER_MS: u64 = 200_000;

pub(super) struct Supervisor<'w> {
    watch: &'w Watch,
    rows_shown: u64,
    wal: WalLimit,
    /// The pages that were not copied at the start. This snapshot is not their cause.
    earlier_pages: u64,
    snapshot_ends: Instant,
}

impl<'w> Supervisor<'w> {
    pub fn new(job: &Job<'_>, watch: &'w Watch, cost: Cost) -> Self {
        let scan = Duration::from_millis(cost.snapshot_bytes / SCANNED_BYTES_PER_MS);
        let (pages, copied) = count_pages(job.conn());
        Self {
            watch,
            earlier_pages: pages.saturating_sub(copied),
            rows_shown: 0,
            wal: WalLimit::new(job, cost.snapshot_bytes),
            snapshot_ends: Instant::now() + SNAPSHOT_TIME + scan,
        }
    }

    pub fn look(&mut self, job: &mut Job<'_>) -> Result<()> {
        let rows = self.watch.rows_done().max(self.rows_shown);
        job.pace.passed(rows - std::mem::replace(&mut self.rows_shown, rows));
        if let Some(_paused) = self.watch.hold() {
            return job.wait_while_paused();
        }
        if self.wal.is_exceeded() {
            return Err(RunError::Stopped(WAL_IS_FULL));
        }
        // The rest of the WAL is for the writes during the copy.
        let (pages, copied) = count_pages(job.conn());
        let uncopied = pages.saturating_sub(copied);
        self.earlier_pages = self.earlier_pages.min(uncopied);
        // A large table may exceed `--wal-bytes-max` while it is copied, but should not before.
        let allowed = (self.wal.planned_bytes / 8).min(job.pace.tuning().wal_bytes_max);
        if job.pace.wal.bytes(uncopied - self.earlier_pages) > allowed
            || job.pace.has_company() && Instant::now() > self.snapshot_ends
            || job.pace.must_pause(&mut job.session)?
        {
            self.watch.ask_to_release();
        }
        Ok(())
    }
}

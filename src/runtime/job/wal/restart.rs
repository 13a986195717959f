//! Brings the WAL into the state in which the next transaction writes it from its beginning: all of
//! it is copied, and no snapshot uses it.

use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::schedule::CROWDED_PAGES;
use crate::db::locks::LockWatch;
use crate::db::{DbError, WalMark};
use crate::job::checkpointer::{checkpoint, count_pages, try_checkpoint};
use crate::job::lock_wait::waiting_for_readers;
use crate::job::readers::Readers;

/// A commit during a checkpoint prevents the restart. Each further round is usually shorter.
const ROUNDS_MAX: u32 = 8;
/// A read that ends within this time is worth waiting for.
const BRIEF_READ: Duration = Duration::from_millis(20);
/// The same under the write lock.
const LOCKED_READ: Duration = Duration::from_millis(5);
/// The same for a truncation that is overdue. New reads avoid the WAL only while it waits, so overlapping ones must end
/// within this time.
const TRUNCATION_READ: Duration = Duration::from_millis(80);
/// How long the checkpoint of another process is waited for.
const FOREIGN_CHECKPOINT: Duration = Duration::from_millis(100);
const POLL: Duration = Duration::from_micros(500);

pub(crate) struct Restart<'r> {
    pub conn: &'r Connection,
    pub locks: &'r LockWatch,
    pub readers: &'r Readers,
    /// Whether it may wait for the application's readers, and take the write lock.
    pub insists: bool,
}

impl Restart<'_> {
    /// Returns false if a reader keeps the WAL from being copied.
    ///
    /// A snapshot that begins after the last commit does not hold a checkpoint back, and one that
    /// begins after the checkpoint does not use the WAL. So the job's readers are stopped only if
    /// the application commits meanwhile.
    pub fn prepare(&self) -> Result<bool, DbError> {
        let mut stopped = None;
        let mut left_before = u64::MAX;
        for round in 0..ROUNDS_MAX {
            let before = WalMark::take(self.conn);
            if !self.copy_present_pages()? {
                return Ok(round > 0);
            }
            self.readers.wait();
            let is_unused = !self.locks.is_wal_in_use();
            let (pages, copied) = count_pages(self.conn);
            let left = pages.saturating_sub(copied);
            if left == 0 && is_unused {
                return Ok(true);
            }
            stopped.get_or_insert_with(|| self.readers.stop());
            if round > 1 && left >= left_before || self.has_large_commits(before, left) {
                break;
            }
            left_before = left;
        }
        if self.insists {
            // This round cannot be overtaken. It holds the write lock for two small syncs.
            waiting_for_readers(LOCKED_READ, || checkpoint(self.conn, "RESTART"))?;
        }
        Ok(true)
    }

    /// As [`Self::prepare`], for a database with Litestream's tables, whose WAL restarts only by truncation.
    pub fn truncate(&self) -> Result<bool, DbError> {
        if !self.copy_present_pages()? {
            return Ok(false);
        }
        // That was Litestream's own checkpoint. After a truncation it would upload the whole database.
        let (pages, copied) = count_pages(self.conn);
        if pages == copied && !self.locks.readers().is_empty() {
            return Ok(true);
        }
        let _stopped = self.readers.stop();
        // The second copy takes what was written during the first, so that little is left for the lock.
        if self.copy_present_pages()? {
            let patience = if self.insists { TRUNCATION_READ } else { LOCKED_READ };
            waiting_for_readers(patience, || checkpoint(self.conn, "TRUNCATE"))?;
        }
        Ok(true)
    }

    /// Whether the commits since `before`, with so many `pages`, each fill a usual WAL. Further rounds
    /// would gain nothing, and such an application waits for a checkpoint after each commit anyway.
    fn has_large_commits(&self, before: WalMark, pages: u64) -> bool {
        let commits = WalMark::take(self.conn).commits().zip(before.commits());
        commits.is_some_and(|(now, then)| {
            pages / u64::from(now.wrapping_sub(then).max(1)) >= CROWDED_PAGES
        })
    }

    /// Copies at least the pages that the WAL has now, unless a reader prevents that.
    fn copy_present_pages(&self) -> Result<bool, DbError> {
        let goal = count_pages(self.conn).0;
        self.readers.wait();
        let mut blocked_at = None;
        let mut stopped = None;
        loop {
            let patience = match try_checkpoint(self.conn, "PASSIVE")? {
                Some((pages, copied)) if copied >= goal.min(pages) => return Ok(true),
                Some(_) if self.locks.neighbour().is_none() => return Ok(false),
                Some(_) if self.insists => BRIEF_READ,
                Some(_) => POLL,
                None => FOREIGN_CHECKPOINT,
            };
            if blocked_at.get_or_insert_with(Instant::now).elapsed() >= patience {
                return Ok(false);
            }
            // Overlapping snapshots may share a read mark, and keep it old.
            stopped.get_or_insert_with(|| self.readers.stop());
            self.readers.wait();
            std::thread::sleep(POLL);
        }
    }
}

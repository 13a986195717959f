//! Brings the WAL into the state in which the next transaction writes it from its beginning: all of
//! it is copied, and no snapshot uses it.

use std::path::Path;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::schedule::{CROWDED_PAGES, LARGE_PAGES};
use crate::db::locks::LockWatch;
use crate::db::{self, DbError, WalMark};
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
/// A WAL of so many pages has grown behind a read, so its copy leaves much to sync.
const PILED_UP_PAGES: u64 = 4 * LARGE_PAGES;

/// How far an attempt has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Readiness {
    /// A reader keeps the WAL from being copied.
    Held,
    /// It is copied, but a snapshot still uses it, or others have added to it. The next transaction makes it longer.
    InUse,
    Ready,
}

impl Readiness {
    /// After a checkpoint that waits for readers, which `has_succeeded` or not.
    fn after_lock(has_succeeded: bool) -> Self {
        if has_succeeded { Self::Ready } else { Self::InUse }
    }
}

/// What the caller needs of an attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Urgency {
    #[default]
    Usual,
    /// The WAL is near its limit, so `SQLite` must confirm that it is ready: the locks of this process cannot be seen. A
    /// truncation may wait for readers for `long_wait`.
    AtLimit { long_wait: Option<Duration> },
}

pub(crate) struct Restart<'r> {
    pub conn: &'r Connection,
    pub locks: &'r LockWatch,
    pub readers: &'r Readers,
    /// Whether it may wait for the application's readers, and take the write lock.
    pub insists: bool,
    pub urgency: Urgency,
}

impl Restart<'_> {
    /// A snapshot that begins after the last commit does not hold a checkpoint back, and one that
    /// begins after the checkpoint does not use the WAL. So the job's readers are stopped only if
    /// the application commits meanwhile.
    pub fn prepare(&self) -> Result<Readiness, DbError> {
        let mut stopped = None;
        let mut left_before = u64::MAX;
        for round in 0..ROUNDS_MAX {
            let before = WalMark::take(self.conn);
            if !self.copy_present_pages()? {
                return Ok(if round > 0 { Readiness::InUse } else { Readiness::Held });
            }
            if round == 0 {
                self.sync_piled_up_pages()?;
            }
            self.readers.wait();
            let is_unused = !self.locks.is_wal_in_use();
            let (pages, copied) = count_pages(self.conn);
            let left = pages.saturating_sub(copied);
            let seems_ready = left == 0 && is_unused;
            if seems_ready && self.urgency == Urgency::Usual {
                return Ok(Readiness::Ready);
            }
            stopped.get_or_insert_with(|| self.readers.stop());
            if seems_ready {
                return self.restart_under_lock();
            }
            if round > 1 && left >= left_before || self.has_large_commits(before, left) {
                break;
            }
            left_before = left;
        }
        if self.insists { self.restart_under_lock() } else { Ok(Readiness::InUse) }
    }

    /// This round cannot be overtaken. It holds the write lock for two small syncs.
    fn restart_under_lock(&self) -> Result<Readiness, DbError> {
        waiting_for_readers(self.readers, LOCKED_READ, || checkpoint(self.conn, "RESTART"))
            .map(Readiness::after_lock)
    }

    /// `SQLite` syncs the database only after a checkpoint that no commit has overtaken. Beside a steady writer that may be
    /// the one under the write lock, which would then wait for all pages that the earlier rounds have copied.
    fn sync_piled_up_pages(&self) -> Result<(), DbError> {
        let path = self.conn.path().filter(|_| count_pages(self.conn).0 >= PILED_UP_PAGES);
        path.map_or(Ok(()), |path| db::sync_database(Path::new(path)))
    }

    /// As [`Self::prepare`], for a database with Litestream's tables, whose WAL restarts only by truncation.
    pub fn truncate(&self) -> Result<Readiness, DbError> {
        if !self.copy_present_pages()? {
            return Ok(Readiness::Held);
        }
        // That was Litestream's own checkpoint. After a truncation it would upload the whole database.
        let (pages, copied) = count_pages(self.conn);
        if pages == copied && !self.locks.readers().is_empty() {
            return Ok(Readiness::after_lock(!self.locks.is_wal_in_use()));
        }
        self.sync_piled_up_pages()?;
        let _stopped = self.readers.stop();
        // The second copy takes what was written during the first, so that little is left for the lock.
        if !self.copy_present_pages()? {
            return Ok(Readiness::InUse);
        }
        let patience = match self.urgency {
            Urgency::AtLimit { long_wait: Some(time) } => time,
            _ if self.insists => TRUNCATION_READ,
            _ => LOCKED_READ,
        };
        waiting_for_readers(self.readers, patience, || checkpoint(self.conn, "TRUNCATE"))
            .map(Readiness::after_lock)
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

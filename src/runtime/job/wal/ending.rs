//! What a job does with the WAL when it begins and ends, so that the application neither has to
//! copy the job's pages nor waits for a large truncation.

use std::time::{Duration, Instant};

use rusqlite::{Connection, Transaction, TransactionBehavior};

use super::Wal;
use super::schedule::LARGE_PAGES;
use crate::db::free_space::FreeSpace;
use crate::db::locks::LockWatch;
use crate::db::{self, DbError, Doing};
use crate::job::checkpointer::{checkpoint, count_pages};
use crate::job::error::Result;
use crate::job::gap::{Margin, until_next_try};
use crate::job::lock_wait::without_waiting;

/// A WAL that another process has written so recently is in use.
const IN_USE: Duration = Duration::from_millis(100);
/// What one hold of the write lock cuts off the file, and what is left of it in the end.
const TRIM_BYTES: u64 = 4 << 20;

impl Wal {
    /// Before a job: a WAL that others have left above the limit is truncated, if nobody uses it.
    pub(crate) fn begin(&self, conn: &Connection, has_neighbour: bool) -> Result<(), DbError> {
        let is_left = |meta: std::fs::Metadata| {
            let idle = meta.modified().ok().and_then(|at| at.elapsed().ok());
            meta.len() > self.max_bytes
                && !(has_neighbour && idle.is_some_and(|idle| idle < IN_USE))
        };
        if std::fs::metadata(&self.path).is_ok_and(is_left) { Self::finish(conn) } else { Ok(()) }
    }

    /// About how much of what the job has written is still to be copied; 0 if that is little.
    pub(crate) fn uncopied_bytes(&self, conn: &Connection) -> u64 {
        let (pages, copied) = count_pages(conn);
        let own = self.added_pages.min(pages.min(super::wal_pages()).saturating_sub(copied));
        if own < LARGE_PAGES / 4 || self.has_litestream() { 0 } else { self.bytes(own) }
    }

    /// Whether the job has made the file larger than its limit.
    pub(crate) fn is_oversized(&self) -> bool {
        !self.has_litestream()
            && db::file_bytes(&self.path) > self.max_bytes.max(self.first_file_bytes)
            && self.bytes(self.written_pages) > TRIM_BYTES
    }

    /// At the end of a job. Writers would wait while the whole file is truncated, and then make it
    /// grow again. On a disk that is nearly full, they need the space more. Litestream, if it is not
    /// running, would skip the job's pages after the application's next checkpoint.
    pub(crate) fn end(
        &self,
        conn: &Connection,
        locks: &LockWatch,
        has_writers: bool,
    ) -> Result<()> {
        let has_neighbour = locks.neighbour().is_some();
        if has_neighbour && self.is_oversized() {
            self.trim(conn)?;
        }
        self.checkpointer.stop()?;
        let space = FreeSpace::at(&self.path);
        let is_cramped = space.is_some_and(|space| space.room() < db::file_bytes(&self.path));
        if has_neighbour && has_writers && !is_cramped && !self.has_litestream() {
            checkpoint(conn, "PASSIVE")?;
        } else {
            Self::finish(conn)?;
        }
        Ok(())
    }

    /// Cuts the unused end off the file, in short holds of the write lock.
    fn trim(&self, conn: &Connection) -> Result<(), DbError> {
        let what = "truncate the WAL";
        for step in (1..db::file_bytes(&self.path) / TRIM_BYTES).rev() {
            let lock = match Transaction::new_unchecked(conn, TransactionBehavior::Immediate) {
                Err(error) if db::is_busy(&error) => break,
                lock => lock.doing(what)?,
            };
            let began = Instant::now();
            let is_cut = db::truncate_wal(&lock, step * TRIM_BYTES, self.page_bytes).doing(what)?;
            lock.rollback().doing(what)?;
            if !is_cut {
                break;
            }
            let held = began.elapsed();
            std::thread::sleep(until_next_try(held, Margin::Wide).max(held * 2));
        }
        Ok(())
    }

    /// Copies what is left, and truncates the file where nobody uses it.
    fn finish(conn: &Connection) -> Result<(), DbError> {
        const TRIES: u32 = 10;
        for _ in 0..TRIES {
            // TRUNCATE holds the write lock while it waits for readers, so we wait between tries.
            if !checkpoint(conn, "PASSIVE")? || without_waiting(|| checkpoint(conn, "TRUNCATE"))? {
                break;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Truncates a WAL that must not be left behind, and waits a second at most for its readers.
    pub(crate) fn empty(conn: &Connection) -> Result<(), DbError> {
        let began = Instant::now();
        while !without_waiting(|| checkpoint(conn, "TRUNCATE"))? && began.elapsed().as_secs() < 1 {
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }
}

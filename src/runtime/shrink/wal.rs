//! Keeps a shrink's reads from making the WAL grow, and truncates a WAL that has grown.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::{POLL, ShrinkReport, in_snapshot};
use crate::db::free_space::FreeSpace;
use crate::db::{self, Doing};
use crate::job::checkpointer::checkpoint;
use crate::job::error::{Result, RunError};
use crate::job::wal::affordable_bytes;
use crate::pages::access::Pages;

/// With `SQLite`'s defaults, a WAL soon grows to 4 MiB again.
const LARGE_BYTES: u64 = 5 << 20;
/// How long the truncation waits for a moment at which nobody uses the WAL.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// A guard looks after so many instructions of `SQLite`, which read a few pages. A disk may be slow.
const INSTRUCTIONS: i32 = 64;

/// Ends a long read that makes the WAL grow. The WAL cannot restart while a snapshot is open, so
/// each write of the application makes it longer.
#[derive(Clone)]
pub(super) struct WalGuard {
    db: PathBuf,
    bytes_max: u64,
}

impl WalGuard {
    /// Lets the WAL grow by `growth_bytes_max` from now on, or by less on a disk that is nearly full.
    pub fn new(db: &Path, growth_bytes_max: u64) -> Self {
        let growth = growth_bytes_max.min(affordable_bytes(FreeSpace::at(db)));
        Self { db: db.to_owned(), bytes_max: wal_bytes(db).saturating_add(growth) }
    }

    pub fn is_exceeded(&self) -> bool {
        wal_bytes(&self.db) > self.bytes_max
    }

    /// Does `work` in one snapshot. `None` if it `may_end` early, and has.
    pub fn read<T>(
        &self,
        may_end: bool,
        work: impl FnOnce(&Pages<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        let (mut conn, guard) = (db::open(&self.db, db::Access::Read)?, self.clone());
        db::interrupt::when(&mut conn, INSTRUCTIONS, move || may_end && guard.is_exceeded())?;
        match in_snapshot(&conn, work) {
            Err(RunError::Db(error)) if may_end && error.is_interrupted_statement() => Ok(None),
            done => done.map(Some),
        }
    }

    /// Between two snapshots: lets the WAL restart, so that the next one can use all of its file.
    pub fn relieve(&mut self) {
        let copy = || -> Result<()> {
            let conn = db::open(&self.db, db::Access::Write)?;
            // The second copy takes what was written during the first.
            Ok((0..2).try_for_each(|_| checkpoint(&conn, "PASSIVE").map(drop))?)
        };
        // If that fails, the application's own checkpoints restart the WAL.
        drop(copy());
        self.bytes_max = wal_bytes(&self.db);
    }
}

fn wal_bytes(db: &Path) -> u64 {
    db::file_bytes(&db::beside(db, "-wal"))
}

/// The size of the WAL if it is worth truncating, and otherwise 0.
pub(super) fn excess_bytes(db: &Path) -> u64 {
    Some(wal_bytes(db)).filter(|bytes| *bytes > LARGE_BYTES).unwrap_or(0)
}

/// Truncates a large WAL unless others keep using it. It had `excess_before` when the shrink began.
pub(super) fn truncate(db: &Path, excess_before: u64, report: &mut ShrinkReport) -> Result<()> {
    if excess_bytes(db) > 0 {
        let (conn, began) = (db::open(db, db::Access::Write)?, Instant::now());
        // TRUNCATE has the write lock while it copies and waits, so it gets only what PASSIVE leaves.
        conn.busy_timeout(Duration::ZERO).doing("configure the connection")?;
        let copy = || checkpoint(&conn, "PASSIVE");
        // The second copy takes what was written during the first, which may be long.
        while !(copy()? && copy()? && checkpoint(&conn, "TRUNCATE")?) && began.elapsed() < WAIT_MAX
        {
            std::thread::sleep(POLL);
        }
    }
    report.wal_bytes_held = excess_bytes(db);
    report.wal_bytes_released = excess_before.saturating_sub(wal_bytes(db));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_ends_within_a_few_pages_once_the_wal_has_grown() {
        let folder = tempfile::tempdir().expect("a folder");
        let db = folder.path().join("a.db");
        let app = rusqlite::Connection::open(&db).expect("a database");
        app.execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE t (v)").expect("a table");

        let mut reads = 0;
        let done = WalGuard::new(&db, 0).read(true, |pages| {
            while reads < 1000 {
                if reads == 100 {
                    app.execute_batch("INSERT INTO t VALUES (1)").expect("a write");
                }
                pages.read(2)?;
                reads += 1;
            }
            Ok(())
        });
        assert!(done.expect("no error").is_none());
        assert!((100..116).contains(&reads), "{reads}");
    }
}

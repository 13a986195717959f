//! Keeps a shrink's reads from making the WAL grow, and truncates a WAL that has grown.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::{POLL, ShrinkReport};
use crate::db::free_space::FreeSpace;
use crate::db::{self, Doing};
use crate::job::checkpointer::checkpoint;
use crate::job::error::Result;
use crate::job::wal::affordable_bytes;

/// With `SQLite`'s defaults, a WAL soon grows to 4 MiB again.
const LARGE_BYTES: u64 = 5 << 20;
/// How long the truncation waits for a moment at which nobody uses the WAL.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Tells a long read when it must end. The WAL cannot restart while a snapshot is open, so each
/// write of the application makes it longer.
pub(super) struct WalGuard {
    wal: PathBuf,
    bytes_max: u64,
}

impl WalGuard {
    /// Lets the WAL grow by `growth_bytes_max` from now on, or by less on a disk that is nearly full.
    pub fn new(db: &Path, growth_bytes_max: u64) -> Self {
        let wal = db::beside(db, "-wal");
        let growth = growth_bytes_max.min(affordable_bytes(FreeSpace::at(db)));
        Self { bytes_max: file_bytes(&wal).saturating_add(growth), wal }
    }

    pub fn is_exceeded(&self) -> bool {
        file_bytes(&self.wal) > self.bytes_max
    }
}

fn file_bytes(path: &Path) -> u64 {
    path.metadata().map_or(0, |meta| meta.len())
}

/// The size of the WAL if it is worth truncating, and otherwise 0.
pub(super) fn excess_bytes(db: &Path) -> u64 {
    Some(file_bytes(&db::beside(db, "-wal"))).filter(|bytes| *bytes > LARGE_BYTES).unwrap_or(0)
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
    report.wal_bytes_released = excess_before.saturating_sub(file_bytes(&db::beside(db, "-wal")));
    Ok(())
}

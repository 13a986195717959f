//! Leaves gaps between the snapshots of a pass that only reads.
//!
//! `SQLite` restarts the WAL only when no snapshot uses it. Short snapshots without a gap therefore
//! let the WAL grow for as long as the whole table takes to read.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::{RwLock, RwLockWriteGuard};

use crate::db::{beside, file_bytes};

/// The size up to which a WAL may grow without a gap.
const WAL_BYTES_MAX: u64 = 8 << 20;
/// The time in which the application can commit, checkpoint and commit again.
const GAP: Duration = Duration::from_millis(150);
/// The least time between two gaps. It limits their cost when another reader holds the WAL.
const BETWEEN_GAPS: Duration = Duration::from_secs(1);

pub struct ReadGaps {
    wal: PathBuf,
    /// Snapshots share this lock, and a gap holds it alone.
    last: RwLock<LastGap>,
}

struct LastGap {
    ended: Option<Instant>,
    /// The file keeps its size when the WAL restarts.
    wal_bytes: u64,
}

impl ReadGaps {
    pub fn new(db: &Path) -> Self {
        let wal = beside(db, "-wal");
        let last = RwLock::new(LastGap { ended: None, wal_bytes: file_bytes(&wal) });
        Self { wal, last }
    }

    /// Waits for a gap if one is due. The caller keeps the result until its snapshot has ended.
    pub fn begin_read(&self) -> impl Sized + '_ {
        let last = self.last.read();
        if !self.is_due(&last) {
            return last;
        }
        drop(last);
        let mut last = self.last.write();
        if self.is_due(&last) {
            std::thread::sleep(GAP);
            *last = LastGap { ended: Some(Instant::now()), wal_bytes: file_bytes(&self.wal) };
        }
        RwLockWriteGuard::downgrade(last)
    }

    fn is_due(&self, last: &LastGap) -> bool {
        last.ended.is_none_or(|ended| ended.elapsed() >= BETWEEN_GAPS)
            && file_bytes(&self.wal) > last.wal_bytes.max(WAL_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_wal_that_grows_gets_a_gap() {
        let folder = tempfile::tempdir().expect("a folder");
        let db = folder.path().join("app.db");
        let wal = std::fs::File::create(beside(&db, "-wal")).expect("a file");
        let large = 2 * WAL_BYTES_MAX;
        for (before, after, has_gap) in [(0, 4096, false), (large, large, false), (0, large, true)]
        {
            wal.set_len(before).expect("a size");
            let gaps = ReadGaps::new(&db);
            wal.set_len(after).expect("a size");
            let _reading = gaps.begin_read();
            assert_eq!(gaps.last.read().ended.is_some(), has_gap);
            assert!(!gaps.is_due(&gaps.last.read()));
        }
    }
}

//! Limits the WAL while a long check holds a snapshot.

use std::path::PathBuf;

use crate::db::{beside, file_bytes};
use crate::job::Job;
use crate::job::throttle::Tuning;

/// How often a snapshot is taken again because the WAL has outgrown its limit meanwhile.
pub(crate) const SNAPSHOTS_MAX: u32 = 3;

/// How far the WAL may grow while a snapshot is held.
pub(crate) struct WalLimit {
    path: PathBuf,
    /// The size that a check plans for, and the one at which it gives up.
    pub planned_bytes: u64,
    bytes_max: u64,
}

impl WalLimit {
    pub fn new(job: &Job<'_>, snapshot_bytes: u64) -> Self {
        // Unless the user has set a limit, a large table may take a large WAL: copying it takes longer.
        let mut limit = job.pace.tuning().wal_bytes_max;
        if limit == Tuning::default().wal_bytes_max {
            limit = limit.max(snapshot_bytes / 4);
        }
        let path = beside(&job.db, "-wal");
        let present = file_bytes(&path);
        let grown = present.max(job.pace.wal.limit_bytes());
        Self { planned_bytes: limit.max(present), bytes_max: limit.max(grown), path }
    }

    pub fn is_exceeded(&self) -> bool {
        file_bytes(&self.path) > self.bytes_max
    }
}

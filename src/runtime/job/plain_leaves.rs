//! Has several threads find the leaves that have no overflow pages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::Job;
use super::error::{Result, RunError, Stop};
use super::pool::share;
use super::readers::Readers;
use crate::pages::find_plain;

/// The leaves that a thread reads in one snapshot.
const TASK_LEAVES: usize = 128;

/// The threads that read the leaves.
#[derive(Clone)]
pub(crate) struct LeafReaders {
    pub readers: Arc<Readers>,
    pub threads: usize,
}

impl LeafReaders {
    pub fn of(job: &Job<'_>, threads_max: usize) -> Self {
        let threads = job.threads_in_snapshot().min(threads_max);
        Self { readers: Arc::clone(&job.pace.readers), threads }
    }

    /// Returns the result of [`find_plain`] for `leaves`, in any order and from several snapshots. It fails soon after
    /// `leave` is set.
    pub fn find_plain(&self, leaves: &[u32], leave: &AtomicBool) -> Result<Vec<u32>> {
        let tasks: Vec<_> = leaves.chunks(TASK_LEAVES).collect();
        let plain = Mutex::new(Vec::with_capacity(leaves.len()));
        share(vec![(); self.threads], &tasks, &|(), leaves| {
            if leave.load(Ordering::Relaxed) {
                return Err(RunError::Stopped(Stop::Interrupted));
            }
            let found = self.readers.read(|conn| Ok(find_plain(conn, leaves)?))?;
            plain.lock().extend(found);
            Ok(())
        })?;
        Ok(plain.into_inner())
    }
}

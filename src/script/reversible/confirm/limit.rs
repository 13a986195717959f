//! Ends a check that holds the write lock or its snapshot for too long.
//!
//! Work is counted in instructions of `SQLite`, so that a busy machine does not stop a rollback.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::Checks;
use super::trial::Trial;
use crate::db::interrupt;
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::runner::wal_limit::WalLimit;

/// The instructions in a unit of work, and about how many units take a millisecond.
const UNIT: i32 = 1000;
const UNITS_PER_MS: u128 = 10;

/// The units between two looks at the WAL.
const WAL_UNITS: u64 = 32;

pub(super) struct Limit {
    pub work: u64,
    pub wal: Option<WalLimit>,
}

impl Limit {
    pub fn under_lock(options: &RunOptions) -> Self {
        let work = options.sql.statement_lock().as_millis() * UNITS_PER_MS;
        Self { work: work.try_into().unwrap_or(u64::MAX), wal: None }
    }

    /// Runs `checks`, and returns their work; `None` if the limit has ended them.
    pub fn run(self, checks: &mut Checks<'_>, trial: &mut Trial<'_>) -> Result<Option<u64>> {
        const EXCEEDED: u64 = 1 << 63;
        let spent = Arc::new(AtomicU64::new(0));
        let (counter, cancel) = (Arc::clone(&spent), Arc::clone(&trial.subject.options.cancel));
        let must_end = move || {
            let work = counter.fetch_add(1, Relaxed);
            let is_exceeded = work >= self.work.min(EXCEEDED)
                || work.is_multiple_of(WAL_UNITS)
                    && self.wal.as_ref().is_some_and(WalLimit::is_exceeded);
            if is_exceeded {
                counter.store(EXCEEDED, Relaxed);
            }
            is_exceeded || cancel.load(Relaxed)
        };

        interrupt::when(&mut trial.scratch.conn, UNIT, must_end)?;
        let done = checks.run(trial);
        interrupt::never(&mut trial.scratch.conn)?;
        match spent.load(Relaxed) {
            EXCEEDED.. => Ok(None),
            work => done.map(|()| Some(work)),
        }
    }
}

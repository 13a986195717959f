//! `close`: makes a migration permanent. Its engine does the work; the report is the same for all.

use std::path::Path;

use serde::Serialize;

use super::choice::{Call, engine_of};
use crate::derived::kind::set::epoch::standing;
use crate::job::Job;
use crate::job::error::{Result, Stop, split_stop};
use crate::job::monitor::Monitor;
use crate::job::options::RunOptions;
use crate::job::panics::caught;
use crate::job::report::Outcome;
use crate::migration::Migration;

/// What closing did.
#[derive(Clone, Debug, Serialize)]
pub struct CloseReport {
    /// The migration.
    #[serde(skip)]
    pub migration: String,
    /// How it ended.
    #[serde(skip)]
    pub outcome: Outcome,
    /// Why it ended early, if it did.
    #[serde(skip)]
    pub reason: Option<String>,
    /// Rows that were verified.
    pub rows_verified: u64,
    /// Triggers that stay: they refuse local writes of an old form that no longer exists.
    pub triggers_kept: Vec<String>,
    /// Seconds in all.
    pub seconds: f64,
}

/// Closes a migration permanently: derives its dirty rows, verifies all rows, and stops following.
///
/// # Errors
/// [`RunError`](super::RunError). The migration then goes on following, and the same call can be repeated.
pub fn close(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<CloseReport> {
    caught("closing a migration", || {
        let options = &RunOptions { close: true, ..options.clone() };
        engine_of(migration).close(Call { db, migration, options, monitor })
    })
    .map_err(super::RunError::released)
}

/// Ends `job`, which has verified that many rows while it was closed with this `result`.
pub(super) fn end(
    job: &mut Job<'_>,
    result: Result<()>,
    rows_verified: u64,
) -> Result<CloseReport> {
    let result = split_stop(result);
    let triggers_kept = standing(job.conn(), job.id());
    let stop = job.end(result)?.err();
    Ok(CloseReport {
        migration: job.id().to_owned(),
        outcome: if stop.is_some() { Outcome::Interrupted } else { Outcome::Complete },
        reason: stop.as_ref().map(Stop::reason),
        rows_verified,
        triggers_kept: triggers_kept?,
        seconds: job.started.elapsed().as_secs_f64(),
    })
}

//! Refuses a job for which the disk has no room, before anything is written.

use std::path::Path;

use crate::db::free_space::{FreeSpace, in_mib};
use crate::derived::kind::resolve::ResolvedChange;
use crate::derived::plan::predicted_growth;
use crate::job::error::{Result, RunError};
use crate::job::throttle::Tuning;
use crate::migration::Migration;

/// Checks the free space of the database's file system against what the changes will need: the
/// growth of the file; the WAL adapts to the rest. The growth is predicted from a sample only if
/// the space would not do for twice the whole file.
pub(crate) fn check(
    db: &Path,
    migration: &Migration,
    resolved: &[ResolvedChange],
    tuning: &Tuning,
) -> Result<()> {
    let writes = |change: &ResolvedChange| {
        change.values().is_none_or(|subject| subject.strategy().writes_cells())
    };
    if !resolved.iter().any(writes) {
        return Ok(());
    }
    let file = crate::db::file_bytes(db);
    let is_tight = |space: &FreeSpace| {
        space.lacks(file.saturating_mul(2).saturating_add(tuning.wal_bytes_max))
    };
    let Some(space) = FreeSpace::at(db).filter(is_tight) else { return Ok(()) };

    let growth = predicted_growth(db, migration)?;
    if !space.lacks(growth) {
        return Ok(());
    }
    Err(RunError::unfit(
        db.display().to_string(),
        format!("the file will need about {} of disk; {space}", in_mib(growth)),
        "free some space, or `close` earlier migrations, whose pages are then reused",
    ))
}

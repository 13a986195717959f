//! Rolls back the changes of a TOML file, the last one first.

use crate::derived::kind::resolve::ResolvedChange;
use crate::derived::pipeline::DerivedJob;
use crate::derived::pipeline::rollback::take_back;
use crate::derived::pipeline::{gone, sources};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::report::Cleared;
use crate::job::state::{self, AppliedRow, ChangeRow, MigrationRow, Phase, ShippedRow};
use crate::migration::Change;
use crate::replica::epoch;

/// Removes a migration, by its id, from the history table of the user's migration tool.
pub(crate) type RemoveFromHistory =
    fn(&rusqlite::Connection, &str) -> Result<(), crate::db::DbError>;

pub fn roll_back(
    job: &mut DerivedJob<'_>,
    cleared: &mut Cleared,
    remove_from_history: RemoveFromHistory,
) -> Result<()> {
    let id = job.id();
    match job.phase()? {
        Some(Phase::RolledBack) => return Ok(()),
        // No schema file has an owned index, so nothing else would drop it.
        Some(Phase::Closed)
            if (0..job.resolved.len()).all(|position| {
                matches!(job.migration.changes[position], Change::Index(_))
                    && job.migration.owns_index(position)
            }) => {}
        Some(Phase::Closed)
            if job.resolved.iter().all(|change| matches!(change, ResolvedChange::Index(_))) =>
        {
            return Err(RunError::refused(
                id,
                "it is closed, and its indexes stay",
                "remove unneeded ones with `DROP INDEX`",
            ));
        }
        Some(Phase::Closed) => {
            return Err(RunError::refused(
                id,
                "it is closed, and a closed migration cannot be rolled back",
                "restore the old values with UPDATE, or restore a backup",
            ));
        }
        _ => {}
    }
    epoch::check_may_end(job, epoch::Ending::RollBack)?;
    if !job.options.sql.drop_anyway {
        sources::check_can_derive_again(job.conn(), id)?;
    }
    let known = ChangeRow::of(job.conn(), id)?;
    if let Some(change) = known.iter().find(|c| c.counters.change_records_written > 0) {
        return Err(RunError::refused(
            id,
            format!(
                "{} change records were published, and the replicas that have merged them keep \
                 them",
                change.counters.change_records_written
            ),
            "restore the old values with UPDATE",
        ));
    }
    job.session
        .transact_again(|conn| Ok(MigrationRow::set_phase(conn, id, Phase::RollingBack, None)?))?;
    crate::job::earlier::rebuilds::discard(job)?;
    crate::job::btree::abandon(job)?;
    for change in known.iter().rev().filter(|change| change.phase != Phase::RolledBack) {
        match job.resolved[change.position] {
            ResolvedChange::Gone => cleared.kept.push(gone::give_up(job, change)?),
            _ => take_back(job, change.position, cleared)?,
        }
    }
    finish_rollback(job, cleared, remove_from_history)
}

/// Records that a migration was rolled back, and what became of it.
fn finish_rollback(
    job: &mut Job<'_>,
    cleared: &Cleared,
    remove_from_history: RemoveFromHistory,
) -> Result<()> {
    let id = job.id();
    let sets = job.migration.has_sets();
    let what = if sets { "cells emptied, or adds deleted" } else { "cells emptied" };
    let what = [format!("{} {what}", cleared.removed)].into_iter().chain(cleared.kept.clone());
    let what = what.collect::<Vec<_>>().join("; ");
    job.session.transact_again(|conn| {
        MigrationRow::set_phase(conn, id, Phase::RolledBack, None)?;
        AppliedRow::remove(conn, id)?;
        ShippedRow::remove(conn, id)?;
        remove_from_history(conn, id)?;
        Ok(state::event(conn, id, "rolled-back", &what)?)
    })?;
    Ok(())
}

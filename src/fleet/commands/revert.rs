//! A change that fails permanently: recorded, rolled back, and told to everybody alike.
//!
//! # Definitions
//! A change has failed *for good* when a row's expression fails, the table refuses its value or the old
//! form of a set holds something malformed, and repeating the work would end the same way. The migration is `failed` from the transaction that
//! records the row and the reason; what was done of the change is rolled back after that, in batches.
//!
//! # Invariants
//! Whether something is still to be rolled back is told by the rows of the changes alone, so a kill
//! at any point is resumed: in a migration that is `failed` and was never verified, a change that is
//! `filling` has to be cleared, and one that is `rolled-back` has to be forgotten.
//!
//! What stays: everything, with `on_failure = "keep"`; a migration that was verified once, because
//! applications may rely on it; published records, which cannot be called back; earlier changes of
//! the same file, which were verified; the column, where others have written it, if it is one of a
//! cr-sqlite table (a connection of the application may still have the old list of columns), and where
//! dropping it would hold the write lock for long beside others; the tables of a set that were there
//! before or hold something of a user's, and those of cr-sqlite where its extension is not loaded.

use rusqlite::Connection;

use crate::db::DbError;
use crate::derived::pipeline::DerivedJob;
use crate::derived::pipeline::rollback::take_back;
use crate::job::error::{Result, RunError, split_stop};
use crate::job::report::Cleared;
use crate::job::state::{self, ChangeRow, IndexRow, MigrationRow, Phase, ShippedRow};
use crate::migration::{Migration, OnFailure};

/// The kinds of the events.
const FAILED: &str = "failed";
const REVERTED: &str = "reverted";

/// The failure of a migration, the same for everybody: what failed, and what became of the change.
pub fn failed(conn: &Connection, id: &str) -> Result<RunError, DbError> {
    Ok(RunError::Failed {
        migration: id.to_owned(),
        message: failure(conn, id)?
            .unwrap_or_else(|| "the reason is no longer recorded".to_owned()),
    })
}

/// What the last failure of a migration said, and what was rolled back since.
///
/// # Errors
/// When the events cannot be read.
pub fn failure(conn: &Connection, id: &str) -> Result<Option<String>, DbError> {
    let Some((at, message)) = state::last_event(conn, id, FAILED)? else { return Ok(None) };
    let reverted = state::last_event(conn, id, REVERTED)?.filter(|(later, _)| *later > at);
    Ok(Some(match reverted {
        Some((_, what)) => format!("{message}; {what}"),
        None => message,
    }))
}

/// Records the failure, rolls back what it leaves behind, and returns what everybody is told.
pub(crate) fn fail(job: &mut DerivedJob<'_>, error: &RunError) -> Result<RunError> {
    let (id, mut message) = (job.id(), error.to_string());
    let changes = ChangeRow::of(job.conn(), id)?;
    let is_filled = |change: &ChangeRow| change.phase == Phase::Following;
    if changes.iter().any(is_filled) && !changes.iter().all(is_filled) {
        message += "; the earlier changes of the file stay";
    }
    job.session.transact_again(|conn| {
        state::event(conn, id, FAILED, &message)?;
        Ok(MigrationRow::set_phase(conn, id, Phase::Failed, None)?)
    })?;
    // A stop leaves the rest to the next runner; the failure stands.
    let _ = split_stop(revert(job))?;
    Ok(failed(job.conn(), id)?)
}

/// The changes that a failed migration still has to roll back.
pub fn outstanding(conn: &Connection, migration: &Migration) -> Result<Vec<ChangeRow>, DbError> {
    let id = migration.id.as_str();
    let failed = MigrationRow::read(conn, id)?
        .is_some_and(|row| row.phase == Phase::Failed && row.proof.is_none());
    if !failed {
        return Ok(Vec::new());
    }
    let mut changes = ChangeRow::of(conn, id)?;
    changes.retain(|change| is_to_be_reverted(migration, change));
    Ok(changes)
}

fn is_to_be_reverted(migration: &Migration, change: &ChangeRow) -> bool {
    let position = change.position;
    let reverts = migration
        .changes
        .get(position)
        .is_some_and(|change| change.on_failure() == OnFailure::Revert);
    let begun = matches!(change.phase, Phase::Filling | Phase::RolledBack);
    reverts && begun && change.counters.change_records_written == 0
}

/// Rolls back what a failed migration leaves behind, as far as it may; again after a stop.
pub(crate) fn revert(job: &mut DerivedJob<'_>) -> Result<()> {
    for change in outstanding(job.conn(), job.migration)?.into_iter().rev() {
        crate::job::earlier::rebuilds::discard(job)?;
        crate::job::btree::abandon(job)?;
        let mut cleared = Cleared::default();
        let mut subject = job.resolved[change.position].values().cloned();
        if change.phase != Phase::RolledBack || subject.is_none() {
            take_back(job, change.position, &mut cleared)?;
        }
        let (id, is_alone) = (job.id(), !job.pace.has_company());
        job.session.transact_again(|conn| {
            let what = match &mut subject {
                Some(subject) => {
                    subject.load_state(&change);
                    subject.revert(conn, &change, &cleared.kept, is_alone)?
                }
                None => cleared.kept.concat(),
            };
            change.remove(conn)?;
            IndexRow::remove(conn, change.n)?;
            ShippedRow::remove(conn, id)?;
            Ok(state::event(conn, id, REVERTED, &what)?)
        })?;
    }
    Ok(())
}

//! Keeps an edited purge from building on the work of its former text, which may have deleted what the new one keeps.

use rusqlite::Connection;

use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::state::{ChangeRow, MigrationRow, Phase};
use crate::migration::Migration;
use crate::statement::ledger::Ledger;
use crate::way::{Decision, Pending};

/// Refuses an unfinished purge that an edit has turned into another kind of file. That would continue in batches, which
/// the application sees.
pub(super) fn check_still_purges(pending: &Pending<'_>, decision: &Decision) -> Result<()> {
    let Pending { conn, migration, ledger, steps, options, .. } = *pending;
    let id = migration.id.as_str();
    if !ledger.is_exact_purge
        || ledger.write_logs.is_empty()
        || options.sql.in_place
        || steps.iter().all(|step| step.batched().is_none())
        || MigrationRow::read(conn, id)?.is_none_or(|row| row.digest == migration.digest)
        || pending.purges_exactly(decision)
    {
        return Ok(());
    }
    let problem = "it has begun as a purge, and its edited statements can no longer run in batches";
    let remedy = format!("{}, then run the file again", ledger.advise_undo(id));
    Err(RunError::refused(id, problem, remedy))
}

/// Refuses to run an edited file that repeats, while the undo log has the rows that its `known`, failed run has deleted.
/// The new run would delete that log.
pub(super) fn check_failed_night(
    conn: &Connection,
    migration: &Migration,
    known: &MigrationRow,
    options: &RunOptions,
) -> Result<()> {
    let id = migration.id.as_str();
    if known.phase != Phase::Failed
        || known.digest == migration.digest
        || options.sql.in_place
        || Ledger::read(conn, id)?
            .is_none_or(|ledger| !ledger.can_roll_back() || ledger.has_only_copies())
        || ChangeRow::rows_written(conn, id)? == 0
    {
        return Ok(());
    }
    let problem =
        "its last run has failed after it had deleted rows, and the file has changed since";
    let remedy = format!(
        "restore those rows with `dotfill rollback {id} --db FILE`, or keep them deleted with \
         `dotfill forget {id} --db FILE`; then repeat the command"
    );
    Err(RunError::refused(id, problem, remedy))
}

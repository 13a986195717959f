//! The phase of a SQL file in words, for `status` and for refusals.

use rusqlite::Connection;

use super::{Ledger, Stage, cutover};
use crate::analyse::rehearse::statements;
use crate::db::DbError;
use crate::job::error::RunError;
use crate::job::state::{ChangeRow, Phase};
use crate::migration::Migration;

/// Whether only the switch of the file is left.
pub fn is_prepared(conn: &Connection, id: &str) -> Result<bool, DbError> {
    let ledger = Ledger::read(conn, id)?;
    let state = ledger.as_ref().and_then(Ledger::cutover);
    Ok(state.is_some_and(|state| state.stage == cutover::Stage::Prepared))
}

/// Whether the last run of the file was one of many.
pub fn repeats(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(Ledger::read(conn, id)?.is_some_and(|ledger| ledger.settings.repeats))
}

/// Whether the file closes when it finishes. If it is verified but not closed, a run has to complete that.
pub fn closes(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(Ledger::read(conn, id)?.is_some_and(|ledger| ledger.settings.closes))
}

/// Whether `file` has taken effect and given up its undo data, and at most its maintenance is left.
pub fn awaits_maintenance(conn: &Connection, file: &Migration) -> Result<bool, DbError> {
    let ledger = Ledger::read(conn, file.id.as_str())?;
    Ok(Phase::of(conn, file.id.as_str())? != Some(Phase::RolledBack)
        && ledger.is_some_and(|ledger| ledger.is_past_undo() && ledger.has_only_maintenance(file)))
}

/// Records the maintenance of `file` as done if nothing else is left of it, so that a rollback need not wait for that.
/// The caller holds a write transaction.
pub fn skip_maintenance(conn: &Connection, file: &Migration) -> Result<(), DbError> {
    let ledger = Ledger::read(conn, file.id.as_str())?;
    let Some(mut ledger) = ledger.filter(|ledger| ledger.has_only_maintenance(file)) else {
        return Ok(());
    };
    for statement in statements(file).iter().skip(ledger.done.len()) {
        ledger.done.push(statement.digest.clone());
    }
    ledger.save(conn)
}

/// Whether the file has kept something by which a rollback undoes it: a way back, or a complete undo log.
pub fn has_undo_data(conn: &Connection, id: &str) -> Result<bool, DbError> {
    let is_open = Phase::of(conn, id)? != Some(Phase::Closed);
    Ok(is_open
        && Ledger::read(conn, id)?
            .is_none_or(|it| it.undo.way_back.is_some() || it.can_roll_back()))
}

/// Whether the file still has tables of its own.
pub fn awaits_packing(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(Ledger::read(conn, id)?.is_some_and(|ledger| !ledger.is_packed()))
}

/// Whether the file has no record beside its ledger, as after `close`.
pub fn is_bare(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(Ledger::read(conn, id)?.is_some_and(|ledger| ledger.is_bare()))
}

/// The ids of the SQL files and groups with the time at which each began, the newest first.
pub fn list_newest_first(conn: &Connection) -> Result<Vec<(String, String)>, DbError> {
    let mut all = Ledger::all(conn)?;
    all.sort_by_key(|(_, ledger)| std::cmp::Reverse(ledger.n));
    Ok(all.into_iter().map(|(id, ledger)| (id, ledger.settings.now)).collect())
}

/// Whether the file has begun, and not as a cut-over.
pub fn has_begun_in_place(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(Ledger::read(conn, id)?
        .is_some_and(|ledger| !matches!(ledger.stage(), Stage::CuttingOver(_))))
}

/// The phase of a SQL file as people read it. The stored names describe derived columns.
pub fn shown_phase(conn: &Connection, id: &str, phase: Phase) -> Result<&'static str, DbError> {
    Ok(match phase {
        Phase::Filling if is_prepared(conn, id)? => "prepared",
        Phase::Filling => "unfinished",
        Phase::Following
            if !Ledger::read(conn, id)?.is_some_and(|ledger| ledger.settings.follows) =>
        {
            "done"
        }
        other => other.as_str(),
    })
}

/// The refusal of a command that needs a file that has run to its end.
pub fn not_finished(conn: &Connection, id: &str, phase: Phase) -> Result<RunError, DbError> {
    let (problem, run_does) = match phase {
        Phase::Filling if is_prepared(conn, id)? => {
            ("it is prepared, and has not taken effect", "switches")
        }
        Phase::Filling => ("it is unfinished", "continues it"),
        Phase::Failed => ("it has failed", "continues it once the cause is corrected"),
        other => return Ok(RunError::not_verified(id, other)),
    };
    let can_undo = |ledger: Ledger| ledger.accepts_rollback();
    let end = if Ledger::read(conn, id)?.is_none_or(can_undo) { "rollback" } else { "forget" };
    let remedy = format!(
        "`dotfill run {id} --db FILE` {run_does}, and `dotfill {end} {id} --db FILE` gives it up"
    );
    Ok(RunError::refused(id, problem, remedy))
}

/// Whether an unfinished file has changed nothing of the application's, and has no copies to keep.
pub fn has_no_effect(conn: &Connection, id: &str) -> Result<bool, DbError> {
    let Some(ledger) = Ledger::read(conn, id)? else {
        return Ok(ChangeRow::of(conn, id)?.is_empty());
    };
    Ok(ledger.done.is_empty()
        && ledger.current().is_none()
        && ledger.cutover().is_none()
        && !ledger.is_altering()
        && ledger.merging.is_none()
        && ledger.missing_table(conn)?.is_none()
        && ledger.last_record(conn)? == 0
        && ChangeRow::rows_written(conn, id)? == 0)
}

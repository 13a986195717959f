//! Keeps the write logs of an unfinished file while its undo log is replayed, so that the replay knows which rows the
//! application has written.

use rusqlite::Connection;

use crate::db::DbError;
use crate::job::error::Result;
use crate::runner::Runner;
use crate::runner::conflicts::rules::RowStates;
use crate::runner::log::schema_undo::Inverse;
use crate::statement::ledger::Ledger;

/// Removes the write logs that the replay cannot use. The caller holds a write transaction.
pub(super) fn keep_usable(conn: &Connection, ledger: &mut Ledger) -> Result<(), DbError> {
    let inverses = Inverse::all(conn, ledger)?;
    // These also write the application's rows, so a mark does not show who has written last.
    let catches_up = ledger.settings.follows || ledger.own_fill().is_some();
    let renames = inverses.iter().any(|(_, inverse)| inverse.rename().is_some());
    if catches_up || renames || ledger.has_had_cut_over() {
        return ledger.stop_tracking(conn);
    }
    for write_log in std::mem::take(&mut ledger.write_logs) {
        // Its triggers name all columns of the table.
        let changes_table = |(_, inverse): &(i64, Inverse)| match inverse {
            Inverse::Drop { name: table, .. } | Inverse::DropColumn { table, .. } => {
                table == write_log.table
            }
            Inverse::Execute(_) | Inverse::Impossible(_) => false,
        };
        if write_log.is_intact(conn)?
            && !inverses.iter().any(changes_table)
            && keeps_rowids(conn, ledger, &write_log.table)?
        {
            ledger.write_logs.push(write_log);
        } else {
            write_log.remove(conn)?;
        }
    }
    Ok(())
}

/// Whether the marks of `table` still name the rows for which they were made.
fn keeps_rowids(conn: &Connection, ledger: &Ledger, table: &str) -> Result<bool, DbError> {
    Ok(!ledger.was_renumbered(conn, &crate::db::Table::read_to_index(conn, table)?)?)
}

/// Turns the writes since the run has ended into marks, at the job's pace.
pub(super) fn drain(runner: &mut Runner<'_, '_>) -> Result<()> {
    runner.marks = RowStates::all(runner.job.conn(), &runner.ledger)?;
    if runner.marks.is_empty() { Ok(()) } else { runner.transact_drained(None, |_, _| Ok(())) }
}

/// Removes the write logs after the last record of the undo log.
pub(super) fn remove(runner: &mut Runner<'_, '_>) -> Result<()> {
    if !runner.ledger.write_logs.is_empty() {
        runner.transact(|conn, ledger| Ok(ledger.stop_tracking(conn)?))?;
    }
    Ok(())
}

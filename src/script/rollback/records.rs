//! Decides which rows a rollback restores without change records.
//!
//! Every replica runs an alter, and so every replica rolls it back. If it has made no record, the
//! cells that it has updated get their old values without one. A row that it has deleted has lost
//! its clock rows, and would reach no new replica without new records.

use rusqlite::Connection;

use crate::analyse::Verb;
use crate::analyse::rehearse::statements;
use crate::db::DbError;
use crate::db::crdt::crsqlite::{CrTable, follow};
use crate::db::quote::ident;
use crate::job::error::Result;
use crate::runner::Runner;
use crate::runner::log::block::Shape;
use crate::runner::replicated::ReplicatedTables;
use crate::statement::ledger::Ledger;

/// Whether the statement at `position` has made no record, and has only updated cells of `shapes`.
pub(super) fn is_unrecorded<'s>(
    conn: &Connection,
    ledger: &Ledger,
    position: i64,
    shapes: impl Iterator<Item = &'s Shape>,
) -> Result<bool, DbError> {
    if !usize::try_from(position).is_ok_and(|position| ledger.undo.unrecorded.contains(&position)) {
        return Ok(false);
    }
    for shape in shapes.filter(|shape| !shape.is_witness()) {
        if !CrTable::exists(conn, &shape.table)? {
            continue;
        }
        let is_key = |column: &String| follow::is_key(conn, &shape.table, column).unwrap_or(true);
        if shape.verb != Verb::Update || shape.columns.iter().any(is_key) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Warns of each statement inside an alter whose rollback is about to make change records.
pub(super) fn warn(runner: &Runner<'_, '_>) -> Result<()> {
    let (conn, ledger) = (runner.job.conn(), &runner.ledger);
    let mut tables = ReplicatedTables::default();
    for (position, statement) in (0_i64..).zip(statements(runner.job.migration)) {
        tables.follow(statement);
        let Some(table) = tables.open_alter() else { continue };
        let shapes = ledger.read_shapes(conn, &[], &format!("position = {position}"))?;
        if !shapes.is_empty() && !is_unrecorded(conn, ledger, position, shapes.iter())? {
            runner.job.monitor.warn(&format!(
                "the rollback of line {} makes change records for the rows of {} that it restores, \
                 on every replica that rolls back; they can overwrite writes that are still on \
                 their way",
                statement.line,
                ident(table)
            ));
        }
    }
    Ok(())
}

//! What `close` and `rollback` must know of the columns that a migration reads: whether they still
//! exist, and whether another migration still writes them.

use rusqlite::Connection;

use crate::db::crdt::crsqlite::CrTable;
use crate::db::quote::ident;
use crate::db::{DbError, Table};
use crate::job::error::{Result, RunError};
use crate::job::state::{ChangeKind, ChangeRow, Phase, needs_sources};

/// A derived column, one of whose sources was dropped or renamed.
pub(crate) struct LostSource {
    pub change: ChangeRow,
    pub is_replicated: bool,
    /// Names both columns.
    pub problem: String,
}

/// The columns of migration `id` that have derived values and have lost a source.
pub(crate) fn lost(conn: &Connection, id: &str) -> Result<Vec<LostSource>, DbError> {
    let mut all = Vec::new();
    for change in ChangeRow::of(conn, id)? {
        let has_values = change.kind == ChangeKind::Column
            && change.strategy.writes_cells()
            && !matches!(change.phase, Phase::RolledBack | Phase::Closed);
        if !has_values || super::gone::gone(conn, &change)?.is_some() {
            continue;
        }

        let table = Table::read(conn, &change.table)?;
        if let Some(source) = change.reads.iter().find(|one| table.column(&one.column).is_none()) {
            let problem = format!(
                "column {} of table {} was derived from {}, which was dropped or renamed",
                ident(&change.column),
                table.sql(),
                ident(&source.column)
            );
            let is_replicated = CrTable::exists(conn, &table.name)?;
            all.push(LostSource { change, is_replicated, problem });
        }
    }
    Ok(all)
}

/// Whether `close` ends migration `id` although a source is gone. On a plain table `forget` does
/// the same; on replicas, only a closed migration can be published.
pub fn closes_unverified(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(Phase::of(conn, id)? == Some(Phase::Following)
        && lost(conn, id)?.iter().any(|one| one.is_replicated))
}

/// Refuses a rollback that would empty the only copy of values.
pub(crate) fn check_can_derive_again(conn: &Connection, id: &str) -> Result<()> {
    let has_written = |one: &LostSource| one.change.counters.rows_written > 0;
    let Some(lost) = lost(conn, id)?.into_iter().find(has_written) else { return Ok(()) };
    Err(RunError::refused(
        id,
        format!("{}, so a rollback would empty values that cannot be derived again", lost.problem),
        format!(
            "`dotfill {} {id} --db FILE` ends the migration and keeps them; or restore that column; \
             or add --drop-anyway to lose them",
            if closes_unverified(conn, id)? { "close" } else { "forget" }
        ),
    ))
}

/// Refuses to close migration `id` while another one may still change a value that it reads.
pub(crate) fn check_are_final(conn: &Connection, id: &str) -> Result<()> {
    let own = ChangeRow::derived(conn, id)?;
    for source in ChangeRow::all_columns(conn)?.iter().filter(|other| other.migration != id) {
        let reads_it = |change: &&ChangeRow| {
            change.kind == ChangeKind::Column
                && change.reads.iter().any(|one| one.is(&source.table, &source.column))
        };
        if let Some(change) = own.iter().find(reads_it)
            && needs_sources(conn, source)?
        {
            let other = &source.migration;
            let problem = format!(
                "it derives {} from {}, which migration {other} may still change",
                ident(&change.column),
                ident(&source.column)
            );
            let remedy = format!("first `dotfill close {other} --db FILE`");
            return Err(RunError::refused(id, problem, remedy));
        }
    }
    Ok(())
}

//! Notices a direct write to a refilled search index after the proof. The switch would lose it.
//!
//! FTS5 has one row for each entry in an inner table. The triggers only write the entries of rows that are in the log of
//! their table, so any other change there is a direct write.

use std::collections::HashSet;

use rusqlite::Connection;

use super::{Finder, WHAT};
use crate::cutover::analyse::plan::Plan;
use crate::cutover::tables::write_log::SourceLog;
use crate::db::{self, Datum, DbError, Doing, KeyKind, Sql, Table};
use crate::runner::unlogged::LoggedTable;

/// A refilled index, and the log of the table whose triggers write it.
pub(crate) struct WatchedIndex {
    name: String,
    pub log: String,
    /// The rowid of that table, as SQL.
    pub rowid: String,
}

impl WatchedIndex {
    pub fn all(plan: &Plan, logs: &[SourceLog<'_>]) -> Vec<Self> {
        let refilled = plan.copies.iter().filter(|copy| {
            copy.is_refilled() && !copy.flow.nodes.is_empty() && Finder::of(copy, "").is_none()
        });
        let watched = refilled.filter_map(|copy| {
            let table = plan.root_table(copy);
            let log = logs.iter().find(|log| log.source.table.name == table.name)?;
            let (name, log, rowid) = (copy.name.clone(), log.name.clone(), table.scan.columns());
            (table.key_kind != KeyKind::WithoutRowid).then_some(Self { name, log, rowid })
        });
        watched.collect()
    }

    /// Its inner table with the values of the entries, or else the one with their sizes.
    pub fn read_inner_table(&self, conn: &Connection) -> Result<Option<LoggedTable>, DbError> {
        let inner = db::full_text::fts5_tables(conn, &self.name)?;
        let find = |wanted: &str| inner.iter().find(|(ending, _)| *ending == wanted);
        let Some((_, name)) = find("content").or_else(|| find("docsize")) else { return Ok(None) };
        // Only an ordinary table has a description.
        let scratch = db::open_private(":memory:").doing(WHAT)?;
        scratch
            .execute_batch(&db::definition(conn, "table", name)?.unwrap_or_default())
            .doing(WHAT)?;
        let table = Table::read_to_index(&scratch, name)?;
        let columns: Vec<String> = table.columns.iter().map(|column| column.name.clone()).collect();
        Ok(Some(LoggedTable::of_cells(&table, &columns)))
    }

    /// Whether the log has the rows of all entries whose keys have `changed`.
    pub fn is_explained(&self, conn: &Connection, changed: &[Vec<Datum>]) -> Result<bool, DbError> {
        if changed.is_empty() {
            return Ok(true);
        }
        let sql = format!("SELECT {} FROM main.{}", self.rowid, self.log);
        let logged: HashSet<i64> =
            conn.all(WHAT, &sql, [], |row| row.get(0))?.into_iter().collect();
        Ok(changed
            .iter()
            .all(|key| matches!(key[..], [Datum::Integer(id)] if logged.contains(&id))))
    }
}

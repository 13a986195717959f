//! Notices a direct write to a refilled search index after the proof. The switch would lose it.
//!
//! FTS5 has one row for each entry in an inner table. The triggers only write the entries of rows that are in the log of
//! their table, so any other change there is a direct write. That needs entries with the rowids of their rows, and it
//! misses a new text of the same size in an index without content. [`Structures`] covers every index and every write, but
//! only at times when the application writes no logged row.

use std::collections::HashSet;

use parking_lot::Mutex;
use rusqlite::Connection;

use super::{Finder, WHAT};
use crate::cutover::analyse::plan::Plan;
use crate::cutover::tables::write_log::SourceLog;
use crate::db::quote::{ident, list};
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
            (table.key_kind != KeyKind::WithoutRowid).then_some(Self {
                name: name.into(),
                log,
                rowid,
            })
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
        let columns: Vec<String> =
            table.columns.iter().map(|column| column.name.to_string()).collect();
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

/// Follows the records in which FTS5 keeps its totals and lists its segments. Each write to an index changes one of them.
pub(crate) struct Structures {
    /// The query for those records of all refilled indexes, and for whether any log has an image.
    sql: Option<String>,
    remembered: Mutex<Option<String>>,
}

impl Structures {
    pub fn new(plan: &Plan, logs: &[SourceLog<'_>]) -> Self {
        let records = list(plan.copies.iter().filter(|copy| copy.is_refilled()).map(|copy| {
            let data = ident(&format!("{}_data", copy.name));
            format!("(SELECT group_concat(hex(block)) FROM main.{data} WHERE id IN (1, 10))")
        }));
        let images = logs.iter().map(|log| format!("EXISTS (SELECT 1 FROM main.{})", log.name));
        let sql = (!records.is_empty())
            .then(|| format!("SELECT concat({records}), 1 IN ({})", list(images)));
        Self { sql, remembered: Mutex::default() }
    }

    /// Accepts the indexes as `conn` sees them, because the proof or the present images of the logs account for that.
    pub fn remember(&self, conn: &Connection) -> Result<(), DbError> {
        *self.remembered.lock() = self.read(conn)?.map(|(records, _)| records);
        Ok(())
    }

    /// Whether an index has changed since, although no log has an image that could explain it.
    pub fn have_changed_alone(&self, conn: &Connection) -> Result<bool, DbError> {
        let Some(remembered) = self.remembered.lock().clone() else { return Ok(false) };
        Ok(self
            .read(conn)?
            .is_some_and(|(records, has_images)| !has_images && records != remembered))
    }

    fn read(&self, conn: &Connection) -> Result<Option<(String, bool)>, DbError> {
        let Some(sql) = &self.sql else { return Ok(None) };
        conn.first(WHAT, sql, [], |row| row.try_into())
    }
}

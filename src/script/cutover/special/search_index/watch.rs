//! Notices a direct write to a refilled search index after the proof. The switch would lose it.
//!
//! FTS5 has one row for each entry in an inner table. The triggers only write the entries of rows that are in the log of
//! their table, and leave each equal to its row. Any other change there is a direct write. An index without content of
//! its own has only the sizes of its entries there, or nothing. [`Structures`] covers every index and every write, but
//! only at times when the application writes no logged row.

use std::collections::HashSet;

use parking_lot::Mutex;
use rusqlite::Connection;

use super::WHAT;
use crate::cutover::analyse::plan::{CopyLayout, Plan};
use crate::cutover::tables::write_log::{Images, SourceLog};
use crate::db::quote::{ident, list};
use crate::db::{self, Datum, DbError, Doing, Sql, Table};
use crate::runner::unlogged::LoggedTable;

/// A refilled index, and the log of the table whose triggers write it.
pub(crate) struct WatchedIndex {
    name: String,
    pub log: String,
    /// The rowid of that table, as SQL.
    rowid: String,
    /// The condition that the entry with the rowid `_dotfill_id` is that of its row.
    is_current: String,
}

impl WatchedIndex {
    pub fn all(plan: &Plan, logs: &[SourceLog<'_>]) -> Vec<Self> {
        let watched = plan.copies.iter().filter(|copy| copy.flow.keeps_keys).filter_map(|copy| {
            let CopyLayout::Search(search) = &copy.layout else { return None };
            let (is_current, table) = (search.is_entry_current.clone()?, plan.root_table(copy));
            let log = logs.iter().find(|log| log.source.table.name == table.name)?.name.clone();
            Some(Self {
                name: copy.name.as_str().into(),
                log,
                rowid: table.scan.columns(),
                is_current,
            })
        });
        watched.collect()
    }

    /// The query for the rowids of those `images` whose entries are as the triggers leave them.
    pub fn select_current(&self, images: Images<'_>) -> String {
        let rowids = images.select(&format!("{} AS _dotfill_id", self.rowid));
        format!("SELECT _dotfill_id FROM ({rowids}) WHERE {}", self.is_current)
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

    /// Whether the triggers account for all entries whose keys have `changed`.
    pub fn is_explained(&self, conn: &Connection, changed: &[Vec<Datum>]) -> Result<bool, DbError> {
        if changed.is_empty() {
            return Ok(true);
        }
        let sql = format!("SELECT {} FROM main.{}", self.rowid, self.log);
        let logged: HashSet<i64> =
            conn.all(WHAT, &sql, [], |row| row.get(0))?.into_iter().collect();
        let is_current =
            format!("SELECT 1 FROM (SELECT ?1 AS _dotfill_id) WHERE {}", self.is_current);
        for key in changed {
            let [Datum::Integer(id)] = key[..] else { return Ok(false) };
            if !logged.contains(&id) || !conn.has(WHAT, &is_current, [id])? {
                return Ok(false);
            }
        }
        Ok(true)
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

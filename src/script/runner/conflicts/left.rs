//! The list of rows that a file, or its rollback, has left as they were.
//!
//! `_dotfill_left_<n>(position, line, table_name, key, reason, matches)` has one row for each statement and row. `key` is
//! the row's key as SQL literals, and `matches` is NULL for a row that has failed. The rows of a rollback are each a [`Note`].
//!
//! A row is listed under the key that it had when it was left. An `INSERT` that selects from a view
//! or combines rows reads one snapshot, and leaves no row alone. It lists the inserts and updates
//! that it may have missed, unless the file then deletes from their table. A row that it cannot
//! store is listed under the key of the application's row that is in its way, or else under its
//! number in the `SELECT`. [`crate::in_place::stale`] adds the rows whose result may be that of no plain run.

use std::path::Path;

use rusqlite::Connection;
use serde::Serialize;

use super::rules::RowState;
use crate::db::{self, Access, Datum, DbError, Position, Sql, Table};
use crate::job::error::Result;
use crate::runner::log::block::{find_vacated_rowid, is_vacant, vacated_rowid};
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::note::Note;
use crate::statement::ledger::note::earlier::IS_OF_STATEMENT;

/// A row that a statement, or a rollback, has left as it was.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LeftRow {
    /// The line of the statement; 0 for a rollback.
    pub line: usize,
    /// The table.
    pub table: String,
    /// The key, as SQL literals. If it has a NULL, `at rowid N` follows.
    pub key: String,
    /// Why it was left, or the error of a row that was skipped.
    pub reason: String,
    /// Whether it matched the statement when the statement ended; `None` for a row that has failed.
    pub matches: Option<bool>,
}

/// Shows each row that the SQL file `id` has left alone, until `see` returns false.
///
/// # Errors
/// When the database cannot be read.
pub fn rows_left(db: &Path, id: &str, see: &mut dyn FnMut(LeftRow) -> bool) -> Result<()> {
    let conn = db::open(db, Access::Read)?;
    match Ledger::read(&conn, id)? {
        Some(ledger) => Ok(ledger.each_left(&conn, see)?),
        None => Ok(()),
    }
}

/// The key by which people know the row at `key`.
pub(crate) fn shown(
    conn: &Connection,
    table: Option<&Table>,
    key: &Key,
) -> Result<String, DbError> {
    if let Some(rowid) = table.and_then(|table| find_vacated_rowid(table, key)) {
        return Ok(rowid.to_string());
    }
    let Some(table) = table else { return Ok(key.position().to_string()) };
    Ok(shown_with_rowid(table, &key.position().key(conn, table)?, key))
}

/// The `declared` key of the row at `key`. If that has a NULL, the rowid tells it from other rows with the same key.
pub(crate) fn shown_with_rowid(table: &Table, declared: &Position, key: &Key) -> String {
    match key {
        Key::Integer(rowid) if declared.0.contains(&Datum::Null) => {
            format!(
                "{declared} at rowid {}",
                if is_vacant(table, key) { vacated_rowid(*rowid) } else { *rowid }
            )
        }
        _ => declared.to_string(),
    }
}

/// As [`shown`], also for a row that the application has deleted.
pub(crate) fn shown_marked(
    conn: &Connection,
    table: &Table,
    key: &Key,
    mark: &RowState,
) -> Result<String, DbError> {
    mark.deleted_key.clone().map_or_else(|| shown(conn, Some(table), key), Ok)
}

impl Ledger {
    pub fn leave(&self, conn: &Connection, position: usize, row: &LeftRow) -> Result<(), DbError> {
        let sql = format!(
            "INSERT OR REPLACE INTO {} VALUES (?1, ?2, ?3, ?4, ?5, ?6)",
            self.table("left")
        );
        let values = (position, row.line, &row.table, &row.key, &row.reason, row.matches);
        conn.run("record a row that is left alone", &sql, values).map(drop)
    }

    /// Writes a note that users see as this `row`.
    pub fn note_row(&self, conn: &Connection, note: Note, row: &LeftRow) -> Result<(), DbError> {
        let notes = self.create_notes_table(conn)?;
        let sql = format!("REPLACE INTO {notes} VALUES ({note}, ?1, ?2, ?3, ?4)");
        conn.run(
            "record a row that is not restored",
            &sql,
            (&row.table, &row.key, &row.reason, row.matches),
        )
        .map(drop)
    }

    /// Takes a row off the list, because the statement at `position` has been applied to it after all.
    pub fn unlist(
        &self,
        conn: &Connection,
        position: usize,
        table: &str,
        key: &str,
    ) -> Result<(), DbError> {
        let sql = format!(
            "DELETE FROM {} WHERE position = ?1 AND table_name = ?2 AND key = ?3 AND matches IS NOT NULL",
            self.table("left")
        );
        conn.run("update the list of rows that were left alone", &sql, (position, table, key))
            .map(drop)
    }

    pub fn each_left(
        &self,
        conn: &Connection,
        see: &mut dyn FnMut(LeftRow) -> bool,
    ) -> Result<(), DbError> {
        self.list_left(conn, true, see)
    }

    /// `with_inserted` adds the rows that were inserted after a switch, of which nothing was to be restored.
    pub fn list_left(
        &self,
        conn: &Connection,
        with_inserted: bool,
        see: &mut dyn FnMut(LeftRow) -> bool,
    ) -> Result<(), DbError> {
        // A job may move the notes of an earlier release meanwhile.
        let _snapshot = db::ensure_snapshot(conn)?;
        let mut sql = format!(
            "SELECT 0, * FROM {} \
             UNION ALL SELECT line, table_name, key, reason, matches FROM {} WHERE {IS_OF_STATEMENT} \
             UNION ALL SELECT 0, * FROM {} WHERE ?1",
            self.notes_sql(conn, Note::Stays)?,
            self.table("left"),
            self.notes_sql(conn, Note::Inserted)?
        );
        let differences = crate::statement::ledger::cutover::differences_table(self.n);
        if db::has_table(conn, &differences)? {
            sql = format!("{sql} UNION ALL SELECT *, NULL FROM {differences}");
        }
        db::each_row(
            conn,
            ("list the rows that were left alone", &sql),
            [with_inserted],
            &mut |row| {
                let (line, table, key, reason, matches) = row.try_into()?;
                Ok(see(LeftRow { line, table, key, reason, matches }))
            },
        )
    }

    /// How many rows the statement at a position has left alone, and how many of them still matched it.
    pub fn count_left(&self, conn: &Connection, position: usize) -> Result<(u64, u64), DbError> {
        let sql = format!(
            "SELECT count(matches), coalesce(sum(matches), 0) FROM {} WHERE position = ?1",
            self.table("left")
        );
        Ok(conn
            .first("count the rows that were left alone", &sql, [position], |row| row.try_into())?
            .unwrap_or_default())
    }
}

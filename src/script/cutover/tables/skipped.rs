//! Keeps the list of skipped rows current while the application corrects or deletes them.

use rusqlite::Connection;

use super::rows::RowBuffer;
use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::slice::failure::RowFailure;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::error::{Result, RunError};
use crate::lineage::index_types::CopyId;
use crate::runner::conflicts::left::LeftRow;
use crate::statement::ledger::Ledger;
use crate::text::message::table_row;

const WHAT: &str = "list a skipped row";

/// A source row that a copy has left as it was.
pub(crate) struct Skipped {
    /// Its key in the write log, which may be a hidden rowid instead of the declared key.
    pub key: Vec<u8>,
    pub failure: RowFailure,
}

/// The statement under which the skipped rows of a copy are listed.
#[derive(Clone, Copy)]
pub(crate) struct Heading {
    pub position: usize,
    pub line: usize,
    /// The number of its row of counters.
    pub counters: Option<i64>,
}

/// Ties each skipped row to its entry in the ledger's list. Its table exists once a row is skipped.
pub(crate) struct SkippedRows {
    name: String,
    left: String,
}

impl SkippedRows {
    pub fn new(prefix: &str, ledger: &Ledger) -> Self {
        Self { name: format!("{prefix}skipped"), left: ledger.table("left") }
    }

    /// Lists and counts the `rows` that the copy `at` has skipped.
    pub fn add(
        &self,
        conn: &Connection,
        ledger: &Ledger,
        at: CopyId,
        heading: Heading,
        rows: &[Skipped],
    ) -> Result<(), DbError> {
        let Self { name, left } = self;
        if !rows.is_empty() && !db::has_table(conn, name)? {
            let columns = "copy, key, position, table_name, shown, counters";
            let sql =
                format!("CREATE TABLE {name} ({columns}, PRIMARY KEY (copy, key)) WITHOUT ROWID");
            conn.execute_batch(&sql).doing(WHAT)?;
        }
        for Skipped { key, failure } in rows {
            let line = failure.at.rsplit(':').next().and_then(|line| line.parse().ok());
            let row = LeftRow {
                line: line.unwrap_or(heading.line),
                table: failure.table.clone(),
                key: failure.key.clone().unwrap_or_default(),
                reason: failure.message.clone(),
                matches: None,
            };
            let sql =
                format!("SELECT 1 FROM {left} WHERE (position, table_name, key) = (?1, ?2, ?3)");
            if !conn.has(WHAT, &sql, (heading.position, &row.table, &row.key))? {
                count(conn, heading.counters, 1)?;
            }
            ledger.leave(conn, heading.position, &row)?;
            let sql = format!("REPLACE INTO {name} VALUES (?1, ?2, ?3, ?4, ?5, ?6)");
            let values = (at, key, heading.position, &row.table, &row.key, heading.counters);
            conn.run(WHAT, &sql, values)?;
        }
        Ok(())
    }

    pub fn has_any(&self, conn: &Connection) -> Result<bool, DbError> {
        Ok(db::has_table(conn, &self.name)?
            && conn.has(WHAT, &format!("SELECT 1 FROM {}", self.name), [])?)
    }

    /// Whether the copy `at` has skipped a row with one of `keys`.
    pub fn has(&self, conn: &Connection, at: CopyId, keys: &RowBuffer) -> Result<bool, DbError> {
        Ok(!self.among(conn, at, Some(keys))?.is_empty())
    }

    /// Takes the rows with `keys`, or else all rows, of the copy `at` off the list, because they were computed again.
    /// Returns how many there were.
    pub fn remove(
        &self,
        conn: &Connection,
        at: CopyId,
        keys: Option<&RowBuffer>,
    ) -> Result<i64, DbError> {
        let (Self { name, left }, mut rows) = (self, 0);
        for key in self.among(conn, at, keys)? {
            let sql = format!(
                "DELETE FROM {name} WHERE copy = ?1 AND key = ?2 RETURNING position, table_name, shown, counters"
            );
            let entries: Vec<(usize, String, String, Option<i64>)> =
                conn.all(WHAT, &sql, (at, key), |row| row.try_into())?;
            for (position, table, shown, counters) in entries {
                let sql =
                    format!("DELETE FROM {left} WHERE (position, table_name, key) = (?1, ?2, ?3)");
                if conn.run(WHAT, &sql, (position, table, shown))? > 0 {
                    count(conn, counters, -1)?;
                }
            }
            rows += 1;
        }
        Ok(rows)
    }

    /// The keys of the skipped rows of the copy `at` among `keys`, or else of all.
    pub fn among(
        &self,
        conn: &Connection,
        at: CopyId,
        keys: Option<&RowBuffer>,
    ) -> Result<Vec<Vec<u8>>, DbError> {
        if !db::has_table(conn, &self.name)? {
            return Ok(Vec::new());
        }
        let sql = format!("SELECT key FROM {} WHERE copy = ?1", self.name);
        let Some(keys) = keys else { return conn.all(WHAT, &sql, [at], |row| row.get(0)) };
        let (sql, mut found) = (format!("{sql} AND key = ?2"), Vec::new());
        for key in keys.iter() {
            found.extend(conn.has(WHAT, &sql, (at, key))?.then(|| key.to_vec()));
        }
        Ok(found)
    }
}

fn count(conn: &Connection, counters: Option<i64>, rows: i64) -> Result<(), DbError> {
    let sql = "UPDATE _dotfill_changes SET rows_skipped = max(rows_skipped + ?2, 0) WHERE n = ?1";
    conn.run(WHAT, sql, (counters, rows)).map(drop)
}

/// Refuses to skip a row if the file would then remove the only copy of its values.
pub(crate) fn check_may_skip(file: PlannedFile<'_>, skipped: &[Skipped]) -> Result<()> {
    let plan = file.plan;
    let Some(RowFailure { at, table, key, message }) = skipped.first().map(|one| &one.failure)
    else {
        return Ok(());
    };
    let moves_rows = plan.copies.len() > 1
        && plan.objects.iter().any(|object| object.changes_rows && object.source.is_some());
    if !moves_rows && !plan.drops_data(file.steps) {
        return Ok(());
    }
    let (table, key) = (ident(table), db::quote::shown(key.as_deref().unwrap_or_default()));
    let row = table_row(&table, &key);
    let problem = format!(
        "{row}: {message}; that row is not skipped, because the file would then remove its values; \
         the application's tables are unchanged: correct the row or the statement, and repeat the command"
    );
    Err(RunError::Blocked { at: at.clone(), problem })
}

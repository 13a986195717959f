//! The row that a SQL file has in the history table of the application's own migration tool.
//!
//! The row is written in the transaction that completes the file, and deleted in the one that completes its rollback.
//! What the row looks like is the caller's business ([`crate::migration::tools`]).
//!
//! # Table (version 1)
//! `_dotfill_history(migration, insert_sql, delete_sql, exists_sql, is_written)` keeps the caller's statements from the
//! file's start, so that a command that names the file only by its id writes and deletes the row too.

use rusqlite::Connection;

use crate::db::{self, DbError, Doing, Sql};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::migration::Migration;
use crate::migration::tools::HistoryRow;

const TABLE: &str = "_dotfill_history";
const CREATE: &str = "CREATE TABLE IF NOT EXISTS _dotfill_history (/* version 1 */
  migration TEXT PRIMARY KEY NOT NULL,
  insert_sql TEXT NOT NULL,
  delete_sql TEXT,
  exists_sql TEXT,
  is_written INTEGER NOT NULL DEFAULT 0
) WITHOUT ROWID";

/// Stores the statements that `options` has for the row. The caller holds a write transaction.
pub(super) fn begin(conn: &Connection, id: &str, options: &RunOptions) -> Result<(), DbError> {
    let Some(row) = &options.sql.history else { return Ok(()) };
    let what = "store the history row";
    conn.execute_batch(CREATE).doing(what)?;
    let sql = "INSERT INTO _dotfill_history VALUES (?1, ?2, ?3, ?4, 0) \
               ON CONFLICT DO UPDATE SET insert_sql = ?2, delete_sql = ?3, exists_sql = ?4";
    conn.run(what, sql, (id, &row.insert, &row.delete, &row.exists)).map(drop)
}

/// Writes the history row, if the file has one that is not written yet. The caller holds the write transaction that
/// completes the file.
pub(crate) fn complete(
    conn: &Connection,
    migration: &Migration,
    options: &RunOptions,
) -> Result<()> {
    let (id, what) = (migration.id.as_str(), "write the history row");
    begin(conn, id, options)?;
    let Some((row, false)) = read(conn, id)? else { return Ok(()) };
    if is_present(conn, &row)? != Some(true) {
        conn.execute_batch(&row.insert).doing(what)?;
    }
    conn.run(what, "UPDATE _dotfill_history SET is_written = 1 WHERE migration = ?1", [id])?;
    Ok(())
}

/// Deletes the history row. The caller holds the write transaction that completes the rollback.
pub(super) fn roll_back(conn: &Connection, id: &str) -> Result<(), DbError> {
    let Some((row, true)) = read(conn, id)? else { return Ok(()) };
    let what = "delete the history row";
    if let Some(delete) = &row.delete
        && is_present(conn, &row)? != Some(false)
    {
        conn.execute_batch(delete).doing(what)?;
    }
    conn.run(what, "UPDATE _dotfill_history SET is_written = 0 WHERE migration = ?1", [id])
        .map(drop)
}

/// Removes the stored statements; the history row stays.
pub(super) fn forget(conn: &Connection, id: &str) -> Result<(), DbError> {
    if db::has_table(conn, TABLE)? {
        conn.run("forget a migration", "DELETE FROM _dotfill_history WHERE migration = ?1", [id])?;
    }
    Ok(())
}

/// The stored statements, and whether dotfill has written the row.
fn read(conn: &Connection, id: &str) -> Result<Option<(HistoryRow, bool)>, DbError> {
    if !db::has_table(conn, TABLE)? {
        return Ok(None);
    }
    let sql = "SELECT insert_sql, delete_sql, exists_sql, is_written FROM _dotfill_history \
               WHERE migration = ?1";
    conn.first("read the history row", sql, [id], |row| {
        let statements =
            HistoryRow { insert: row.get(0)?, delete: row.get(1)?, exists: row.get(2)? };
        Ok((statements, row.get(3)?))
    })
}

/// Whether the tool's table has the row; `None` if there is no query for that.
fn is_present(conn: &Connection, row: &HistoryRow) -> Result<Option<bool>, DbError> {
    let Some(query) = &row.exists else { return Ok(None) };
    match conn.prepare(query).and_then(|mut query| query.exists([])) {
        Err(error) if db::expr::plain(&error).starts_with("no such table") => Ok(Some(false)),
        found => found.map(Some).doing("look for the history row"),
    }
}

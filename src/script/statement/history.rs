//! The row that a SQL file has in the history table of the application's own migration tool.
//!
//! The row is written in the transaction that completes the file, and deleted in the one that completes its rollback.
//! What the row looks like is the caller's business ([`crate::migration::tools`]).
//!
//! # Table (version 1)
//! `_dotfill_history(migration, insert_sql, delete_sql, exists_sql, is_written)` keeps the caller's statements from the
//! file's start, so that a command that names the file only by its id writes and deletes the row too.

pub mod members;

use rusqlite::Connection;

use crate::db::{self, DbError, Doing, Sql};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::state::Phase;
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
pub(crate) fn begin(conn: &Connection, id: &str, options: &RunOptions) -> Result<(), DbError> {
    options.sql.member_history.iter().try_for_each(|(member, row)| store(conn, member, row))?;
    options.sql.history.iter().try_for_each(|row| store(conn, id, row))
}

fn store(conn: &Connection, id: &str, row: &HistoryRow) -> Result<(), DbError> {
    let what = "store the history row";
    conn.execute_batch(CREATE).doing(what)?;
    let sql = "INSERT INTO _dotfill_history VALUES (?1, ?2, ?3, ?4, 0) \
               ON CONFLICT DO UPDATE SET insert_sql = ?2, delete_sql = ?3, exists_sql = ?4";
    conn.run(what, sql, (id, &row.insert, &row.delete, &row.exists)).map(drop)
}

/// Writes the history row, if the file has one that is not written yet. The caller holds the write transaction that
/// completes the file.
pub fn complete(conn: &Connection, migration: &Migration, options: &RunOptions) -> Result<()> {
    let id = migration.id.as_str();
    begin(conn, id, options)?;
    members::record_done(conn, migration, usize::MAX)?;
    Ok(write(conn, id)?)
}

fn write(conn: &Connection, id: &str) -> Result<(), DbError> {
    let Some((row, false)) = read(conn, id)? else { return Ok(()) };
    insert(conn, &row)?;
    set_written(conn, id, true)
}

/// Writes a row into the tool's table, unless it is there.
pub fn insert(conn: &Connection, row: &HistoryRow) -> Result<(), DbError> {
    if row.is_present(conn)? != Some(true) {
        conn.execute_batch(&row.insert).doing("write the history row")?;
    }
    Ok(())
}

/// Whether dotfill has written the file's history row. The tool may have removed it since.
pub fn is_written(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(read(conn, id)?.is_some_and(|(_, is_written)| is_written))
}

/// Whether the tool has removed the history row that dotfill wrote.
pub(crate) fn is_reverted(conn: &Connection, id: &str) -> Result<bool, DbError> {
    let Some((row, true)) = read(conn, id)? else { return Ok(false) };
    Ok(row.is_present(conn)? == Some(false))
}

/// Refuses to roll back a finished file if the tool has reverted it, or if its row cannot be deleted afterwards.
pub(crate) fn check_roll_back(job: &mut Job<'_>) -> Result<()> {
    if job.phase()? != Some(Phase::Following) {
        return Ok(());
    }
    members::check_roll_back(job.conn(), job.migration)?;

    // The row of a group's last member is deleted first.
    let last = job.migration.recorded_members().last();
    let (id, options) = (last.map_or(job.id(), |member| member.file.id.as_str()), job.options);
    if options.sql.history.is_none() && !is_written(job.conn(), id)? {
        return Ok(());
    }
    let checked = job.session.transact_again(|conn| {
        begin(conn, id, options)?;
        let Some((row, is_written)) = read(conn, id)? else { return Ok(()) };
        let (problem, remedy) = match (row.is_present(conn)?, &row.delete) {
            (Some(false), _) if is_written => (
                "its history row is gone, so your migration tool has already reverted it",
                "run its folder to apply it again",
            ),
            (Some(true), Some(delete)) if !can_delete(conn, &row, delete)? => (
                "the history would still say that it is applied, because a later migration is",
                "roll back the later migrations first",
            ),
            // Somebody may have typed the row.
            (Some(true), _) => return Ok(set_written(conn, id, true)?),
            _ => return Ok(()),
        };
        Err(RunError::refused(id, problem, remedy))
    });
    checked.map(drop)
}

fn can_delete(conn: &Connection, row: &HistoryRow, delete: &str) -> Result<bool, DbError> {
    let what = "delete the history row";
    conn.execute_batch(&format!("SAVEPOINT trial; {delete}")).doing(what)?;
    let is_gone = row.is_present(conn)? == Some(false);
    conn.execute_batch("ROLLBACK TO trial; RELEASE trial").doing(what)?;
    Ok(is_gone)
}

fn set_written(conn: &Connection, id: &str, is_written: bool) -> Result<(), DbError> {
    let sql = "UPDATE _dotfill_history SET is_written = ?2 WHERE migration = ?1";
    conn.run("record the history row", sql, (id, is_written)).map(drop)
}

/// Deletes the history row. The caller holds the write transaction that completes the rollback.
pub fn roll_back(conn: &Connection, id: &str) -> Result<(), DbError> {
    members::roll_back(conn, id)?;
    delete(conn, id)
}

fn delete(conn: &Connection, id: &str) -> Result<(), DbError> {
    let Some((row, true)) = read(conn, id)? else { return Ok(()) };
    let what = "delete the history row";
    if let Some(delete) = &row.delete
        && row.is_present(conn)? != Some(false)
    {
        conn.execute_batch(delete).doing(what)?;
    }
    set_written(conn, id, false)
}

/// Removes the stored statements; the history row stays.
pub(crate) fn forget(conn: &Connection, id: &str) -> Result<(), DbError> {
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
            literal!(HistoryRow { insert: row.get(0)?, delete: row.get(1)?, exists: row.get(2)? });
        Ok((statements, row.get(3)?))
    })
}

//! The row that a SQL file has in the history table of the application's own migration tool.
//!
//! The row is written in the transaction that completes the file, and deleted in the one that completes its rollback.
//! What the row looks like is the caller's business ([`crate::migration::tools`]).
//!
//! # Table (version 1)
//! `_dotfill_history(migration, insert_sql, delete_sql, exists_sql, is_written)` keeps the caller's statements from the
//! file's start, so that a command that names the file only by its id writes and deletes the row too. When the file is
//! closed, its ledger takes what a rollback needs of them.

pub mod members;

use rusqlite::Connection;

use crate::db::{self, DbError, Doing, Sql};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::state::Phase;
use crate::migration::Migration;
use crate::migration::tools::HistoryRow;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::bare::WrittenRow;

const TABLE: &str = "_dotfill_history";
const CREATE: &str = "CREATE TABLE IF NOT EXISTS _dotfill_history (/* version 1 */
  migration TEXT PRIMARY KEY NOT NULL,
  insert_sql TEXT NOT NULL,
  delete_sql TEXT,
  exists_sql TEXT,
  is_written INTEGER NOT NULL DEFAULT 0
) WITHOUT ROWID";

/// Two obstacles to a rollback, each with its remedy.
pub const REVERTED: (&str, &str) = (
    "its history row is gone, so your migration tool has already reverted it",
    "run its folder to apply it again",
);
const NOT_NEWEST: (&str, &str) = (
    "the history would still say that it is applied, because a later migration is",
    "roll back the later migrations first",
);

/// Stores the statements that `options` has for the row. The caller holds a write transaction.
pub(crate) fn begin(conn: &Connection, id: &str, options: &RunOptions) -> Result<(), DbError> {
    options
        .sql
        .engine
        .member_history
        .iter()
        .try_for_each(|(member, row)| store(conn, member, row))?;
    options.sql.history.iter().try_for_each(|row| store(conn, id, row))
}

fn store(conn: &Connection, id: &str, row: &HistoryRow) -> Result<(), DbError> {
    let what = "store the history row";
    if read_closed(conn, id)?.is_some() {
        return Ok(());
    }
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
pub fn is_reverted(conn: &Connection, id: &str) -> Result<bool, DbError> {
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
            (Some(false), _) if is_written => REVERTED,
            (Some(true), Some(delete)) if !can_delete(conn, &row, delete)? => NOT_NEWEST,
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

/// Moves the stored statements of the closed file `id` into its `ledger`, which the caller saves.
pub(crate) fn move_into(conn: &Connection, id: &str, ledger: &mut Ledger) -> Result<(), DbError> {
    if let Some((HistoryRow { delete, exists, .. }, is_written)) = read_open(conn, id)? {
        ledger.remains.history = is_written.then_some(WrittenRow { delete, exists });
    }
    forget(conn, id)
}

/// The row that dotfill has written for the file `id`. It may lack its `INSERT`.
pub fn written_row(conn: &Connection, id: &str) -> Result<Option<HistoryRow>, DbError> {
    Ok(read(conn, id)?.and_then(|(row, is_written)| is_written.then_some(row)))
}

/// The row that the unfinished file `id` is still to write.
pub fn unwritten_row(conn: &Connection, id: &str) -> Result<Option<HistoryRow>, DbError> {
    Ok(read(conn, id)?.and_then(|(row, is_written)| (!is_written).then_some(row)))
}

/// Statements that record the finished file `id` as rolled back, and delete its `row`.
pub fn sql_to_revert(
    conn: &Connection,
    id: &str,
    row: Option<&HistoryRow>,
) -> Result<String, DbError> {
    let (name, phase) = (db::quote::text(id), db::quote::text(Phase::RolledBack.as_str()));
    let mut sql = vec![
        format!("UPDATE _dotfill_migrations SET phase = {phase}, proof = NULL WHERE id = {name}"),
        format!("DELETE FROM _dotfill_changes WHERE migration = {name}"),
        super::ledger::stored::forget_history_sql(id),
    ];
    if read_open(conn, id)?.is_some() {
        sql.push(format!("UPDATE {TABLE} SET is_written = 0 WHERE migration = {name}"));
    }
    sql.extend(row.and_then(|row| row.delete.clone()));
    Ok(sql.join(";\n"))
}

/// Refuses to undo the file `id` if its `row` would stay. The caller holds a write transaction.
pub fn check_can_delete(conn: &Connection, id: &str, row: &HistoryRow) -> Result<()> {
    match &row.delete {
        Some(delete) if row.is_present(conn)? == Some(true) && !can_delete(conn, row, delete)? => {
            Err(RunError::refused(id, NOT_NEWEST.0, NOT_NEWEST.1))
        }
        _ => Ok(()),
    }
}

/// The stored statements, and whether dotfill has written the row.
fn read(conn: &Connection, id: &str) -> Result<Option<(HistoryRow, bool)>, DbError> {
    let _snapshot = db::ensure_snapshot(conn)?;
    read_open(conn, id)?.map_or_else(|| read_closed(conn, id), |found| Ok(Some(found)))
}

fn read_closed(conn: &Connection, id: &str) -> Result<Option<(HistoryRow, bool)>, DbError> {
    let row = Ledger::read(conn, id)?.and_then(|ledger| ledger.remains.history);
    Ok(row.map(|WrittenRow { delete, exists }| (literal!(HistoryRow { delete, exists }), true)))
}

fn read_open(conn: &Connection, id: &str) -> Result<Option<(HistoryRow, bool)>, DbError> {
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

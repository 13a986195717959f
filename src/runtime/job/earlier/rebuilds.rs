//! Rebuilds that release 30d5802 has left unfinished. Their copies are discarded, and the cut-over makes new ones.
//!
//! `_dotfill_rebuilds(n, migration, source, .., stage)`, version 1, has a row for each. `n` names its tables and the
//! triggers `_dotfill_rebuild_<n>_*`. In the stage `ending` it has swapped, and only the old rows are left.

use rusqlite::Connection;

use crate::db::marker;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::error::Result;
use crate::job::{Job, btree, track};

const WHAT: &str = "remove the copy of a table";
const TABLES: [&str; 7] =
    ["retired", "shadow", "mapped", "ignored", "parents", "changed", "witness"];

/// The first value of the rows that `condition` selects.
fn find<T: rusqlite::types::FromSql>(
    conn: &Connection,
    select: &str,
    values: impl rusqlite::Params,
) -> Result<Option<T>, DbError> {
    let Some(sql) = db::definition(conn, "table", "_dotfill_rebuilds")? else { return Ok(None) };
    marker::check_up_to(conn, "table _dotfill_rebuilds", marker::of_table(&sql), 1)?;
    conn.first("read the state of a rebuild", select, values, |row| row.get(0))
}

fn number(conn: &Connection, id: &str) -> Result<Option<i64>, DbError> {
    find(conn, "SELECT n FROM _dotfill_rebuilds WHERE migration = ?1", [id])
}

/// Whether the migration `id` has begun to copy a table.
pub fn is_open(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(number(conn, id)?.is_some())
}

/// The migrations that are rebuilding a table, each with that table.
pub(crate) fn list_open(conn: &Connection) -> Result<Vec<(String, String)>, DbError> {
    let sql = "SELECT migration, source FROM _dotfill_rebuilds WHERE stage <> 'ending'";
    if find::<String>(conn, sql, [])?.is_none() {
        return Ok(Vec::new());
    }
    conn.all("read the state of a rebuild", sql, [], |row| row.try_into())
}

fn end(conn: &Connection, n: i64) -> Result<(), DbError> {
    track::drop_all(conn, &format!("_dotfill_rebuild_{n}_"))?;
    conn.run(WHAT, "UPDATE _dotfill_rebuilds SET stage = 'ending' WHERE n = ?1", [n]).map(drop)
}

/// Drops whatever the migration `id` has of a rebuild, inside the caller's transaction.
pub fn forget(conn: &Connection, id: &str) -> Result<(), DbError> {
    let Some(n) = number(conn, id)? else { return Ok(()) };
    end(conn, n)?;
    conn.execute_batch(
        &TABLES.map(|name| format!("DROP TABLE IF EXISTS _dotfill_{name}_{n};")).concat(),
    )
    .doing(WHAT)?;
    conn.run(WHAT, "DELETE FROM _dotfill_rebuilds WHERE n = ?1", [n]).map(drop)
}

/// The same for a job's migration, without a long lock.
pub fn discard(job: &mut Job<'_>) -> Result<()> {
    let id = job.id();
    let Some(n) = number(job.conn(), id)? else { return Ok(()) };
    job.session.transact_again(|conn| Ok(end(conn, n)?))?;
    TABLES
        .into_iter()
        .try_for_each(|name| btree::drop_table(job, &format!("_dotfill_{name}_{n}")))?;
    job.session.transact_again(|conn| Ok(forget(conn, id)?)).map(drop)
}

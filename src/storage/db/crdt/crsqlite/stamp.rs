//! The keys and clock rows that `crsql_as_crr` gives a filled table, made in two steps.
//!
//! Every cell first gets version 1 and `db_version` 0. Writes and merges then treat it as they do
//! after the extension's own call, but no peer asks for it. It gets its `db_version` in a later
//! transaction, because one that was reserved earlier would be behind the peers' positions.

use rusqlite::Connection;

use super::{CrTable, has_timestamps};
use crate::db::quote::{list, text};
use crate::db::{DbError, Doing, Sql, Table};

const WHAT: &str = "make the change records of a replicated table";
const IS_UNPUBLISHED: &str = "site_id = 0 AND db_version = 0 AND col_version > 0";

/// The key of a clock row.
pub struct Cell {
    pub key: i64,
    column: String,
}

/// The names for which each row gets a clock row, in the order of the clock table.
pub fn column_names(table: &Table) -> Vec<&str> {
    let columns = table.columns.iter().filter(|one| one.key_position == 0 && !one.generated);
    let mut names: Vec<&str> = columns.map(|one| one.name.as_str()).collect();
    names.sort_unstable();
    if names.is_empty() { vec!["-1"] } else { names }
}

/// The statements that fill `cr`. `rows` follows `FROM`, and has each key of `table` with a `number`.
pub fn fill_sql(cr: &CrTable, table: &Table, rows: &str, number: &str) -> [String; 2] {
    let CrTable { clock, pks, .. } = cr;
    let keys = list(table.keys());
    let names = text(&serde_json::Value::from(column_names(table)).to_string());
    [
        format!("INSERT INTO {pks} (__crsql_key, {keys}) SELECT {number}, {keys} FROM {rows}"),
        format!(
            "INSERT INTO {clock} (key, col_name, col_version, db_version, site_id, seq) \
             SELECT numbered.number, names.value, 1, 0, 0, 0 \
             FROM (SELECT {number} AS number FROM {rows}) AS numbered \
             CROSS JOIN json_each({names}) AS names"
        ),
    ]
}

pub fn count_unpublished(conn: &Connection, cr: &CrTable) -> Result<u64, DbError> {
    let sql = format!("SELECT count(*) FROM {} WHERE site_id = 0 AND db_version = 0", cr.clock);
    conn.value(WHAT, &sql, [])
}

/// At most `limit` unpublished cells from `first_key` on. Those of one row stay together if they fit.
pub fn next_unpublished(
    conn: &Connection,
    cr: &CrTable,
    first_key: Option<i64>,
    limit: u64,
) -> Result<Vec<Cell>, DbError> {
    let sql = format!(
        "SELECT key, col_name FROM {} WHERE {IS_UNPUBLISHED} AND key >= ?1 ORDER BY key LIMIT ?2 + 1",
        cr.clock
    );
    let mut cells = conn.all(WHAT, &sql, (first_key.unwrap_or(i64::MIN), limit), |row| {
        Ok(Cell { key: row.get(0)?, column: row.get(1)? })
    })?;
    if cells.len() as u64 > limit
        && let Some(next) = cells.pop()
        && cells.iter().any(|cell| cell.key != next.key)
    {
        cells.retain(|cell| cell.key != next.key);
    }
    Ok(cells)
}

/// Gives those of `cells` that are still unpublished the version of the caller's transaction, and
/// counts them. The connection has the extension.
pub fn publish(conn: &Connection, cr: &CrTable, cells: &[Cell]) -> Result<u64, DbError> {
    let version: i64 = conn.value(WHAT, "SELECT crsql_next_db_version()", [])?;
    let time = if has_timestamps(conn) { ", ts = crsql_get_ts()" } else { "" };
    let sql = format!(
        "UPDATE {} SET db_version = ?3, seq = ?4{time} \
         WHERE key = ?1 AND col_name = ?2 AND {IS_UNPUBLISHED}",
        cr.clock
    );
    let mut update = conn.prepare_cached(&sql).doing(WHAT)?;
    let mut records = 0;
    for Cell { key, column } in cells {
        records += update.execute((key, column, version, records)).doing(WHAT)? as u64;
    }
    Ok(records)
}

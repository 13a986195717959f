//! Which tables the application may write through a BLOB handle. Such a write fires no trigger, so a
//! switch loses it if it comes after the proof.
//!
//! A handle opens any text or blob of a table with rowids, except in a column that an index has.
//! Overwriting a text in that way is too rare to keep every table with texts from being copied.

use rusqlite::{Connection, params_from_iter};

use crate::db::quote::{chain, ident};
use crate::db::{Affinity, Column, DbError, KeyKind, Range, Sql, Table};

const WHAT: &str = "look for blobs";

/// A table is searched in so many short snapshots at most, each of at least so many rows.
const RANGES_MAX: u64 = 4096;
const RANGE_ROWS_MIN: u64 = 10_000;

/// Whether a column that a handle can write is declared as `BLOB`, has no type, or holds a blob.
/// Also true if the search `must_end` before it can tell.
pub(crate) fn may_write(
    conn: &Connection,
    table: &Table,
    must_end: &dyn Fn() -> bool,
) -> Result<bool, DbError> {
    let is_for_blobs = |column: &&Column| {
        Affinity::of(&column.type_name, table.strict) == Affinity::Blob
            || column.type_name.to_ascii_uppercase().contains("BLOB")
    };
    if writable_columns(conn, table)?.iter().any(is_for_blobs) {
        return Ok(true);
    }
    let Some(has_blob) = has_blob_sql(conn, table)? else { return Ok(false) };
    for range in Range::dividing(conn, table, RANGE_ROWS_MIN, RANGES_MAX)? {
        let sql = format!("SELECT 1 FROM main.{} AND ({has_blob})", table.rows(&range));
        if must_end() || conn.has(WHAT, &sql, params_from_iter(range.parameters()))? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The condition that a row of `table` has a blob which a handle can write; `None` if none can.
pub(super) fn has_blob_sql(conn: &Connection, table: &Table) -> Result<Option<String>, DbError> {
    let columns = writable_columns(conn, table)?;
    let is_blob = |column: &&Column| format!("typeof({}) = 'blob'", ident(&column.name));
    let has_blob = chain(columns.iter().map(is_blob), " OR ");
    // A strict table has blobs only in the columns that are declared for them.
    Ok((!columns.is_empty() && !table.strict).then_some(has_blob))
}

fn writable_columns<'t>(conn: &Connection, table: &'t Table) -> Result<Vec<&'t Column>, DbError> {
    let sql = "SELECT term.name FROM pragma_index_list(?1) AS list, pragma_index_info(list.name) AS term \
               WHERE term.name NOT NULL";
    let indexed: Vec<String> = conn.all(WHAT, sql, [&table.name], |row| row.get(0))?;
    let is_writable = |column: &&Column| {
        table.key_kind != KeyKind::WithoutRowid && !indexed.contains(&column.name)
    };
    Ok(table.stored_columns().filter(is_writable).collect())
}

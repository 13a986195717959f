//! Loads all rows of a source into a slice as they are stored.
//!
//! `SQLite` does that for `INSERT INTO a SELECT * FROM b` if both tables have the same definition, and calls it the
//! *transfer optimisation*. It decodes no row, so it is faster than any other `INSERT`.

use std::collections::BTreeSet;
use std::path::Path;

use rusqlite::Connection;

use super::WHAT;
use crate::db::crdt::reader;
use crate::db::explain::bytecode;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{DbError, Doing, KeyKind, Table};
use crate::job::btree::schema::{self, Object};
use crate::job::thresholds::thresholds;
use crate::lineage::Source;
use crate::text::edit::replace_ranges;
use crate::text::table::ConstraintKind::{Check, OnConflict};
use crate::text::table::CreateTable;

/// If the columns that no statement reads have more bytes in a row, it is cheaper to leave them out.
const UNUSED_BYTES_MAX: u64 = 256;
const MEASURED_ROWS: u64 = 64;

/// Whether a transfer is the cheapest way to load `source`, whose `unused` columns have these numbers. `db` is the
/// application's database.
pub(super) fn is_cheapest(
    db: &Path,
    source: &Source,
    unused: &BTreeSet<usize>,
) -> Result<bool, DbError> {
    let is_large = source.rows > thresholds().paged_rows;
    if !is_large || unused.is_empty() {
        return Ok(is_large);
    }
    let is_unused = |name: &str| unused.iter().any(|at| source.column_sql(*at) == ident(name));
    let counts: Vec<bool> =
        source.table.stored_columns().map(|column| is_unused(&column.name)).collect();
    let rows = source.table.sample_lengths(&reader(db)?, MEASURED_ROWS)?;
    let lengths = rows.iter().flat_map(|lengths| lengths.iter().zip(&counts));
    let bytes: u64 = lengths.filter(|(_, counts)| **counts).map(|(bytes, _)| bytes).sum();
    Ok(bytes <= UNUSED_BYTES_MAX * rows.len() as u64)
}

/// Fills the empty `table` from the attached database `live`, and returns the number of its rows. Returns `None`, and leaves
/// the slice as it was, if `SQLite` would not transfer the rows with their rowids.
pub(super) fn load(conn: &Connection, table: &Table) -> Result<Option<u64>, DbError> {
    let indexes = Objects::indexes(conn).on_table(&table.name).names()?;
    // A transfer assigns new rowids unless a key or an index depends on them.
    if table.key_kind == KeyKind::Rowid && indexes.is_empty() {
        return Ok(None);
    }
    let rows = without_checks(conn, &table.name, || try_transfer(conn, table))?;
    // A transfer also copies the indexes of the table's constraints. Through a damaged one, the file would miss the same rows
    // here as in the proof, and could then drop the only copy of them.
    for index in indexes.iter().filter(|_| rows.is_some()) {
        conn.execute_batch(&format!("REINDEX main.{}", ident(index))).doing(WHAT)?;
    }
    Ok(rows)
}

fn try_transfer(conn: &Connection, table: &Table) -> Result<Option<u64>, DbError> {
    let sql = format!("INSERT OR FAIL INTO main.{0} SELECT * FROM live.{0}", table.sql());
    let copies_records = bytecode(conn, &sql).is_ok_and(|program| {
        program.iter().any(|step| matches!(step.opcode.as_str(), "RowCell" | "RowData"))
    });
    let rows = copies_records.then(|| conn.execute(&sql, []));
    Ok(rows.transpose().doing(WHAT)?.map(|rows| rows as u64))
}

/// Does `work` while the slice's `table` has no `CHECK`. `SQLite` ignores those of a database that is only read, so the two
/// definitions would otherwise differ.
fn without_checks<T>(
    conn: &Connection,
    table: &str,
    work: impl FnOnce() -> Result<T, DbError>,
) -> Result<T, DbError> {
    let stored = Object::existing(conn, table)?;
    let form = CreateTable::parse(stored.definition());
    // The edit would separate a conflict clause from its check.
    let Some(form) = form.filter(|form| form.has(Check) && !form.has(OnConflict)) else {
        return work();
    };
    // A name alone is a constraint that checks nothing.
    let checks = form.constraints.into_iter().filter(|one| one.kind == Check);
    let edits = checks.map(|check| (check.bytes, " CONSTRAINT unchecked ".to_owned())).collect();
    let sql = Some(replace_ranges(stored.definition(), edits));
    schema::write(conn, &[Object { sql, ..stored.clone() }])?;
    let done = work()?;
    schema::write(conn, &[stored]).map(|()| done)
}

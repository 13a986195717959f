//! Loads all rows of a source into a slice as they are stored, together with the entries of its indexes.
//!
//! `SQLite` does that for `INSERT INTO a SELECT * FROM b` if both tables have the same definition, and calls it the
//! *transfer optimisation*. It decodes no row and sorts no index, so it takes a fraction of the time of any other `INSERT`.

use std::collections::BTreeSet;
use std::path::Path;

use rusqlite::Connection;

use super::WHAT;
use crate::cutover::analyse::plan::SchemaEntry;
use crate::db::crdt::reader;
use crate::db::explain::bytecode;
use crate::db::quote::{ident, list, text};
use crate::db::schema::Objects;
use crate::db::{COLLATIONS, DbError, Doing, KeyKind, Sql, Table};
use crate::job::btree::schema::{self, Object};
use crate::job::thresholds::thresholds;
use crate::lineage::Source;
use crate::text::edit::replace_ranges;
use crate::text::name::SqlName;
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
    if source.rows <= thresholds().paged_rows || unused.is_empty() {
        return Ok(source.rows > thresholds().paged_rows);
    }
    let is_unused = |name: &str| unused.iter().any(|at| source.column_sql(*at) == ident(name));
    let counts: Vec<bool> =
        source.table.stored_columns().map(|column| is_unused(&column.name)).collect();
    let rows = source.table.sample_lengths(&reader(db)?, MEASURED_ROWS)?;
    let lengths = rows.iter().flat_map(|lengths| lengths.iter().zip(&counts));
    let bytes: u64 = lengths.filter(|(_, counts)| **counts).map(|(bytes, _)| bytes).sum();
    Ok(bytes <= UNUSED_BYTES_MAX * rows.len() as u64)
}

/// Fills the empty table of `source` from the attached database `live`, and returns the number of its rows. `indexes` are
/// those that the slice needs, in the order of the schema; it creates some of them. Returns `None`, and leaves the slice
/// as it was, if `SQLite` would not transfer the rows with their rowids.
pub(super) fn load<'i>(
    conn: &Connection,
    source: &Source,
    indexes: impl Iterator<Item = &'i SchemaEntry>,
) -> Result<Option<u64>, DbError> {
    // The order of the indexes decides between equal query plans, so the caller creates all that follow another kind.
    let plain = list_plain_indexes(conn, source)?;
    let indexes: Vec<_> = indexes.take_while(|index| plain.contains(&index.name)).collect();
    for index in &indexes {
        conn.execute_batch(&index.sql).doing(WHAT)?;
    }

    let rows = without_checks(conn, &source.table.name, || try_transfer(conn, &source.table))?;
    if let Some(rows) = rows {
        rebuild_damaged_indexes(conn, &source.table, rows)?;
    } else {
        for index in indexes {
            conn.execute_batch(&format!("DROP INDEX main.{}", ident(&index.name))).doing(WHAT)?;
        }
    }
    Ok(rows)
}

/// Builds each index of `table` again that does not have an entry for each of its `rows`. The file would otherwise miss rows
/// both here and in the proof, which reads the same index, and could then drop the only copy of them.
fn rebuild_damaged_indexes(conn: &Connection, table: &Table, rows: u64) -> Result<(), DbError> {
    for index in Objects::indexes(conn).on_table(&table.name).names()? {
        let (table, index) = (table.sql(), ident(&index));
        let count = format!("SELECT count(1) FROM main.{table} INDEXED BY {index}");
        match conn.value::<u64>(WHAT, &count, []) {
            Ok(entries) if entries != rows => {
                conn.execute_batch(&format!("REINDEX main.{index}")).doing(WHAT)?;
            }
            // No statement can search an index that needs a collation of the application.
            Err(error) if !error.is_statement_error() => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn try_transfer(conn: &Connection, table: &Table) -> Result<Option<u64>, DbError> {
    let sql = format!("INSERT OR FAIL INTO main.{0} SELECT * FROM live.{0}", table.sql());
    let copies_records = bytecode(conn, &sql).is_ok_and(|program| {
        program.iter().any(|step| matches!(step.opcode.as_str(), "RowCell" | "RowData"))
    });
    // A transfer assigns new rowids unless a key or an index depends on them.
    let keeps_rowids = table.key_kind != KeyKind::Rowid
        || Objects::indexes(conn).on_table(&table.name).exists()?;
    let rows = (copies_records && keeps_rowids).then(|| conn.execute(&sql, []));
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

/// The indexes of `source` that need no function or collation of the application.
fn list_plain_indexes(conn: &Connection, source: &Source) -> Result<Vec<SqlName>, DbError> {
    if source.columns.iter().any(|column| column.is_generated) {
        return Ok(Vec::new());
    }
    let sql = format!(
        "SELECT name FROM pragma_index_list(?1, 'live') AS list WHERE NOT partial AND NOT EXISTS \
         (SELECT 1 FROM pragma_index_xinfo(list.name, 'live') WHERE cid = -2 OR upper(coll) NOT IN ({}))",
        list(COLLATIONS.map(text))
    );
    conn.all(WHAT, &sql, [&source.table.name], |row| row.get::<_, String>(0).map(SqlName::from))
}

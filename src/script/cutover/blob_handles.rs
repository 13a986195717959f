//! Which tables the application may write through a BLOB handle. Such a write fires no trigger, so only
//! a comparison of pages or rows finds it.
//!
//! A handle opens any text or blob of a table with rowids, except in a column that an index has.
//! Overwriting a text in that way is too rare to keep every table with texts from being copied.

use rusqlite::{Connection, params_from_iter};

use super::Survey;
use crate::db::quote::{chain, ident};
use crate::db::{Affinity, Column, DbError, KeyKind, Range, Sql, Table};
use crate::lineage::index_types::ObjectId;
use crate::lineage::{Operation, Role};
use crate::text::name::SqlName;

const WHAT: &str = "look for blobs";

/// A table is searched in so many short snapshots at most, each of at least so many rows.
const RANGES_MAX: u64 = 4096;
const RANGE_ROWS_MIN: u64 = 10_000;

/// The rows that are searched for a warning, at each end of the table. A table with a column that has no type is searched
/// further, because it gets the warning unless the search has seen every row.
const SAMPLE_ROWS: u32 = 2000;
const SAMPLE_ROWS_UNTYPED: u32 = 100_000;

/// A quick form of [`may_write`], for warnings. A column without a type counts only if it holds a blob, or if the table is too
/// large to tell. `schema` has the `table`, and `live` has its rows if it exists already.
pub(crate) fn may_hold_blobs(
    (live, schema): (&Connection, &Connection),
    table: &Table,
) -> Result<bool, DbError> {
    let columns = writable_columns(schema, table)?;
    if columns.iter().any(|column| column.is_declared_blob()) {
        return Ok(true);
    }
    // An earlier file of the same plan may create the table, or change its columns.
    let Ok(present) = Table::read_to_index(live, &table.name) else { return Ok(false) };
    let has_untyped = columns.iter().any(|column| is_for_blobs(table, column));
    let sample_rows = if has_untyped { SAMPLE_ROWS_UNTYPED } else { SAMPLE_ROWS };
    if let Some(has_blob) = has_blob_sql(live, &present)? {
        let (name, rowid) = (present.sql(), present.scan.columns());
        for order in ["ASC", "DESC"] {
            let rows = format!("main.{name} ORDER BY {rowid} {order} LIMIT {sample_rows}");
            let sql = format!("SELECT 1 FROM (SELECT {has_blob} AS found FROM {rows}) WHERE found");
            if live.has(WHAT, &sql, [])? {
                return Ok(true);
            }
        }
    }
    let searched = u64::from(2 * sample_rows);
    Ok(has_untyped && (table.strict || present.count_rows_up_to(live, searched + 1)? > searched))
}

/// The tables whose rows a cut-over copies, by their names before the file, each with the first step that makes it do so.
pub(crate) fn list_copied(survey: &Survey) -> Vec<(usize, &SqlName)> {
    let plan = &survey.plan;
    let first_step = |at: ObjectId| {
        let (is_computed, is_dropped) = (plan.computed.contains(&at), plan.objects[at].is_dropped);
        let copies = |operation: &&Operation| match &operation.role {
            Role::Rows(rows) => {
                is_computed && rows.writes.contains(&at) || is_dropped && rows.reads.contains(&at)
            }
            Role::Define { object, visits_rows } => is_computed && *object == at && *visits_rows,
            _ => false,
        };
        let step = plan.operations.iter().find(copies).map(|operation| operation.step.index());
        step.or(is_computed.then_some(0))
    };
    let copied = |at| Some((first_step(at)?, plan.objects[at].former_name.as_ref()?));
    plan.objects.keys().filter_map(copied).collect()
}

fn is_for_blobs(table: &Table, column: &Column) -> bool {
    Affinity::of(&column.type_name, table.strict) == Affinity::Blob || column.is_declared_blob()
}

/// Whether a column that a handle can write is declared as `BLOB`, has no type, or holds a blob.
/// The `dropped` ones do not count. Also true if the search `must_end` before it can tell.
pub(crate) fn may_write(
    conn: &Connection,
    (table, dropped): (&Table, &[String]),
    must_end: &dyn Fn() -> bool,
) -> Result<bool, DbError> {
    let mut columns = writable_columns(conn, table)?;
    columns.retain(|column| !dropped.iter().any(|name| name == column.name));
    if columns.iter().any(|column| is_for_blobs(table, column)) {
        return Ok(true);
    }
    let Some(has_blob) = has_blob_in(table, &columns) else { return Ok(false) };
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
    Ok(has_blob_in(table, &writable_columns(conn, table)?))
}

fn has_blob_in(table: &Table, columns: &[&Column]) -> Option<String> {
    let is_blob = |column: &&Column| format!("typeof({}) = 'blob'", ident(&column.name));
    let has_blob = chain(columns.iter().map(is_blob), " OR ");
    // A strict table has blobs only in the columns that are declared for them.
    (!columns.is_empty() && !table.strict).then_some(has_blob)
}

/// The columns that a handle can open.
pub(crate) fn writable_columns<'t>(
    conn: &Connection,
    table: &'t Table,
) -> Result<Vec<&'t Column>, DbError> {
    let sql = "SELECT term.name FROM pragma_index_list(?1) AS list, pragma_index_info(list.name) AS term \
               WHERE term.name NOT NULL AND list.name NOT GLOB '_dotfill*'";
    let indexed: Vec<String> = conn.all(WHAT, sql, [&table.name], |row| row.get(0))?;
    let is_writable = |column: &&Column| {
        table.key_kind != KeyKind::WithoutRowid && !indexed.iter().any(|name| name == column.name)
    };
    Ok(table.stored_columns().filter(is_writable).collect())
}

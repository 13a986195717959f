//! An imposter is a table that exists only in one connection's copy of the schema, and reads the b-tree of another object.
//! It shows what is stored there, before a column's affinity and default convert it.

use rusqlite::{Connection, ffi};

use super::quote::list;
use super::record::stored_columns;
use super::schema::{Object, Objects};
use super::{Affinity, DbError, Doing, KeyKind, Sql, Table};
use crate::text::name::SqlName;

const WHAT: &str = "open a b-tree";
const PROBE: &str = "_dotfill_probe";

/// Lets `conn` read the b-tree at `root_page` as the table or index `name`, which `sql` creates.
#[expect(unsafe_code, reason = "SQLite makes an imposter through its C interface only")]
pub fn create_imposter(
    conn: &Connection,
    name: &str,
    sql: &str,
    root_page: i64,
) -> Result<(), DbError> {
    let root_page = u32::try_from(root_page).map_err(|_| rusqlite::Error::InvalidQuery);
    let root_page = root_page.doing(WHAT)?.cast_signed();
    let control = |is_on: i32, root_page: i32| {
        // SAFETY: this operation takes an open connection, the name of a schema and two ints.
        unsafe {
            let operation = ffi::SQLITE_TESTCTRL_IMPOSTER;
            ffi::sqlite3_test_control(operation, conn.handle(), c"main".as_ptr(), is_on, root_page);
        }
    };
    control(1, root_page);
    let created = conn.execute_batch(sql);
    control(0, 0);
    created.doing(WHAT)?;
    // A build of SQLite without that operation has created a real table.
    if Objects::of(conn).named(name).exists()? {
        let problem = "this build of SQLite cannot write an index in batches";
        let remedy = "build dotfill without SQLITE_UNTESTABLE";
        return Err(DbError::unusable(conn.path().unwrap_or_default(), problem, remedy));
    }
    Ok(())
}

/// Removes the imposters of a connection. That is due before a root page can be freed or moved.
pub fn close_imposters(conn: &Connection) -> Result<(), DbError> {
    conn.execute_batch("PRAGMA writable_schema = RESET").doing(WHAT)
}

/// Whether the database has a schema format from 1 to 3, in which every index ascends. `table` is any of its tables.
pub fn ignores_descending(conn: &Connection, table: &Table) -> Result<bool, DbError> {
    let ascends = format!("SELECT 1 FROM pragma_index_xinfo('{PROBE}') WHERE NOT \"desc\"");
    probe(conn, table, "(c, PRIMARY KEY (c DESC)) WITHOUT ROWID", &ascends)
}

/// Whether a row is older than `column`, so that its record has no value for it.
pub(crate) fn has_short_record(
    conn: &Connection,
    table: &Table,
    column: &SqlName,
) -> Result<bool, DbError> {
    // A row that stores this very value would only make the answer cautious.
    let absent = "x'00ff5f646f7466696c6c5f616273656e74'";
    has_field(conn, table, column, &format!("DEFAULT {absent}"), &format!("+field = {absent}"))
}

/// Whether one of `columns` is a REAL column with an integer that no REAL equals. A query rounds that integer, but an index keeps it.
/// `SQLite` 3.28 and earlier store such integers.
pub fn has_rounded_integer(
    conn: &Connection,
    table: &Table,
    columns: &[String],
) -> Result<bool, DbError> {
    let columns = columns.iter().filter_map(|name| table.column(name));
    for column in columns.filter(|one| Affinity::of(&one.type_name, table.strict) == Affinity::Real)
    {
        let is_rounded = "typeof(field) = 'integer' AND field <> CAST(field AS REAL)";
        if has_field(conn, table, &column.name, "", is_rounded)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a row meets `condition`, in which `field` is its stored `column` under another `declaration`.
fn has_field(
    conn: &Connection,
    table: &Table,
    column: &SqlName,
    declaration: &str,
    condition: &str,
) -> Result<bool, DbError> {
    let place = stored_columns(conn, table)?.iter().position(|name| name == column);
    let Some(place) = place else { return Ok(false) };
    let columns =
        list((0..place).map(|at| format!("c{at}")).chain([format!("field {declaration}")]));
    let body = if table.key_kind == KeyKind::WithoutRowid {
        // A scan compares no keys, so the first field can stand for the key.
        let key = if place == 0 { "field" } else { "c0" };
        format!("({columns}, PRIMARY KEY ({key})) WITHOUT ROWID")
    } else {
        format!("({columns})")
    };
    probe(conn, table, &body, &format!("SELECT 1 FROM {PROBE} WHERE {condition}"))
}

/// Whether `query` has a row while [`PROBE`] is an imposter of `table` with that `body`. Closes all imposters of `conn`.
fn probe(conn: &Connection, table: &Table, body: &str, query: &str) -> Result<bool, DbError> {
    let _snapshot = super::ensure_snapshot(conn)?;
    let root_page = Object::existing(conn, &table.name)?.root_page;
    create_imposter(conn, PROBE, &format!("CREATE TABLE {PROBE} {body}"), root_page)?;
    let found = conn.has(WHAT, query, []);
    close_imposters(conn).and(found)
}

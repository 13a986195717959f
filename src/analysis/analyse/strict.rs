//! Adds a column to a large `STRICT` table without reading its rows.
//!
//! `SQLite` checks every row of such a table under the write lock, only to learn whether the default has the column's
//! type. One row answers that, so the table is an ordinary one for the moment of the statement.

use rusqlite::Connection;

use super::rehearse::Step;
use crate::db::quote::ident;
use crate::db::{DbError, Sql};
use crate::job::btree::schema::{self, Object};
use crate::migration::script::{Ddl, ParsedSql};
use crate::text::table::CreateTable;

/// Checking fewer rows is faster than reading the schema twice more.
const ROWS_MIN: u64 = 2000;

/// Whether `sql`, which adds a column to the `STRICT` table `table`, succeeds whatever rows that has.
pub(crate) fn suits_any_row(table: &str, sql: &ParsedSql) -> bool {
    let table = ident(table);
    let one_row = format!(
        "PRAGMA foreign_keys = OFF; CREATE TABLE {table} (_dotfill INT) STRICT; INSERT INTO {table} VALUES (1)"
    );
    !sql.checks_rows()
        && crate::db::open_in_memory()
            .and_then(|conn| conn.execute_batch(&one_row).and_then(|()| conn.execute_batch(sql)))
            .is_ok()
}

/// Calls `run`, which runs `step` inside the caller's transaction.
pub fn sparing_rows(
    conn: &Connection,
    step: &Step,
    run: impl FnOnce() -> Result<(), DbError>,
) -> Result<(), DbError> {
    let Some(Ddl::AddColumn { table, .. }) = step.ddl() else { return run() };
    let Some(strict) = Object::named(conn, table)? else { return run() };
    let text = strict.sql.clone().unwrap_or_default();
    let Some((options, others)) = options_of(&text) else { return run() };
    let is_large = format!("SELECT 1 FROM main.{} LIMIT 1 OFFSET {ROWS_MIN}", ident(table));
    if !conn.has("count rows", &is_large, [])? || !suits_any_row(table, &step.sql) {
        return run();
    }
    // The new column goes inside the parentheses, so the text keeps its end.
    let exchange = |old: &str, new: &str| {
        let object = Object::existing(conn, table)?;
        let sql = object.sql.as_ref().map(|sql| format!("{}{new}", &sql[..sql.len() - old.len()]));
        schema::write(conn, &[Object { sql, ..object }])
    };
    exchange(options, others)?;
    let done = run();
    let restored = exchange(others, options);
    done.and(restored)
}

/// What follows the columns in the definition of a `STRICT` table, and the same without that option.
fn options_of(definition: &str) -> Option<(&str, &'static str)> {
    let table = CreateTable::parse(definition).filter(|table| table.is_strict)?;
    Some((table.options, if table.is_without_rowid { " WITHOUT ROWID" } else { "" }))
}

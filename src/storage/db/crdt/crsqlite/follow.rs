//! Has cr-sqlite's tables follow a column that was renamed or dropped, without a new change record.
//!
//! The extension's own alter deletes the clock rows of a name that has gone, and then makes a
//! record for every value that has none. After a rename, that is one for each row.

use rusqlite::Connection;

use super::CrTable;
use crate::db::crdt::environment;
use crate::db::quote::{ident, list, text};
use crate::db::{DbError, Doing, spelled_column};

const WHAT: &str = "update cr-sqlite's tables";

/// Call it after the column `from` of the replicated `table` has become `to`.
pub fn renamed_column(conn: &Connection, table: &str, from: &str, to: &str) -> Result<(), DbError> {
    let pks = CrTable::named(table).pks;
    // The extension compares names by their exact spelling.
    let to = spelled_column(conn, table, to)?.unwrap_or_else(|| to.to_owned());

    let sql = if is_key(conn, table, from)? {
        format!("ALTER TABLE {pks} RENAME COLUMN {} TO {}", ident(from), ident(&to))
    } else {
        rename_records_sql(table, from, &to)
    };
    conn.execute_batch(&sql).doing(WHAT)
}

/// Whether cr-sqlite knows `column` as a part of the key of `table`. It has no clock rows then.
pub fn is_key(conn: &Connection, table: &str, column: &str) -> Result<bool, DbError> {
    Ok(spelled_column(conn, &format!("{table}__crsql_pks"), column)?.is_some())
}

/// The statement that gives the clock rows of a column its new name.
pub fn rename_records_sql(table: &str, from: &str, to: &str) -> String {
    let clock = CrTable::named(table).clock;
    // A rebuild in the same alter may have left clock rows of the new name.
    format!("UPDATE OR REPLACE {clock} SET col_name = {} WHERE {}", text(to), is_of(from))
}

/// Call it after `column` of the replicated `table` was dropped.
pub fn dropped_column(conn: &Connection, table: &str, column: &str) -> Result<(), DbError> {
    keep_db_version(conn, table)?;
    conn.execute_batch(&keep_last_records_sql(table, column)).doing(WHAT)?;
    conn.execute_batch(&delete_records_sql(table, column)).doing(WHAT)
}

/// Call it before clock rows are deleted. 0.16 reads its version off them and a key of
/// `crsql_master`, and it must never go back.
pub fn keep_db_version(conn: &Connection, table: &str) -> Result<(), DbError> {
    if environment(conn)?.site_versions {
        return Ok(());
    }
    let sql = format!(
        "INSERT INTO crsql_master \
         VALUES ('pre_compact_dbversion', coalesce((SELECT max(db_version) FROM {}), 0)) \
         ON CONFLICT (key) DO UPDATE SET value = max(value + 0, excluded.value)",
        CrTable::named(table).clock
    );
    conn.execute_batch(&sql).doing(WHAT)
}

/// A row reaches a new replica only by a record. If its last one is that of `column`, this statement
/// makes it the record of the row's existence.
pub fn keep_last_records_sql(table: &str, column: &str) -> String {
    let clock = CrTable::named(table).clock;
    format!(
        "UPDATE OR IGNORE {clock} AS own SET col_name = '-1', col_version = 1 WHERE {}",
        is_last_record_sql(&clock, "own", &[column.to_owned()])
    )
}

/// The condition that `row` of `clock` is a record of one of `columns`, and that no other column
/// has a record for its key.
pub fn is_last_record_sql(clock: &str, row: &str, columns: &[String]) -> String {
    let columns = list(columns.iter().map(|name| text(name)));
    format!(
        "{row}.col_name COLLATE NOCASE IN ({columns}) AND +{row}.db_version > 0 \
         AND NOT EXISTS (SELECT 1 FROM {clock} AS other WHERE other.key = {row}.key \
         AND other.col_name COLLATE NOCASE NOT IN ({columns}) AND +other.db_version > 0)"
    )
}

/// The statement that deletes the clock rows of a column.
pub fn delete_records_sql(table: &str, column: &str) -> String {
    format!("DELETE FROM {} WHERE {}", CrTable::named(table).clock, is_of(column))
}

fn is_of(column: &str) -> String {
    format!("col_name = {} COLLATE NOCASE", text(column))
}

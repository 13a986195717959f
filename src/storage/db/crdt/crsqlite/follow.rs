//! Has cr-sqlite's tables follow a column that was renamed or dropped, without a new change record.
//!
//! The extension's own alter deletes the clock rows of a name that has gone, and then makes a
//! record for every value that has none. After a rename, that is one for each row.

use rusqlite::Connection;

use super::CrTable;
use crate::db::crdt::environment;
use crate::db::quote::{ident, text};
use crate::db::{DbError, Doing, spelled_column};

const WHAT: &str = "update cr-sqlite's tables";

/// Call it after the column `from` of the replicated `table` has become `to`.
pub fn renamed_column(conn: &Connection, table: &str, from: &str, to: &str) -> Result<(), DbError> {
    let CrTable { clock, pks, .. } = CrTable::named(table);
    // The extension compares names by their exact spelling.
    let to = spelled_column(conn, table, to)?.unwrap_or_else(|| to.to_owned());

    let sql = if spelled_column(conn, &format!("{table}__crsql_pks"), from)?.is_some() {
        format!("ALTER TABLE {pks} RENAME COLUMN {} TO {}", ident(from), ident(&to))
    } else {
        // A rebuild in the same alter may have left clock rows of the new name.
        format!("UPDATE OR REPLACE {clock} SET col_name = {} WHERE {}", text(&to), is_of(from))
    };
    conn.execute_batch(&sql).doing(WHAT)
}

/// Call it after `column` of the replicated `table` was dropped.
pub fn dropped_column(conn: &Connection, table: &str, column: &str) -> Result<(), DbError> {
    let clock = CrTable::named(table).clock;
    let is_dropped = is_of(column);
    if !environment(conn)?.site_versions {
        // 0.16 reads its version off the clock rows and this key, and it must never go back.
        let sql = format!(
            "INSERT INTO crsql_master SELECT 'pre_compact_dbversion', coalesce(max(db_version), 0) \
             FROM {clock} WHERE true \
             ON CONFLICT (key) DO UPDATE SET value = max(value + 0, excluded.value)"
        );
        conn.execute_batch(&sql).doing(WHAT)?;
    }

    // A row reaches a new replica only by a record, so its last one becomes that of its existence.
    let sql = format!(
        "UPDATE OR IGNORE {clock} AS own SET col_name = '-1', col_version = 1 \
         WHERE {is_dropped} AND db_version > 0 AND NOT EXISTS (SELECT 1 FROM {clock} AS other \
         WHERE other.key = own.key AND other.col_name <> own.col_name AND other.db_version > 0); \
         DELETE FROM {clock} WHERE {is_dropped}"
    );
    conn.execute_batch(&sql).doing(WHAT)
}

fn is_of(column: &str) -> String {
    format!("col_name = {} COLLATE NOCASE", text(column))
}

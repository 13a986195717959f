//! The tables in which `ANALYZE` stores what it has found.

use rusqlite::Connection;

use super::{DbError, Sql, has_table};

/// Those of all versions of `SQLite`. Each has the columns `tbl` and `idx`.
pub const TABLES: [&str; 4] = ["sqlite_stat1", "sqlite_stat2", "sqlite_stat3", "sqlite_stat4"];

/// Deletes the statistics and samples that meet `condition`, whose parameter is `value`.
pub fn delete(conn: &Connection, condition: &str, value: &str) -> Result<(), DbError> {
    for table in TABLES {
        if has_table(conn, table)? {
            conn.run(
                "delete statistics",
                &format!("DELETE FROM main.{table} WHERE {condition}"),
                [value],
            )?;
        }
    }
    Ok(())
}

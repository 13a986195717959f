//! Notices that rowids may have been renumbered, by a `VACUUM` or by restoring a dump.
//!
//! A *witness* is a table with one row, whose rowid is 2. Anything that renumbers the rows of tables changes that rowid
//! to 1. `VACUUM` keeps the rowids of a table that has an index, so such a table needs a witness that has an index
//! too.

use rusqlite::Connection;

use super::{DbError, Doing, Sql};

/// Creates a witness for tables with an index, or for those without. The caller holds a write transaction.
pub fn create(conn: &Connection, name: &str, has_index: bool) -> Result<(), DbError> {
    let column = if has_index { "x UNIQUE" } else { "x" };
    let sql = format!("CREATE TABLE {name} ({column}); INSERT INTO {name} (rowid) VALUES (2)");
    conn.execute_batch(&sql).doing("create dotfill's tables")
}

/// Whether rows were renumbered since the witness was created.
pub fn was_renumbered(conn: &Connection, name: &str) -> Result<bool, DbError> {
    Ok(!conn.has("look for a VACUUM", &format!("SELECT 1 FROM {name} WHERE rowid = 2"), [])?)
}

/// Resets the witness, so that it no longer reports an earlier renumbering. The caller holds a write transaction.
pub fn renew(conn: &Connection, name: &str) -> Result<(), DbError> {
    conn.run("forget a VACUUM", &format!("UPDATE {name} SET rowid = 2 WHERE rowid = 1"), [])
        .map(drop)
}

//! Notices a temporary object with the name of an ordinary one. A private database has one schema for both.

use rusqlite::Connection;

use crate::db::{DbError, Sql};

/// Such names in `scratch`.
pub(super) fn hidden_names(scratch: &Connection) -> Result<Vec<String>, DbError> {
    let sql = "SELECT name FROM sqlite_temp_schema WHERE name NOT GLOB 'sqlite_*' AND name NOT GLOB '_dotfill*' \
               AND name COLLATE NOCASE IN (SELECT name FROM main.sqlite_schema)";
    scratch.all("read the schema", sql, [], |row| row.get(0))
}

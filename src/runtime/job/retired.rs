//! Tells whether a fleet has emptied a column of this database. `api/fleet/retirement.rs` makes the
//! triggers that show it.

use rusqlite::Connection;

use crate::db::crdt::crsqlite::CrTable;
use crate::db::quote::text;
use crate::db::{DbError, Sql};

/// Whether this node has begun to empty `column` of `table`, permanently.
pub fn is_retired(conn: &Connection, table: &str, column: &str) -> Result<bool, DbError> {
    let sql = "SELECT 1 FROM sqlite_schema WHERE type = 'trigger' \
               AND name GLOB '_dotfill_mute_*_merge' AND tbl_name = ?1 COLLATE NOCASE \
               AND instr(lower(sql), lower(?2))";
    let names_it = format!("WHEN NEW.col_name = {} COLLATE", text(column));
    conn.has("look for a retired column", sql, (CrTable::clock_name(table), names_it))
}

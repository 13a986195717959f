//! Tells whether a fleet has emptied a column of this database. `api/fleet/retirement.rs` makes the
//! triggers that show it.

use rusqlite::Connection;

use crate::db::DbError;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::quote::text;
use crate::db::schema::Objects;

/// Whether this node has begun to empty `column` of `table`, permanently.
pub fn is_retired(conn: &Connection, table: &str, column: &str) -> Result<bool, DbError> {
    let clock = CrTable::clock_name(table);
    let names_it = format!("WHEN NEW.col_name = {} COLLATE", text(column)).to_ascii_lowercase();
    let triggers = Objects::triggers(conn).matching("_dotfill_mute_*_merge").all()?;
    Ok(triggers.iter().any(|trigger| {
        trigger.table == clock && trigger.definition().to_ascii_lowercase().contains(&names_it)
    }))
}

//! Gives the patched former rows to their table, in the switch. Between the two steps, the migration that goes back drops
//! the present table, and creates the former one without rows.

use rusqlite::Connection;

use super::WHAT;
use crate::db::{DbError, Doing};
use crate::job::btree::schema::{self, Object};
use crate::job::btree::twin::swapped;
use crate::statement::ledger::way_back::Patched;

/// The table that holds the indexes meanwhile.
fn holder(patched: &Patched) -> String {
    format!("{}_indexes", patched.rows)
}

/// Takes the b-trees of the indexes that return from the present table.
pub(crate) fn set_indexes_aside(conn: &Connection, patched: &Patched) -> Result<(), DbError> {
    let (holder, mut rows) = (holder(patched), Vec::new());
    conn.execute_batch(&format!("CREATE TABLE {holder} (x)")).doing(WHAT)?;
    for at in 0..patched.present_indexes.len() {
        conn.execute_batch(&format!("CREATE INDEX {holder}_{at} ON {holder} (x)")).doing(WHAT)?;
    }
    for (at, present) in patched.present_indexes.values().enumerate() {
        rows.extend(swapped(conn, present, &format!("{holder}_{at}"))?);
    }
    schema::write(conn, &rows)
}

/// Gives the empty former table and each of its indexes their b-trees.
pub(crate) fn hand_over(conn: &Connection, patched: &Patched) -> Result<(), DbError> {
    let (holder, mut rows) = (holder(patched), Vec::new());
    for Object { kind, name, .. } in Object::of_table(conn, &patched.table)? {
        let source = match patched.present_indexes.keys().position(|one| *one == name.as_str()) {
            _ if kind == "table" => patched.rows.clone(),
            Some(at) => format!("{holder}_{at}"),
            // An index without a source makes the exchange fail.
            None => patched.kept_indexes.get(name.as_str()).cloned().unwrap_or_default(),
        };
        rows.extend(swapped(conn, &name, &source)?);
    }
    schema::write(conn, &rows)?;
    conn.execute_batch(&format!("DROP TABLE {holder}")).doing(WHAT)
}

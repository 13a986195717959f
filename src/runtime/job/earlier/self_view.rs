//! `_dotfill_self`, by which the triggers of earlier releases recognise dotfill's own writes.
//!
//! It was a table in 2026-11 and a view in 2026-12. Today's triggers do not read it, so it exists
//! only as long as an earlier trigger does.

use rusqlite::Connection;

use crate::db::schema::Objects;
use crate::db::{DbError, Doing, definition, has_table};

const WHAT: &str = "upgrade _dotfill_self";

/// Replaces the table by the view, which sees how today's release marks its transactions.
pub(crate) fn upgrade(conn: &Connection) -> Result<(), DbError> {
    if has_table(conn, "_dotfill_self")? {
        let sql = "DROP TABLE _dotfill_self; \
                   CREATE VIEW _dotfill_self AS SELECT 1 FROM _dotfill_migrations WHERE id = ''";
        conn.execute_batch(sql).doing(WHAT)?;
    }
    drop_if_unused(conn)
}

/// Drops the view once no trigger reads it.
pub(crate) fn drop_if_unused(conn: &Connection) -> Result<(), DbError> {
    if is_used(conn)? || definition(conn, "view", "_dotfill_self")?.is_none() {
        return Ok(());
    }
    conn.execute_batch("DROP VIEW _dotfill_self").doing(WHAT)
}

/// Drops the view after the state tables were dropped. Triggers that stay get an empty table.
pub(crate) fn detach(conn: &Connection) -> Result<(), DbError> {
    if definition(conn, "view", "_dotfill_self")?.is_some() {
        conn.execute_batch("DROP VIEW _dotfill_self").doing(WHAT)?;
    }
    if is_used(conn)? {
        conn.execute_batch("CREATE TABLE IF NOT EXISTS _dotfill_self (token)").doing(WHAT)?;
    }
    Ok(())
}

fn is_used(conn: &Connection) -> Result<bool, DbError> {
    Objects::triggers(conn).mentioning("_dotfill_self").exists()
}

//! Refuses a file whose record of the application's writes has a gap.

use rusqlite::Connection;

use super::rules::RowStates;
use crate::db::quote::ident;
use crate::job::error::{Result, RunError};
use crate::migration::Migration;
use crate::statement::ledger::Ledger;

/// Refuses to continue if writes of the application may have gone unnoticed, or rows have got other numbers.
pub(crate) fn check_intact(
    conn: &Connection,
    migration: &Migration,
    ledger: &Ledger,
) -> Result<()> {
    let id = migration.id.as_str();
    for write_log in ledger.write_logs.iter().filter(|one| !one.is_only_looked_up) {
        if !write_log.is_intact(conn)? {
            return Err(RunError::refused(
                id,
                format!(
                    "table {} was dropped, renamed or rebuilt, or dotfill's triggers on it were removed, so the \
                     application's writes since then are unknown",
                    ident(&write_log.table)
                ),
                format!(
                    "{}, then run the file again; or `dotfill forget {id} --db FILE` keeps the rows as they are",
                    ledger.advise_undo(id)
                ),
            ));
        }
    }
    let driver = ledger.current().and_then(|current| current.driver.as_deref());
    for marks in RowStates::all(conn, ledger)? {
        let is_used = driver == Some(&marks.table.name)
            || marks.write_log.last_notes(conn)?.0 > 0
            || marks.any(conn, "1")?;
        if is_used
            && !marks.write_log.is_only_looked_up
            && ledger.was_renumbered(conn, &marks.table)?
        {
            let table = marks.table.sql();
            return Err(lost(
                id,
                &format!(
                    "a VACUUM or a restored dump may have renumbered the rows of {table}, which it walks by rowid"
                ),
            ));
        }
    }
    Ok(())
}

/// The error for a file whose records are damaged.
pub(crate) fn lost(id: &str, what: &str) -> RunError {
    let remedy = format!(
        "restore a backup, or end it with `dotfill forget {id} --db FILE`, which keeps the rows as they are"
    );
    RunError::refused(id, format!("it can neither continue nor be rolled back: {what}"), remedy)
}

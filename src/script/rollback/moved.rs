//! Rolls back a cut-over that has given parents each other's keys ([`Moved`]) either completely or not at all.
//!
//! These steps surround the replay, in its one transaction. A refusal therefore changes nothing, and keeps the former rows.

use rusqlite::Connection;

use crate::cutover::{Moved, complete_log_at_once};
use crate::db::quote::{ident, shown};
use crate::job::error::{Result, RunError};
use crate::statement::ledger::Ledger;

/// Checks the children, and completes the undo log.
pub(super) fn prepare(
    conn: &Connection,
    id: &str,
    ledger: &mut Ledger,
    moved: &[Moved],
) -> Result<()> {
    for parent in moved {
        if let Some(child) = parent.changed_child(conn, ledger)? {
            let cause = format!("rows of {} were added or changed since", ident(child));
            return Err(refusal(id, parent, &cause));
        }
    }
    complete_log_at_once(conn, id, ledger)?;
    super::check(conn, id, None, Some(ledger))
}

/// Fails if the replay has left a row of such a parent or of its children.
pub(super) fn check_restored(
    conn: &Connection,
    id: &str,
    ledger: &Ledger,
    moved: &[Moved],
) -> Result<()> {
    let mut found = None;
    ledger.list_left(conn, false, &mut |row| {
        let is_unrestored = row.line == 0;
        found = moved.iter().find(|one| is_unrestored && one.concerns(&row.table)).map(|parent| {
            let (table, key, reason) = (ident(&row.table), row.key, row.reason);
            refusal(id, parent, &format!("row ({key}) of {table} cannot be restored ({reason})"))
        });
        found.is_none()
    })?;
    found.map_or(Ok(()), Err)
}

fn refusal(id: &str, parent: &Moved, cause: &str) -> RunError {
    let problem = format!(
        "it is not rolled back, because children could end up under another parent: rows of {} may have keys that other rows \
         had before, and {}",
        shown(&ident(&parent.table)),
        shown(cause)
    );
    let remedy = format!(
        "if the application has written those rows, revert that and repeat the command; otherwise restore a backup, or \
         `dotfill close {id} --db FILE` and undo it with a new file"
    );
    RunError::refused(id, problem, remedy)
}

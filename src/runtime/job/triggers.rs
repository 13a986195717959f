//! Whether the application's triggers are skipped (`--user-triggers`). The migration remembers that choice for its
//! later commands, so that a rollback does not fire what the backfill did not.

use rusqlite::Connection;

use super::options::RunOptions;
use super::state;
use crate::db::DbError;

/// The kind of the event that records the choice.
const CHOICE: &str = "user-triggers";
const SKIP: &str = "skip";

/// Whether the application's triggers are skipped, by these options or by an earlier command.
pub fn are_skipped(conn: &Connection, id: &str, options: &RunOptions) -> Result<bool, DbError> {
    if options.user_triggers_skipped || options.user_triggers_allowed {
        return Ok(options.user_triggers_skipped);
    }
    was_skipped(conn, id)
}

/// Whether the last choice that was recorded for a migration is to skip them.
pub fn was_skipped(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(state::last_event(conn, id, CHOICE)?.is_some_and(|(_, choice)| choice == SKIP))
}

/// Records the choice inside the caller's transaction.
pub(crate) fn remember(conn: &Connection, id: &str, skipped: bool) -> Result<(), DbError> {
    state::event(conn, id, CHOICE, if skipped { SKIP } else { "allow" })
}

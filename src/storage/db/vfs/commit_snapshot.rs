//! Gives a reader the database exactly as a commit leaves it.
//!
//! A snapshot that begins after the commit may already have the next writer's transaction. So it begins between the
//! commit and the release of the WAL's write lock.

use std::cell::Cell;

use rusqlite::Connection;

thread_local! {
    static WAITING: Cell<Option<Connection>> = const { Cell::new(None) };
    static BEGUN: Cell<Option<Connection>> = const { Cell::new(None) };
}

/// Has `reader` begin a snapshot when this thread ends its present write transaction. The caller must then call
/// [`take_snapshot_of_commit`].
pub fn begin_snapshot_at_commit(reader: Connection) {
    WAITING.set(Some(reader));
}

/// Returns the reader of [`begin_snapshot_at_commit`]. It is outside of a transaction if its snapshot has not begun, as
/// without a WAL.
pub fn take_snapshot_of_commit() -> Option<Connection> {
    BEGUN.take().or_else(|| WAITING.take())
}

/// Is called while this thread still holds the write lock of a WAL.
pub(super) fn before_unlock() {
    let Ok(Some(reader)) = WAITING.try_with(Cell::take) else { return };
    if crate::db::begin_snapshot(&reader).is_err() {
        // The reader has no snapshot then, which its caller can see.
        let _ = reader.execute_batch("ROLLBACK");
    }
    BEGUN.set(Some(reader));
}

//! Interrupts running statements through `SQLite`'s progress handler. A connection has only one handler, so each call
//! replaces the previous condition.

use rusqlite::Connection;

use super::{DbError, Doing};

const WHAT: &str = "watch a statement";

/// Interrupts the statements of `conn` whenever `must_end` returns true. `SQLite` calls `must_end` after every
/// `instructions` bytecode instructions.
pub fn when(
    conn: &mut Connection,
    instructions: i32,
    must_end: impl FnMut() -> bool + Send + 'static,
) -> Result<(), DbError> {
    set(conn, instructions, Some(Box::new(must_end)))
}

/// Removes the interrupt condition, so that the statements of `conn` run to their end again.
pub fn never(conn: &mut Connection) -> Result<(), DbError> {
    set(conn, 0, None)
}

fn set(
    conn: &mut Connection,
    instructions: i32,
    must_end: Option<Box<dyn FnMut() -> bool + Send>>,
) -> Result<(), DbError> {
    conn.progress_handler(instructions, must_end).doing(WHAT)
}

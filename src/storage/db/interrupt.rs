//! Ends running statements through the progress handler. A connection has only one, so each call
//! replaces the condition before it.

use rusqlite::Connection;

use super::{DbError, Doing};

const WHAT: &str = "watch a statement";

/// Interrupts the statements of `conn` whenever `must_end`, which is asked after every so many `instructions`.
pub fn when(
    conn: &mut Connection,
    instructions: i32,
    must_end: impl FnMut() -> bool + Send + 'static,
) -> Result<(), DbError> {
    conn.progress_handler(instructions, Some(must_end)).doing(WHAT)
}

/// Lets the statements of `conn` run to their end again.
pub fn never(conn: &mut Connection) -> Result<(), DbError> {
    conn.progress_handler(0, None::<fn() -> bool>).doing(WHAT)
}

//! Turns a panic into an error, so that nobody waits for a thread that is gone, and the user learns the state of the database.
//!
//! Unwinding rolls the open transaction back, and every transaction saves its own checkpoint. So a panic leaves what a kill
//! would leave, except that the lease is free.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::error::{Result, RunError};

/// Does `work`. `doing` names it in the error for a panic.
pub fn caught<T>(doing: &'static str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    caught_or(work, || RunError::Panicked { doing })
}

/// As [`caught`], for work with another type of error.
pub fn caught_or<T, E>(
    work: impl FnOnce() -> Result<T, E>,
    panicked: impl FnOnce() -> E,
) -> Result<T, E> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(panicked()))
}

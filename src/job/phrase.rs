//! The phrases by which dotfill recognises an error or a report that has passed a public type.
//!
//! The released variants of `RunError`, and `RollbackReport`, can gain no field for a kind. Writers
//! and readers both take these phrases from here, so each can be reworded. A type that is private or
//! non-exhaustive gets a field instead.

/// Begins the refusal of a rollback that is impossible.
pub(crate) const NO_ROLLBACK: &str = "it cannot be rolled back";

/// The remedy of a rollback without a down file. A comma and an alternative follow it.
pub(crate) const NEEDS_DOWN_FILE: &str =
    "pass --down FILE with the reverse migration, including its schema changes";

/// The reason with which `rollback --prepare` stops when it is ready.
pub(crate) const ROLLBACK_PREPARED: &str =
    "prepared: the same command without --prepare switches back";

pub(crate) const NO_ONLINE_WAY: &str = "has no online way";
pub(crate) const CANNOT_CATCH_UP: &str = "cannot catch up";

/// Whether the `problem` of an error is that a file needs a longer lock than it may take.
pub(crate) fn is_about_lock(problem: &str) -> bool {
    ["--max-lock", NO_ONLINE_WAY, CANNOT_CATCH_UP].iter().any(|phrase| problem.contains(phrase))
}

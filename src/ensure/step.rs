//! What the catalog says about one change, and the statement that comes next.

use super::seen::Found;

/// What a caller wants done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// Build the object; remove an INVALID index first.
    Build,
    /// Remove everything that a failed build has created.
    Remove,
    /// Remove only what is unfinished: partitions that are done stay so.
    Tidy,
}

/// The result of reading the catalog.
pub(super) struct Inspection {
    pub found: Option<Found>,
    /// `None` if the work is done.
    pub next: Option<Step>,
}

/// One statement.
pub(super) struct Step {
    pub sql: String,
    /// The OID of the table that it works on.
    pub table: String,
    pub lock: Lock,
}

/// How a statement affects the application.
pub(super) enum Lock {
    /// Reads and writes continue, so the statement may take long.
    Concurrent,
    /// It blocks writers for a moment. It must not wait long for its lock, because they queue behind it.
    Brief,
    /// The same for a statement that reads no rows. It is only tried when no long transaction uses the
    /// tables with these OIDs; `blocks_readers` says whether a reading one counts.
    WhenIdle { tables: Vec<String>, blocks_readers: bool },
}

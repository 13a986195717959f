//! What the catalog says about one change, and the statements that come next.

use super::locks::Claim;
use super::seen::Found;

/// What a caller wants done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// Build the object; remove an INVALID index first.
    Build,
    /// Remove what a build has left unfinished. Partitions that are done stay so.
    Tidy,
    /// Also remove it from the partitions that `ensure` has finished.
    Remove,
}

/// The result of reading the catalog.
pub(super) struct Inspection {
    pub found: Option<Found>,
    /// What can be done before the catalog must be read again, such as a statement for each partition.
    /// Empty if the work is done.
    pub next: Vec<Step>,
}

/// One statement.
#[derive(Clone)]
pub(super) struct Step {
    pub sql: String,
    /// The OID of the table that it works on.
    pub table: String,
    pub kind: StepKind,
    /// An SQL condition that holds while the step is still needed. Hours may pass before its turn.
    pub is_needed: Option<String>,
}

#[derive(Clone, PartialEq)]
pub(super) enum StepKind {
    /// Builds an index beside the application.
    Build,
    /// Drops an index beside the application.
    Drop,
    /// Validates a constraint beside the application.
    Validate,
    /// Reads no rows, but locks the application out of these relations for a moment.
    Brief(Vec<Claim>),
}

impl Step {
    pub fn new(kind: StepKind, table: &str, sql: String) -> Self {
        Self { sql, table: table.to_owned(), kind, is_needed: None }
    }

    /// Whether this step has failed after the server had accepted its definition, and so on a row. `next`
    /// is what the catalog asks for afterwards.
    pub fn has_read_rows(&self, next: &[Self]) -> bool {
        let sequel = match self.kind {
            StepKind::Build => StepKind::Drop,
            StepKind::Validate => StepKind::Validate,
            StepKind::Drop | StepKind::Brief(_) => return false,
        };
        next.iter().find(|step| step.table == self.table).is_some_and(|step| step.kind == sequel)
    }
}

//! Other migration tools: their folders, their order and their history tables.

/// The SQL that records a file in the history table of the application's own migration tool.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryRow {
    /// Statements that run once, in the transaction that completes the file.
    pub insert: String,
    /// Statements that run in the transaction that completes a rollback of the file.
    pub delete: Option<String>,
    /// A query that returns a row while the file is recorded.
    pub exists: Option<String>,
}

impl HistoryRow {
    /// A row that `insert` writes.
    pub fn new(insert: impl Into<String>) -> Self {
        Self { insert: insert.into(), ..Self::default() }
    }
}

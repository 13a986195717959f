//! What a run did.

pub mod planned;
mod script;

use std::collections::BTreeMap;
use std::time::Instant;

use serde::Serialize;

pub use self::script::{CopyProof, FillMethod, RowsMatching, ScriptReport, StatementReport};
use crate::job::error::Stop;
use crate::job::pace::usage::Usage;
use crate::job::state::{Mode, Phase};

/// How a job ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Outcome {
    /// Done and verified.
    Complete,
    /// Stopped; the same call continues.
    Interrupted,
    /// A budget was passed; the same call continues.
    Budget,
    /// Failed; the report comes with an error.
    #[default]
    Failed,
}

/// What a run did, also the JSON of `run --json`. Counts of rows are of this process, except
/// `rows_total`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct RunReport {
    /// The migration.
    #[serde(skip)]
    pub migration: String,
    /// How it ended.
    #[serde(skip)]
    pub outcome: Outcome,
    /// Why it ended early, or why it wrote nothing although rows are there.
    #[serde(skip)]
    pub reason: Option<String>,
    /// Whether another process did the work and this one waited for its result. The counts of rows
    /// written are then 0.
    pub attached: bool,
    /// The phase of the migration now: `filling`, `following`, `closed` and so on.
    pub phase: String,
    /// The mode of its sets.
    #[serde(skip)]
    pub mode: Mode,
    /// Rows of the tables. For a set: elements of the old form, malformed ones included.
    pub rows_total: u64,
    /// Cells, or adds of a set, that dotfill wrote.
    pub rows_written: u64,
    /// Cells written by users, kept.
    pub rows_user_owned: u64,
    /// Of these, cells of plain tables that `overwrite = true` in the migration file would
    /// recompute.
    pub rows_overwritable: u64,
    /// Rows whose cell held the derived value already.
    pub rows_unchanged: u64,
    /// Rows whose expression failed (`on_error = "skip"`).
    pub rows_skipped: u64,
    /// Dirty rows: changed by others since, to be derived again.
    pub rows_dirty: u64,
    /// Change records that dotfill wrote for replication.
    pub change_records_written: u64,
    /// Bytes of the fields of those records.
    pub wire_bytes: u64,
    /// Write transactions that carried rows.
    pub batches: u64,
    /// The largest size of the WAL, in bytes.
    pub wal_bytes_max: u64,
    /// Rows in the deltas that this run wrote, repeated ones included.
    pub delta_rows: u64,
    /// Bytes of those deltas, earlier runs included; 0 if there are none.
    pub delta_bytes: u64,
    /// The digest of those deltas, if they are complete.
    pub delta_digest: Option<String>,
    /// Seconds in which the job paused for a limit or for others.
    pub paused_seconds: f64,
    /// The part of `paused_seconds` that was spent keeping to a rate limit.
    pub throttled_seconds: f64,
    /// Seconds in all.
    pub seconds: f64,
    /// Cells written per second; rows verified per second if there was nothing to write.
    pub rows_per_second: f64,
    /// The digest of the tables' rows, if they were verified.
    pub digest: Option<String>,
    /// The changes, one by one.
    pub changes: Vec<ChangeReport>,
    /// More about a SQL file; absent for other migrations.
    #[serde(flatten)]
    pub script: Option<ScriptReport>,
}

/// A [`RunReport`] with the facts that it has no field for, because it is released and exhaustive.
#[derive(Clone, Debug)]
pub struct FullReport {
    pub report: RunReport,
    /// Why this process's job has ended early.
    pub stop: Option<Stop>,
    /// `None` if this process has run no job.
    pub usage: Option<Usage>,
}

/// For a run that has needed no job.
impl From<RunReport> for FullReport {
    fn from(report: RunReport) -> Self {
        Self { report, stop: None, usage: None }
    }
}

/// What a run did for one change.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ChangeReport {
    /// The table.
    pub table: String,
    /// The column, or the name of the index.
    pub column: String,
    /// The strategy; `index` for an index.
    pub strategy: String,
    /// Which threads evaluated the expression: `writer`, `readers`, or `nobody` if nothing
    /// was to be filled.
    pub evaluated_by: String,
    /// What counts as empty besides NULL, such as `the default ''`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub empty: Option<String>,
    /// Nanoseconds that the expression takes per row, if they were measured.
    pub expression_ns_per_row: Option<u64>,
    /// Whether this run added the column.
    pub column_added: bool,
    /// Milliseconds that adding column, tables and triggers took.
    pub prepare_ms: f64,
    /// Rows that were verified.
    pub rows_verified: u64,
    /// The digest of the verified rows.
    pub digest: Option<String>,
    /// More about a set; absent for a column.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set: Option<SetReport>,
    /// More about an index; absent for a column.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<IndexReport>,
}

/// What was built and verified of an index.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct IndexReport {
    /// Seconds for which the build held the write lock; `None` if the index was already built.
    pub build_seconds: Option<f64>,
    /// Entries that it has.
    pub entries: u64,
}

/// What was verified of a set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SetReport {
    /// Adds that this migration made.
    pub adds: u64,
    /// Malformed elements that are left out, counted by what is wrong with them.
    pub malformed: BTreeMap<String, u64>,
    /// `KEY: reason` of some objects with malformed elements.
    pub malformed_examples: Vec<String>,
}

impl RunReport {
    /// The report of a run that has done nothing yet.
    #[doc(hidden, alias = "internal")]
    pub fn new(migration: &str) -> Self {
        Self {
            migration: migration.to_owned(),
            phase: Phase::Filling.to_string(),
            ..Self::default()
        }
    }

    /// Says what became of the rows that were not written, once all are done.
    #[doc(hidden, alias = "internal")]
    pub fn sum_up(&mut self) {
        let done = self.rows_written + self.rows_user_owned + self.rows_skipped;
        self.rows_unchanged = self.rows_total.saturating_sub(done);
        self.reason = self.all_kept();
    }

    /// Why nothing was written, where every cell is a user's.
    fn all_kept(&self) -> Option<String> {
        let all = self.rows_total > 0 && self.rows_user_owned >= self.rows_total;
        (all && self.rows_written == 0)
            .then(|| format!("each of the {} cells counts as user-owned", self.rows_user_owned))
    }

    /// With the time since the run began, and its rate.
    #[expect(clippy::cast_precision_loss, reason = "a rate for people")]
    #[doc(hidden, alias = "internal")]
    pub fn timed(self, began: Instant) -> Self {
        let verified = self.changes.iter().map(|change| change.rows_verified).sum();
        let rows = if self.rows_written > 0 { self.rows_written } else { verified };
        let seconds = began.elapsed().as_secs_f64();
        Self { seconds, rows_per_second: rows as f64 / seconds.max(1e-9), ..self }
    }
}

/// What a rollback has done so far.
#[derive(Debug, Default)]
pub struct Cleared {
    /// Cells that were emptied, adds that were deleted, or rows that were restored.
    pub removed: u64,
    /// What was kept, and why.
    pub kept: Vec<String>,
    /// What has become of each index, by its position in `kept`.
    pub indexes: std::collections::BTreeMap<usize, String>,
    /// Whether it has stopped because `--prepare` is done.
    pub is_prepared: bool,
    /// How it undoes a file for which nothing was kept, as a clause.
    pub way: Option<&'static str>,
    /// The statements of the down migration that it runs.
    pub down: Vec<ListedStatement>,
}

/// A statement of a down migration.
#[derive(Debug, Serialize)]
pub struct ListedStatement {
    /// `FILE:LINE`.
    pub at: String,
    /// Its beginning.
    pub statement: String,
}

impl Cleared {
    /// Lists the statements of `down`.
    pub fn note_down(&mut self, down: &crate::migration::Migration) {
        self.down.clear();
        for file in down.files() {
            let statements = file.script().into_iter().flat_map(|script| &script.statements);
            self.down.extend(statements.map(|statement| ListedStatement {
                at: format!("{}:{}", file.path.display(), statement.line),
                statement: statement.summary(),
            }));
        }
    }

    /// `fate` names an index, and says what has become of it.
    pub fn note_index(&mut self, fate: String) {
        self.kept.push(format!("index {fate}"));
        self.indexes.insert(self.kept.len() - 1, fate);
    }
}

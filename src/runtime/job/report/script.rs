//! The report of a run of a SQL file.

use serde::{Deserialize, Serialize};

use crate::pages::Obstacle;

/// What the statements of a SQL file have done, over all runs.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct ScriptReport {
    /// The statements, in order.
    pub statements: Vec<StatementReport>,
    /// Rows that were left alone because of the application's writes, summed over the statements.
    pub rows_left: u64,
    /// Of these, rows that still matched their statement when it ended.
    pub rows_left_matching: u64,
    /// The size of the undo log.
    pub undo_bytes: u64,
    /// What this run alone has written to the database, its WAL and temporary files.
    pub bytes_written: u64,
    /// Whether `rollback` is possible.
    pub can_roll_back: bool,
    /// What `rollback` will not undo, one sentence each.
    pub not_undone: Vec<String>,
    /// The line of the first statement that has dropped a column, or a table that the file has not created.
    pub dropped_at_line: Option<usize>,
    /// Whether it keeps its former tables and a log of later writes, as `--reversible` asks.
    pub is_reversible: bool,
    /// Why no undo log can roll it back, if it stays open after a switch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub no_rollback_reason: Option<String>,
    /// Whether its updates are applied again to rows that the application writes.
    pub is_followed: bool,
    /// `in place`, `cut-over` or `locked`; `None` for a file that an earlier release has run.
    pub way: Option<String>,
    /// Why it runs that way: a clause that follows "because".
    pub way_reason: Option<String>,
    /// The id of the group of files with which it takes effect, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// How its copies were written: as `pages` or as `rows`; `None` if it has none.
    pub copy_method: Option<&'static str>,
    /// Why as rows: a clause that follows "because".
    pub copy_method_reason: Option<String>,
    /// How this run has written the indexes that it has built in batches: as `pages` or as `rows`.
    pub index_method: Option<&'static str>,
    /// Why as rows: a clause that follows "because".
    pub index_method_reason: Option<&'static str>,
    /// Whether only the switch of its cut-over is left.
    pub prepared: bool,
    /// For how long the switch has held the write lock; while it is prepared, its rehearsal.
    pub switch_seconds: Option<f64>,
    /// When it has switched, in UTC.
    pub switched_at: Option<String>,
    /// Whether the file was finished before this run began, so that this run has changed no row.
    pub ran_earlier: bool,
    /// Whether the file repeats. All counts but `bytes_written` are then those of its last run.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub repeats: bool,
    /// What a repeating purge that has stopped leaves to its next run, if that could be counted.
    #[serde(flatten)]
    pub still_matching: Option<RowsMatching>,
    /// The longest time for which this run alone has blocked other writers with something that has no online way.
    pub lock_seconds: Option<f64>,
    /// Whether the file has nothing but maintenance such as `VACUUM`, so that a rollback would change nothing.
    #[serde(skip)]
    #[doc(hidden, alias = "internal")]
    pub only_maintains: bool,
    /// Whether its rebuilt tables are checked, and not copied.
    #[serde(skip)]
    #[doc(hidden, alias = "internal")]
    pub keeps_records: bool,
    /// What the proof of its copies has shown.
    #[serde(flatten)]
    pub proof: CopyProof,
}

/// The rows that the `DELETE` statements of a purge still match.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct RowsMatching {
    /// Their number, without the rows that cascades would delete.
    #[serde(rename = "rows_still_matching")]
    pub rows: u64,
    /// Whether there may be more, as when counting took too long.
    #[serde(rename = "more_rows_may_match")]
    pub is_lower_bound: bool,
}

/// Whether `SQLite` has confirmed the copies of a cut-over, by running the file in one go on a snapshot of all rows.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct CopyProof {
    /// Whether the switch was made by a release that had no proof.
    #[serde(skip)]
    #[doc(hidden, alias = "internal")]
    pub predates_proofs: bool,
    /// `passed`, `failed`, `undecided`, `skipped` or `not needed`; `None` until the proof has ended.
    #[serde(rename = "copy_proof")]
    pub outcome: Option<&'static str>,
    /// Why: a clause that follows "because".
    #[serde(rename = "copy_proof_reason")]
    pub reason: Option<String>,
    /// How `SQLite` has run the file: in `parts` on all threads, or `whole`; `None` if it has not.
    #[serde(rename = "copy_proof_method")]
    pub method: Option<&'static str>,
    /// Why not in parts: a clause that follows "because".
    #[serde(rename = "copy_proof_method_reason")]
    pub why_whole: Option<String>,
    /// On which rows it has run the file: the `whole file`, `all parts`, or the `changed parts` of copies that parts have made.
    #[serde(rename = "copy_proof_scope")]
    pub scope: Option<&'static str>,
    /// For changed parts, the source rows on which it has run the file again.
    #[serde(rename = "copy_proof_rows_repeated")]
    pub rows_repeated: Option<u64>,
    /// The columns that `SQLite` leaves open and that were not compared, as `table.column`.
    #[serde(rename = "copy_proof_left_out")]
    pub left_out: Vec<String>,
    /// How long it has taken.
    #[serde(rename = "copy_proof_seconds")]
    pub seconds: Option<f64>,
    /// The temporary disk that it has needed, about.
    #[serde(rename = "copy_proof_bytes")]
    pub scratch_bytes: Option<u64>,
    /// The rows that have caught up since its snapshot, if it has passed.
    #[serde(rename = "rows_after_proof")]
    pub rows_after: Option<u64>,
}

/// How an `UPDATE` in place stores the rows of a large table. All fields are `None` for other statements.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FillMethod {
    /// `pages` if dotfill writes most rows into the table's pages itself, and otherwise `rows`.
    #[serde(rename = "fill_method")]
    pub method: Option<String>,
    /// Why as rows: a clause that follows "because".
    #[serde(rename = "fill_method_reason")]
    pub reason: Option<String>,
    /// What would allow pages, if anything does.
    #[serde(rename = "fill_method_remedy")]
    pub remedy: Option<String>,
}

impl FillMethod {
    #[doc(hidden, alias = "internal")]
    pub fn of(obstacle: Option<&Obstacle>) -> Self {
        Self {
            method: Some(if obstacle.is_some() { "rows" } else { "pages" }.to_owned()),
            reason: obstacle.map(Obstacle::to_string),
            remedy: obstacle.and_then(Obstacle::remedy).map(str::to_owned),
        }
    }
}

/// What one statement has done, over all runs.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct StatementReport {
    /// The line on which it begins.
    pub line: usize,
    /// Its beginning.
    pub sql: String,
    /// `update`, `delete`, `insert` or `rebuild` if it runs in batches; `None` if it runs in one transaction.
    pub verb: Option<String>,
    /// How it stores its rows, if it updates a large table in place.
    #[serde(flatten)]
    pub fill: FillMethod,
    /// Whether it is done and verified.
    pub is_done: bool,
    /// The rows that it goes through.
    pub rows_total: u64,
    /// The rows that it has gone through.
    pub rows_visited: u64,
    /// The rows that it has updated, deleted or inserted.
    pub rows_written: u64,
    /// Rows for which it failed, and that were skipped.
    pub rows_skipped: u64,
    /// Rows that it left alone because of the application's writes.
    pub rows_left: u64,
    /// Of these, rows that still matched it when it ended.
    pub rows_left_matching: u64,
}

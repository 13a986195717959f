//! Times a trial on the sample, and scales that time to the real tables.

use std::time::Duration;

use super::sample::Sample;
use super::written::ROW_SECONDS;
use crate::analyse::Batched;
use crate::db::explain::PlanLine;
use crate::db::quote::ident;
use crate::db::threads::processor_time;
use crate::db::{self, DbError};
use crate::in_place::advice::AdvisedIndex;
use crate::job::options::RunOptions;
use crate::locked::estimate::ratio;

/// With fewer rows, the time of a sort is mostly that of its statement.
const SORTED_ROWS_MIN: u64 = 1000;

/// Times a trial by the processor time of this thread. A trial takes about a millisecond and is scaled many thousand
/// times, so a moment without a core would count as minutes.
pub(super) struct Stopwatch(Duration);

impl Stopwatch {
    pub fn start() -> Self {
        Self(processor_time())
    }

    pub fn seconds(&self) -> f64 {
        processor_time().saturating_sub(self.0).as_secs_f64()
    }
}

/// How much longer each row takes to sort in a real table than in its sample.
pub(super) fn sorting_factor(sample: &Sample, table: &str) -> f64 {
    let rows = db::count_rows(&sample.conn, &ident(table)).unwrap_or(0);
    1.0 + sample.scale(table).max(1.0).ln() / ratio(rows.max(SORTED_ROWS_MIN), 1).ln()
}

/// How many times as long each row's scans take in the real tables, for want of these `indexes`.
pub(super) fn scale_of_repeated_scans(
    sample: &Sample,
    batched: &Batched,
    indexes: &[AdvisedIndex],
) -> Result<f64, DbError> {
    let Some(scale) = indexes.iter().map(|index| sample.scale(&index.table)).reduce(f64::max)
    else {
        return Ok(1.0);
    };
    let plan = batched.query_plan(&sample.conn)?;
    let is_for_each_row = |line: &PlanLine| {
        plan.iter().any(|other| other.id == line.parent && other.text.starts_with("CORRELATED"))
    };
    Ok(if plan.iter().any(|line| line.is_scan() && is_for_each_row(line)) { scale } else { 1.0 })
}

/// The seconds of the parts of a statement's trial.
pub(super) struct Measured {
    pub evaluating: f64,
    /// The part of that before its first row.
    pub until_first_row: f64,
    /// The user's functions.
    pub calling: f64,
    /// Storing its rows by page edits, if it can, and by statements.
    pub editing: Option<f64>,
    pub writing: f64,
}

/// How many real rows one row of a trial stands for.
#[derive(Clone, Copy)]
pub(super) struct Scales {
    /// Real rows for each sampled row of the driving table.
    pub scan: f64,
    /// Real rows for each sampled row of a table that is scanned again for each driving row.
    pub scanned: f64,
    /// Real rows for each row that the trial writes.
    pub written: f64,
    /// The real rows that it writes, if the trial has far less than its share of them.
    pub rows: Option<u64>,
}

impl Measured {
    /// The seconds of computing the real rows, and of storing them. A statement that `is_whole` is evaluated once,
    /// before its first write.
    pub fn scale(
        &self,
        (sample, batched, is_whole): (&Sample, &Batched, bool),
        scales: Scales,
        options: &RunOptions,
    ) -> (f64, f64) {
        // Before its first row, such a statement goes once through the tables that it looks up, which may be the real ones.
        let others = batched.other_reads.keys().map(|table| sample.scale(table)).reduce(f64::max);
        let prepares = is_whole && !batched.query.is_ordered();
        let (others, once) = match others.filter(|others| prepares && *others < scales.scan) {
            Some(others) => (others, self.until_first_row),
            None => (0.0, 0.0),
        };
        let evaluating = others * once + scales.scan * scales.scanned * (self.evaluating - once);
        let threads = ratio(crate::job::threads(options.tuning.threads) as u64, 1);
        let computing = scales.scan * self.calling * ratio(1, options.functions.workers() as u64)
            + evaluating / if is_whole { 1.0 } else { threads };

        // All threads draft the edits, and read their rows again to verify them.
        let by_edits = self.editing.map(|editing| {
            // The time of a few rows is mostly that of their leaves, which the other rows share.
            let most = scales.rows.map_or(f64::MAX, |rows| ratio(rows, 1) * ROW_SECONDS);
            let again = if is_whole { 0.0 } else { (scales.written / scales.scan).min(1.0) };
            ((scales.written * editing).min(most) + again * evaluating) / threads
        });
        (computing, by_edits.unwrap_or(scales.written * self.writing))
    }
}

//! Carries what slices have counted to the transaction that stores their rows.

use rusqlite::Connection;
use typed_index_collections::TiVec;

use crate::analyse::Verb;
use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::analyse::plan::CopyPlan;
use crate::cutover::slice::Slice;
use crate::cutover::special::autoincrement;
use crate::cutover::state::CopyProgress;
use crate::cutover::tables::skipped::Heading;
use crate::db::{DbError, Range};
use crate::lineage::index_types::StepId;

/// What the slices of a range have counted.
#[derive(Default)]
pub(crate) struct Counts {
    /// For each step, the rows that it has written.
    written: TiVec<StepId, u64>,
    /// See [`CopyProgress::lost_id`].
    lost_id: Option<i64>,
}

/// How many source rows a range has, and how many rows of the copy they have given.
#[derive(Clone, Copy)]
pub(crate) struct Passed {
    pub source: u64,
    pub kept: u64,
}

impl Counts {
    /// Of a range for which each step has `written` so many rows, and none that it has only looked up.
    pub fn exactly(written: Vec<u64>) -> Self {
        Self { written: written.into(), lost_id: None }
    }

    pub fn add(&mut self, other: &Self) {
        self.lost_id = self.lost_id.max(other.lost_id);
        add_written(&mut self.written, other);
    }

    /// Adds a range of `copy`, for which each step has `written` so many rows in the database `conn`.
    pub fn add_range(
        &mut self,
        file: PlannedFile<'_>,
        copy: &CopyPlan,
        conn: &Connection,
        written: &[u64],
        Passed { source: passed, kept }: Passed,
    ) -> Result<(), DbError> {
        self.lost_id = self.lost_id.max(autoincrement::lost_id(file.plan, copy, conn)?);
        self.written.resize(file.steps.len(), 0);
        // The slice has also written rows that it has only looked up. Their own ranges count those.
        for (id, step) in StepId::enumerate(file.steps) {
            let most = match step.batched().map(|batched| batched.verb) {
                Some(Verb::Delete) => passed.saturating_sub(kept),
                Some(Verb::Insert) if file.plan.may_fail_falsely(copy) => kept,
                _ => passed,
            };
            self.written[id] += written[id.index()].min(most);
        }
        Ok(())
    }

    /// The share of the `stored` ones of `total` rows. A run that continues begins after those rows.
    pub fn share(&self, stored: std::ops::Range<u64>, total: u64) -> Self {
        let share = |rows: u64, up_to: u64| rows * up_to / total.max(1);
        let up_to_end =
            |rows: u64| if stored.end == total { rows } else { share(rows, stored.end) };
        let written = self.written.iter().map(|&rows| up_to_end(rows) - share(rows, stored.start));
        Self { written: written.collect(), lost_id: self.lost_id }
    }
}

fn add_written(sums: &mut TiVec<StepId, u64>, counts: &Counts) {
    sums.resize(sums.len().max(counts.written.len()), 0);
    for (sum, rows) in sums.iter_mut().zip(&counts.written) {
        *sum += rows;
    }
}

/// What one transaction has done for a copy.
pub(crate) struct Tally {
    pub progress: CopyProgress,
    pub heading: Heading,
    /// For each step, the rows that it has written since the last transaction.
    pub(super) written: TiVec<StepId, u64>,
    /// For each step, the rows that it has written in all.
    pub(super) totals: Option<TiVec<StepId, u64>>,
}

impl Tally {
    pub fn add(&mut self, counts: &Counts) {
        self.progress.lost_id = self.progress.lost_id.max(counts.lost_id);
        add_written(&mut self.written, counts);
    }

    /// Moves the checkpoint past a range whose rows each of the `steps` of a rebuild passes on unchanged.
    pub fn pass_unchanged(&mut self, range: &Range, steps: usize) {
        self.progress.checkpoint = Some(range.through.to_text());
        self.progress.rows_done += range.rows;
        self.written = vec![range.rows; steps].into();
    }

    /// Replaces the counts with those of a `slice` that has all rows.
    pub fn set_totals(&mut self, slice: &Slice) {
        self.totals = Some(slice.written.clone());
    }
}

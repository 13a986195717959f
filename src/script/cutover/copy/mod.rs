//! The first copy: range by range on all cores where rows keep their keys, and else whole, in key order.

use std::sync::Arc;

use super::analyse::flow::Selection;
use super::analyse::lineage::{Anchor, Use};
use super::analyse::plan::CopyPlan;
use super::index_types::SourceId;
use super::run::Cutover;
use super::slice::{Slice, SliceInput, SliceLimit, SliceRunner};
use super::state::{CopyProgress, Stage};
use super::tables::copy_table::CopyTable;
use super::tables::rows::{self, RowBuffer};
use super::tables::skipped::Skipped;
use crate::db::{Position, Range, Splitter, Table};
use crate::job::cancellable::run_cancellable;
use crate::job::error::{Result, RunError};
use crate::job::monitor;
use crate::job::ordered::{HandOut, ordered};
use crate::job::thresholds::thresholds;
use crate::script::analyse::Verb;

type Halves = (Range, Range);

/// A row for which a statement fails.
#[derive(Clone, Debug)]
pub(crate) struct RowFailure {
    /// File and line.
    pub at: String,
    pub table: String,
    /// The row's key as people know it, if one row is to blame.
    pub key: Option<String>,
    pub message: String,
}

/// The result of a range of the source.
#[derive(Default)]
pub(crate) struct RangeResult {
    pub rows: RowBuffer,
    /// For each step, the rows that it has written.
    pub written: Vec<u64>,
    /// The source rows that it covers, and the position of the last.
    pub passed: u64,
    pub through: Option<Position>,
    pub skipped: Vec<Skipped>,
    /// See [`CopyProgress::lost_id`].
    pub lost_id: Option<i64>,
    /// The row after these, if it has failed.
    pub failure: Option<RowFailure>,
}

impl SliceRunner<'_> {
    /// The table of the one root of a copy that keeps its keys.
    pub fn root_table(&self, copy: &CopyPlan) -> &Table {
        &self.plan.sources[copy.flow.nodes[0].source].table
    }

    /// Computes a range of a copy that keeps its keys, up to the first row that fails and is not skipped.
    pub fn compute_range(
        &self,
        copy_table: &CopyTable<'_>,
        range: &Range,
        skips: bool,
        limit: &SliceLimit,
    ) -> Result<RangeResult> {
        let (mut result, table) = (
            RangeResult { written: vec![0; self.steps.len()], ..RangeResult::default() },
            self.root_table(copy_table.copy),
        );
        let (mut waiting, none) = (vec![range.clone()], RowBuffer::default());
        while let Some(range) = waiting.pop() {
            let input = SliceInput::Part(copy_table.copy, Selection::Range(0, &range), &none);
            let slice = match self.compute(input, false, limit) {
                Err(RunError::Statement { at, problem }) => {
                    let (rows, halves) = self.halves(table, &range)?;
                    if let Some((first, second)) = halves {
                        waiting.extend([second, first]);
                        continue;
                    }
                    let mut failure =
                        RowFailure { at, table: table.name.clone(), key: None, message: problem };
                    let is_own = self.is_caused_by_a_root(copy_table.copy, &failure, limit)?;
                    let row = rows.first().filter(|_| is_own);
                    failure.key = row.map(|row| self.shown(table, &row.through)).transpose()?;
                    let Some(row) = row.filter(|_| skips) else {
                        result.failure = Some(failure);
                        break;
                    };
                    result
                        .skipped
                        .push(Skipped { key: crate::db::encoded(&row.through.0), failure });
                    self.compute(input, true, limit)?
                }
                slice => slice?,
            };
            let rows = copy_table.read_range(&slice.conn, &copy_table.in_slice(), &range)?;
            result.lost_id = result.lost_id.max(self.lost_id(copy_table.copy, &slice.conn)?);
            let written =
                self.written_for(copy_table.copy, slice.written, (range.rows, rows.len() as u64));
            result.written.iter_mut().zip(written).for_each(|(sum, rows)| *sum += rows);
            if result.rows.is_empty() {
                result.rows = rows;
            } else {
                rows.iter().for_each(|row| result.rows.push(row));
            }

            (result.passed, result.through) = (result.passed + range.rows, Some(range.through));
        }
        Ok(result)
    }

    /// What each step has written for the `passed` rows of a range, which have given `kept` rows. `written` also counts
    /// the rows that the slice has only looked up.
    fn written_for(
        &self,
        copy: &CopyPlan,
        mut written: Vec<u64>,
        (passed, kept): (u64, u64),
    ) -> Vec<u64> {
        for (step, rows) in self.steps.iter().zip(&mut written) {
            *rows = (*rows).min(match step.batched().map(|batched| batched.verb) {
                Some(Verb::Delete) => passed.saturating_sub(kept),
                Some(Verb::Insert) if self.may_fail_falsely(copy) => kept,
                _ => passed,
            });
        }
        written
    }

    /// The two halves of a range; or its row, if it has no two.
    pub fn halves(&self, table: &Table, range: &Range) -> Result<(Vec<Range>, Option<Halves>)> {
        self.readers.read(|conn| {
            let rows = range.count(conn, table)?;
            if rows > 1
                && let (first, Some(second)) =
                    (Range { rows, ..range.clone() }).cut(conn, table, rows / 2)?
            {
                return Ok((Vec::new(), Some((first, Range { rows: rows - rows / 2, ..second }))));
            }
            Ok((range.one_by_one(conn, table)?, None))
        })
    }

    pub fn shown(&self, table: &Table, position: &Position) -> Result<String> {
        self.readers.read(|conn| Ok(position.key(conn, table)?.to_string()))
    }

    /// Whether a slice may fail for a row that it only looks up, and whose own look-ups it therefore lacks; or for an id that
    /// only all rows together can assign.
    pub fn may_fail_falsely(&self, copy: &CopyPlan) -> bool {
        let is_root =
            |source: SourceId| copy.flow.roots().any(|root| copy.flow.nodes[root].source == source);
        let is_written = |source: SourceId| {
            self.plan.objects.iter().any(|one| one.source == Some(source) && !one.uses.is_empty())
        };
        let gives_null = |used: &Use| matches!(used, Use::Operation(at) if !self.plan.operations[*at].nullable_ids().is_empty());
        copy.flow.nodes.iter().any(|node| {
            node.anchor != Anchor::Root && (is_root(node.source) || is_written(node.source))
        }) || self.plan.objects[copy.object].uses.iter().any(gives_null)
    }
}

impl Cutover<'_, '_, '_> {
    /// Fills every copy, from its checkpoint on.
    pub fn copy_all(&mut self) -> Result<()> {
        let (done, total) = self.state().rows();
        self.runner.job.pace.stage(monitor::Stage::Filling, done, total);
        let waiting = |this: &Self, by_ranges: bool| -> Vec<usize> {
            let copies = this.state().copies.iter().enumerate();
            copies
                .filter(|(_, one)| !one.is_copied && one.by_ranges == by_ranges)
                .map(|(at, _)| at)
                .collect()
        };
        for at in waiting(self, true) {
            self.copy_ranges(at)?;
        }
        let whole = waiting(self, false);
        if !whole.is_empty() {
            self.copy_whole(&whole, true)?;
        }
        self.count_emptied_tables()?;
        self.check_first()
    }

    fn slice_rows(&self) -> u64 {
        self.runner.job.pace.tuning().batch_rows_max.clamp(16, thresholds().slice_rows)
    }

    /// The root rows of a slice of `copy`. With the rows that they reach they make a slice of the usual size, so it
    /// stays in memory and its snapshot is short.
    pub fn root_rows(&self, copy: &CopyPlan) -> Result<u64> {
        let (roots, reached) = self.sample_reach(copy)?;
        let all = reached.iter().fold(roots, |all, (_, rows)| all.saturating_add(*rows));
        Ok((thresholds().slice_rows * roots / all).clamp(16, self.slice_rows()))
    }

    fn copy_ranges(&mut self, at: usize) -> Result<()> {
        let (slices, copy_table, skips) =
            (self.slices, &self.tables.copies[at], self.runner.job.options.sql.skip_errors);
        let after = self.state().copies[at].checkpoint.as_deref().and_then(Position::from_text);
        let (rows, threads, limit) = (
            self.root_rows(copy_table.copy)?,
            self.runner.job.threads_while_writing(),
            SliceLimit::default(),
        );
        let cut = |hand_out: HandOut<'_, Range>| {
            slices
                .readers
                .split(
                    Splitter::new(slices.root_table(copy_table.copy), rows, after.clone())
                        .weighing(8),
                    hand_out,
                )
                .map(drop)
        };
        // The verification checks what the copy inherits, if it covers this copy.
        let checks_indexes = slices.checks_indexes && self.calls_functions(copy_table.copy);
        let first = SliceRunner { checks_indexes, ..slices.clone() };
        let work = |range: Range| first.compute_range(copy_table, &range, skips, &limit);
        let failure = std::thread::scope(|scope| {
            let mut results = ordered(scope, (threads, threads + 2), &cut, &work)?;
            let stored = self.store_ranges(at, &mut results);
            limit.leave.store(true, std::sync::atomic::Ordering::Relaxed);
            stored
        })?;
        match failure {
            None => self.advance(at, |progress| {
                (progress.is_copied, progress.rows_total) = (true, progress.rows_done);
            }),
            Some(_) if slices.may_fail_falsely(copy_table.copy) => {
                self.advance(at, |progress| progress.by_ranges = false)
            }
            Some(failure) => Err(failure.into()),
        }
    }

    fn store_ranges(
        &mut self,
        at: usize,
        results: &mut crate::job::ordered::Ordered<RangeResult>,
    ) -> Result<Option<RowFailure>> {
        loop {
            self.await_next(results)?;
            let Some(result) = results.next().transpose()? else { return Ok(None) };
            self.check_skipped(&result.skipped)?;
            self.store_range(at, &result)?;
            if result.failure.is_some() {
                return Ok(result.failure);
            }
        }
    }

    /// Stores a piece in as many transactions as the pace asks for, each with its checkpoint.
    fn store_range(&mut self, at: usize, result: &RangeResult) -> Result<()> {
        let (copy_table, total, mut first, mut credited) =
            (&self.tables.copies[at], result.rows.len(), 0, 0);
        let Some(through) = &result.through else { return Ok(()) };
        let skipped = &self.tables.skipped;
        self.save_ids()?;
        loop {
            let end =
                total.min(first + usize::try_from(self.turn()?).unwrap_or(usize::MAX).min(total));
            let rows = (first..end).map(|row| result.rows.get(row));
            let is_last = end == total;
            let checkpoint = if is_last {
                through.clone()
            } else {
                rows::position(rows::split(result.rows.get(end - 1), copy_table.key).0)
            };
            let passed =
                if is_last { result.passed } else { result.passed * end as u64 / total as u64 }
                    - credited;
            let after = self.state().copies[at].checkpoint.as_deref().and_then(Position::from_text);
            let done = self.transact_copy(at, |conn, ledger, tally| {
                copy_table.append(conn, rows.clone())?;
                tally.progress.checkpoint = Some(checkpoint.to_text());
                tally.progress.rows_done += passed;
                tally.progress.lost_id = tally.progress.lost_id.max(result.lost_id);
                // Each transaction counts its share: a run that continues begins at the checkpoint, inside this piece.
                let share = |rows: u64, stored: usize| rows * stored as u64 / total.max(1) as u64;
                let up_to_end = |rows: u64| if is_last { rows } else { share(rows, end) };
                tally.written = result
                    .written
                    .iter()
                    .map(|rows| up_to_end(*rows) - share(*rows, first))
                    .collect();
                if is_last {
                    skipped.add((conn, ledger), at, tally.heading, &result.skipped)?;
                }
                Ok(())
            })?;
            self.runner.job.pace.after_batch(done, (end - first) as u64, 0);
            self.count_passed(passed);
            if !self.is_repeatable(copy_table.copy) {
                let range = Range { after, through: checkpoint, rows: 0 };
                self.read_back(copy_table, &range, &rows.collect())?;
            }
            (first, credited) = (end, credited + passed);
            if is_last {
                return Ok(());
            }
        }
    }

    /// Computes some copies from all rows, and writes what differs, in key order. `is_first` unless it catches up.
    pub fn copy_whole(&mut self, copies: &[usize], is_first: bool) -> Result<()> {
        let slices = self.slices;
        let all: Vec<&CopyPlan> = copies.iter().map(|at| &slices.plan.copies[*at]).collect();
        let limit = SliceLimit::default();
        let compute = |_: &crate::job::progress::ReadProgress<'_>| match slices.compute(
            SliceInput::All(&all),
            false,
            &limit,
        ) {
            Err(RunError::Statement { at, problem }) => Err(slices
                .blame(
                    &all,
                    RowFailure { at, table: String::new(), key: None, message: problem },
                    &limit,
                )?
                .into()),
            slice => slice,
        };
        let slice =
            run_cancellable(self.runner.job, &Arc::clone(&limit.leave), &mut |_| Ok(()), compute)?;
        for &at in copies {
            self.synchronise(at, &slice, is_first)?;
        }
        if is_first {
            self.update(|state| {
                for at in copies {
                    state.copies[*at].is_copied = true;
                }
            })?;
        }
        Ok(())
    }

    /// Makes a copy equal to its table in `slice`.
    fn synchronise(&mut self, at: usize, slice: &Slice, is_first: bool) -> Result<()> {
        let copy_table = &self.tables.copies[at];
        let (table, lost_id) =
            (&copy_table.copy.shape.table, self.slices.lost_id(copy_table.copy, &slice.conn)?);
        if is_first {
            let rows = table.count_rows(&slice.conn)?;
            self.advance(at, |progress| {
                let spent_id = progress.spent_id;
                *progress =
                    CopyProgress { rows_total: rows, lost_id, spent_id, ..CopyProgress::default() };
            })?;
            let (done, total) = self.state().rows();
            self.runner.job.pace.stage(monitor::Stage::Filling, done, total);
        } else if lost_id != self.state().copies[at].lost_id {
            self.advance(at, |progress| progress.lost_id = lost_id)?;
        }
        let (mut splitter, mut after) =
            (Splitter::new(table, self.slice_rows(), None).weighing(8), None);
        loop {
            let next = splitter.next_range(&slice.conn)?;
            let range =
                Range { after: after.take(), ..next.clone().unwrap_or(Range::beyond(None)) };
            let new = copy_table.read_range(&slice.conn, &copy_table.in_slice(), &range)?;
            let old = copy_table.read_range(self.runner.job.conn(), &copy_table.name, &range)?;
            let changes = rows::difference(&old, &new, copy_table.key);
            self.store(at, &changes, is_first)?;
            if !changes.is_empty() {
                self.read_back(copy_table, &range, &new)?;
            }
            if is_first {
                let skipped = &self.tables.skipped;
                let done = self.transact_copy(at, |conn, _, tally| {
                    skipped.remove(conn, at, None)?;
                    tally.progress.rows_done += new.len() as u64;
                    tally.total_written = next.is_none().then(|| slice.written.clone());
                    Ok(())
                })?;
                self.runner.job.pace.after_transaction(done, 0);
                self.count_passed(new.len() as u64);
            } else if next.is_none() {
                self.recount(at, &slice.written)?;
            }
            let Some(next) = next else { return Ok(()) };
            after = Some(next.through);
        }
    }

    /// Builds the indexes of the copies, and those that the file creates on other tables.
    pub fn load_indexes(&mut self) -> Result<()> {
        use crate::job::btree::{self, Writers};
        let own = self
            .tables
            .copies
            .iter()
            .flat_map(|copy_table| copy_table.indexes(self.tables.inherits));
        let own = own.map(|(_, index)| index).collect();
        let (own, prebuilt) = (self.missing(own)?, self.missing(self.tables.prebuilt.clone())?);
        if !own.is_empty() || !prebuilt.is_empty() {
            self.enter(Stage::Loading)?;
            btree::build(self.runner.job, &own, Writers::Nobody)?;
            btree::build(self.runner.job, &prebuilt, Writers::Application)?;
        }
        self.load_search_indexes()?;
        self.has_indexes = true;
        Ok(())
    }
}

impl From<RowFailure> for RunError {
    fn from(RowFailure { at, table, key, message }: RowFailure) -> Self {
        use crate::db::quote::{ident, shown};
        let row = key.map_or(String::new(), |key| {
            format!("table {}, row ({}): ", ident(&table), shown(&key))
        });
        let message = crate::script::analyse::rehearse::with_foreign_key_hint(&message);
        let problem = format!(
            "{row}{message}; the application's tables are unchanged: correct the row or the statement, and the same command continues"
        );
        Self::Statement { at, problem }
    }
}

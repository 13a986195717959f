//! The first copy: range by range on all cores where rows keep their keys, and else whole, in key order.

use std::sync::Arc;

use super::analyse::flow::Selection;
use super::analyse::lineage::{Anchor, Use};
use super::analyse::plan::Copy;
use super::run::Cutover;
use super::slice::{Input, Limit, Slice, Workshop};
use super::state::{Progress, Stage};
use super::tables::copy_table::Shadow;
use super::tables::rows::{self, Rows};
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
pub(crate) struct Failure {
    /// File and line.
    pub at: String,
    pub table: String,
    /// The row's key as people know it, if one row is to blame.
    pub key: Option<String>,
    pub message: String,
}

/// The result of a range of the source.
#[derive(Default)]
pub(crate) struct Piece {
    pub rows: Rows,
    /// For each step, the rows that it has written.
    pub written: Vec<u64>,
    /// The source rows that it covers, and the position of the last.
    pub passed: u64,
    pub through: Option<Position>,
    pub skipped: Vec<Skipped>,
    /// See [`Progress::lost_id`].
    pub lost_id: Option<i64>,
    /// The row after these, if it has failed.
    pub failure: Option<Failure>,
}

impl Workshop<'_> {
    /// The table of the one root of a copy that keeps its keys.
    pub fn root_table(&self, copy: &Copy) -> &Table {
        &self.plan.sources[copy.flow.nodes[0].source].table
    }

    /// Computes a range of a copy that keeps its keys, up to the first row that fails and is not skipped.
    pub fn piece(
        &self,
        shadow: &Shadow<'_>,
        range: &Range,
        skips: bool,
        limit: &Limit,
    ) -> Result<Piece> {
        let (mut piece, table) = (
            Piece { written: vec![0; self.steps.len()], ..Piece::default() },
            self.root_table(shadow.copy),
        );
        let (mut waiting, none) = (vec![range.clone()], Rows::default());
        while let Some(range) = waiting.pop() {
            let input = Input::Part(shadow.copy, Selection::Range(0, &range), &none);
            let slice = match self.compute(input, false, limit) {
                Err(RunError::Statement { at, problem }) => {
                    let (rows, halves) = self.halves(table, &range)?;
                    if let Some((first, second)) = halves {
                        waiting.extend([second, first]);
                        continue;
                    }
                    let mut failure =
                        Failure { at, table: table.name.clone(), key: None, message: problem };
                    let is_own = self.is_caused_by_a_root(shadow.copy, &failure, limit)?;
                    let row = rows.first().filter(|_| is_own);
                    failure.key = row.map(|row| self.shown(table, &row.through)).transpose()?;
                    let Some(row) = row.filter(|_| skips) else {
                        piece.failure = Some(failure);
                        break;
                    };
                    piece
                        .skipped
                        .push(Skipped { key: crate::db::encoded(&row.through.0), failure });
                    self.compute(input, true, limit)?
                }
                slice => slice?,
            };
            let rows = shadow.read_range(&slice.conn, &shadow.in_slice(), &range)?;
            piece.lost_id = piece.lost_id.max(self.lost_id(shadow.copy, &slice.conn)?);
            let written =
                self.written_for(shadow.copy, slice.written, (range.rows, rows.len() as u64));
            piece.written.iter_mut().zip(written).for_each(|(sum, rows)| *sum += rows);
            if piece.rows.is_empty() {
                piece.rows = rows;
            } else {
                rows.iter().for_each(|row| piece.rows.push(row));
            }

            (piece.passed, piece.through) = (piece.passed + range.rows, Some(range.through));
        }
        Ok(piece)
    }

    /// What each step has written for the `passed` rows of a range, which have given `kept` rows. `written` also counts
    /// the rows that the slice has only looked up.
    fn written_for(
        &self,
        copy: &Copy,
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
    pub fn may_fail_falsely(&self, copy: &Copy) -> bool {
        let is_root =
            |source: usize| copy.flow.roots().any(|root| copy.flow.nodes[root].source == source);
        let is_written = |source: usize| {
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
    pub fn root_rows(&self, copy: &Copy) -> Result<u64> {
        let (roots, reached) = self.sample_reach(copy)?;
        let all = reached.iter().fold(roots, |all, (_, rows)| all.saturating_add(*rows));
        Ok((thresholds().slice_rows * roots / all).clamp(16, self.slice_rows()))
    }

    fn copy_ranges(&mut self, at: usize) -> Result<()> {
        let (shop, shadow, skips) =
            (self.shop, &self.site.shadows[at], self.runner.job.options.sql.skip_errors);
        let after = self.state().copies[at].checkpoint.as_deref().and_then(Position::from_text);
        let (rows, threads, limit) = (
            self.root_rows(shadow.copy)?,
            self.runner.job.threads_while_writing(),
            Limit::default(),
        );
        let cut = |hand_out: HandOut<'_, Range>| {
            shop.readers
                .split(
                    Splitter::new(shop.root_table(shadow.copy), rows, after.clone()).weighing(8),
                    hand_out,
                )
                .map(drop)
        };
        // The verification checks what the copy inherits, if it covers this copy.
        let checks_indexes = shop.checks_indexes && self.calls_functions(shadow.copy);
        let first = Workshop { checks_indexes, ..shop.clone() };
        let work = |range: Range| first.piece(shadow, &range, skips, &limit);
        let failure = std::thread::scope(|scope| {
            let mut pieces = ordered(scope, (threads, threads + 2), &cut, &work)?;
            let stored = self.store_pieces(at, &mut pieces);
            limit.leave.store(true, std::sync::atomic::Ordering::Relaxed);
            stored
        })?;
        match failure {
            None => self.advance(at, |progress| {
                (progress.is_copied, progress.rows_total) = (true, progress.rows_done);
            }),
            Some(_) if shop.may_fail_falsely(shadow.copy) => {
                self.advance(at, |progress| progress.by_ranges = false)
            }
            Some(failure) => Err(failure.into()),
        }
    }

    fn store_pieces(
        &mut self,
        at: usize,
        pieces: &mut crate::job::ordered::Ordered<Piece>,
    ) -> Result<Option<Failure>> {
        loop {
            self.await_next(pieces)?;
            let Some(piece) = pieces.next().transpose()? else { return Ok(None) };
            self.check_skipped(&piece.skipped)?;
            self.store_piece(at, &piece)?;
            if piece.failure.is_some() {
                return Ok(piece.failure);
            }
        }
    }

    /// Stores a piece in as many transactions as the pace asks for, each with its checkpoint.
    fn store_piece(&mut self, at: usize, piece: &Piece) -> Result<()> {
        let (shadow, total, mut first, mut credited) =
            (&self.site.shadows[at], piece.rows.len(), 0, 0);
        let Some(through) = &piece.through else { return Ok(()) };
        let skipped = &self.site.skipped;
        self.save_ids()?;
        loop {
            let end =
                total.min(first + usize::try_from(self.turn()?).unwrap_or(usize::MAX).min(total));
            let rows = (first..end).map(|row| piece.rows.get(row));
            let is_last = end == total;
            let checkpoint = if is_last {
                through.clone()
            } else {
                rows::position(rows::split(piece.rows.get(end - 1), shadow.key).0)
            };
            let passed =
                if is_last { piece.passed } else { piece.passed * end as u64 / total as u64 }
                    - credited;
            let after = self.state().copies[at].checkpoint.as_deref().and_then(Position::from_text);
            let done = self.transact_copy(at, |conn, ledger, tally| {
                shadow.append(conn, rows.clone())?;
                tally.progress.checkpoint = Some(checkpoint.to_text());
                tally.progress.rows_done += passed;
                tally.progress.lost_id = tally.progress.lost_id.max(piece.lost_id);
                // Each transaction counts its share: a run that continues begins at the checkpoint, inside this piece.
                let share = |rows: u64, stored: usize| rows * stored as u64 / total.max(1) as u64;
                let up_to_end = |rows: u64| if is_last { rows } else { share(rows, end) };
                tally.written = piece
                    .written
                    .iter()
                    .map(|rows| up_to_end(*rows) - share(*rows, first))
                    .collect();
                if is_last {
                    skipped.add((conn, ledger), at, tally.heading, &piece.skipped)?;
                }
                Ok(())
            })?;
            self.runner.job.pace.after_batch(done, (end - first) as u64, 0);
            self.count_passed(passed);
            if !self.is_repeatable(shadow.copy) {
                let range = Range { after, through: checkpoint, rows: 0 };
                self.read_back(shadow, &range, &rows.collect())?;
            }
            (first, credited) = (end, credited + passed);
            if is_last {
                return Ok(());
            }
        }
    }

    /// Computes some copies from all rows, and writes what differs, in key order. `is_first` unless it catches up.
    pub fn copy_whole(&mut self, copies: &[usize], is_first: bool) -> Result<()> {
        let shop = self.shop;
        let all: Vec<&Copy> = copies.iter().map(|at| &shop.plan.copies[*at]).collect();
        let limit = Limit::default();
        let compute = |_: &crate::job::progress::ReadProgress<'_>| match shop.compute(
            Input::All(&all),
            false,
            &limit,
        ) {
            Err(RunError::Statement { at, problem }) => Err(shop
                .blame(
                    &all,
                    Failure { at, table: String::new(), key: None, message: problem },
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
        let shadow = &self.site.shadows[at];
        let (table, lost_id) =
            (&shadow.copy.shape.table, self.shop.lost_id(shadow.copy, &slice.conn)?);
        if is_first {
            let rows = table.count_rows(&slice.conn)?;
            self.advance(at, |progress| {
                let spent_id = progress.spent_id;
                *progress = Progress { rows_total: rows, lost_id, spent_id, ..Progress::default() };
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
            let new = shadow.read_range(&slice.conn, &shadow.in_slice(), &range)?;
            let old = shadow.read_range(self.runner.job.conn(), &shadow.name, &range)?;
            let changes = rows::difference(&old, &new, shadow.key);
            self.store(at, &changes, is_first)?;
            if !changes.is_empty() {
                self.read_back(shadow, &range, &new)?;
            }
            if is_first {
                let skipped = &self.site.skipped;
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
        let own = self.site.shadows.iter().flat_map(|shadow| shadow.indexes(self.site.inherits));
        let own = own.map(|(_, index)| index).collect();
        let (own, prebuilt) = (self.missing(own)?, self.missing(self.site.prebuilt.clone())?);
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

impl From<Failure> for RunError {
    fn from(Failure { at, table, key, message }: Failure) -> Self {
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

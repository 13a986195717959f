//! The third stage brings the copies up to date: computes again the slices that the application's writes affect.
//!
//! A round removes its images from the log only after it has stored all that they affect, and storing a slice twice does
//! no harm. So a kill at any moment only repeats work.

mod affected;
pub(super) mod checking;
mod cold_pages;
mod copied_cells;
pub(super) mod duplicates;
pub(super) mod foresight;
mod helper_indexes;
mod lag;
mod last_round;
pub(super) mod repeat;
mod store;

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rusqlite::Connection;
use typed_index_collections::TiVec;

use self::affected::{Affected, remove_images};
use self::checking::Checker;
use self::cold_pages::ColdPages;
use self::last_round::Bounds;
use self::store::store_slices;
use super::analyse::plan::{CopyPlan, Obstacle, Plan};
use super::slice::SliceRunner;
use super::slice::input::SliceLimit;
use super::slice::partitions::{Computed, compute_in_pieces, compute_together};
use super::special::assigned_ids::{self, IdTracker};
use super::special::kept_records;
use super::state::State;
use super::switch::substitute::Substitute;
use super::tables::CutoverTables;
use super::tables::rows::RowBuffer;
use super::tables::unlogged::{BATCH_IMAGES, Found};
use super::tables::write_log::{Dirty, Images};
use super::tables::writer::{CopyWriter, Purpose};
use super::{copy, pace};
use crate::cutover::setback::Setback;
use crate::job::Job;
use crate::job::error::Result;
use crate::job::ordered::{Cut, ordered};
use crate::job::pace::Backlog;
use crate::job::thresholds::thresholds;
use crate::lineage::index_types::{CopyId, StepId};
use crate::runner::Runner;

/// A round takes so many times more images if each affects only one partition. A row that was
/// written often is then stored once, and more rows share a page.
const LONG_ROUND: u64 = 8;

/// If a slice loads so many rows for each of its values, the next one would probably load the same groups again.
const SHARED_ROWS_PER_VALUE: u64 = 8;

/// How often in a row the watch for writes without triggers may keep a round from removing its images.
const REFUSALS_MAX: u32 = 3;

/// What one round has done.
#[derive(Default)]
struct Round {
    /// The images that the logs had when it began.
    backlog: u64,
    /// Whether it has computed a copy whole.
    was_whole: bool,
    /// Whether it has taken the whole backlog.
    took_all: bool,
    /// About how many images it has taken, the names of their tables, and the rows that its slices have loaded.
    images: u64,
    tables: Vec<String>,
    loaded: u64,
}

/// Keeps filled copies current. The later stages use it to repair rows, and to take in the last writes.
pub(crate) struct CatchUp<'c> {
    pub slices: &'c SliceRunner<'c>,
    pub tables: &'c CutoverTables<'c>,
    pub writer: CopyWriter<'c>,
    pub ids: IdTracker<'c>,
    /// What the switch and its rehearsals run in place of the statements.
    pub substitute: Option<&'c dyn Substitute>,
    /// How long this run has filled the copies, without its pauses.
    pub filling_time: Duration,
    checker: Checker<'c>,
    cold_pages: Mutex<ColdPages>,
    last_bounds: Bounds,
    has_helper_indexes: bool,
    /// The time that the rounds have spent on each copy, and why they were last given up.
    spent: TiVec<CopyId, Duration>,
    lag_cause: String,
}

impl<'c> CatchUp<'c> {
    pub fn new(
        state: &State,
        slices: &'c SliceRunner<'c>,
        writer: CopyWriter<'c>,
        checker: Checker<'c>,
    ) -> Self {
        let tables = writer.tables;
        Self {
            slices,
            tables,
            writer,
            ids: IdTracker::new(state, slices, tables),
            substitute: None,
            filling_time: Duration::ZERO,
            checker,
            cold_pages: Mutex::default(),
            last_bounds: Bounds::USUAL,
            has_helper_indexes: false,
            spent: slices.plan.copies.iter().map(|_| Duration::ZERO).collect(),
            lag_cause: String::new(),
        }
    }

    /// The step that is to blame after the rounds were given up, and why.
    pub fn why_overtaken(&self) -> Obstacle {
        let plan = self.slices.plan;
        let cost = |at: &CopyId| (self.spent[*at], plan.copies[*at].why_whole.is_some());
        match plan.copies.keys().max_by_key(cost).map(|at| &plan.copies[at]) {
            Some(CopyPlan { why_whole: Some((step, why)), .. }) => (*step, (*why).to_owned()),
            copy => {
                (copy.map_or(StepId::FIRST, |copy| plan.last_step(copy)), self.lag_cause.clone())
            }
        }
    }

    /// Takes the oldest writes of each log into the copies.
    fn round(&mut self, runner: &mut Runner<'_, '_>) -> Result<Round> {
        let (tables, slices) = (self.tables, self.slices);
        tables.unlogged.sweep(runner.job)?;
        self.ids.begin_round(runner)?;
        let backlog = tables.backlog(runner.job.conn())?;
        if backlog == 0 && self.ids.spent.find_new(runner.job.conn())?.is_empty() {
            self.checker.repeat_due(runner)?;
            return Ok(Round { took_all: true, ..Round::default() });
        }
        self.build_helper_indexes(runner.job)?;
        tables.block_indexes.build(runner.job, slices, &tables.logs)?;
        let (images, loaded_before) = (self.round_images(backlog), slices.loaded_rows());
        let mut affected =
            Affected::read(slices, tables, &self.ids, images, &SliceLimit::default())?;
        affected.check_instant(slices, tables, &SliceLimit::default())?;
        affected.skip_unreached(slices, &mut self.writer.unreached)?;
        let mut whole = Vec::new();
        for (at, dirty) in affected.dirty.iter_enumerated() {
            let began = Instant::now();
            self.ids.prepare_for(runner, at, dirty)?;
            if !matches!(dirty, Dirty::Values(values) if self.try_recompute(runner, at, values)?) {
                whole.push(at);
            }
            self.spent[at] += began.elapsed();
        }
        if !whole.is_empty() {
            let began = Instant::now();
            self.recompute_whole(runner, &whole)?;
            let took = began.elapsed();
            for at in &whole {
                self.spent[*at] += took;
            }
        }
        for (at, keys) in affected.with_cells.iter_enumerated() {
            self.copy_cells(runner, at, keys)?;
        }
        let round = Round {
            backlog,
            was_whole: !whole.is_empty(),
            took_all: backlog <= images,
            images: images.min(backlog),
            tables: affected
                .images
                .iter()
                .map(|one| one.log.source.table.name.to_string())
                .collect(),
            loaded: slices.loaded_rows() - loaded_before,
        };
        self.ids.spent.record(runner, &affected.spent)?;
        self.checker.check_writes(runner, &affected.images)?;
        for images in affected.images {
            self.remove(runner.job, images)?;
        }
        let left = tables.backlog(runner.job.conn())?;
        runner.job.pace.report_backlog(Backlog {
            before: backlog,
            taken: images.min(backlog),
            left,
        });
        if backlog <= images {
            self.checker.repeat_due(runner)?;
        }
        Ok(round)
    }

    /// Gives the rows of a copy with these `keys` their [`copied_cells`].
    fn copy_cells(&self, runner: &mut Runner<'_, '_>, at: CopyId, keys: &RowBuffer) -> Result<()> {
        let mut keys = keys.iter().peekable();
        while keys.peek().is_some() {
            let snapshot = self.slices.begin_snapshot(runner.job.conn())?;
            let changes = copied_cells::changes(
                &snapshot,
                self.slices.plan,
                &self.tables.copies[at],
                &mut keys,
            )?;
            drop(snapshot);
            self.writer.store(runner, at, &changes, Purpose::CatchUp)?;
        }
        Ok(())
    }

    /// The most images of each log that a round takes.
    fn round_images(&self, backlog: u64) -> u64 {
        let plan = self.slices.plan;
        let takes_all = plan.copies.iter().any(|CopyPlan { flow, .. }| {
            flow.is_whole() && !flow.nodes.is_empty()
                || assigned_ids::pass_between_partitions(flow, &plan.sources)
        });
        if takes_all {
            backlog
        } else if has_long_rounds(plan) {
            thresholds().round_images * LONG_ROUND
        } else {
            thresholds().round_images
        }
    }

    /// Removes the images that a round has dealt with, at the job's pace. If the watch for writes without triggers cannot follow
    /// the application under the lock, it leaves some to the next round.
    fn remove(&self, job: &mut Job<'_>, images: Images<'_>) -> Result<()> {
        let is_probed = self.tables.unique.are_on(&images.log.source.table.name)
            || !self.slices.plan.shortened_steps().is_empty();
        let step = if is_probed { 64 } else { 1024 };
        let (mut has_more, mut refusals) = (true, 0);
        while has_more && refusals < REFUSALS_MAX {
            let (time, mut found) = (job.pace.budget().time * 3 / 4, Found::Nothing);
            has_more = job.commit(None, |conn| {
                let began = Instant::now();
                // The removal reads the rows of its images.
                found = self.tables.unlogged.check(conn, BATCH_IMAGES)?;
                if found == Found::Undecided {
                    return Ok(true);
                }
                while remove_images(self.tables, conn, images, step)? {
                    if began.elapsed() > time {
                        return Ok(true);
                    }
                }
                Ok(false)
            })?;
            refusals = if found == Found::Undecided { refusals + 1 } else { 0 };
            if found != Found::Nothing && has_more {
                self.tables.unlogged.sweep(job)?;
            }
        }
        Ok(())
    }

    /// Takes all remaining writes into the copies, inside the caller's transaction. Returns false if that would take too long.
    ///
    /// # Errors
    /// [`crate::job::error::RunError::Statement`] for a row that the file refuses.
    pub fn last_round(&mut self, conn: &Connection) -> Result<bool> {
        if self.tables.backlog(conn)? > self.last_bounds.images {
            return Ok(false);
        }
        let unlogged = self.tables.unlogged.check(conn, self.last_bounds.images)?;
        // The checks read the logs on other connections.
        if unlogged == Found::Undecided
            || unlogged == Found::Writes && self.slices.plan.checks().next().is_some()
            || self.tables.backlog(conn)? > self.last_bounds.images
            || !self.slices.awaited.as_ref().map_or(Ok(true), |rows| rows.admits(conn))?
            || !self.checker.passes_last_writes(conn, &self.tables.logs, self.last_bounds.images)?
            || !self.tables.unlogged.check_indexes(
                conn,
                self.slices,
                &self.last_bounds.start_limit(),
            )?
        {
            return Ok(false);
        }
        self.writer.unreached.clear();
        last_round::run(conn, self.slices, &self.writer, &self.ids, self.last_bounds, unlogged)
    }

    /// See [`Checker::passes_whole_under_lock`].
    pub fn passes_whole_checks(&mut self, max_lock: Duration) -> Result<bool> {
        self.checker.passes_whole_under_lock(max_lock)
    }

    /// Begins to look for writes that no trigger logs, unless that has begun.
    pub fn watch_unlogged_writes(&self, job: &mut Job<'_>) -> Result<()> {
        self.tables.watch_unlogged_writes(job, self.slices)
    }

    /// Computes the partitions of a copy that have `values` again, or else all of its rows.
    pub fn recompute(
        &mut self,
        runner: &mut Runner<'_, '_>,
        at: CopyId,
        values: &RowBuffer,
    ) -> Result<()> {
        self.tables.block_indexes.forget();
        if self.try_recompute(runner, at, values)? {
            Ok(())
        } else {
            self.recompute_whole(runner, &[at])
        }
    }

    pub fn recompute_whole(
        &mut self,
        runner: &mut Runner<'_, '_>,
        copies: &[CopyId],
    ) -> Result<()> {
        if self.slices.plan.keeps_records() {
            return Err(Setback::NeedsCopies("a write affects all of its rows").unwind());
        }
        assigned_ids::while_renumbering(runner, self.slices.plan, copies, |runner| {
            copy::copy_whole(runner, self.slices, &mut self.writer, copies, Purpose::CatchUp)
        })
    }

    /// Returns false if the copy must be computed whole instead.
    fn try_recompute(
        &mut self,
        runner: &mut Runner<'_, '_>,
        at: CopyId,
        values: &RowBuffer,
    ) -> Result<bool> {
        let (slices, copy_table, size) =
            (self.slices, &self.tables.copies[at], thresholds().slice_values);
        if assigned_ids::occur_in(copy_table.copy) {
            return self.ids.try_recompute(runner, &self.writer, at, values);
        }
        let copy = copy_table.copy;
        if values.len() <= 2 * size || copy.flow.nodes.len() == 1 || copy.kept.is_some() {
            return self.recompute_in_slices(runner, at, values);
        }

        let loaded_before = slices.loaded_rows();
        if !self.recompute_in_slices(runner, at, &values.iter().take(size).collect())? {
            return Ok(false);
        }
        let rest: RowBuffer = values.iter().skip(size).collect();
        if slices.loaded_rows() - loaded_before > SHARED_ROWS_PER_VALUE * size as u64
            && let Some(slice) = pace::read_long(runner.job, |limit| {
                compute_together(slices, copy_table, &rest, limit)
            })?
        {
            let (table, bytes_max, mut first) =
                (copy_table.in_slice(), thresholds().piece_bytes, 0);
            let mut read = || {
                let next = (first..rest.len()).take(size).map(|at| rest.get(at));
                let (rows, read) =
                    copy_table.read_first_matching(&slice.conn, &table, next.clone(), bytes_max)?;
                first += read;
                let computed = Computed { rows, skipped: Vec::new() };
                Ok((read > 0).then(|| Some((next.take(read).collect(), computed))))
            };
            let pieces = std::iter::from_fn(|| Result::transpose(read()));
            return store_slices(runner, &mut self.writer, slices, at, pieces);
        }
        self.recompute_in_slices(runner, at, &rest)
    }

    /// As [`Self::try_recompute`], with a few values in each slice.
    fn recompute_in_slices(
        &mut self,
        runner: &mut Runner<'_, '_>,
        at: CopyId,
        values: &RowBuffer,
    ) -> Result<bool> {
        let (slices, copy_table, limit) =
            (self.slices, &self.tables.copies[at], SliceLimit::default());
        let cold_pages = &self.cold_pages;
        let prefetches = copy_table.copy.storage().is_some() && runner.job.pace.has_company();
        let prepare = |piece: Result<Option<(RowBuffer, Computed)>>| {
            let Some((values, computed)) = piece? else { return Ok(None) };
            if copy_table.copy.kept.is_some() {
                kept_records::confirm_keys(slices, copy_table.copy, &values)?;
            } else if prefetches {
                // Storing the slice reports any error.
                let _ = slices.read_within(&limit, |conn| {
                    let changes = computed.changes(conn, copy_table, &values)?;
                    Ok(cold_pages.lock().read(conn, copy_table, &changes)?)
                });
            }
            Ok(Some((values, computed)))
        };
        let pieces = || compute_in_pieces(slices, copy_table, values, &limit).map(prepare);
        if values.len() <= thresholds().slice_values {
            return store_slices(runner, &mut self.writer, slices, at, pieces());
        }
        let cut: Cut<'_, _> = &|hand_out| {
            pieces().all(hand_out);
            Ok(())
        };
        // One thread computes the next slice meanwhile. A slice may be large, so no more of them wait.
        std::thread::scope(|scope| {
            let computed = ordered(scope, (0, 1), cut, &std::convert::identity)?;
            let stored = store_slices(runner, &mut self.writer, slices, at, computed);
            limit.leave.store(true, Ordering::Relaxed);
            stored
        })
    }

    /// Builds the [`helper_indexes`], once. Nothing needs them until the application writes.
    pub fn build_helper_indexes(&mut self, job: &mut Job<'_>) -> Result<()> {
        if std::mem::replace(&mut self.has_helper_indexes, true) {
            return Ok(());
        }
        helper_indexes::build(job, self.slices.plan, self.tables)
    }
}

/// Whether each image affects at most one partition of each copy, and no check has to follow it.
fn has_long_rounds(plan: &Plan) -> bool {
    let is_simple = |copy: &CopyPlan| copy.flow.nodes.len() <= 1 && !assigned_ids::occur_in(copy);
    plan.copies.iter().all(is_simple) && plan.checks().next().is_none()
}

//! The third stage brings the copies up to date: computes again the slices that the application's writes affect.
//!
//! A round removes its images from the log only after it has stored all that they affect, and storing a slice twice does
//! no harm. So a kill at any moment only repeats work.

mod affected;
pub(super) mod checking;
pub(super) mod duplicates;
mod helper_indexes;
mod last_round;
pub(super) mod repeat;

use rusqlite::Connection;

use self::affected::{Affected, remove_images};
use self::checking::Checker;
use self::last_round::LAST_IMAGES;
use super::analyse::plan::CopyPlan;
use super::slice::SliceRunner;
use super::slice::input::SliceLimit;
use super::slice::partitions::compute_partitions;
use super::special::assigned_ids::{self, IdTracker};
use super::special::kept_records;
use super::state::State;
use super::tables::CutoverTables;
use super::tables::rows::RowBuffer;
use super::tables::skipped::check_may_skip;
use super::tables::write_log::Dirty;
use super::tables::writer::{CopyWriter, Purpose, check_same};
use super::{copy, pace};
use crate::cutover::setback::Setback;
use crate::job::Job;
use crate::job::error::Result;
use crate::job::thresholds::thresholds;
use crate::lineage::index_types::CopyId;
use crate::runner::Runner;

/// What one round has done.
struct Round {
    /// The images that the logs had when it began.
    backlog: u64,
    /// Whether it has computed a copy whole.
    was_whole: bool,
}

/// Keeps filled copies current. The later stages use it to repair rows, and to take in the last writes.
pub(crate) struct CatchUp<'c> {
    pub slices: &'c SliceRunner<'c>,
    pub tables: &'c CutoverTables<'c>,
    pub writer: CopyWriter<'c>,
    pub ids: IdTracker<'c>,
    checker: Checker<'c>,
    has_helper_indexes: bool,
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
            checker,
            has_helper_indexes: false,
        }
    }

    /// Takes the oldest writes of each log into the copies.
    fn round(&mut self, runner: &mut Runner<'_, '_>) -> Result<Round> {
        let (tables, slices) = (self.tables, self.slices);
        self.ids.begin_round(runner)?;
        let backlog = tables.backlog(runner.job.conn())?;
        if backlog == 0 && self.ids.spent.find_new(runner.job.conn())?.is_empty() {
            self.checker.repeat_due(runner)?;
            return Ok(Round { backlog, was_whole: false });
        }
        self.build_helper_indexes(runner.job)?;
        let takes_all = slices.plan.copies.iter().any(|CopyPlan { flow, .. }| {
            flow.is_whole() && !flow.nodes.is_empty()
                || assigned_ids::pass_between_partitions(flow, &slices.plan.sources)
        });
        let images = if takes_all { backlog } else { thresholds().round_images };
        let affected = Affected::read(slices, tables, &self.ids, images, &SliceLimit::default())?;
        affected.check_instant(slices, tables, &SliceLimit::default())?;
        let mut whole = Vec::new();
        for (at, dirty) in affected.dirty.iter_enumerated() {
            self.ids.prepare_for(runner, at, dirty)?;
            if !matches!(dirty, Dirty::Values(values) if self.try_recompute(runner, at, values)?) {
                whole.push(at);
            }
        }
        if !whole.is_empty() {
            self.recompute_whole(runner, &whole)?;
        }
        self.ids.spent.record(runner, &affected.spent)?;
        self.checker.check_writes(runner, &affected.images)?;
        for images in affected.images {
            let is_probed = tables.unique.are_on(&images.log.source.table.name)
                || !slices.plan.shortened_steps().is_empty();
            let batch = if is_probed { 64 } else { 1024 };
            while pace::transact(runner.job, |conn| remove_images(tables, conn, images, batch))? {}
        }
        // Longer transactions are the only way to gain on an application that is as fast as the rounds are.
        let left = tables.backlog(runner.job.conn())?;
        if left > LAST_IMAGES && left > backlog.saturating_sub(images.min(backlog) / 3) {
            self.writer.lengthen_transactions();
        } else {
            self.writer.shorten_transactions();
        }
        if backlog <= images {
            self.checker.repeat_due(runner)?;
        }
        Ok(Round { backlog, was_whole: !whole.is_empty() })
    }

    /// Takes all remaining writes into the copies, inside the caller's transaction. Returns false if that would take too long.
    ///
    /// # Errors
    /// [`crate::job::error::RunError::Statement`] for a row that the file refuses.
    pub fn last_round(&mut self, conn: &Connection) -> Result<bool> {
        if self.tables.backlog(conn)? > LAST_IMAGES
            || !self.slices.awaited.as_ref().map_or(Ok(true), |rows| rows.admits(conn))?
            || !self.checker.passes_last_writes(conn, &self.tables.logs)?
        {
            return Ok(false);
        }
        last_round::run(conn, self.slices, &self.writer, &self.ids)
    }

    /// Computes the partitions of a copy that have `values` again, or else all of its rows.
    pub fn recompute(
        &mut self,
        runner: &mut Runner<'_, '_>,
        at: CopyId,
        values: &RowBuffer,
    ) -> Result<()> {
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
        let (slices, copy_table, limit) =
            (self.slices, &self.tables.copies[at], SliceLimit::default());
        if assigned_ids::occur_in(copy_table.copy) {
            return self.ids.try_recompute(runner, &self.writer, at, values);
        }
        for values in values.chunks(thresholds().slice_values) {
            let Some(computed) =
                compute_partitions(slices, copy_table, &values, slices.on_failure, &limit)?
            else {
                return Ok(false);
            };
            if copy_table.copy.kept.is_some() {
                kept_records::confirm_keys(slices, copy_table.copy, &values)?;
                continue;
            }
            check_may_skip(slices.file(), &computed.skipped)?;
            let changes = computed.changes(runner.job.conn(), copy_table, &values)?;
            self.writer.store(runner, at, &changes, Purpose::CatchUp)?;
            self.writer.replace_skipped(runner, at, &values, &computed.skipped)?;
            // Only such a copy can be read back. In others a row may still wait for its key, or have moved.
            if !changes.is_empty() && copy_table.copy.flow.keeps_keys {
                let left = computed.changes(runner.job.conn(), copy_table, &values)?;
                check_same(runner.job.id(), copy_table, &left)?;
            }
        }
        Ok(true)
    }

    /// Builds the [`helper_indexes`], once. Nothing needs them until the application writes.
    pub fn build_helper_indexes(&mut self, job: &mut Job<'_>) -> Result<()> {
        if std::mem::replace(&mut self.has_helper_indexes, true) {
            return Ok(());
        }
        helper_indexes::build(job, self.slices.plan, self.tables)
    }
}

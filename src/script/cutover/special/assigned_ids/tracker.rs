//! Keeps the assigned ids of all copies right while they catch up, and stores when those of a copy become open.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::order::{Placement, Placer, pass_between_partitions};
use super::spent::SpentIds;
use crate::cutover::slice::SliceRunner;
use crate::cutover::slice::input::SliceLimit;
use crate::cutover::state::{self, State};
use crate::cutover::tables::CutoverTables;
use crate::cutover::tables::rows::{RowBuffer, RowChange};
use crate::cutover::tables::write_log::Dirty;
use crate::cutover::tables::writer::{CopyWriter, Purpose};
use crate::job::error::Result;
use crate::job::thresholds::thresholds;
use crate::lineage::index_types::CopyId;
use crate::runner::Runner;

pub(crate) struct IdTracker<'c> {
    slices: &'c SliceRunner<'c>,
    tables: &'c CutoverTables<'c>,
    pub spent: SpentIds<'c>,
    /// The copies whose ids are stored as exact, from the first round on.
    exact: BTreeSet<CopyId>,
    /// The copies that this run has computed whole to restore their order.
    sorted: BTreeSet<CopyId>,
}

impl<'c> IdTracker<'c> {
    pub fn new(state: &State, slices: &'c SliceRunner<'c>, tables: &'c CutoverTables<'c>) -> Self {
        let spent = SpentIds::new(state, slices.plan, &tables.copies);
        Self { slices, tables, spent, exact: BTreeSet::new(), sorted: BTreeSet::new() }
    }

    pub fn begin_round(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        // The verification may have given out ids, which the switch should not have to store.
        self.tables.kept_ids.commit(runner.job)?;
        self.read_exact(state::of(runner));
        Ok(())
    }

    /// Whether the `dirty` rows of a copy may be computed again without a change of the stored state. Kept ids must first
    /// become open, because they stay with their rows whatever the order is now.
    pub fn is_prepared_for(&self, at: CopyId, dirty: &Dirty) -> bool {
        !self.keeps_ids(at)
            || !self.exact.contains(&at)
            || matches!(dirty, Dirty::Values(values) if values.is_empty())
    }

    pub fn prepare_for(
        &mut self,
        runner: &mut Runner<'_, '_>,
        at: CopyId,
        dirty: &Dirty,
    ) -> Result<()> {
        if self.is_prepared_for(at, dirty) { Ok(()) } else { self.open(runner, at) }
    }

    /// The same for writes that no log has.
    pub fn prepare_for_any_write(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        for at in self.tables.copies.keys() {
            if self.keeps_ids(at) {
                self.open(runner, at)?;
            }
        }
        Ok(())
    }

    /// Computes the rows for `values` again in a copy with assigned ids. Returns false if it must be computed whole.
    pub fn try_recompute(
        &mut self,
        runner: &mut Runner<'_, '_>,
        writer: &CopyWriter<'_>,
        at: CopyId,
        values: &RowBuffer,
    ) -> Result<bool> {
        let (plan, copy) = (self.slices.plan, self.tables.copies[at].copy);
        let has_order_by =
            plan.objects[copy.object].parts.iter().any(|part| !part.sorted_by.is_empty());
        let size = if pass_between_partitions(&copy.flow, &plan.sources) {
            usize::MAX
        } else {
            thresholds().slice_values
        };
        let mut first = 0;
        while first < values.len() {
            let some: RowBuffer = values.iter().skip(first).take(size).collect();
            match self.placer(at).place(runner.job.conn(), &some, &SliceLimit::default())? {
                Placement::Changes(changes) => {
                    writer.store(runner, at, &changes, Purpose::CatchUp)?;
                }
                Placement::Opening(changes) => {
                    self.open(runner, at)?;
                    writer.store(runner, at, &changes, Purpose::CatchUp)?;
                }
                Placement::Reordered if !has_order_by && !self.sorted.insert(at) => {
                    self.open(runner, at)?;
                    continue;
                }
                Placement::Reordered | Placement::Undecided => return Ok(false),
            }
            first += some.len();
        }
        Ok(true)
    }

    /// The changes for `values` in the last round; `None` if the ids would become open, or other rows would need new ones.
    pub fn last_changes(
        &self,
        conn: &Connection,
        at: CopyId,
        values: &RowBuffer,
        limit: &SliceLimit,
    ) -> Result<Option<Vec<RowChange>>> {
        Ok(match self.placer(at).place(conn, values, limit)? {
            Placement::Changes(changes) => Some(changes),
            Placement::Opening(_) | Placement::Reordered | Placement::Undecided => None,
        })
    }

    fn placer(&self, at: CopyId) -> Placer<'c> {
        Placer {
            slices: self.slices,
            logs: &self.tables.logs,
            copy_table: &self.tables.copies[at],
            is_exact: self.exact.contains(&at),
        }
    }

    fn keeps_ids(&self, at: CopyId) -> bool {
        super::are_kept(self.slices.plan, self.tables.copies[at].copy.object)
    }

    fn open(&mut self, runner: &mut Runner<'_, '_>, at: CopyId) -> Result<()> {
        state::update(runner, |state| {
            if let Some(all) = &mut state.open_ids {
                all.insert(at.into());
            }
        })?;
        self.read_exact(state::of(runner));
        Ok(())
    }

    fn read_exact(&mut self, state: &State) {
        self.exact =
            self.tables.copies.keys().filter(|&at| !state.are_ids_open(at.into())).collect();
    }
}

//! Appends the records of a whole copy, which arrive in the order of their keys on the job's own thread, as pages.
//!
//! No later run continues such a copy from a checkpoint: [`super::whole`] completes it row by row.

use super::pack::Batch;
use super::ranges::place;
use crate::cutover::special::counters::Counts;
use crate::cutover::tables::writer::CopyWriter;
use crate::db::Position;
use crate::job::btree::order::RowOrder;
use crate::job::error::Result;
use crate::job::pace::Placed;
use crate::lineage::index_types::CopyId;
use crate::pages::Packer;
use crate::runner::Runner;

/// The size of a copy: its records, and the rows that it counts as in the progress.
#[derive(Clone, Copy)]
pub(super) struct Totals {
    pub records: u64,
    pub passed: u64,
}

pub(super) struct Appender<'a> {
    at: CopyId,
    order: &'a RowOrder,
    totals: Totals,
    /// The records of the next transaction, and how many it may have.
    packer: Packer,
    packed: u64,
    room: Placed,
    /// The progress that earlier transactions have stored.
    credited: u64,
}

impl<'a> Appender<'a> {
    pub fn new(runner: &Runner<'_, '_>, at: CopyId, order: &'a RowOrder, totals: Totals) -> Self {
        let (packer, room) = (order.new_packer(), runner.job.pace.placing_room());
        Self { at, order, totals, packer, packed: 0, room, credited: 0 }
    }

    /// Adds a record. If the earlier ones fill a transaction, it first stores those.
    #[inline]
    pub fn push(
        &mut self,
        runner: &mut Runner<'_, '_>,
        writer: &mut CopyWriter<'_>,
        (rowid, record): (i64, &[u8]),
    ) -> Result<()> {
        let is_full =
            self.packer.bytes() as u64 >= self.room.bytes || self.packed >= self.room.rows;
        if is_full && self.packed > 0 && !self.packer.fits(rowid, record) {
            let share = self.totals.passed.saturating_mul(self.packed) / self.totals.records.max(1);
            self.store(runner, writer, share, Counts::default())?;
        }
        self.packer.push(rowid, record);
        self.packed += 1;
        Ok(())
    }

    /// Stores the last records, with the `counts` of the file's statements.
    pub fn finish(
        mut self,
        runner: &mut Runner<'_, '_>,
        writer: &mut CopyWriter<'_>,
        counts: Counts,
    ) -> Result<()> {
        let rest = self.totals.passed.saturating_sub(self.credited);
        self.store(runner, writer, rest, counts)
    }

    fn store(
        &mut self,
        runner: &mut Runner<'_, '_>,
        writer: &mut CopyWriter<'_>,
        passed: u64,
        counts: Counts,
    ) -> Result<()> {
        let rows = std::mem::replace(&mut self.packer, self.order.new_packer()).finish();
        let batch = Batch { rows, through: Position(Vec::new()), passed, counts };
        writer.tables.unlogged.store_found(runner.job)?;
        writer.prepare(runner.job)?;
        runner.job.turn_without_gap()?;
        place(runner, writer, self.at, &[batch])?;
        self.room = runner.job.pace.placing_room();
        self.packed = 0;
        self.credited += passed;
        Ok(())
    }
}

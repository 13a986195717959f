//! Makes pages for a new `WITHOUT ROWID` table whose key order differs from the order of its source rows.
//!
//! Parts (runs of the file on one range of source rows) compute the table's records, and the job sorts them as it sorts
//! the entries of an index. As in [`super::numbered`], this table copy cannot continue from a checkpoint: after a
//! failed part or a duplicate key, [`super::whole`] makes it from all source rows at once.

use super::pack::Batch;
use super::ranges::{Computed, place};
use crate::cutover::pace;
use crate::cutover::special::counters::Counts;
use crate::cutover::tables::writer::CopyWriter;
use crate::db::{Position, scratch};
use crate::job::btree::order::RowOrder;
use crate::job::error::Result;
use crate::job::ordered::Ordered;
use crate::job::pace::Placed;
use crate::lineage::index_types::CopyId;
use crate::pages::Leaves;
use crate::runner::Runner;

/// Sorts the records of all `results`, and appends them to the copy as pages. Returns their number, or `None` if a
/// failed part or a duplicate key has left the copy incomplete.
pub(super) fn store(
    runner: &mut Runner<'_, '_>,
    writer: &mut CopyWriter<'_>,
    at: CopyId,
    order: &RowOrder,
    results: &mut Ordered<Vec<Computed>>,
) -> Result<Option<u64>> {
    let folder = scratch::folder_for_rows(&runner.job.db);
    let (mut rows, mut passed, mut counts, mut has_failed) = (0, 0, Counts::default(), false);
    let sorted = order.sort(&folder, &mut |push| {
        pace::await_next(runner.job, results)?;
        let Some(computed) = results.next().transpose()? else { return Ok(false) };
        let [Computed::Records(Some(range))] = &computed[..] else {
            has_failed = true;
            return Ok(false);
        };
        range.records.iter().for_each(push);
        rows += range.records.len() as u64;
        passed += range.passed;
        counts.add(&range.counts);
        Ok(true)
    })?;
    if has_failed {
        return Ok(None);
    }

    let (mut packer, mut room) = (order.new_packer(), runner.job.pace.placing_room());
    let mut store = |leaves: Leaves, passed: u64, counts: Counts| -> Result<Placed> {
        // The checkpoint is empty, because no later run continues such a copy.
        let through = Position(Vec::new());
        let batch = Batch { rows: leaves, through, passed, counts };
        writer.prepare(runner.job)?;
        runner.job.turn_without_gap()?;
        place(runner, writer, at, &[batch])?;
        Ok(runner.job.pace.placing_room())
    };
    let (mut packed, mut credited) = (0, 0);
    let is_unique = sorted.visit(&mut |record| {
        let is_full = packer.bytes() as u64 >= room.bytes || packed >= room.rows;
        if is_full && packed > 0 && !packer.fits(0, record) {
            let share = passed.saturating_mul(std::mem::take(&mut packed)) / rows;
            let full = std::mem::replace(&mut packer, order.new_packer());
            room = store(full.finish(), share, Counts::default())?;
            credited += share;
        }
        packer.push(0, record);
        packed += 1;
        Ok(())
    })?;
    if is_unique {
        store(packer.finish(), passed - credited, counts)?;
    }
    Ok(is_unique.then_some(rows))
}

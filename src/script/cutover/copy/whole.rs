//! Computes copies from all source rows, in one private database, and writes the rows that differ in key order.

use super::sizing;
use crate::cutover::analyse::plan::CopyPlan;
use crate::cutover::pace;
use crate::cutover::slice::blame::compute_whole;
use crate::cutover::slice::{Slice, SliceRunner};
use crate::cutover::tables::rows;
use crate::cutover::tables::writer::{CopyWriter, Purpose, read_back};
use crate::db::{Range, Splitter};
use crate::job::error::Result;
use crate::lineage::index_types::CopyId;
use crate::runner::Runner;

pub(crate) fn copy_whole(
    runner: &mut Runner<'_, '_>,
    slices: &SliceRunner<'_>,
    writer: &mut CopyWriter<'_>,
    copies: &[CopyId],
    purpose: Purpose,
) -> Result<()> {
    let plans: Vec<&CopyPlan> = copies.iter().map(|at| &slices.plan.copies[*at]).collect();
    let slice = pace::read_long(runner.job, |limit| compute_whole(slices, &plans, limit))?;
    store_whole(runner, writer, copies, &slice, purpose)
}

/// Makes `copies` equal to their tables in `slice`, which has all rows.
pub(super) fn store_whole(
    runner: &mut Runner<'_, '_>,
    writer: &mut CopyWriter<'_>,
    copies: &[CopyId],
    slice: &Slice,
    purpose: Purpose,
) -> Result<()> {
    copies.iter().try_for_each(|at| synchronise(runner, writer, *at, slice, purpose))
}

/// Makes a copy equal to its table in `slice`.
fn synchronise(
    runner: &mut Runner<'_, '_>,
    writer: &mut CopyWriter<'_>,
    at: CopyId,
    slice: &Slice,
    purpose: Purpose,
) -> Result<()> {
    let (copy_table, skipped) = (&writer.tables.copies[at], &writer.tables.skipped);
    let is_first = purpose == Purpose::FirstCopy;
    writer.counters.begin_whole(runner, at, slice, purpose)?;
    if is_first {
        super::show_progress(runner);
    }
    let (rows, mut after) = (sizing::slice_rows(runner.job), None);
    let mut splitter = Splitter::new(&copy_table.copy.shape.table, rows, None).weighing(8);
    let mut unfinished = None;
    loop {
        let mut next = match unfinished.take() {
            Some(next) => next,
            None => splitter.next_range(&slice.conn)?,
        };
        let mut range =
            Range { after: after.take(), ..next.clone().unwrap_or(Range::beyond(None)) };
        let (new, cut) = copy_table.read_piece(&slice.conn, &copy_table.in_slice(), &range)?;
        if let Some(last) = cut {
            range.through = last;
            unfinished = Some(next.replace(range.clone()));
        }
        let old = copy_table.read_range(runner.job.conn(), &copy_table.name, &range)?;
        let changes = rows::difference(&old, &new, copy_table.key);
        writer.store(runner, at, &changes, purpose)?;
        if !changes.is_empty() {
            read_back(runner.job.conn(), runner.job.id(), copy_table, &range, &new)?;
        }
        if is_first || next.is_none() {
            writer.counters.commit(runner, (at, None), |conn, _, tally| {
                // A copy that is computed whole skips no row.
                skipped.remove(conn, at, None)?;
                if is_first {
                    tally.progress.rows_done += new.len() as u64;
                }
                if next.is_none() {
                    tally.set_totals(slice);
                }
                Ok(())
            })?;
        }
        if is_first {
            super::count_passed(runner, new.len() as u64);
        }
        let Some(next) = next else { return Ok(()) };
        after = Some(next.through);
    }
}

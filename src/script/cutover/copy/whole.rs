//! Computes copies from all source rows, in one private database. An empty copy gets the records of that database as
//! pages. Any other gets the rows that differ, in key order.

use super::appender::{Appender, Totals};
use super::{pack, placed, sizing};
use crate::cutover::analyse::plan::CopyPlan;
use crate::cutover::slice::blame::compute_whole;
use crate::cutover::slice::{Slice, SliceRunner};
use crate::cutover::special::counters::Counts;
use crate::cutover::tables::rows;
use crate::cutover::tables::writer::{CopyWriter, Purpose, read_back};
use crate::cutover::{pace, state};
use crate::db::{DbError, Range, Splitter, Table};
use crate::job::btree::order::RowOrder;
use crate::job::btree::schema::Object;
use crate::job::error::Result;
use crate::lineage::index_types::CopyId;
use crate::pages;
use crate::runner::Runner;

/// Makes `copies` equal to the result of the file on all rows, row by row.
pub(crate) fn copy_whole(
    runner: &mut Runner<'_, '_>,
    slices: &SliceRunner<'_>,
    writer: &mut CopyWriter<'_>,
    copies: &[CopyId],
    purpose: Purpose,
) -> Result<()> {
    let slice = compute(runner, slices, copies)?;
    copies.iter().try_for_each(|at| synchronise(runner, writer, *at, &slice, purpose))
}

/// Runs the file on all source rows of `copies`.
pub(super) fn compute(
    runner: &mut Runner<'_, '_>,
    slices: &SliceRunner<'_>,
    copies: &[CopyId],
) -> Result<Slice> {
    let plans: Vec<&CopyPlan> = copies.iter().map(|at| &slices.plan.copies[*at]).collect();
    pace::read_long(runner.job, |limit| compute_whole(slices, &plans, limit))
}

/// Gives an empty copy the records of its table in `slice`, as pages. Returns false, and writes nothing, if the two tables
/// do not store their rows alike.
pub(super) fn place_records(
    runner: &mut Runner<'_, '_>,
    writer: &mut CopyWriter<'_>,
    at: CopyId,
    slice: &Slice,
) -> Result<bool> {
    let (copy_table, skipped) = (&writer.tables.copies[at], &writer.tables.skipped);
    let result = &copy_table.copy.name;
    let order_of = |conn, name| RowOrder::of(conn, &Table::read_to_index(conn, name)?);
    let orders = order_of(runner.job.conn(), &copy_table.name)?.zip(order_of(&slice.conn, result)?);
    let Some((order, in_slice)) = orders.filter(|(order, other)| order.has_key_of(other)) else {
        return Ok(false);
    };
    if !pack::has_columns_of_copy(&slice.conn, copy_table.copy)? {
        return Ok(false);
    }

    writer.counters.begin_whole(runner, at, slice, Purpose::FirstCopy)?;
    super::show_progress(runner);
    let rows = state::of(runner).copies[at].rows_total;
    let mut appender = Appender::new(runner, at, &order, Totals { records: rows, passed: rows });
    let (root, mut stored) = (Object::existing(&slice.conn, result)?.root(), Ok(()));
    let mut pages = pages::pages_of(&slice.conn)?;
    let walked = in_slice.walk(&mut pages, root, &Range::beyond(None), |row| {
        stored = appender.push(runner, writer, (row.rowid, row.record));
        if stored.is_ok() { Ok(()) } else { Err(DbError::unusable("", "a batch has failed", "")) }
    });
    stored?;
    walked?;
    appender.finish(runner, writer, Counts::default())?;
    writer.counters.commit(runner, (at, None), |conn, _, tally| {
        skipped.remove(conn, at, None)?;
        tally.set_totals(slice);
        Ok(())
    })?;
    placed::check(runner.job, &copy_table.name, rows).map(|()| true)
}

/// Makes a copy equal to its table in `slice`.
pub(super) fn synchronise(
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

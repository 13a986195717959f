//! Stores the slices that a round has computed, at the job's pace.

use std::time::Duration;

use rusqlite::Connection;

use super::has_long_rounds;
use crate::cutover::analyse::plan::Plan;
use crate::cutover::slice::SliceRunner;
use crate::cutover::slice::partitions::Computed;
use crate::cutover::tables::rows::RowBuffer;
use crate::cutover::tables::skipped::check_may_skip;
use crate::cutover::tables::writer::{CopyWriter, Purpose, check_same};
use crate::db::Doing;
use crate::job::error::Result;
use crate::job::pace::Backlog;
use crate::job::thresholds::thresholds;
use crate::lineage::index_types::CopyId;
use crate::runner::Runner;

/// About the least that storing a full slice takes.
const SLICE_TIME: Duration = Duration::from_millis(8);
/// A group with so many bytes gets no further slice.
const GROUP_BYTES: usize = 2 << 20;

/// Stores the rows that were `computed` for some values each. Returns false at a slice that is
/// `None`, because the copy must be computed whole.
pub(super) fn store_slices(
    runner: &mut Runner<'_, '_>,
    writer: &mut CopyWriter<'_>,
    slices: &SliceRunner<'_>,
    at: CopyId,
    mut computed: impl Iterator<Item = Result<Option<(RowBuffer, Computed)>>>,
) -> Result<bool> {
    let copy_table = &writer.tables.copies[at];
    let mut before = writer.tables.backlog(runner.job.conn())?;
    while let Some(group) = take_group(runner, slices.plan, at, &mut computed)? {
        if group.is_empty() {
            return Ok(true);
        }
        if copy_table.copy.kept.is_some() {
            continue;
        }
        group
            .iter()
            .try_for_each(|(_, computed)| check_may_skip(slices.file(), &computed.skipped))?;
        // Without a snapshot, each commit of the application would empty the connection's cache.
        let find_changes = |conn: &Connection| -> Result<_> {
            let snapshot = conn.unchecked_transaction().doing("begin a snapshot")?;
            let mut changes = Vec::new();
            for (values, computed) in &group {
                changes.extend(computed.changes(&snapshot, copy_table, values)?);
            }
            Ok(changes)
        };
        let changes = find_changes(runner.job.conn())?;
        writer.store(runner, at, &changes, Purpose::CatchUp)?;
        for (values, computed) in &group {
            writer.replace_skipped(runner, at, values, &computed.skipped)?;
        }
        // Only such a copy can be read back. In others a row may still wait for its key, or have moved.
        if !changes.is_empty() && copy_table.copy.flow.keeps_keys {
            let left = find_changes(runner.job.conn())?;
            check_same(runner.job.id(), copy_table, &left)?;
        }
        // The pace must not wait for the end of a long round to learn that it falls behind.
        let values: usize = group.iter().map(|(values, _)| values.len()).sum();
        if values >= thresholds().slice_values && has_long_rounds(slices.plan) {
            let logged = writer.tables.backlog(runner.job.conn())?;
            // Only half of them count, because a small gain would need many further rounds.
            let taken = (values / slices.plan.copies.len() / 2) as u64;
            let left = logged.saturating_sub(taken);
            runner.job.pace.report_backlog(Backlog { before, taken, left });
            before = logged;
        }
    }
    Ok(false)
}

/// The next slices that are stored together, so that they fill a long hold of the lock. `None` if
/// the copy must be computed whole.
fn take_group(
    runner: &Runner<'_, '_>,
    plan: &Plan,
    at: CopyId,
    computed: impl Iterator<Item = Result<Option<(RowBuffer, Computed)>>>,
) -> Result<Option<Vec<(RowBuffer, Computed)>>> {
    let mut time_left = runner.job.pace.budget().time;
    let mut bytes = 0;
    let mut group = Vec::new();
    for slice in computed {
        let Some((values, computed)) = slice? else { return Ok(None) };
        bytes += computed.rows.bytes();
        group.push((values, computed));
        time_left = time_left.saturating_sub(SLICE_TIME);
        // In any other copy, a row of one slice may take the key of a row of another.
        if time_left.is_zero() || bytes >= GROUP_BYTES || !plan.copies[at].flow.keeps_keys {
            break;
        }
    }
    Ok(Some(group))
}

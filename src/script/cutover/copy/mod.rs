//! The second stage: fills the copies, and builds their indexes.
//!
//! A copy whose rows keep their keys is computed range by range, on all cores. Any other is computed whole, and then
//! stored in key order.

mod indexes;
mod ranges;
mod sizing;
mod whole;

pub(super) use self::indexes::{build_indexes, name_failed_index};
pub(super) use self::sizing::{initial_progress, root_rows};
pub(super) use self::whole::copy_whole;
use super::index_types::CopyId;
use super::slice::SliceRunner;
use super::state;
use super::tables::writer::{CopyWriter, Purpose};
use crate::job::error::Result;
use crate::job::monitor;
use crate::script::runner::Runner;

/// Fills every copy, from its checkpoint on. Returns the writer with the counts of those rows.
pub(super) fn fill<'c>(
    runner: &mut Runner<'_, '_>,
    slices: &SliceRunner<'_>,
    mut writer: CopyWriter<'c>,
) -> Result<CopyWriter<'c>> {
    show_progress(runner);
    for at in slices.plan.copies.keys() {
        let progress = &state::of(runner).copies[at];
        if !progress.is_copied && progress.by_ranges {
            ranges::copy_ranges(runner, slices, &mut writer, at)?;
        }
    }
    // This includes the copies for which a range has failed in a way that only all rows can confirm.
    let is_left = |at: &CopyId| !state::of(runner).copies[*at].is_copied;
    let left: Vec<CopyId> = slices.plan.copies.keys().filter(is_left).collect();
    if !left.is_empty() {
        copy_whole(runner, slices, &mut writer, &left, Purpose::FirstCopy)?;
        state::update(runner, |state| {
            for at in left {
                state.copies[at].is_copied = true;
            }
        })?;
    }
    writer.counters.count_emptied_tables(runner)?;
    Ok(writer)
}

fn show_progress(runner: &mut Runner<'_, '_>) {
    let (done, total) = state::of(runner).rows();
    runner.job.pace.stage(monitor::Stage::Filling, done, total);
}

/// Reports that `rows` more source rows are copied, which may complete the share that `--stage` allows.
pub(super) fn count_passed(runner: &mut Runner<'_, '_>, rows: u64) {
    let (done, total) = state::of(runner).rows();
    runner.job.pace.passed(rows);
    if runner.job.pace.is_staged() {
        runner.job.pace.end_after_stage(done, total);
    }
}

//! The fourth stage: confirms that the copies are right.
//!
//! Usually the [proof](prove) does that. This module compares the copies with a second computation where the proof does
//! not run or cannot decide, and after writes may have bypassed the triggers: see [`drift`].
//!
//! A copy that was computed range by range is computed again: by one query over its source if each column is an expression
//! of the source row, and otherwise, or if that gives other rows, in slices with other bounds. A row may differ only if the
//! write log explains that. Any other copy, and one with random values or the user's functions, was read back when it was
//! written, or is computed whole again if it has pages. A copy with the user's functions is compared only if it may lack writes.

pub(super) mod answers;
mod compare;
pub(super) mod confirm;
pub(super) mod drift;
pub(super) mod integrity;
pub(super) mod prove;
mod repair;
mod sample;
mod supervisor;

use std::collections::HashSet;

use super::catch_up::CatchUp;
use super::copy;
use super::slice::failure::OnFailure;
use super::slice::input::SliceLimit;
use super::state::{self, Stage, Verification};
use super::tables::rows::{RowBuffer, RowChange};
use super::tables::write_log::{self, Dirty, Images, NoVeto};
use super::tables::writer::{Purpose, check_same};
use crate::job::error::Result;
use crate::job::monitor;
use crate::lineage::index_types::CopyId;
use crate::runner::Runner;

/// Verifies every copy, unless that is done. Rows that differ are computed again, once.
pub(super) fn verify_rows(runner: &mut Runner<'_, '_>, catch_up: &mut CatchUp<'_>) -> Result<()> {
    let may_lack_writes = match state::of(runner).verification {
        Verification::Done => return Ok(()),
        Verification::Due => false,
        Verification::MayLackWrites => true,
    };
    state::enter(runner, Stage::Verifying)?;
    catch_up.watch_unlogged_writes(runner.job)?;
    // The comparison leaves every logged row to the catch-up.
    catch_up.writer.unreached.clear();
    if may_lack_writes {
        catch_up.ids.prepare_for_any_write(runner)?;
    }
    let (slices, file) = (catch_up.slices, catch_up.slices.file());
    for (at, copy) in file.plan.copies.iter_enumerated() {
        let progress = &state::of(runner).copies[at];
        // Nothing has read these pages back.
        if !progress.by_ranges && progress.has_pages {
            catch_up.recompute_whole(runner, &[at])?;
            continue;
        }
        if !progress.by_ranges || file.calls_functions(copy) && !may_lack_writes {
            continue;
        }
        // Slices with random values or functions cannot tell which rows a filtered copy should have.
        let is_comparable =
            file.plan.objects[copy.object].parts[0].is_exact || file.is_repeatable(copy);
        if may_lack_writes && !is_comparable && slices.on_failure == OnFailure::Stop {
            copy::copy_whole(runner, slices, &mut catch_up.writer, &[at], Purpose::CatchUp)?;
        } else {
            verify_copy(runner, catch_up, at)?;
        }
    }
    state::update(runner, |state| state.verification = Verification::Done)
}

/// Has the next verification compare the rows again that an earlier run has verified. No run has watched them since.
pub(super) fn forget_earlier(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    was_prepared: bool,
) -> Result<()> {
    if !was_prepared {
        return state::update(runner, |state| state.verification = Verification::Due);
    }
    catch_up.watch_unlogged_writes(runner.job)?;
    let copies = state::of(runner).copies.iter_enumerated();
    let whole: Vec<CopyId> = copies.filter(|(_, copy)| !copy.by_ranges).map(|(at, _)| at).collect();
    if !whole.is_empty() {
        catch_up.recompute_whole(runner, &whole)?;
    }
    state::update(runner, |state| state.verification = Verification::MayLackWrites)
}

fn verify_copy(runner: &mut Runner<'_, '_>, catch_up: &mut CatchUp<'_>, at: CopyId) -> Result<()> {
    let (file, copy_table) = (catch_up.slices.file(), &catch_up.tables.copies[at]);
    let (copy, skips) = (copy_table.copy, catch_up.slices.on_failure == OnFailure::Skip);
    let mut query =
        compare::expected_rows_sql(file, copy).filter(|_| !skips || file.is_repeatable(copy));
    // If the query finds differences, slices decide; unless they would call the user's functions again for every row.
    if !file.calls_functions(copy)
        && let Some(query) = query.take()
        && find_mismatched_keys(runner, catch_up, at, Some(&query))?.is_empty()
    {
        return Ok(());
    }
    let keys = find_mismatched_keys(runner, catch_up, at, query.as_deref())?;
    if keys.is_empty() {
        return Ok(());
    }
    // A write through a BLOB handle fires no trigger. A row that is wrong again after its repair has another cause.
    catch_up.recompute(runner, at, &keys)?;
    let keys = find_mismatched_keys(runner, catch_up, at, query.as_deref())?;
    let wrong: Vec<RowChange> = keys.iter().map(|key| RowChange::Delete(key.to_vec())).collect();
    check_same(runner.job.id(), copy_table, &wrong)
}

/// The keys of the rows of a copy that differ from a new computation, although no recorded write affects them.
fn find_mismatched_keys(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    at: CopyId,
    query: Option<&str>,
) -> Result<RowBuffer> {
    let (slices, copy_table) = (catch_up.slices, &catch_up.tables.copies[at]);
    let rows_total = state::of(runner).copies[at].rows_total;
    runner.job.pace.stage(monitor::Stage::Verifying, 0, rows_total);
    let keys = match compare::find_differing_keys(runner.job, slices, copy_table, query, None) {
        // Only all rows together can tell whether that row fails.
        Err(error) if error.is_of_statement() && slices.plan.may_fail_falsely(copy_table.copy) => {
            copy::copy_whole(runner, slices, &mut catch_up.writer, &[at], Purpose::CatchUp)?;
            return Ok(RowBuffer::default());
        }
        keys => keys?,
    };
    without_logged(runner, catch_up, at, keys)
}

/// Those of the `keys` of a copy that no recorded write affects.
fn without_logged(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    at: CopyId,
    mut keys: HashSet<Vec<u8>>,
) -> Result<RowBuffer> {
    let (slices, copy_table) = (catch_up.slices, &catch_up.tables.copies[at]);
    if keys.is_empty() {
        return Ok(RowBuffer::default());
    }
    catch_up.build_helper_indexes(runner.job)?;
    catch_up.tables.unlogged.sweep(runner.job)?;
    let logs: Vec<_> =
        catch_up.tables.logs.iter().map(|log| Images { log, last: i64::MAX }).collect();
    let (dirty, with_cells) = slices.read_within(&SliceLimit::default(), |conn| {
        let (sources, copy) = (&slices.plan.sources, copy_table.copy);
        let dirty = write_log::dirty(conn, sources, &copy.flow, &logs, &NoVeto::default())?;
        Ok((dirty, write_log::with_written_cells(conn, copy, &logs)?))
    })?;
    match dirty {
        Dirty::All => keys.clear(),
        Dirty::Values(values) => values.iter().for_each(|key| _ = keys.remove(key)),
    }
    // Catching up would correct only the unread columns of these rows.
    let written: RowBuffer = with_cells.iter().filter(|key| keys.remove(*key)).collect();
    if !written.is_empty() {
        catch_up.recompute(runner, at, &written)?;
    }
    Ok(keys.iter().map(Vec::as_slice).collect())
}

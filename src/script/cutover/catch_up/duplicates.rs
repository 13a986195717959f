//! Searches the unique indexes for duplicates once they are built. From then on, each stored row is checked by itself.

use parking_lot::Mutex;

use super::{CatchUp, repeat};
use crate::cutover::pace;
use crate::cutover::slice::SliceRunner;
use crate::cutover::state::{self, Work};
use crate::cutover::tables::rows::RowBuffer;
use crate::cutover::tables::unique::{UniqueIndex, UniqueIndexes};
use crate::cutover::tables::unique_search::FOUND_MAX;
use crate::job::Job;
use crate::job::error::Result;
use crate::job::pool::share;
use crate::job::thresholds::thresholds;
use crate::runner::Runner;

/// Makes every duplicate a suspect, which the next last round decides. Returns false if the copies cannot catch up.
pub(crate) fn search(runner: &mut Runner<'_, '_>, catch_up: &mut CatchUp<'_>) -> Result<bool> {
    while state::of(runner).duplicate_search == Work::Due {
        let search = find_suspects(runner.job, catch_up.slices, &catch_up.tables.unique)?;
        state::update(runner, |state| state.duplicate_search = search)?;
        // A search returns a limited number of suspects, so those must be cleared before the next one finds others.
        if search == Work::Due
            && !repeat::converge(runner, catch_up, |runner, catch_up| {
                runner.job.commit(None, |conn| catch_up.last_round(conn))
            })?
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns [`Work::Done`] if it has found all duplicates.
fn find_suspects(
    job: &mut Job<'_>,
    slices: &SliceRunner<'_>,
    unique: &UniqueIndexes<'_>,
) -> Result<Work> {
    let mut search = Work::Done;
    for (number, index) in unique.indexes.iter().enumerate() {
        let found = search_index(job, slices, index)?;
        if found.len() >= FOUND_MAX {
            search = Work::Due;
        }
        if !found.is_empty() {
            job.commit(None, |conn| {
                for values in found.iter() {
                    unique.suspects.add_duplicate(conn, number, values)?;
                }
                Ok(())
            })?;
        }
    }
    Ok(search)
}

/// The first [`FOUND_MAX`] duplicates of `index`, or all if it has fewer.
fn search_index(
    job: &mut Job<'_>,
    slices: &SliceRunner<'_>,
    index: &UniqueIndex<'_>,
) -> Result<RowBuffer> {
    let threads = job.threads_beside_writers();
    pace::read_long(job, |limit| {
        let rows_min = thresholds().snapshot_rows;
        let parts = slices.read_within(limit, |conn| Ok(index.divide(conn, rows_min)?))?;
        let tasks: Vec<_> = parts.into_iter().map(|part| (part, Mutex::default())).collect();
        share(vec![(); threads], &tasks, &|(), (part, found)| {
            slices.read_within(limit, |conn| {
                *found.lock() = index.search(conn, part)?;
                Ok(())
            })
        })?;

        let found: Vec<RowBuffer> = tasks.into_iter().map(|(_, rows)| rows.into_inner()).collect();
        Ok(found.iter().flat_map(RowBuffer::iter).take(FOUND_MAX).collect())
    })
}

//! Has slices compute some rows of the copies that parts have made, across the cuts between parts.
//!
//! A part and the proof that remembers it share one analysis, that of the bytecode. If it wrongly
//! took rows for independent, the rows beside a cut are those that would differ.

use super::compare;
use crate::cutover::catch_up::CatchUp;
use crate::job::error::Result;
use crate::proof::Memory;
use crate::runner::Runner;

/// Whether slices give the rows that the copies have, except where a logged write explains that.
pub(super) fn agrees(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    memory: &Memory,
) -> Result<bool> {
    for (at, copy_table) in catch_up.tables.copies.iter_enumerated() {
        let ranges = memory.across_cuts(&copy_table.copy.name);
        if ranges.is_empty() {
            continue;
        }
        let found = compare::find_differing_keys(
            runner.job,
            catch_up.slices,
            copy_table,
            None,
            Some(&ranges),
        );
        let keys = match found {
            Err(error) if error.is_of_statement() => return Ok(false),
            keys => keys?,
        };
        if !super::without_logged(runner, catch_up, at, keys)?.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

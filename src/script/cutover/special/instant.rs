//! A file that [compares values with `'now'`](Step::compares_now) must not take the application's
//! later writes for times in the future.
//!
//! - The file's instant is the moment at which its write logs begin, so every later write is logged.
//! - Catching up also computes the written rows at the present time. If the file's instant loses a
//!   row or a value of that result, the copies begin again with a new instant. For a purge,
//!   [`super::cutoffs`] judges the written rows themselves first.
//! - A statement that runs in the switch uses the time of the switch, unless it shares a table with
//!   the copies.

use std::collections::HashMap;

use rusqlite::Connection;

use crate::analyse::rehearse::Step;
use crate::connection::{Equipment, read_clock, set_instant};
use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::analyse::plan::CopyPlan;
use crate::cutover::setback::Setback;
use crate::cutover::slice::SliceRunner;
use crate::cutover::slice::input::SliceLimit;
use crate::cutover::slice::partitions::compute_partitions;
use crate::cutover::special::assigned_ids;
use crate::cutover::tables::copy_table::CopyTable;
use crate::cutover::tables::rows::{self, RowBuffer};
use crate::cutover::tables::write_log::{Dirty, Images};
use crate::db::DbError;
use crate::job::error::Result;
use crate::lineage::Use;
use crate::lineage::index_types::StepId;

/// Why such a file has no online way beside this application.
pub(crate) const OUTDATED: &str =
    "it compares with 'now', and the application keeps writing rows that are newer";

/// A value that changes within this time is a stored reading of the clock, and need not be current.
const TICK_MS: u64 = 1501;

pub(crate) fn is_compared(steps: &[Step]) -> bool {
    steps.iter().any(|step| step.compares_now)
}

/// Gives `conn` the instant for step number `at` of the switch.
pub(crate) fn set_for_step(
    conn: &Connection,
    file: PlannedFile<'_>,
    at: StepId,
    (of_file, of_switch): (&str, &str),
) -> Result<(), DbError> {
    let is_current = file.steps[at].compares_now && !shares_with_copies(file, at);
    set_instant(conn, if is_current { of_switch } else { of_file })
}

/// Fails if a statement of the switch must keep the file's instant for a table that has `images`.
pub(crate) fn check_switch(file: PlannedFile<'_>, images: &[Images<'_>]) -> Result<()> {
    for (at, step) in StepId::enumerate(file.steps) {
        if step.compares_now
            && !file.plan.computes_step(at)
            && shares_with_copies(file, at)
            && images.iter().any(|images| uses_table(step, &images.log.source.table.name))
        {
            return Err(Setback::NeedsInstant(at).unwind());
        }
    }
    Ok(())
}

/// Fails unless the file's instant is known to lose nothing of the `dirty` rows of a copy.
pub(crate) fn check_copy(
    slices: &SliceRunner<'_>,
    copy_table: &CopyTable<'_>,
    dirty: &Dirty,
    limit: &SliceLimit,
) -> Result<()> {
    let (file, copy) = (slices.file(), copy_table.copy);
    let Some(step) = steps_of(file, copy).find(|at| file.steps[*at].compares_now) else {
        return Ok(());
    };
    let outdated = || Setback::NeedsInstant(step).unwind();
    let Dirty::Values(values) = dirty else { return Err(outdated()) };
    if values.is_empty() {
        return Ok(());
    }
    // Computing a slice would reserve ids.
    if assigned_ids::occur_in(copy) && !file.plan.numberings.is_empty() {
        return Err(outdated());
    }

    let compute = |now: String| -> Result<RowBuffer> {
        let equipment = Equipment { now, ..slices.equipment.clone() };
        let slices = slices.with_equipment(&equipment);
        let computed = compute_partitions(&slices, copy_table, values, slices.on_failure, limit)?;
        Ok(computed.ok_or_else(outdated)?.rows)
    };
    let (now, soon) = (read_clock(0), read_clock(TICK_MS));
    let present = compute(now)?;
    let stored = match compute(slices.equipment.now.clone()) {
        Err(error) if error.is_of_statement() => return Err(outdated()),
        stored => stored?,
    };

    let is_lost = present.len() > stored.len()
        || present != stored && lacks_lasting_value(&stored, &present, &compute(soon)?);
    if is_lost { Err(outdated()) } else { Ok(()) }
}

/// Whether a column of `stored` lacks a value that a row has both at `present` and `soon`. Keys may
/// be assigned or random, so they cannot pair the rows.
fn lacks_lasting_value(stored: &RowBuffer, present: &RowBuffer, soon: &RowBuffer) -> bool {
    let cells = |row| rows::cells(row).map(|(_, bytes)| bytes).enumerate();
    let mut available: HashMap<(usize, &[u8]), i64> = HashMap::new();
    for cell in stored.iter().flat_map(cells) {
        *available.entry(cell).or_default() += 1;
    }

    let pairs = present.iter().flat_map(cells).zip(soon.iter().flat_map(cells));
    for (cell, _) in pairs.filter(|(present, soon)| present == soon) {
        *available.entry(cell).or_default() -= 1;
    }
    available.values().any(|count| *count < 0)
}

/// The steps from which the rows of `copy` derive.
fn steps_of<'f>(file: PlannedFile<'f>, copy: &CopyPlan) -> impl Iterator<Item = StepId> + use<'f> {
    file.plan.objects[copy.object].uses.iter().filter_map(move |used| {
        let Use::Operation(at) = used else { return None };
        Some(file.plan.operations[*at].step)
    })
}

/// Whether step number `at` must agree with slices on the time.
fn shares_with_copies(file: PlannedFile<'_>, at: StepId) -> bool {
    file.plan.copies.iter().any(|copy| {
        let mut tables = copy.flow.nodes.iter().map(|node| &file.plan.sources[node.source].table);
        steps_of(file, copy).any(|step| step == at)
            || steps_of(file, copy).any(|step| file.steps[step].compares_now)
                && tables.any(|table| uses_table(&file.steps[at], &table.name))
    })
}

fn uses_table(step: &Step, table: &str) -> bool {
    step.changes(table) || step.reads().contains_key(table)
}

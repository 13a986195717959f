//! The second stage: fills the copies, and builds their indexes.
//!
//! A copy whose rows keep their keys is computed range by range, on all cores, and so are many new tables. Any other is
//! computed whole, and then stored in key order. Both ways write finished pages where they can.
//!
//! | file | what it does |
//! |---|---|
//! | [`method`] | decides between finished pages and rows |
//! | [`ranges`], [`sizing`] | join the threads and the writer of a copy by ranges |
//! | [`parts`] | computes a range once, for the copy and its proof; otherwise a slice does |
//! | [`numbered`], [`sorted`] | give rowids to the rows that parts make for a new table; sort them if it has none |
//! | [`pack`], [`appender`], [`placed`] | make the pages of a range, or of a whole copy; check a b-tree that has got pages |
//! | [`whole`], [`indexes`] | compute a copy from all rows; build the indexes |

mod appender;
mod indexes;
mod method;
mod numbered;
mod pack;
mod parts;
mod placed;
mod ranges;
mod sizing;
mod sorted;
mod whole;

use std::sync::Arc;

pub(super) use self::indexes::{build_indexes, name_failed_index};
pub(crate) use self::method::needs_small_batches;
pub(super) use self::method::why_rows;
use self::parts::CopyParts;
use self::ranges::Means;
pub(super) use self::sizing::{initial_progress, root_rows};
pub(super) use self::whole::copy_whole;
use super::slice::{Slice, SliceRunner};
use super::state;
use super::tables::copy_table::CopyTable;
use super::tables::writer::{CopyWriter, Purpose};
use super::verify::prove;
use crate::db::Sql;
use crate::job::btree::schema::Object;
use crate::job::error::Result;
use crate::job::monitor;
use crate::lineage::index_types::CopyId;
use crate::pages::Format;
use crate::proof::{Candidate, File, Measured, Memory, PartMaker, Watch};
use crate::runner::Runner;

/// Fills every copy, from its checkpoint on. `computed` has all of them, if the file has run on all rows already. Returns
/// what the proof need not compute again.
pub(super) fn fill(
    runner: &mut Runner<'_, '_>,
    slices: &SliceRunner<'_>,
    writer: &mut CopyWriter<'_>,
    measured: Measured,
    computed: Option<Slice>,
) -> Result<Memory> {
    show_progress(runner);
    let format = choose_format(runner, slices)?;
    let memory = fill_by_ranges(runner, slices, writer, format, measured)?;
    // This includes the copies for which a range has failed in a way that only all rows can confirm.
    let is_left = |at: &CopyId| !state::of(runner).copies[*at].is_copied;
    let left: Vec<CopyId> = slices.plan.copies.keys().filter(is_left).collect();
    if !left.is_empty() {
        let slice = computed.map_or_else(|| whole::compute(runner, slices, &left), Ok)?;
        for &at in &left {
            let copy_table = &writer.tables.copies[at];
            let is_placed = format.is_some()
                && takes_pages(runner, slices, (at, copy_table))?
                && is_empty(runner, copy_table)?
                && whole::place_records(runner, writer, at, &slice)?;
            if !is_placed {
                whole::synchronise(runner, writer, at, &slice, Purpose::FirstCopy)?;
            }
        }
        state::update(runner, |state| {
            for at in left {
                state.copies[at].is_copied = true;
            }
            if state.copy_method().is_none() {
                state.why_rows = Some(method::COMPUTED_WHOLE.to_owned());
            }
        })?;
    }
    writer.counters.count_emptied_tables(runner)?;
    Ok(memory)
}

/// The format of the database's pages, if copies are written as pages. Otherwise it stores why they are not.
fn choose_format(runner: &mut Runner<'_, '_>, slices: &SliceRunner<'_>) -> Result<Option<Format>> {
    let (job, progress) = (&*runner.job, &state::of(runner).copies);
    if progress.iter().all(|one| one.is_copied) {
        return Ok(None);
    }
    let why = why_rows(job.conn(), slices.file(), &progress.raw, job.options, job.pace.tuning())?;
    let format = why.is_none().then(|| Format::of(job.conn())).transpose()?;
    state::update(runner, |state| {
        let has_pages = state.copies.iter().any(|copy| copy.has_pages);
        state.why_rows = why.filter(|_| !has_pages).map(str::to_owned);
    })?;
    Ok(format)
}

/// Whether this copy may get pages, if any may. Placing pages maintains no index.
fn takes_pages(
    runner: &Runner<'_, '_>,
    slices: &SliceRunner<'_>,
    (at, copy_table): (CopyId, &CopyTable<'_>),
) -> Result<bool> {
    let (progress, options) = (&state::of(runner).copies[at], runner.job.options);
    Ok(method::why_copy_has_rows(slices.file(), copy_table.copy, progress, options).is_none()
        && Object::of_table(runner.job.conn(), &copy_table.name)?.len() == 1)
}

fn is_empty(runner: &Runner<'_, '_>, copy_table: &CopyTable<'_>) -> Result<bool> {
    let any_row = format!("SELECT 1 FROM {}", copy_table.name);
    Ok(!runner.job.conn().has("look for rows", &any_row, [])?)
}

fn fill_by_ranges(
    runner: &mut Runner<'_, '_>,
    slices: &SliceRunner<'_>,
    writer: &mut CopyWriter<'_>,
    format: Option<Format>,
    measured: Measured,
) -> Result<Memory> {
    let (plan, tables, progress) = (slices.plan, writer.tables, state::of(runner).copies.clone());
    if progress.iter().all(|one| one.is_copied) {
        return Ok(Memory::default());
    }
    let has_ranges = |at: CopyId| {
        progress[at].by_ranges || numbered::applies_to(slices.file(), &plan.copies[at])
    };

    let steps = &plan.seeded_steps(slices.steps);
    let file = File { steps, equipment: slices.equipment, functions: slices.functions };
    let mut candidate = Candidate { measured, ..prove::candidate(plan, Some(tables)) };
    for (copy, progress) in plan.copies.iter().zip(&progress).filter(|(_, own)| own.by_ranges) {
        candidate.measured.rows.insert(plan.root_table(copy).name.to_string(), progress.rows_total);
    }
    let watch = Arc::<Watch>::default();
    let mut measured = candidate.measured.clone();
    let maker = if format.is_some() && plan.copies.keys().any(has_ranges) {
        parts::prepare(runner.job, slices, (&file, &candidate), &watch, &mut measured)?
    } else {
        None
    };
    let without_parts = || Memory::of_sizes(measured);
    let mut memory = maker.as_ref().map_or_else(without_parts, PartMaker::new_memory);
    for (at, copy_table) in tables.copies.iter_enumerated() {
        let (conn, progress) = (runner.job.conn(), &progress[at]);
        if progress.is_copied {
            continue;
        }
        let has_pages = takes_pages(runner, slices, (at, copy_table))?;
        let parts = maker.as_ref().filter(|_| has_pages && has_ranges(at));
        let parts = parts.map(|maker| CopyParts::new(conn, slices, maker, copy_table));
        let parts = parts.transpose()?.flatten();
        if !progress.by_ranges {
            if parts.is_none() || !is_empty(runner, copy_table)? {
                if progress.has_pages {
                    placed::check(runner.job, &copy_table.name, progress.rows_done)?;
                }
                continue;
            }
            writer.counters.start_again(runner, at)?;
        }
        let means = Means {
            format: format.filter(|_| has_pages),
            parts: parts.as_ref(),
            leave: Some(&watch.leave),
        };
        ranges::copy_ranges(runner, slices, writer, at, means)?;
        if let Some(parts) = parts {
            parts.finish(&mut memory);
        }
    }
    Ok(memory)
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

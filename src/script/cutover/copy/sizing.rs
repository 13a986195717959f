//! Decides from a sample whether a copy is computed range by range, and how large the ranges are. The alternative is to
//! compute it from all source rows at once.
//!
//! Terms in this file:
//!
//! - A *copy* is a hidden table that receives a table's rows as they will be after the file, and then replaces that
//!   table.
//! - A *slice* is a private database with some source rows and the rows that they read. The file runs on it to compute
//!   those rows of the copy.
//! - The *root table* is the source table that is divided into ranges.

use rusqlite::{Connection, params_from_iter};

use crate::cutover::analyse::flow::{Lookup, Selection};
use crate::cutover::analyse::matching::is_found_quickly;
use crate::cutover::analyse::plan::{CopyPlan, Plan};
use crate::cutover::pace;
use crate::cutover::slice::SliceRunner;
use crate::cutover::slice::input::{SliceInput, SliceLimit};
use crate::cutover::state::CopyProgress;
use crate::cutover::tables::rows::RowBuffer;
use crate::db::{Range, Splitter};
use crate::job::Job;
use crate::job::error::Result;
use crate::job::thresholds::thresholds;
use crate::lineage::Anchor;
use crate::lineage::index_types::SourceId;

/// A sample takes `SAMPLE_ROWS` neighbouring rows from each of `PLACES` places in the table.
const SAMPLE_ROWS: u64 = 256;
const PLACES: u64 = 3;
/// The number of neighbouring rows on which the file is tried, to see how large its results are.
const TRIED_ROWS: u64 = 8;

/// Counts the source rows of a copy, and decides whether ranges are the cheaper way to compute it.
pub(crate) fn initial_progress(
    conn: &Connection,
    plan: &Plan,
    copy: &CopyPlan,
) -> Result<CopyProgress> {
    let flow = &copy.flow;
    let count = |source: SourceId| plan.sources[source].table.count_rows(conn);
    let rows_total =
        flow.roots().map(|root| count(flow.nodes[root].source)).sum::<Result<u64, _>>()?;
    let mut by_ranges = flow.keeps_keys && !flow.is_vetoed(conn, &plan.sources)?;
    let is_large =
        |lookup: &&Lookup| lookup.is_in_first_copy && plan.sources[lookup.source].is_large();
    for Lookup { source, terms, .. } in flow.lookups().iter().filter(is_large) {
        by_ranges = by_ranges
            && !terms.is_empty()
            && is_found_quickly(conn, &plan.sources[*source].table.name, terms)?;
    }
    by_ranges = by_ranges && !loads_rows_often(conn, plan, copy, rows_total)?;
    Ok(CopyProgress { by_ranges, rows_total, ..CopyProgress::default() })
}

/// Whether ranges would load the same rows again and again. That happens if the rows that the file combines, as by
/// `GROUP BY`, are spread over the table, or if rows refer to each other in long chains.
fn loads_rows_often(
    conn: &Connection,
    plan: &Plan,
    copy: &CopyPlan,
    rows_total: u64,
) -> Result<bool> {
    let is_wasteful = |Sample { roots, reached }: &Sample| -> Result<bool> {
        for (source, loaded) in reached {
            // The limit is lower for the root table, because the file runs for each loaded row of that table, and only
            // looks up rows in the other tables. With `--skip-errors` the higher limit applies, because only a copy by
            // ranges can skip a row.
            let is_own = *source == copy.flow.nodes[0].source && plan.sources[*source].is_large();
            let (per_root, passes) = if is_own && !plan.skips_errors { (2, 2) } else { (16, 8) };
            if *loaded > per_root * roots
                && loaded.saturating_mul(rows_total / roots)
                    > passes * plan.sources[*source].table.estimate_rows(conn)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    };
    let small = sample(conn, plan, copy, SAMPLE_ROWS)?;
    // The small sample also looks wasteful if a group of neighbouring rows is larger than that sample, although whole
    // slices would not be. So a second sample, of the size of a slice, must confirm the result.
    Ok(is_wasteful(&small)?
        && (small.root_rows() <= SAMPLE_ROWS
            || is_wasteful(&sample(conn, plan, copy, small.root_rows())?)?))
}

pub(super) fn slice_rows(job: &Job<'_>) -> u64 {
    job.pace.tuning().batch_rows_max.clamp(16, thresholds().slice_rows)
}

/// How many rows of the root table (the table that the ranges divide) a slice of `copy` gets. Together with the related
/// rows that they need, they make a slice of the usual size, which stays in memory and needs only a short snapshot.
pub(crate) fn root_rows(job: &Job<'_>, slices: &SliceRunner<'_>, copy: &CopyPlan) -> Result<u64> {
    Ok(sample(job.conn(), slices.plan, copy, SAMPLE_ROWS)?.root_rows().clamp(16, slice_rows(job)))
}

/// Returns `rows`, the size of a range, lowered so that the file's result for one range fits into one *piece*: the few
/// MiB that are read at once. Rows that are large only in some places of the table do not lower it; their results are
/// read in several pieces.
pub(super) fn fit_to_result(
    job: &mut Job<'_>,
    slices: &SliceRunner<'_>,
    copy: &CopyPlan,
    rows: u64,
) -> Result<u64> {
    // Skip the trial run if it would call the user's functions, which must not be called twice for the same row.
    if !copy.flow.keeps_keys || slices.awaited.is_some() || slices.file().calls_functions(copy) {
        return Ok(rows);
    }
    let table = slices.plan.root_table(copy);
    pace::read_long(job, |limit| {
        let mut fitting = count_fitting_rows(slices, copy, Range::beyond(None), limit)?;
        if fitting < rows {
            let divide =
                |conn: &mut Connection| Ok(Range::dividing(conn, table, TRIED_ROWS, PLACES)?);
            for place in slices.readers.read_long(divide)?.into_iter().skip(1) {
                fitting = fitting.max(count_fitting_rows(slices, copy, place, limit)?);
            }
        }
        Ok(fitting.clamp(1, rows))
    })
}

/// Estimates how many source rows give a result of half the size that is read at once (`piece_bytes`), by running the
/// file on the first rows of `place`.
fn count_fitting_rows(
    slices: &SliceRunner<'_>,
    copy: &CopyPlan,
    place: Range,
    limit: &SliceLimit,
) -> Result<u64> {
    let mut splitter = Splitter::new(slices.plan.root_table(copy), TRIED_ROWS, place.after);
    let Some(range) = slices.readers.read(|conn| Ok(splitter.next_range(conn)?))? else {
        return Ok(u64::MAX);
    };
    let none = RowBuffer::default();
    // A failure is ignored here, because the copy will meet it again, and name its row.
    let slice = slices.compute(SliceInput::Part(copy, Selection::Range(0, &range), &none), limit);
    let bytes = slice.ok().and_then(|slice| range.bytes(&slice.conn, &copy.shape.table).ok());
    let wanted = thresholds().piece_bytes as u64 / 2;
    Ok(bytes.and_then(|bytes| (wanted * range.rows).checked_div(bytes)).unwrap_or(u64::MAX))
}

/// The rows that a few slices of a copy would load together.
struct Sample {
    /// The number of rows from the root table; at least 1.
    roots: u64,
    /// For each lookup that the file makes from a row into a table: that table, and how many of its rows the sampled
    /// root rows need.
    reached: Vec<(SourceId, u64)>,
}

impl Sample {
    fn root_rows(&self) -> u64 {
        let all = self.reached.iter().fold(self.roots, |sum, (_, rows)| sum.saturating_add(*rows));
        thresholds().slice_rows * self.roots / all
    }
}

/// Samples slices of this many `rows` from several places. The table's first rows alone would mislead: if rows refer to
/// earlier rows, the first ones need no others.
fn sample(conn: &Connection, plan: &Plan, copy: &CopyPlan, rows: u64) -> Result<Sample> {
    let (flow, table) = (&copy.flow, plan.root_table(copy));
    let links =
        flow.nodes.iter().enumerate().filter(|(_, node)| matches!(node.anchor, Anchor::Node(_)));
    let mut ranges = Vec::new();
    if links.clone().next().is_some() {
        for place in Range::dividing(conn, table, thresholds().slice_rows, PLACES)? {
            ranges.extend(Splitter::new(table, rows, place.after).next_range(conn)?);
        }
    }
    let mut reached = Vec::new();
    for (at, node) in links {
        let mut loaded = 0_u64;
        for range in &ranges {
            let Some(rows) = flow.rows(&plan.sources, "main", at, Selection::Range(0, range))
            else {
                continue;
            };
            // A lookup is skipped if its query does not compile. Its key may call a function of an extension, and the
            // connection of `dotfill plan` loads none.
            let Ok(mut counting) = conn.prepare(&format!("SELECT count(*) FROM {rows}")) else {
                continue;
            };
            let bounds = params_from_iter(range.parameters().take(counting.parameter_count()));
            loaded = loaded
                .saturating_add(counting.query_row(bounds, |row| row.get(0)).unwrap_or(u64::MAX));
        }
        reached.push((node.source, loaded));
    }
    Ok(Sample { roots: ranges.iter().map(|range| range.rows).sum::<u64>().max(1), reached })
}

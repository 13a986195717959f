//! Decides from a sample whether a copy is computed by ranges, and how large they are.

use rusqlite::{Connection, params_from_iter};

use crate::cutover::analyse::flow::{Lookup, Selection};
use crate::cutover::analyse::matching::is_indexed;
use crate::cutover::analyse::plan::{CopyPlan, Plan};
use crate::cutover::slice::SliceRunner;
use crate::cutover::state::CopyProgress;
use crate::db::{Doing, Splitter};
use crate::job::Job;
use crate::job::error::Result;
use crate::job::thresholds::thresholds;
use crate::lineage::index_types::SourceId;
use crate::lineage::{Anchor, Reach};

/// Counts the rows of a copy, and decides whether ranges are the cheaper way to compute it.
pub(crate) fn initial_progress(
    conn: &Connection,
    plan: &Plan,
    copy: &CopyPlan,
) -> Result<CopyProgress> {
    let flow = &copy.flow;
    let count = |source: SourceId| plan.sources[source].table.count_rows(conn);
    let rows_total =
        flow.roots().map(|root| count(flow.nodes[root].source)).sum::<Result<u64, _>>()?;
    let mut by_ranges = flow.keeps_keys && flow.nodes.iter().all(|node| node.reach != Reach::Veto);
    let is_large =
        |lookup: &&Lookup| lookup.is_in_first_copy && plan.sources[lookup.source].is_large();
    for Lookup { source, terms, .. } in flow.lookups().iter().filter(is_large) {
        by_ranges = by_ranges
            && !terms.is_empty()
            && is_indexed(conn, &plan.sources[*source].table.name, terms)?;
    }
    // Large groups are spread over all ranges, each of which would load them again.
    if by_ranges {
        let Sample { roots, reached } = sample(conn, plan, copy)?;
        for (source, loaded) in reached {
            by_ranges &= loaded <= 16 * roots
                || loaded.saturating_mul(rows_total / roots) <= 8 * count(source)?;
        }
    }

    Ok(CopyProgress { by_ranges, rows_total, ..CopyProgress::default() })
}

pub(super) fn slice_rows(job: &Job<'_>) -> u64 {
    job.pace.tuning().batch_rows_max.clamp(16, thresholds().slice_rows)
}

/// The root rows of a slice of `copy`. With the rows that they reach they make a slice of the usual size, so it
/// stays in memory and its snapshot is short.
pub(crate) fn root_rows(job: &Job<'_>, slices: &SliceRunner<'_>, copy: &CopyPlan) -> Result<u64> {
    let Sample { roots, reached } = sample(job.conn(), slices.plan, copy)?;
    let all = reached.iter().fold(roots, |all, (_, rows)| all.saturating_add(*rows));
    Ok((thresholds().slice_rows * roots / all).clamp(16, slice_rows(job)))
}

/// What a slice for the first rows of a copy would load.
struct Sample {
    /// The rows of the root table; at least 1.
    roots: u64,
    /// The rows that those reach in each source.
    reached: Vec<(SourceId, u64)>,
}

fn sample(conn: &Connection, plan: &Plan, copy: &CopyPlan) -> Result<Sample> {
    let (flow, mut reached) = (&copy.flow, Vec::new());
    let first = Splitter::new(plan.root_table(copy), 256, None).next_range(conn)?;
    let Some(range) = first else { return Ok(Sample { roots: 1, reached }) };
    for (at, node) in flow.nodes.iter().enumerate() {
        let rows = flow.rows(&plan.sources, "main", at, Selection::Range(0, &range));
        let (Anchor::Node(_), Some(rows)) = (node.anchor, rows) else { continue };
        let mut counting =
            conn.prepare(&format!("SELECT count(*) FROM {rows}")).doing("count rows")?;
        let bounds = params_from_iter(range.parameters().take(counting.parameter_count()));
        reached
            .push((node.source, counting.query_row(bounds, |row| row.get(0)).unwrap_or(u64::MAX)));
    }
    Ok(Sample { roots: range.rows.max(1), reached })
}

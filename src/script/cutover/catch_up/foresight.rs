//! Notices before the first copy that the application keeps writing what a whole copy depends on.
//!
//! Such a copy switches only after a period without those writes that is as long as computing it. So the run watches
//! the logs for a few shorter periods, and gives up if each has a write. One burst of writes does not end the run.

use std::time::{Duration, Instant};

use crate::cutover::analyse::plan::{CopyPlan, Obstacle};
use crate::cutover::slice::SliceRunner;
use crate::cutover::slice::input::SliceLimit;
use crate::cutover::state;
use crate::cutover::tables::CutoverTables;
use crate::cutover::tables::write_log::{self, Dirty, NoVeto, SourceLog};
use crate::db::quote::{ident, list};
use crate::job::error::Result;
use crate::locked;
use crate::runner::Runner;

/// So many periods in a row must have a write.
const PERIODS: u32 = 3;
/// The bounds of a period. The first one delays every such copy beside an application.
const PERIOD_MIN: Duration = Duration::from_millis(300);
const PERIOD_MAX: Duration = Duration::from_secs(5);
/// A copy of fewer rows takes no longer than watching.
const ROWS_MIN: u64 = 10_000;

/// The statement whose copy the application would overtake, and why. Call it once the logs record writes.
pub(crate) fn find_overtaken(
    runner: &mut Runner<'_, '_>,
    slices: &SliceRunner<'_>,
    tables: &CutoverTables<'_>,
) -> Result<Option<Obstacle>> {
    let (plan, (rows_done, rows)) = (slices.plan, state::of(runner).rows());
    // The operator of a prepared or a staged file may stop the application before the switch.
    let switches = !runner.job.options.sql.prepare && !runner.job.pace.is_staged();
    let is_large = rows >= ROWS_MIN || plan.sources.iter().any(|source| source.rows >= ROWS_MIN);
    if !switches || rows_done > 0 || !is_large || !runner.job.pace.has_company() {
        return Ok(None);
    }
    let conn = runner.job.conn();
    let mut watched = Vec::new();
    for copy in &plan.copies {
        let sources = plan.list_invalidating_sources(conn, copy);
        let logs: Vec<_> = tables.logs.iter().filter(|log| sources.contains(&log.number)).collect();
        watched.extend((!logs.is_empty()).then_some((copy, logs)));
    }
    if watched.is_empty() {
        return Ok(None);
    }
    // A table that is only looked up is rarely written, so the run does not wait long for that.
    let period = if watched.iter().any(|(copy, _)| copy.why_whole.is_some()) {
        (locked::estimate(conn, slices.steps)? / 2).clamp(PERIOD_MIN, PERIOD_MAX)
    } else {
        PERIOD_MIN
    };
    for _ in 0..PERIODS {
        let before = count_images(runner, &watched)?;
        let began = Instant::now();
        while began.elapsed() < period {
            runner.job.idle(PERIOD_MIN / 10)?;
        }
        let after = count_images(runner, &watched)?;
        let mut has_grown = before.into_iter().zip(after).map(|(before, after)| after > before);
        watched.retain(|_| has_grown.next().unwrap_or_default());
        if watched.is_empty() {
            return Ok(None);
        }
    }
    for (copy, logs) in &watched {
        if must_be_computed_whole(slices, copy, logs)? {
            return Ok(Some(describe(slices, copy, logs)));
        }
    }
    Ok(None)
}

/// For each copy, the images in the logs that can invalidate it.
fn count_images(
    runner: &Runner<'_, '_>,
    watched: &[(&CopyPlan, Vec<&SourceLog<'_>>)],
) -> Result<Vec<u64>> {
    let count = |log: &&SourceLog<'_>| Ok(log.backlog(runner.job.conn())?);
    watched.iter().map(|(_, logs)| logs.iter().map(count).sum()).collect()
}

/// What a round of catching up would decide for the writes so far.
fn must_be_computed_whole(
    slices: &SliceRunner<'_>,
    copy: &CopyPlan,
    logs: &[&SourceLog<'_>],
) -> Result<bool> {
    slices.read_within(&SliceLimit::default(), |conn| {
        let mut images = Vec::new();
        for log in logs {
            images.extend(log.first_images(conn, u32::MAX.into())?);
        }
        let sources = &slices.plan.sources;
        let dirty = write_log::dirty(conn, sources, &copy.flow, &images, &NoVeto::default())?;
        Ok(matches!(dirty, Dirty::All))
    })
}

fn describe(slices: &SliceRunner<'_>, copy: &CopyPlan, logs: &[&SourceLog<'_>]) -> Obstacle {
    if let Some((step, why)) = copy.why_whole {
        return (step, why.to_owned());
    }
    let tables = list(logs.iter().map(|log| format!("table {}", ident(&log.source.table.name))));
    (slices.plan.last_step(copy), format!("each write to {tables} has it compute all rows again"))
}

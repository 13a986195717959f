//! Finds neighbouring changes that can be filled in one pass over their table, and fills them.
//!
//! They are cheap columns of one table that do not read each other and have the same checkpoint. If a row fails, the
//! shared pass ends. The caller then continues each change alone from that checkpoint, which attributes the failure
//! to its column.

use super::change::Ready;
use super::fill::{fill_all, is_for_readers};
use super::prepare::Prepared;
use super::seed::seed;
use super::verify::Findings;
use crate::derived::kind::column::Target;
use crate::derived::kind::column::cost::Cost;
use crate::derived::pipeline::DerivedJob;
use crate::job::error::{Result, RunError};
use crate::job::state::{ChangeRow, Counters};

/// The most columns of one pass; it keeps the statement well within the limits of `SQLite`.
const COLUMNS_MAX: usize = 16;

/// What a shared pass did for one change.
pub(crate) struct SharedPass {
    /// The position of the change in its file.
    pub position: usize,
    pub cost: Cost,
    /// Its counters before and after the pass.
    pub counters: (Counters, Counters),
    /// Whether the pass reached the last row.
    pub is_complete: bool,
    /// What was verified on the way, if that is the whole table.
    pub findings: Option<Findings>,
}

/// Fills the first of the `next` changes together with those after it, as far as they can share a pass. Does nothing,
/// and returns nothing, if it has to be filled alone.
pub(crate) fn fill_together(job: &mut DerivedJob<'_>, next: &[usize]) -> Result<Vec<SharedPass>> {
    let costs = members(job, next)?;
    if costs.len() < 2 {
        return Ok(Vec::new());
    }
    let mut group: Vec<Prepared> = Vec::new();
    for &position in &next[..costs.len()] {
        if let Ready::Values(ready) = Ready::prepare(job, position)? {
            group.push(ready);
        }
    }
    let before: Vec<Counters> = group.iter().map(|ready| ready.change.counters).collect();
    let (is_complete, findings) = match fill_group(job, &mut group) {
        Ok(findings) => (true, findings),
        // The first change meets the failure, or the request to stop, again and reports it.
        Err(RunError::Row { .. } | RunError::TakenBack { .. } | RunError::Stopped(_)) => {
            (false, Vec::new())
        }
        Err(error) => return Err(error),
    };
    let mut findings = findings.into_iter();
    let passes = group.iter().zip(costs).zip(before).map(|((ready, cost), before)| SharedPass {
        position: ready.change.position,
        cost,
        counters: (before, ready.change.counters),
        is_complete,
        findings: findings.next(),
    });
    Ok(passes.collect())
}

fn fill_group(job: &mut DerivedJob<'_>, group: &mut [Prepared]) -> Result<Vec<Findings>> {
    for ready in &mut *group {
        // Later members have added their columns since.
        ready.subject.refresh(job.conn(), job.id())?;
        seed(job, ready)?;
    }
    fill_all(job, group, None)
}

/// The costs of the first changes that can share a pass.
fn members(job: &DerivedJob<'_>, next: &[usize]) -> Result<Vec<Cost>> {
    let known = ChangeRow::of(job.conn(), job.id())?;
    let state = |position| known.iter().find(|change| change.position == position);
    let checkpoint = |position| {
        let change = state(position)?;
        Some((change.checkpoint.as_ref()?, change.checkpoint_schema))
    };
    let mut columns: Vec<&Target> = Vec::new();
    for &position in next.iter().take(COLUMNS_MAX) {
        let subject = job.resolved[position].values();
        let Some(column) = subject.and_then(|subject| subject.as_column()) else { break };
        let is_open = |change: &ChangeRow| !change.filled && change.strategy == column.strategy;
        let fits = column.may_share_a_pass()
            && state(position).is_none_or(is_open)
            && checkpoint(position) == checkpoint(next[0])
            && columns.iter().all(|other| other.is_independent_of(column));
        if !fits {
            break;
        }
        columns.push(column);
    }
    let mut costs = Vec::new();
    for column in columns.iter().filter(|_| columns.len() > 1) {
        let cost = column.cost(job.conn())?;
        if is_for_readers(job, column, cost) {
            break;
        }
        costs.push(cost);
    }
    Ok(costs)
}

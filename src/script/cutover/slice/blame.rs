//! Finds the source row for which a statement fails, by computing ever smaller slices.
//!
//! A row is named only if the failure needs it: a slice without any root row passes, and one with that row fails.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::failure::{RowFailure, describe_key};
use super::input::{SliceInput, SliceLimit};
use super::orphans::blame_orphan;
use super::range::halves;
use super::{Slice, SliceRunner};
use crate::analyse::explain::{ROWS_TRIED_MIN, diagnose_all_rows, spread_over};
use crate::cutover::analyse::flow::{Flow, Selection};
use crate::cutover::analyse::plan::CopyPlan;
use crate::cutover::tables::rows::RowBuffer;
use crate::db::violation::Violation;
use crate::db::{Range, Splitter};
use crate::job::diagnosis::{Diagnosis, Kind};
use crate::job::error::{Result, RunError};
use crate::lineage::index_types::SourceId;
use crate::lineage::{Anchor, Node, Reach};

/// The most rows of a table that each try may load whole.
const WHOLE_ROWS_MAX: u64 = 50_000;

/// Computes the slice with some root rows of a flow.
pub(crate) type Compute<'c> = &'c dyn Fn(&Flow, Selection<'_>) -> Result<Slice>;

impl RowFailure {
    /// Whether `SQLite` refuses a new column for any table that has rows.
    fn needs_any_row(&self) -> bool {
        self.message.to_ascii_lowercase().starts_with("cannot add a ")
    }

    pub(super) fn is_repeated_by(&self, slice: Result<Slice>) -> Result<bool> {
        match slice {
            Err(RunError::Statement { at, problem }) => {
                Ok(at == self.at && problem == self.message)
            }
            slice => slice.map(|_| false),
        }
    }
}

/// Computes `copies` from all rows. The error of a statement names its row, if smaller slices can find that.
pub(crate) fn compute_whole(
    slices: &SliceRunner<'_>,
    copies: &[&CopyPlan],
    limit: &SliceLimit,
) -> Result<Slice> {
    match slices.compute(SliceInput::All(copies), limit) {
        Err(RunError::Statement { at, problem }) => {
            Err(find_failing_row(slices, copies, RowFailure::without_row(at, problem), limit)?
                .into())
        }
        slice => slice,
    }
}

/// Whether `failure`, of a slice of `copy`, depends on the root rows that the slice has.
pub(crate) fn is_caused_by_a_root(
    slices: &SliceRunner<'_>,
    copy: &CopyPlan,
    failure: &RowFailure,
    limit: &SliceLimit,
) -> Result<bool> {
    let none = RowBuffer::default();
    let without = || slices.compute(SliceInput::Part(copy, Selection::Nothing, &none), limit);
    Ok(!failure.needs_any_row() && !failure.is_repeated_by(without())?)
}

/// Replaces an `error` that names one row, if rows throughout the source of a copy all fail in that way.
pub(crate) fn generalise(slices: &SliceRunner<'_>, error: RunError) -> RunError {
    let of_row = |one: &&Diagnosis| one.kind == Kind::Slice && one.cause.starts_with("table ");
    let Some(Diagnosis { at, cause, effect, .. }) = error.diagnosis().filter(of_row) else {
        return error;
    };
    let count_alike = |copy: &CopyPlan| {
        let (table, none) = (slices.plan.root_table(copy), RowBuffer::default());
        let (mut rows, mut message, mut last) = (0, String::new(), None);
        for range in slices.readers.read(|conn| Ok(spread_over(conn, table)?)).ok()? {
            let first = |conn: &mut Connection| {
                Ok(Splitter::new(table, 1, range.after.clone()).next_range(conn)?)
            };
            let Some(row) = slices.readers.read(first).ok()? else { continue };
            if last.replace(row.through.clone()).as_ref() == Some(&row.through) {
                continue;
            }
            let input = SliceInput::Part(copy, Selection::Range(0, &row), &none);
            match slices.compute(input, &SliceLimit::default()) {
                Err(RunError::Statement { at: own, problem })
                    if own == *at && cause.ends_with(&problem) =>
                {
                    (rows, message) = (rows + 1, problem);
                }
                _ => return None,
            }
        }
        // A failure that needs none of these rows belongs to the row that the error names.
        let without_rows = SliceInput::Part(copy, Selection::Nothing, &none);
        (rows >= ROWS_TRIED_MIN && slices.compute(without_rows, &SliceLimit::default()).is_ok())
            .then(|| diagnose_all_rows(at.clone(), rows, &message))
    };
    // A call of the user's functions may cost money.
    let may_try = |copy: &&CopyPlan| copy.flow.keeps_keys && !slices.file().calls_functions(copy);
    let general = slices.plan.copies.iter().filter(may_try).find_map(count_alike);
    general.map(|one| one.of_kind(Kind::Slice).with_effect(*effect)).map_or(error, RunError::from)
}

/// Looks for the first source row with which computing `copies` fails as the whole has.
pub(crate) fn find_failing_row(
    slices: &SliceRunner<'_>,
    copies: &[&CopyPlan],
    mut failure: RowFailure,
    limit: &SliceLimit,
) -> Result<RowFailure> {
    if Violation::named_in(&failure.message) == Some(Violation::ForeignKey)
        && copies.iter().any(|copy| copy.flow.is_whole() || slices.plan.may_fail_falsely(copy))
        && let Some(failure) = blame_orphan(slices, copies, &failure, limit)?
    {
        return Ok(failure);
    }
    let none = RowBuffer::default();
    for copy in copies {
        let compute = |flow: &Flow, selection: Selection<'_>| {
            let copy = CopyPlan { flow: flow.clone(), ..(*copy).clone() };
            slices.compute(SliceInput::Part(&copy, selection, &none), limit)
        };
        if name_row(slices, &copy.flow, &compute, &mut failure)? {
            break;
        }
    }
    Ok(failure)
}

/// Gives `failure` the row of a source of `flow` that causes it. Returns whether there is one.
pub(crate) fn name_row(
    slices: &SliceRunner<'_>,
    flow: &Flow,
    compute: Compute<'_>,
    failure: &mut RowFailure,
) -> Result<bool> {
    if failure.needs_any_row() {
        return Ok(false);
    }
    for flow in flows_to_try(slices, flow) {
        let fails = |selection: Selection<'_>| failure.is_repeated_by(compute(&flow, selection));
        if fails(Selection::Nothing)? {
            continue;
        }
        for root in flow.roots() {
            let table = &slices.plan.sources[flow.nodes[root].source].table;
            let is_duplicate = Violation::named_in(&failure.message) == Some(Violation::Unique);
            let fails = |range: &Range| fails(Selection::Range(root, range));
            // Any row may be the one that takes a sum over its limit.
            if let Some(row) = bisect(slices, table, &fails)?
                && (is_duplicate || fails(&row)?)
            {
                failure.key = Some(describe_key(&slices.readers, table, &row.through)?);
                failure.table = table.name.to_string();
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// `flow`; and then for each of its sources one that has this root, and all rows of the others. Leaves out those whose
/// slices would be large.
fn flows_to_try(slices: &SliceRunner<'_>, flow: &Flow) -> Vec<Flow> {
    let is_small = |source: &SourceId| slices.plan.sources[*source].rows <= WHOLE_ROWS_MAX;
    let mut shared = flow.nodes.iter().filter(|node| node.anchor == Anchor::Everywhere);
    let is_light =
        !flow.is_whole() || shared.all(|node| node.reach == Reach::Any || is_small(&node.source));
    let sources: BTreeSet<SourceId> = flow.nodes.iter().map(|node| node.source).collect();
    let rooted_in = |root: &SourceId| {
        let node = |source: &SourceId| {
            Node::new(*source, if source == root { Anchor::Root } else { Anchor::Everywhere })
        };
        Flow { nodes: sources.iter().map(node).collect(), ..flow.clone() }
    };
    let others = sources.iter().filter(|_| sources.iter().all(is_small)).map(rooted_in);
    is_light.then(|| flow.with_all_witnesses()).into_iter().chain(others).collect()
}

/// The first row of `table` up to which it `fails`.
fn bisect(
    slices: &SliceRunner<'_>,
    table: &crate::db::Table,
    fails: &dyn Fn(&Range) -> Result<bool>,
) -> Result<Option<Range>> {
    let all =
        slices.readers.read(|conn| Ok(Range::all_of(conn, table, table.count_rows(conn)?)?))?;
    all.map_or(Ok(None), |all| bisect_range(slices, table, all, fails))
}

/// The first row of `range` up to which it `fails`.
pub(super) fn bisect_range(
    slices: &SliceRunner<'_>,
    table: &crate::db::Table,
    mut range: Range,
    fails: &dyn Fn(&Range) -> Result<bool>,
) -> Result<Option<Range>> {
    if !fails(&range)? {
        return Ok(None);
    }
    // Duplicates fail only together, so from then on each try begins where the last failing one did.
    let mut start = None;
    loop {
        let (mut rows, halves) = halves(slices, table, &range)?;
        let Some((first, second)) = halves else { return Ok(rows.pop()) };
        let after = start.clone().unwrap_or_else(|| first.after.clone());
        if fails(&Range { after: after.clone(), ..first.clone() })? {
            range = first;
        } else {
            start = (start.is_some() || !fails(&second)?).then_some(after);
            range = second;
        }
    }
}

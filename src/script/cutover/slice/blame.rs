//! Finds the source row for which a statement fails, by computing ever smaller slices.
//!
//! A row is named only if the failure needs it: a slice without any root row passes, and one with that row fails.

use std::collections::BTreeSet;

use super::{Slice, SliceInput, SliceLimit, SliceRunner};
use crate::db::Range;
use crate::job::error::{Result, RunError};
use crate::script::cutover::analyse::flow::{Flow, Selection};
use crate::script::cutover::analyse::lineage::{Anchor, Node, Part, Reach};
use crate::script::cutover::analyse::plan::CopyPlan;
use crate::script::cutover::copy::RowFailure;
use crate::script::cutover::index_types::SourceId;
use crate::script::cutover::tables::rows::RowBuffer;

/// The most rows of a table that each try may load whole.
const WHOLE_ROWS_MAX: u64 = 50_000;

/// Computes the slice with some root rows of a flow.
pub(crate) type Compute<'c> = &'c dyn Fn(&Flow, Selection<'_>) -> Result<Slice>;

impl RowFailure {
    /// Whether `SQLite` refuses a new column for any table that has rows.
    fn needs_any_row(&self) -> bool {
        self.message.to_ascii_lowercase().starts_with("cannot add a ")
    }

    fn is_repeated_by(&self, slice: Result<Slice>) -> Result<bool> {
        match slice {
            Err(RunError::Statement { at, problem }) => {
                Ok(at == self.at && problem == self.message)
            }
            slice => slice.map(|_| false),
        }
    }
}

impl SliceRunner<'_> {
    /// Whether `failure`, of a slice of `copy`, depends on the root rows that the slice has.
    pub fn is_caused_by_a_root(
        &self,
        copy: &CopyPlan,
        failure: &RowFailure,
        limit: &SliceLimit,
    ) -> Result<bool> {
        let none = RowBuffer::default();
        let without =
            || self.compute(SliceInput::Part(copy, Selection::Nothing, &none), false, limit);
        Ok(!failure.needs_any_row() && !failure.is_repeated_by(without())?)
    }

    /// Looks for the first source row with which computing `copies` fails as the whole has.
    pub fn blame(
        &self,
        copies: &[&CopyPlan],
        mut failure: RowFailure,
        limit: &SliceLimit,
    ) -> Result<RowFailure> {
        if failure.message.starts_with("FOREIGN KEY")
            && copies.iter().any(|copy| copy.flow.is_whole() || self.may_fail_falsely(copy))
            && let Some(failure) = self.blame_orphan(copies, &failure, limit)?
        {
            return Ok(failure);
        }
        let none = RowBuffer::default();
        for copy in copies {
            let compute = |flow: &Flow, selection: Selection<'_>| {
                let copy = CopyPlan { flow: flow.clone(), ..(*copy).clone() };
                self.compute(SliceInput::Part(&copy, selection, &none), false, limit)
            };
            if self.name_row(&copy.flow, &compute, &mut failure)? {
                break;
            }
        }
        Ok(failure)
    }

    /// Gives `failure` the row of a source of `flow` that causes it. Returns whether there is one.
    pub fn name_row(
        &self,
        flow: &Flow,
        compute: Compute<'_>,
        failure: &mut RowFailure,
    ) -> Result<bool> {
        if failure.needs_any_row() {
            return Ok(false);
        }
        for flow in self.flows_to_try(flow) {
            let fails =
                |selection: Selection<'_>| failure.is_repeated_by(compute(&flow, selection));
            if fails(Selection::Nothing)? {
                continue;
            }
            for root in flow.roots() {
                let table = &self.plan.sources[flow.nodes[root].source].table;
                let is_duplicate = failure.message.starts_with("UNIQUE");
                let fails = |range: &Range| fails(Selection::Range(root, range));
                // Any row may be the one that takes a sum over its limit.
                if let Some(row) = self.bisect(table, &fails)?
                    && (is_duplicate || fails(&row)?)
                {
                    failure.key = Some(self.shown(table, &row.through)?);
                    failure.table.clone_from(&table.name);
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// `flow`; and then for each of its sources one that has this root, and all rows of the others. Leaves out those whose
    /// slices would be large.
    fn flows_to_try(&self, flow: &Flow) -> Vec<Flow> {
        let is_small = |source: &SourceId| self.plan.sources[*source].rows <= WHOLE_ROWS_MAX;
        let mut shared = flow.nodes.iter().filter(|node| node.anchor == Anchor::Everywhere);
        let is_light = !flow.is_whole()
            || shared.all(|node| node.reach == Reach::Any || is_small(&node.source));
        let sources: BTreeSet<SourceId> = flow.nodes.iter().map(|node| node.source).collect();
        let rooted_in = |root: &SourceId| {
            let node = |source: &SourceId| Node {
                anchor: if source == root { Anchor::Root } else { Anchor::Everywhere },
                ..Part::of_source(*source, Vec::new()).nodes.remove(0)
            };
            Flow { nodes: sources.iter().map(node).collect(), ..flow.clone() }
        };
        let others = sources.iter().filter(|_| sources.iter().all(is_small)).map(rooted_in);
        is_light.then(|| flow.with_all_witnesses()).into_iter().chain(others).collect()
    }

    /// The first row of `table` up to which it `fails`.
    fn bisect(
        &self,
        table: &crate::db::Table,
        fails: &dyn Fn(&Range) -> Result<bool>,
    ) -> Result<Option<Range>> {
        let all =
            self.readers.read(|conn| Ok(Range::all_of(conn, table, table.count_rows(conn)?)?))?;
        let Some(mut range) = all else { return Ok(None) };
        if !fails(&range)? {
            return Ok(None);
        }
        // Duplicates fail only together, so from then on each try begins where the last failing one did.
        let mut start = None;
        loop {
            let (mut rows, halves) = self.halves(table, &range)?;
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
}

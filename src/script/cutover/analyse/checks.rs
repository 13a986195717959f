//! Finds the operations that can fail for rows of which no copy would show it: the file later deletes or changes those
//! rows, drops their table or its index, or reads only some of them. [`crate::cutover::catch_up::checking`] runs them.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::flow::Flow;
use super::plan::{CopyPlan, Plan};
use crate::analyse::fallible::index_may_fail;
use crate::analyse::rehearse::Step;
use crate::db::{DbError, Sql};
use crate::lineage::index_types::SourceId;
use crate::lineage::{Anchor, Cause, Facts, Node, Part, Probe, Reach, Risk, Role, Use};

/// An operation that runs only to see whether it fails.
#[derive(Debug)]
pub(crate) struct Check {
    pub operation: usize,
    pub uses: BTreeSet<Use>,
    pub sources: BTreeSet<SourceId>,
    /// One for each part of its rows. Its partition key is the key of the root.
    pub flows: Vec<Flow>,
    /// The flows decide only while none of these has a row.
    pub probes: Vec<Probe>,
    parts: Vec<Part>,
    /// Whether `--skip-errors` leaves it out. An `INSERT` always runs: it may be there to fail.
    is_skippable: bool,
}

/// Whether the slices of `outer` have every row of `inner` as a root, with all that it reaches.
fn extends(outer: &Part, inner: &Part) -> bool {
    outer.nodes.starts_with(&inner.nodes)
        && outer.filter.iter().all(|condition| inner.filter.contains(condition))
        && (outer.alike.is_empty() || outer.alike == inner.alike)
        && (outer.first_of.is_empty() || outer.first_of == inner.first_of)
}

/// Whether every slice of `flow` has all rows of `node`.
fn always_loads(flow: &Flow, node: &Node) -> bool {
    let is_shared = |own: &Node| {
        let has_all = own.reach == Reach::Rows && own.filter.is_empty();
        own.anchor == Anchor::Everywhere && (has_all || own == node)
    };
    flow.nodes.iter().any(|own| own.source == node.source && (flow.is_whole() || is_shared(own)))
}

impl Plan {
    /// The checks that this run makes.
    pub fn checks(&self) -> impl Iterator<Item = &Check> {
        self.all_checks.iter().filter(|check| !(self.skips_errors && check.is_skippable))
    }

    pub(crate) fn add_checks(
        &mut self,
        live: &Connection,
        facts: &mut Facts,
        steps: &[Step],
        risks: Vec<Risk>,
        all_probes: &[Probe],
    ) -> Result<(), DbError> {
        // A check also runs the earlier operations that it needs.
        for mut risk in risks.into_iter().rev() {
            let operation = &self.operations[risk.operation];
            // A second run would pay for the same calls again.
            let is_paid =
                risk.cause == Cause::PassingDuplicate && steps[operation.step].calls_functions;
            if !self.computed.contains(&risk.object) || is_paid || self.is_seen(&risk) {
                continue;
            }
            let inserts = matches!(&operation.role, Role::Rows(rows) if !rows.inserted.is_empty() || rows.opaque.is_some());
            let is_needed = self.is_needed(risk.operation);
            let is_skippable = !inserts || is_needed && risk.cause != Cause::Duplicate;
            risk.uses.insert(Use::Operation(risk.operation));
            let mut flows = Vec::new();
            let (mut probes, mut numbers) = (Vec::new(), BTreeSet::new());
            let probed =
                risk.parts.iter().flat_map(|part| &part.nodes).filter_map(|node| node.probe);
            for number in probed.collect::<BTreeSet<_>>() {
                if self.can_follow(live, facts, steps, &all_probes[number])? {
                    numbers.insert(number);
                    probes.push(all_probes[number].clone());
                }
            }
            let own = risk.parts.iter().map(|part| part.without_probed_nodes(&numbers));
            let parts = own.chain(probes.iter().flat_map(|probe| probe.parts.iter().cloned()));
            for part in parts.filter(|part| !part.nodes.is_empty()) {
                let mut flow = Flow::of_check(live, facts, &self.sources, &part)?;
                // Only the slices of copies may give out ids.
                if risk.uses.iter().any(|used| matches!(used, Use::Numbering(_))) {
                    flow.partition_key.clear();
                }
                flows.push(flow);
            }
            let Risk { operation, uses, sources, parts, .. } = risk;
            self.all_checks.push(Check {
                operation,
                uses,
                sources,
                flows,
                probes,
                parts,
                is_skippable,
            });
        }
        self.all_checks.reverse();
        Ok(())
    }

    /// Whether slices can show that `probe` gets no row, and it is not known to have one now.
    fn can_follow(
        &self,
        live: &Connection,
        facts: &mut Facts,
        steps: &[Step],
        probe: &Probe,
    ) -> Result<bool, DbError> {
        for part in &probe.parts {
            if Flow::of_check(live, facts, &self.sources, part)?.is_whole() {
                return Ok(false);
            }
        }
        // The query may need a view of the file, or an extension that `live` lacks. The run then finds out.
        let search = |sql: &str| match live.has("look for rows", sql, []) {
            Err(error) if error.is_statement_error() => Ok(false),
            found => found,
        };
        let sql = format!("SELECT 1 FROM ({})", probe.sql);
        Ok(!(steps[self.operations[probe.operation].step].calls_functions
            || probe.is_on_sources && facts.finds_row(sql, search)?))
    }

    /// Whether a copy, or a check of a later operation, fails if `risk` comes true.
    fn is_seen(&self, risk: &Risk) -> bool {
        let (operation, later) =
            (&self.operations[risk.operation], &self.operations[risk.operation + 1..]);
        let own = self.copies.iter().find(|copy| copy.object == risk.object);
        let is_index = matches!(operation.role, Role::CreateIndex { .. });
        let lasts = match (risk.cause, &operation.role) {
            (Cause::Row, Role::CreateIndex { name, .. }) => {
                let changes = |role: &Role| match role {
                    Role::Rows(rows) => rows.writes.contains(&risk.object),
                    Role::DropIndex { name: other, .. } => other == name,
                    _ => false,
                };
                return !index_may_fail(&operation.sql)
                    || own.is_some() && !later.iter().any(|one| changes(&one.role));
            }
            (Cause::Duplicate, _) => !risk.is_hidden,
            _ => false,
        };
        // The unique indexes of a copy are searched for duplicates.
        if lasts && own.is_some() {
            return true;
        }
        // A slice builds an index only for the statements that follow it.
        let runs = |uses: &BTreeSet<Use>| {
            let is_later = |used: &Use| {
                let Use::Operation(at) = *used else { return false };
                at > risk.operation && matches!(self.operations[at].role, Role::Rows(_))
            };
            uses.contains(&Use::Operation(risk.operation))
                && (!is_index || uses.iter().any(is_later))
        };
        let copies: Vec<&CopyPlan> =
            self.copies.iter().filter(|copy| runs(&self.objects[copy.object].uses)).collect();
        let checks: Vec<&Check> =
            self.all_checks.iter().filter(|check| runs(&check.uses)).collect();
        let has_part = |part: &Part| {
            let in_copy = |copy: &&CopyPlan| {
                self.objects[copy.object].parts.iter().any(|outer| extends(outer, part))
                    || part.nodes.iter().all(|node| always_loads(&copy.flow, node))
            };
            copies.iter().any(in_copy)
                || checks.iter().flat_map(|check| &check.parts).any(|outer| extends(outer, part))
        };
        let is_in_own_copy = |copy: &CopyPlan| {
            let is_loaded =
                |node: &Node| copy.flow.nodes.iter().any(|own| own.source == node.source);
            risk.cause == Cause::Row
                && risk.parts.iter().flat_map(|part| &part.nodes).all(is_loaded)
        };
        own.is_some_and(is_in_own_copy)
            || (!copies.is_empty() || !checks.is_empty()) && risk.parts.iter().all(has_part)
    }
}

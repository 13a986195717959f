//! Decides which tables are copied, and which statements run in the switch as they are written.
//!
//! A table is *computed* if a statement that is too costly for the switch writes it, or one that uses a computed table.
//! In the switch a computed table is empty until it gets the rows of its copy.

use std::collections::BTreeSet;

use super::plan::{Obstacle, Plan, PlanInput};
use crate::analyse::fallible::index_may_fail;
use crate::cutover::special::autoincrement;
use crate::cutover::special::dangling::Reference;
use crate::db::{COLUMNS_MAX, KeyKind};
use crate::lineage::index_types::{ObjectId, StepId};
use crate::lineage::{self, Kind, Operation, Role, RowAccess, Use};

impl Plan {
    pub(crate) fn is_small(&self, object: ObjectId) -> bool {
        let object = &self.objects[object];
        let own = object.source.into_iter();
        let read = object
            .parts
            .iter()
            .flat_map(|part| &part.nodes)
            .filter(|node| node.anchor == lineage::Anchor::Root);
        own.chain(read.map(|node| node.source))
            .all(|source| self.sources[source].rows <= self.small)
    }

    /// Whether an operation only writes tables of `SQLite`'s own, which the switch does whatever it reads.
    pub(crate) fn is_internal(&self, rows: &RowAccess) -> bool {
        rows.writes.iter().all(|at| matches!(self.objects[*at].kind, Kind::Internal))
    }

    pub(crate) fn is_computed(&self, operation: &Operation) -> bool {
        matches!(&operation.role, Role::Rows(rows) if !self.computed.is_disjoint(&rows.writes))
    }

    /// Whether copies stand in for step number `step`, so that the switch does not run it.
    pub(crate) fn computes_step(&self, step: StepId) -> bool {
        self.operations.iter().any(|one| one.step == step && self.is_computed(one))
    }

    /// A table that slices would have to read, and whose columns and hidden rowid do not fit into the result of one query.
    pub(crate) fn too_wide(&self) -> Option<&str> {
        let nodes = self.copies.iter().flat_map(|copy| &copy.flow.nodes);
        let read = nodes.map(|node| &self.sources[node.source].table);
        let mut tables = read.chain(self.copies.iter().map(|copy| &copy.shape.table));
        let wide = tables
            .find(|table| table.key_kind == KeyKind::Rowid && table.columns.len() >= COLUMNS_MAX);
        wide.map(|table| table.name.as_str())
    }

    /// Whether an operation of the switch must wait until the tables have the rows of their copies.
    pub(crate) fn is_late(&self, operation: &Operation) -> bool {
        matches!(&operation.role, Role::Rows(rows) if self.is_internal(rows) && !self.computed.is_disjoint(&rows.reads))
    }

    /// Marks further objects as computed. Returns whether it has found any.
    pub(crate) fn mark_computed(
        &mut self,
        &PlanInput { steps, waits, is_reversible, .. }: &PlanInput<'_>,
    ) -> bool {
        let needed: BTreeSet<&Use> =
            self.computed.iter().flat_map(|at| &self.objects[*at].uses).collect();
        let mut found: Vec<ObjectId> = Vec::new();
        for (at, operation) in self.operations.iter().enumerate() {
            match &operation.role {
                _ if self.narrows(operation.step) || self.deletes_duplicates_of(at) => {}
                _ if self.indexed.steps.contains(&operation.step) => {}
                Role::Rows(rows) if !self.is_internal(rows) => {
                    // Slices repeat what the switch does to small tables, so that must give the same values.
                    let differs =
                        (self.volatile.contains(&at) || rows.ids_vary || rows.seeding.is_some())
                            && needed.contains(&Use::Operation(at));
                    let is_costly = rows.size > self.small
                        || steps[operation.step].calls_functions
                        || is_reversible && rows.writes.iter().any(|at| !self.is_small(*at))
                        || self.small == 0 && rows.obstacle.is_none();
                    if is_costly
                        || differs
                        || rows.reads.union(&rows.writes).any(|at| self.computed.contains(at))
                    {
                        found.extend(&rows.writes);
                    }
                }
                Role::Define { object, visits_rows: true }
                | Role::CreateIndex { object, is_on_source: false, .. } => {
                    found.extend((!self.is_small(*object)).then_some(*object));
                }
                // An index that is built beforehand would make the application's writes fail.
                Role::CreateIndex { object, .. } if waits && index_may_fail(&operation.sql) => {
                    found.extend((!self.is_small(*object)).then_some(*object));
                }
                // An index that is built beforehand would be checked against rows that the switch then changes.
                Role::CreateIndex { object, is_unique: true, .. } if !self.is_small(*object) => {
                    let writes = |other: &Operation| matches!(&other.role, Role::Rows(rows) if rows.writes.contains(object));
                    found.extend(self.operations[..at].iter().any(writes).then_some(*object));
                }
                _ => {}
            }
        }
        let before = self.computed.len();
        self.computed.extend(
            found.into_iter().filter(|at| !matches!(self.objects[*at].kind, Kind::Internal)),
        );
        self.computed.len() > before
    }

    pub(crate) fn find_obstacle(&self) -> Option<Obstacle> {
        let needed: BTreeSet<&Use> =
            self.copies.iter().flat_map(|copy| &self.objects[copy.object].uses).collect();
        self.operations.iter().enumerate().find_map(|(at, operation)| {
            let Role::Rows(rows) = &operation.role else { return None };
            let changes = |later: &Operation| match &later.role {
                Role::Rows(other) => !other.writes.is_disjoint(&rows.reads) || !other.writes.is_disjoint(&rows.writes),
                Role::Define { object, .. } | Role::DropTable { object } => rows.reads.contains(object),
                _ => false,
            };
            let why = if let Some(why) = autoincrement::obstacle(self, at, rows) {
                Some(why.to_owned())
            } else if self.is_late(operation) {
                let is_overtaken = self.operations[at + 1..].iter().any(|later| !self.is_late(later) && changes(later));
                is_overtaken.then(|| "it reads a table that later statements change, and writes one of SQLite's own".to_owned())
            } else {
                rows.obstacle.clone().filter(|_| self.is_computed(operation) || needed.contains(&Use::Operation(at)))
            };
            Some((operation.step, why?))
        })
    }

    /// Whether the switch alone does the file's work.
    pub(crate) fn is_trivial(&self) -> bool {
        let drops_much = |operation: &Operation| match operation.role {
            Role::DropTable { object } | Role::DropIndex { object, .. } => {
                !self.is_small(object)
                    || matches!(self.objects[object].kind, Kind::Foreign)
                        && self.objects[object].former_name.is_some()
            }
            _ => false,
        };
        self.computed.is_empty()
            && self.shortened_steps().is_empty()
            && self.prebuilt.is_empty()
            && self.references.iter().all(Reference::is_cheap)
            && !self.operations.iter().any(drops_much)
    }

    /// Whether a copy needs operation number `at`.
    pub(crate) fn is_needed(&self, at: usize) -> bool {
        self.copies.iter().any(|copy| self.objects[copy.object].uses.contains(&Use::Operation(at)))
    }
}

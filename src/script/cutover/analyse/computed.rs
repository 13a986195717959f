//! Decides which tables are copied, and which statements run in the switch as they are written.
//!
//! A table is *computed* if a statement that is too costly for the switch writes it, or one that uses a computed table.
//! In the switch a computed table is empty until it gets the rows of its copy.

use std::collections::BTreeSet;

use super::lineage::{self, Kind, Operation, Role, RowAccess, Use};
use super::plan::{Obstacle, Plan, PlanInput};
use crate::db::{COLUMNS_MAX, KeyKind};
use crate::migration::script::tokens::Tokens;
use crate::script::cutover::index_types::{ObjectId, StepId};
use crate::script::cutover::switch::dangling::Reference;
use crate::script::cutover::tables::storage::may_fail;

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

    /// Whether a statement writes the `AUTOINCREMENT` counters itself.
    pub(crate) fn sets_counter(&self, rows: &RowAccess) -> bool {
        rows.writes.iter().any(|at| self.holds_counters(*at))
    }

    pub(crate) fn holds_counters(&self, object: ObjectId) -> bool {
        self.objects[object].name.eq_ignore_ascii_case("sqlite_sequence")
    }

    /// Whether an operation sets a counter by a query, whose rows a slice may lack.
    fn computes_counter(&self, operation: &Operation) -> bool {
        matches!(&operation.role, Role::Rows(rows) if self.sets_counter(rows)
            && (!rows.reads.is_subset(&rows.writes) || lineage::mentions(&operation.sql, &["select"])))
    }

    /// Whether operation number `at` reads the counters between two inserts into the same copy. The switch knows only the
    /// highest id of both, and counts that at the first one.
    fn reads_counter_early(&self, at: usize, rows: &RowAccess) -> bool {
        let counted = |operations: &[Operation]| -> BTreeSet<ObjectId> {
            let computed = operations.iter().filter(|one| self.is_computed(one));
            let counters = computed.flat_map(|one| match &one.role {
                Role::Rows(rows) => &rows.counters[..],
                _ => &[],
            });
            counters.map(|counter| counter.object).collect()
        };
        let only_overwrites = || {
            self.is_internal(rows)
                && Tokens::new(&self.operations[at].sql).is_ok_and(|tokens| {
                    let is_read = |at: usize| {
                        tokens.name(at).eq_ignore_ascii_case("seq")
                            && !tokens.is(at.wrapping_sub(1), "set")
                    };
                    !tokens.all().any(|at| tokens.is(at, "select") || is_read(at))
                })
        };
        rows.reads.union(&rows.writes).any(|object| self.holds_counters(*object))
            && !only_overwrites()
            && !counted(&self.operations[..at]).is_disjoint(&counted(&self.operations[at + 1..]))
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
                Role::Rows(rows) if !self.is_internal(rows) => {
                    // Slices repeat what the switch does to small tables, so that must give the same values.
                    let differs = (self.volatile.contains(&at) || rows.ids_vary)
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
                Role::CreateIndex { object, .. } if waits && may_fail(&operation.sql) => {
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
            let takes_ids = |later: usize| {
                let one = &self.operations[later];
                matches!(&one.role, Role::Rows(other) if other.counters.iter().any(|counter| counter.assigns))
                    && (self.is_late(operation) || self.is_computed(one) || needed.contains(&Use::Operation(later)))
            };
            let why = if self.computes_counter(operation) && (at + 1..self.operations.len()).any(takes_ids) {
                Some("it computes a counter from which a later statement takes ids".to_owned())
            } else if self.reads_counter_early(at, rows) {
                Some("it reads a counter between two statements that raise it".to_owned())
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
            && self.prebuilt.is_empty()
            && self.references.iter().all(Reference::is_cheap)
            && !self.operations.iter().any(drops_much)
    }

    /// Whether a copy needs operation number `at`.
    pub(crate) fn is_needed(&self, at: usize) -> bool {
        self.copies.iter().any(|copy| self.objects[copy.object].uses.contains(&Use::Operation(at)))
    }
}

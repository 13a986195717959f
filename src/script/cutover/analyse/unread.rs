//! The columns of a source on which no other value depends. At most they are copied, with their row.
//!
//! A write that changes only such columns affects no other row, so no group is computed again for it. And if a table refers
//! to itself by a column that only the foreign key reads, a slice needs the parents of its rows, but not their ancestors.
//!
//! A *carrier* is the source's own table, or a new one that `INSERT .. SELECT` fills from a carrier, row by row, and
//! with that column under the same name and type. A column is unread only if all of this is known:
//! - every statement that uses a carrier is traced;
//! - none of them names or reads the column, except to fill a carrier or to drop it; no trigger or view that they use names it;
//! - no constraint or generated column of a carrier has it, and no link or partition key;
//! - no index has it that is unique, or by which a statement may go.

use std::collections::BTreeSet;

use super::flow::Flow;
use super::plan::{CopyPlan, Plan};
use crate::analyse::rehearse::Step;
use crate::cutover::special::assigned_ids;
use crate::lineage::index_types::{ObjectId, SourceId};
use crate::lineage::{Anchor, Kind, Reach, Role, RowAccess, Source, Use};
use crate::migration::script::{Ddl, ParsedSql};
use crate::text::clauses::Body;
use crate::text::index::CreateIndex;
use crate::text::select::{Output, Select};
use crate::text::table::{ConstraintKind, CreateTable};

/// The numbers of some columns of a source.
type Columns = BTreeSet<usize>;

/// An unread column that catching up copies straight from the source.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CopiedCell {
    /// Its number in the source, and its place in a row of the copy.
    pub column: usize,
    pub place: usize,
}

/// What the file does with the columns of one source.
struct Usage<'p> {
    plan: &'p Plan,
    number: SourceId,
    source: &'p Source,
    carriers: BTreeSet<ObjectId>,
    read: Columns,
    /// The columns of foreign keys.
    references: Columns,
    indexes: Vec<&'p ParsedSql>,
}

impl Plan {
    /// Finds the unread columns of the sources of large results that link rows, and tells the flows.
    pub(super) fn mark_unread(&mut self, steps: &[Step]) {
        for number in self.sources.keys() {
            let gains = |flow: &Flow| {
                !flow.is_whole()
                    && flow.nodes.iter().any(|node| node.source == number)
                    && flow.nodes.iter().any(|node| self.sources[node.source].is_large())
                    && flow.nodes[1..].iter().any(|node| node.reach != Reach::Existence)
            };
            let usage = self.flows().any(gains).then(|| Usage::of(self, number, steps)).flatten();
            let Some(Usage { carriers, read, references, .. }) = usage else { continue };
            let source = &self.sources[number];
            let (references, mut unread): (Columns, Columns) = (0..source.table.columns.len())
                .filter(|at| !read.contains(at))
                .partition(|at| references.contains(at));
            // A BLOB handle fires no trigger. Any later write of that row must still have it computed again.
            let is_blob = |at: &usize| {
                source.table.columns[*at].type_name.to_ascii_uppercase().contains("BLOB")
            };
            if source.table.has_blobs() && read.iter().any(is_blob) {
                unread.clear();
            }
            for at in self.copies.keys() {
                if !carriers.contains(&self.copies[at].object) || unread.is_empty() {
                    continue;
                }
                match copied_cells(self, &self.copies[at], number, &unread) {
                    Some(cells) => self.copies[at].copied_cells = cells,
                    None => _ = self.copies[at].flow.carried.insert(number),
                }
            }
            let checked = self.all_checks.iter_mut().flat_map(|check| &mut check.flows);
            for flow in self.copies.iter_mut().map(|copy| &mut copy.flow).chain(checked) {
                cut_ancestors(flow, number, &self.sources[number], &references);
            }
            self.unread.extend((!unread.is_empty()).then_some((number, unread)));
        }
    }
}

/// The `unread` columns that `copy` has; `None` if only a slice can bring them there.
fn copied_cells(
    plan: &Plan,
    copy: &CopyPlan,
    number: SourceId,
    unread: &Columns,
) -> Option<Vec<CopiedCell>> {
    let (flow, source) = (&copy.flow, &plan.sources[number]);
    if !flow.keeps_keys
        || flow.nodes.len() == 1
        || flow.nodes[0].source != number
        || copy.kept.is_some()
    {
        return None;
    }
    let mut cells = Vec::new();
    for &column in unread {
        let Some(at) = copy.shape.position(&source.columns[column].name) else { continue };
        let lineage = plan.objects[copy.object].parts[0].values[at].rooted()?;
        let place = copy.columns.iter().position(|stored| *stored == at)?;
        cells.push(
            (lineage.sql == source.column_sql(column)).then_some(CopiedCell { column, place })?,
        );
    }
    Some(cells)
}

/// Lets the slices of `flow` do without the ancestors in a source, if each of their foreign keys has a column among the
/// unread `references` that may be NULL.
fn cut_ancestors(flow: &mut Flow, number: SourceId, source: &Source, references: &Columns) {
    let links =
        flow.nodes.iter().filter(|node| node.source == number && node.reach == Reach::Ancestors);
    let columns: Option<Columns> = links
        .map(|node| {
            let Anchor::Node(anchor) = node.anchor else { return None };
            references.iter().copied().find(|at| {
                flow.nodes[anchor].source == number
                    && !source.columns[*at].is_not_null
                    && node.keys.iter().any(|key| key.from == source.column_sql(*at))
            })
        })
        .collect();
    let columns = columns.filter(|all| !all.is_empty() && source.is_large());
    flow.cut_references.extend(columns.map(|all| (number, all)));
}

impl<'p> Usage<'p> {
    /// `None` if any column may be read.
    fn of(plan: &'p Plan, number: SourceId, steps: &[Step]) -> Option<Self> {
        let source = &plan.sources[number];
        let own = plan.objects.position(|one| one.source == Some(number))?;
        matches!(plan.objects[own].kind, Kind::Table).then_some(())?;
        let (read, references, indexes) = Default::default();
        let mut usage =
            Self { plan, number, source, carriers: [own].into(), read, references, indexes };
        usage.read_statements()?;
        usage.read_schema(steps)?;
        plan.flows().for_each(|flow| usage.read_links(flow));
        usage.read_indexes();
        Some(usage)
    }

    fn column(&self, name: &str) -> Option<usize> {
        self.source.table.columns.iter().position(|one| one.name == name)
    }

    /// The columns that `sql` names.
    fn named_in(&self, sql: &ParsedSql) -> Option<Columns> {
        (!sql.is_malformed()).then(|| sql.names().filter_map(|name| self.column(&name)).collect())
    }

    /// Goes through the statements that write rows, and finds the carriers.
    fn read_statements(&mut self) -> Option<()> {
        let (plan, mut has_new_trigger) = (self.plan, false);
        for operation in &plan.operations {
            has_new_trigger |= matches!(operation.role, Role::Create(Use::Trigger(_)));
            let Role::Rows(rows) = &operation.role else { continue };
            if rows.reads.is_disjoint(&self.carriers) && rows.writes.is_disjoint(&self.carriers) {
                continue;
            }
            rows.opaque.is_none().then_some(())?;
            let mut read = self.named_in(&operation.sql)?;
            let of_carriers = rows.columns.iter().filter(|(at, _)| self.carriers.contains(at));
            read.extend(of_carriers.filter_map(|(_, name)| self.column(name)));
            if let Some((target, carried)) =
                self.carried_by(&operation.sql, rows).filter(|_| !has_new_trigger)
            {
                read.retain(|at| !carried.contains(at));
                self.carriers.insert(target);
            }
            self.read.extend(read);
        }
        Some(())
    }

    /// If `sql` fills a new carrier: that table, and the columns that it only copies there.
    fn carried_by(&self, sql: &ParsedSql, rows: &RowAccess) -> Option<(ObjectId, Columns)> {
        let Body::Insert { select, upsert, create: None, .. } = &sql.clauses().body else {
            return None;
        };
        let (query, at) = (Select::parse(select)?, *rows.writes.first()?);
        let target = &self.plan.objects[at];
        let ([part], Some(shape)) = (&target.parts[..], &target.shape) else { return None };
        let is_plain = query.filtered_source().is_some()
            && upsert.is_empty()
            && !sql.has_any("with returning")
            && !sql.has_subquery()
            && rows.writes.len() == 1
            && matches!(target.kind, Kind::Table)
            && target.source.is_none()
            && !target.uses.iter().any(|used| matches!(used, Use::View(_)))
            && part.root() == Some(self.number)
            && shape.table.strict == self.source.table.strict;
        is_plain.then_some(())?;

        let (outputs, select) = (query.outputs(), ParsedSql::new(select));
        let stars = outputs.iter().filter_map(Output::star).count();
        let is_carried = |column: &usize| {
            let own = &self.source.table.columns[*column];
            let is_own = |name: &str| name == own.name;
            let mentions = select.names().filter(|name| is_own(name));
            let bare = outputs.iter().filter(|one| !one.has_alias && is_own(&one.name)).count();
            let Some(place) = shape.table.columns.iter().position(|one| is_own(&one.name)) else {
                return false;
            };
            let new = &shape.table.columns[place];
            mentions.count() == bare
                && bare + stars == 1
                && part.values[place]
                    .rooted()
                    .is_some_and(|one| one.sql == self.source.column_sql(*column))
                && shape.columns[place].affinity == self.source.columns[*column].affinity
                && (!shape.table.strict || new.type_name.eq_ignore_ascii_case(&own.type_name))
                && (own.not_null || !new.not_null)
        };
        Some((at, (0..self.source.table.columns.len()).filter(is_carried).collect()))
    }

    /// Goes through the definitions before the file, and the statements that change them.
    fn read_schema(&mut self, steps: &[Step]) -> Option<()> {
        let plan = self.plan;
        let of_checks = plan.all_checks.iter().flat_map(|check| &check.uses);
        let uses: BTreeSet<&Use> =
            plan.objects.iter().flat_map(|one| &one.uses).chain(of_checks).collect();
        for one in &plan.definitions {
            let (name, is_own) =
                (one.name.to_ascii_lowercase(), one.table == self.source.table.name);
            match one.kind.as_str() {
                "table" if is_own => self.read_table(&one.sql)?,
                "index" if is_own => self.indexes.push(&one.sql),
                "view" | "trigger"
                    if uses.contains(&Use::View(name.clone()))
                        || uses.contains(&Use::Trigger(name.clone())) =>
                {
                    self.read.extend(self.named_in(&one.sql)?);
                }
                _ => {}
            }
        }
        for operation in &plan.operations {
            match &operation.role {
                Role::Define { object, .. } if self.carriers.contains(object) => {
                    match steps[operation.step].ddl() {
                        Some(Ddl::DropColumn { .. } | Ddl::RenameTable { .. }) => {}
                        _ => self.read_table(&operation.sql)?,
                    }
                }
                Role::CreateIndex { object, .. } if self.carriers.contains(object) => {
                    self.indexes.push(&operation.sql);
                }
                Role::Create(used) if uses.contains(used) => {
                    self.read.extend(self.named_in(&operation.sql)?);
                }
                _ => {}
            }
        }
        Some(())
    }

    /// Notes the columns that the constraints and generated columns of a `CREATE TABLE` use, or all that another statement names.
    fn read_table(&mut self, sql: &ParsedSql) -> Option<()> {
        let Some(table) = CreateTable::parse(sql) else {
            self.read.extend(self.named_in(sql)?);
            return Some(());
        };
        for constraint in table.constraints.iter().filter(|one| one.kind != ConstraintKind::Collate)
        {
            let mut named = self.named_in(&ParsedSql::new(constraint.argument))?;
            named.extend(constraint.column.and_then(|at| self.column(&table.columns[at])));
            match constraint.kind {
                ConstraintKind::ForeignKey => self.references.extend(named),
                _ => self.read.extend(named),
            }
        }
        Some(())
    }

    fn read_links(&mut self, flow: &Flow) {
        let mut expressions: Vec<&String> = Vec::new();
        for node in &flow.nodes {
            if node.source == self.number {
                expressions.extend(node.keys.iter().map(|key| &key.to).chain(&node.filter));
            }
            if matches!(node.anchor, Anchor::Node(at) if flow.nodes[at].source == self.number)
                && (node.reach != Reach::Ancestors || node.source != self.number)
            {
                expressions.extend(node.keys.iter().map(|key| &key.from));
            }
        }
        let source = self.source;
        self.read.extend((0..source.table.columns.len()).filter(|at| {
            let column = source.column_sql(*at);
            expressions.iter().any(|sql| sql.contains(&column))
        }));
    }

    /// An index decides the order of `group_concat` and of ties, if a statement reads any of its columns.
    fn read_indexes(&mut self) {
        // A statement that assigns ids may scan any index, and they then follow its order.
        let (mut used, may_scan_any) =
            (Columns::new(), assigned_ids::depend_on_query_plan(self.plan));
        for sql in &self.indexes {
            let index = CreateIndex::parse(sql);
            let body = ParsedSql::new(index.as_ref().map_or(sql.as_str(), |index| index.body));
            let named =
                self.named_in(&body).unwrap_or_else(|| (0..self.source.columns.len()).collect());
            let is_plain = index.is_some_and(|index| !index.is_unique && index.condition.is_none());
            if may_scan_any || !is_plain || !named.is_disjoint(&self.read) {
                used.extend(named);
            }
        }
        self.read.extend(used);
    }
}

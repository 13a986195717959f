//! Traces a `SELECT` as a table of its own.

use sqlite3_parser::ast::{
    As, CommonTableExpr, CompoundOperator, Distinctness, Expr, Literal, OneSelect, QualifiedName,
    ResultColumn, Select, Stmt, With,
};

use super::alike::merged_values;
use super::columns::{column_name, renamed, unite};
use super::combining::{extreme, partition, terms};
use super::join::Join;
use super::part::{Anchor, Opaque, Part, group};
use super::scope::{Scope, unquoted};
use super::sorting::SortKey;
use super::value::{Lineage, Value};
use super::{Tracer, Use};
use crate::db::Sql;
use crate::job::thresholds::thresholds;
use crate::script::cutover::index_types::ObjectId;

/// How deep views, subqueries and triggers may be nested.
const DEPTH_MAX: usize = 12;

/// The rows of a table or a query.
#[derive(Clone, Debug, Default)]
pub(super) struct Relation {
    pub names: Vec<String>,
    pub parts: Vec<Part>,
    /// The table, if it is one.
    pub object: Option<ObjectId>,
    pub has_rowid: bool,
}

impl Relation {
    pub fn new(names: Vec<String>, parts: Vec<Part>) -> Self {
        Self { names, parts, ..Self::default() }
    }
}

pub(super) fn arms<'a>(select: &'a Select<'a>) -> impl Iterator<Item = &'a OneSelect<'a>> {
    let later = select.body.compounds.iter().flat_map(|all| all.iter()).map(|one| &one.select);
    std::iter::once(&select.body.select).chain(later)
}

pub(super) fn order_terms<'a>(select: &'a Select<'a>) -> Vec<&'a Expr<'a>> {
    let terms = select.order_by.filter(|_| select.body.compounds.is_none());
    terms.unwrap_or_default().iter().map(|term| &term.expr).collect()
}

impl<'a> Tracer<'a> {
    /// Does `work` one level deeper, with the tables that `with` defines.
    pub(super) fn nested<T>(
        &mut self,
        with: Option<&'a With<'a>>,
        work: impl FnOnce(&mut Self) -> Result<T, Opaque>,
    ) -> Result<T, Opaque> {
        if self.depth == DEPTH_MAX {
            return Err(Opaque("it is recursive, or nested too deeply"));
        }
        let defined = self.defined.len();
        self.defined.extend(with.map(|with| with.ctes));
        self.depth += 1;
        let done = self.spend().and_then(|()| work(self));
        self.depth -= 1;
        self.defined.truncate(defined);
        done
    }

    /// The rows of a table, a view or a common table expression.
    pub(super) fn named(&mut self, name: &QualifiedName<'_>) -> Result<Relation, Opaque> {
        let (is_bare, name) = (name.db_name.is_none(), unquoted(name.name.0));
        let is_named = |one: &&CommonTableExpr<'_>| {
            is_bare && unquoted(one.tbl_name.0).eq_ignore_ascii_case(&name)
        };
        let mut withs = self.defined.iter().copied().enumerate().rev();
        if let Some((at, table)) =
            withs.find_map(|(at, all)| Some((at, all.iter().find(is_named)?)))
        {
            return self.with_only(at + 1, |this| match this.recursion(table)? {
                Some(relation) => Ok(relation),
                None => Ok(renamed(this.relation(table.select)?, table.columns)),
            });
        }
        let Some(sql) = self.definition("view", &name)? else { return self.read_named(&name) };
        let Stmt::CreateView { select, .. } = self.parse(&sql)? else {
            return Err(Opaque("a view is not understood"));
        };
        self.check_random(&sql, Vec::new())?;
        self.used.insert(Use::View(name.to_ascii_lowercase()));
        let relation = self.with_only(0, |this| this.relation(select))?;
        let sql = "SELECT name FROM pragma_table_info(?1)";
        let names = self.scratch.all("read a view", sql, [&name], |row| row.get(0));
        let names = Some(self.checked(names)?).filter(|all| all.len() == relation.names.len());
        Ok(Relation { names: names.ok_or(Opaque("a view is not understood"))?, ..relation })
    }

    /// Does `work` with only so many of the outermost `WITH` clauses in scope, as where its text was written.
    pub(super) fn with_only<T>(&mut self, withs: usize, work: impl FnOnce(&mut Self) -> T) -> T {
        let hidden = self.defined.split_off(withs);
        let done = work(self);
        self.defined.extend(hidden);
        done
    }

    /// The rows of a query that refers to no outer one.
    pub(super) fn relation(&mut self, select: &'a Select<'a>) -> Result<Relation, Opaque> {
        self.discounting_seeks(select, |this| {
            let mut relation = Relation::default();
            for arm in arms(select) {
                let one = this.arm(arm, &order_terms(select))?;
                if relation.names.is_empty() {
                    relation.names = one.names;
                }
                relation.parts.extend(one.parts);
            }
            let operators = || select.body.compounds.iter().flat_map(|all| all.iter());
            if operators().next().is_some() {
                for part in relation.parts.iter_mut().filter(|_| select.order_by.is_some()) {
                    part.sorted_by = vec![SortKey::Selected];
                }
                for at in 0..relation.names.len() {
                    let parts = relation.parts.iter_mut();
                    unite(&mut parts.filter_map(|one| one.values.get_mut(at)).collect::<Vec<_>>());
                }
            }
            if operators().any(|one| one.operator != CompoundOperator::UnionAll) {
                let all: Vec<usize> = (0..relation.names.len()).collect();
                if operators().all(|one| one.operator == CompoundOperator::Union) {
                    for part in &mut relation.parts {
                        part.merge_equal(&this.sources, &part.values.clone());
                    }
                }
                this.share_volatile(&relation.parts);
                group(&this.sources, &mut relation.parts, &all, true)?;
                relation.parts.iter_mut().for_each(|part| part.is_exact = false);
            }
            if let Some(limit) = select.limit {
                this.share_volatile(&relation.parts);
                let mut all = this.combined(&relation)?;
                for term in std::iter::once(&limit.expr).chain(&limit.offset) {
                    this.visit(term, &Scope::default(), &mut all, false)?;
                }
                relation.parts = vec![all];
            }
            Ok(relation)
        })
    }

    /// Rows that depend on all rows of `relation`.
    fn combined(&self, relation: &Relation) -> Result<Part, Opaque> {
        let first = relation.parts.first();
        let value =
            |at| first.map(|part| Value::without_lineage(&part.values[at])).unwrap_or_default();
        Part::of_all(&self.sources, &relation.parts, (0..relation.names.len()).map(value).collect())
    }

    /// The rows of one arm of a query.
    pub(super) fn arm(
        &mut self,
        arm: &'a OneSelect<'a>,
        order: &[&'a Expr<'a>],
    ) -> Result<Relation, Opaque> {
        let OneSelect::Select { from: Some(from), where_clause, .. } = arm else {
            let mut part = Part::default();
            let (names, values) = self.look_up_arm(arm, order, None, &mut part)?;
            return Ok(Relation::new(names, vec![Part { values, ..part }]));
        };
        let join = Join::new(self.items(Some(from))?, *where_clause);
        // Any table of an inner join can drive it. The largest reaches the fewest rows from each of its own.
        let mut drivers: Vec<usize> =
            (0..join.items.len()).filter(|at| join.items[*at].can_drive()).collect();
        drivers.sort_by_key(|at| {
            let Relation { parts, object, .. } = &join.items[*at].relation;
            let is_lookup = parts.iter().any(|part| !part.alike.is_empty())
                || self.numberings.iter().any(|one| Some(one.object) == *object);
            (std::cmp::Reverse(self.size(parts)), is_lookup)
        });
        let mut best: Option<(u64, Relation)> = None;
        for driver in if drivers.is_empty() { vec![0] } else { drivers } {
            let relation = self.driven(arm, order, &join, driver)?;
            let shared = relation.parts.iter().flat_map(|part| &part.nodes);
            let shared = shared.filter(|node| node.anchor == Anchor::Everywhere);
            let cost = shared.map(|node| self.sources[node.source].rows).sum();
            if best.as_ref().is_none_or(|(least, _)| cost < *least) {
                best = Some((cost, relation));
            }
            if cost <= thresholds().shared_rows {
                break;
            }
        }
        Ok(best.map(|(_, relation)| relation).unwrap_or_default())
    }

    /// The rows of an arm, each traced to a row of item number `driver`.
    fn driven(
        &mut self,
        arm: &'a OneSelect<'a>,
        order: &[&'a Expr<'a>],
        join: &Join<'a>,
        driver: usize,
    ) -> Result<Relation, Opaque> {
        let OneSelect::Select { distinctness, group_by, having, window_clause, .. } = arm else {
            return Ok(Relation::default());
        };
        let combining = self.combining_of(arm, order);
        let mut groups: Vec<&'a [Expr<'a>]> = group_by.iter().copied().collect();
        groups.extend(
            combining.windows.iter().map(|over| partition(over, window_clause.unwrap_or_default())),
        );
        let is_distinct = *distinctness == Some(Distinctness::Distinct);
        let only_merges =
            !combining.has_aggregate && combining.windows.is_empty() && having.is_none();
        let driving = &join.items[driver].relation;
        let mut relation = Relation::default();
        // A table without rows still has names, and an aggregate of it has a row.
        let width = driving.names.len() + usize::from(driving.has_rowid);
        let none = [Part { values: vec![Value::without_rows(); width], ..Part::default() }];
        for before in if driving.parts.is_empty() { &none[..] } else { &driving.parts } {
            let mut part = before.clone();
            let mut scope = self.join(join, Some(driver), &mut part, None)?;
            let keeps_rows = only_merges && !is_distinct && groups.is_empty();
            let mut read = order.to_vec();
            read.retain(|term| {
                !(keeps_rows && self.is_insertion_order(term, &scope, &scope.bindings[driver]))
            });
            let (names, mut values) = self.outputs(arm, &read, &mut scope, &mut part)?;
            part.sort(&self.sources, (order, &scope), (&names, &values));
            for (at, term) in groups.iter().flat_map(|terms| terms.iter()).enumerate() {
                // In a PARTITION BY, a number is a constant.
                let numbered = match term {
                    Expr::Literal(Literal::Numeric(number))
                        if at < group_by.map_or(0, <[_]>::len) =>
                    {
                        number.parse::<usize>().ok()
                    }
                    _ => None,
                };
                let numbered =
                    numbered.and_then(|number| values.get(number.checked_sub(1)?).cloned());
                values.push(numbered.unwrap_or_else(|| scope.value(term)));
            }
            let merged = merged_values(values.split_at(names.len()), is_distinct);
            if let Some(merged) = merged.filter(|_| only_merges) {
                self.merge_selected((join, &scope), (before, &mut part), merged);
            }
            part.is_exact &= having.is_none();
            relation.names = names;
            relation.parts.push(Part { values, ..part });
        }
        if combining.has_aggregate || is_distinct || !groups.is_empty() {
            self.share_volatile(&relation.parts);
        }
        if combining.has_aggregate && group_by.is_none() {
            return Ok(Relation::new(relation.names.clone(), vec![self.combined(&relation)?]));
        }
        let width = relation.names.len();
        let mut next = width;
        for terms in groups {
            group(
                &self.sources,
                &mut relation.parts,
                &(next..next + terms.len()).collect::<Vec<_>>(),
                true,
            )?;
            next += terms.len();
        }
        if is_distinct {
            group(&self.sources, &mut relation.parts, &(0..width).collect::<Vec<_>>(), true)?;
        }
        relation.parts.iter_mut().for_each(|part| part.values.truncate(width));
        Ok(relation)
    }

    /// The names and values of an arm's result columns. `part` depends on the subqueries of all its later clauses.
    pub(super) fn outputs(
        &mut self,
        arm: &'a OneSelect<'a>,
        order: &[&'a Expr<'a>],
        scope: &mut Scope<'_>,
        part: &mut Part,
    ) -> Result<(Vec<String>, Vec<Value>), Opaque> {
        let (mut names, mut values) = (Vec::new(), Vec::new());
        let OneSelect::Select { columns, group_by, having, window_clause, .. } = arm else {
            return Ok((names, values));
        };
        // With one minimum or maximum, the other columns come from the row that has it.
        let has_one_extreme = self.combining_of(arm, order).extremes == 1;
        let mut aliases = Vec::new();
        for column in *columns {
            let ResultColumn::Expr(expr, alias) = column else {
                self.expand(column, scope, (&mut names, &mut values))?;
                continue;
            };
            let mut value = self.evaluate(expr, scope, part)?;
            if let Some(argument) = extreme(expr).filter(|_| has_one_extreme) {
                let lineage = scope.value(argument).lineage;
                value.lineage = lineage.map(|one| Lineage { is_pure: false, ..one });
            }
            names.push(match alias {
                Some(As::As(name) | As::Elided(name)) => {
                    aliases.push((unquoted(name.0), value.clone()));
                    unquoted(name.0)
                }
                None => column_name(expr),
            });
            values.push(value);
        }
        scope.aliases = aliases;
        let windows = window_clause.unwrap_or_default().iter().flat_map(|one| terms(&one.window));
        for term in group_by
            .unwrap_or_default()
            .iter()
            .chain(*having)
            .chain(windows)
            .chain(order.iter().copied())
        {
            self.visit(term, scope, part, false)?;
        }
        Ok((names, values))
    }

    /// Adds the columns of `*` or `table.*`.
    fn expand(
        &mut self,
        star: &ResultColumn<'_>,
        scope: &Scope<'_>,
        (names, values): (&mut Vec<String>, &mut Vec<Value>),
    ) -> Result<(), Opaque> {
        let table =
            if let ResultColumn::TableStar(table) = star { Some(unquoted(table.0)) } else { None };
        for binding in scope
            .bindings
            .iter()
            .filter(|one| table.as_ref().is_none_or(|table| table.eq_ignore_ascii_case(&one.alias)))
        {
            for (at, name) in binding.names.iter().enumerate() {
                if table.is_some()
                    || !binding.merged.iter().any(|one| one.eq_ignore_ascii_case(name))
                {
                    self.note_read(binding, at)?;
                    names.push(name.clone());
                    values.push(binding.values[at].clone());
                }
            }
        }
        Ok(())
    }
}

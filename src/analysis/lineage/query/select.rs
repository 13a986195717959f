//! Traces a `SELECT` as a table of its own.

use sqlite3_parser::ast::{CompoundOperator, Distinctness, Expr, Literal, OneSelect, Select};

use super::super::context::partition_terms;
use super::super::error::TraceError;
use super::super::ids::is_insertion_order;
use super::super::model::{
    Anchor, Nulls, Part, Reach, Relation, ResultColumns, Scope, SortKey, Sources, Value, link_group,
};
use super::super::syntax::{arms, order_terms, sql_of};
use super::QueryTracer;
use super::columns::unite_values;
use super::distinct::merged_values;
use super::join::Join;
use super::probe::aggregated_rows_sql;
use super::subquery::Usage;
use crate::job::thresholds::thresholds;

impl<'a> QueryTracer<'_, 'a> {
    /// The rows of a query that refers to no outer one.
    pub fn trace_select(&mut self, select: &'a Select<'a>) -> Result<Relation, TraceError> {
        self.discounting_seeks(select, |this| {
            let mut relation = Relation::default();
            for arm in arms(select) {
                let one = this.trace_arm(arm, &order_terms(select))?;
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
                    unite_values(
                        &mut parts.filter_map(|one| one.values.get_mut(at)).collect::<Vec<_>>(),
                    );
                }
            }
            if operators().any(|one| one.operator != CompoundOperator::UnionAll) {
                let all: Vec<usize> = (0..relation.names.len()).collect();
                if operators().all(|one| one.operator == CompoundOperator::Union) {
                    for part in &mut relation.parts {
                        part.merge_equal(&this.catalog.sources, &part.values.clone());
                    }
                }
                this.volatility.share_values_of(&relation.parts);
                link_group(&this.catalog.sources, &mut relation.parts, &all, Nulls::Equal)?;
                relation.parts.iter_mut().for_each(|part| part.is_exact = false);
            }
            if let Some(limit) = select.limit {
                this.volatility.share_values_of(&relation.parts);
                let mut all = this.combine_all_rows(&relation, &|| sql_of(&select.body))?;
                for term in std::iter::once(&limit.expr).chain(&limit.offset) {
                    this.link_expression(term, &Scope::default(), &mut all, Usage::Value)?;
                }
                relation.parts = vec![all];
            }
            Ok(relation)
        })
    }

    /// The rows of one arm of a query.
    pub(super) fn trace_arm(
        &mut self,
        arm: &'a OneSelect<'a>,
        order: &[&'a Expr<'a>],
    ) -> Result<Relation, TraceError> {
        let OneSelect::Select { from: Some(from), where_clause, .. } = arm else {
            let mut part = Part::default();
            let ResultColumns { names, values } =
                self.link_arm(arm, (order, None), None, &mut part)?;
            return Ok(Relation::new(names, vec![Part { values, ..part }]));
        };
        let join = match self.trace_series(arm)? {
            Some(join) => join,
            None => Join::new(self.trace_from(Some(from))?, *where_clause),
        };
        // Any table of an inner join can drive it. The largest reaches the fewest rows from each of its own.
        let mut drivers: Vec<usize> =
            (0..join.items.len()).filter(|at| join.items[*at].can_drive()).collect();
        drivers.sort_by_key(|at| {
            let Relation { parts, object, .. } = &join.items[*at].relation;
            let is_lookup = parts.iter().any(|part| !part.alike.is_empty())
                || object.is_some_and(|object| self.numberings.keeps_ids_of(object));
            (std::cmp::Reverse(self.catalog.largest_source(parts)), is_lookup)
        });
        self.catalog.choose_driver(&mut drivers, |at| &join.items[at].relation.parts);
        let mut best: Option<((bool, u64), Relation)> = None;
        for driver in if drivers.is_empty() { vec![0] } else { drivers } {
            let relation = self.trace_from_driver(arm, order, &join, driver)?;
            let shared = relation.parts.iter().flat_map(|part| &part.nodes);
            let shared = shared.filter(|node| node.anchor == Anchor::Everywhere);
            let sources = &self.catalog.sources;
            // A filter may leave few rows of a large table. Without one, the result is certain to be computed whole.
            let is_whole = shared.clone().any(|node| {
                sources[node.source].is_large()
                    && node.filter.is_empty()
                    && node.reach != Reach::Any
            });
            let rows: u64 = shared.map(|node| sources[node.source].rows).sum();
            let cost = (is_whole, rows);
            if best.as_ref().is_none_or(|(least, _)| cost < *least) {
                best = Some((cost, relation));
            }
            if rows <= thresholds().shared_rows {
                break;
            }
        }
        Ok(best.map_or_default(|(_, relation)| relation))
    }

    /// The rows of an arm, each traced to a row of item number `driver`.
    fn trace_from_driver(
        &mut self,
        arm: &'a OneSelect<'a>,
        order: &[&'a Expr<'a>],
        join: &Join<'a>,
        driver: usize,
    ) -> Result<Relation, TraceError> {
        let OneSelect::Select { distinctness, group_by, having, window_clause, .. } = arm else {
            return Ok(Relation::default());
        };
        let combining = self.functions.combining_calls(arm, order);
        let mut groups: Vec<&'a [Expr<'a>]> = group_by.iter().copied().collect();
        groups.extend(
            combining
                .windows
                .iter()
                .map(|over| partition_terms(over, window_clause.unwrap_or_default())),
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
            let mut scope = self.link_join(join, Some(driver), &mut part, None)?;
            let keeps_rows = only_merges && !is_distinct && groups.is_empty();
            let mut read = order.to_vec();
            read.retain(|term| {
                !(keeps_rows
                    && is_insertion_order(self.catalog, term, &scope, &scope.bindings[driver]))
            });
            let mut columns = self.trace_columns(arm, &read, &mut scope, &mut part)?;
            guard_values(&self.catalog.sources, &part, &scope, &mut columns.values);
            part.sort(&self.catalog.sources, order, &scope, &columns);
            let ResultColumns { names, mut values } = columns;
            for (at, term) in groups.iter().flat_map(|terms| terms.iter()).enumerate() {
                // In a GROUP BY a number names a result column, but in a PARTITION BY it is a constant.
                let numbered =
                    numbered_column(term, &values).filter(|_| at < group_by.map_or(0, <[_]>::len));
                values.push(numbered.unwrap_or_else(|| scope.value(term)));
            }
            guard_values(&self.catalog.sources, &part, &scope, &mut values);
            let (selected, terms) = values.split_at(names.len());
            let merged = merged_values(selected, terms, *distinctness);
            if let Some(merged) = merged.filter(|_| only_merges) {
                self.merge_selected(join, &scope, before, &mut part, merged);
            }
            part.is_exact &= having.is_none();
            relation.names = names;
            relation.parts.push(Part { values, ..part });
        }
        if combining.has_aggregate || is_distinct || !groups.is_empty() {
            self.volatility.share_values_of(&relation.parts);
        }
        if combining.has_aggregate && group_by.is_none() {
            let all = self.combine_all_rows(&relation, &|| aggregated_rows_sql(arm))?;
            return Ok(Relation::new(relation.names, vec![all]));
        }
        link_groups(&self.catalog.sources, &mut relation, &groups, *distinctness)?;
        Ok(relation)
    }
}

/// Keeps the `values` of `part` from failing for the root rows that the query leaves out. Each of those gets its own key as
/// the value, so that they form no group.
fn guard_values(sources: &Sources, part: &Part, scope: &Scope<'_>, values: &mut [Value]) {
    let Some(root) = part.root() else { return };
    let key = &sources[root].table.scan.terms[0].sql;
    for value in values {
        if let Some(lineage) = value.lineage.take_if(|lineage| lineage.node == Some(0)) {
            value.lineage = Some(lineage.guarded(&scope.conditions, key));
        }
    }
}

/// The result column that `term` names, if it is a number.
fn numbered_column(term: &Expr<'_>, values: &[Value]) -> Option<Value> {
    let Expr::Literal(Literal::Numeric(number)) = term else { return None };
    values.get(number.parse::<usize>().ok()?.checked_sub(1)?).cloned()
}

/// Makes each row depend on the others of its `groups`, and on its duplicates under `DISTINCT`. The values of the groups'
/// terms follow the result columns in each part, and are removed.
fn link_groups(
    sources: &Sources,
    Relation { names, parts, .. }: &mut Relation,
    groups: &[&[Expr<'_>]],
    distinctness: Option<Distinctness>,
) -> Result<(), TraceError> {
    let mut next = names.len();
    for terms in groups {
        link_group(sources, parts, &(next..next + terms.len()).collect::<Vec<_>>(), Nulls::Equal)?;
        next += terms.len();
    }
    if distinctness == Some(Distinctness::Distinct) {
        link_group(sources, parts, &(0..names.len()).collect::<Vec<_>>(), Nulls::Equal)?;
    }
    for part in parts {
        part.values.truncate(names.len());
    }
    Ok(())
}

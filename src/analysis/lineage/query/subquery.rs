//! Makes a row depend on the rows that the subqueries of its expressions can read.

use sqlite3_parser::ast::{Expr, FunctionCallOrder, OneSelect, Operator, Select, Stmt};

use super::super::context::window_terms;
use super::super::error::{Opaque, TraceError};
use super::super::model::{
    Collation, Found, Lineage, Link, Node, Nulls, Part, Reach, ResultColumns, Scope, Value,
};
use super::super::syntax::{aliases, arms, operands, order_terms, row_value};
use super::QueryTracer;
use super::columns::common_value;
use super::join::{Item, Join};
use super::leading::{Taken, Wanted};

/// What the result of an expression is used for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Usage {
    Value,
    /// It only chooses rows, so NULL and false mean the same.
    Condition,
}

impl<'a> QueryTracer<'_, 'a> {
    /// The value of `expr`, on whose subqueries `part` depends from now on.
    pub fn trace_value(
        &mut self,
        expr: &'a Expr<'a>,
        scope: &Scope<'_>,
        part: &mut Part,
    ) -> Result<Value, TraceError> {
        if let Expr::Subquery(select) = expr {
            let first =
                self.link_subquery(select, scope, part)?.into_iter().next().unwrap_or_default();
            // A subquery has no collation.
            let lineage = first.lineage.map(|one| Lineage { is_pure: false, ..one });
            return Ok(Value { lineage, id_of: first.id_of, ..Value::default() }.or_missing());
        }
        self.link_expression(expr, scope, part, Usage::Value)?;
        Ok(scope.value(expr))
    }

    /// The values between which `expr` chooses by `coalesce` or `CASE`; else its own.
    pub fn trace_branches(
        &mut self,
        expr: &'a Expr<'a>,
        scope: &Scope<'_>,
        part: &mut Part,
    ) -> Result<Vec<Value>, TraceError> {
        let is_coalesce =
            |name: &str| ["coalesce", "ifnull"].iter().any(|one| one.eq_ignore_ascii_case(name));
        let branches: Vec<&'a Expr<'a>> = match expr {
            Expr::FunctionCall { name, .. } if is_coalesce(name.0) => operands(expr),
            Expr::Case { when_then_pairs, else_expr, .. } => {
                when_then_pairs.iter().map(|(_, then)| then).chain(*else_expr).collect()
            }
            _ => return Ok(vec![self.trace_value(expr, scope, part)?]),
        };
        branches.into_iter().map(|one| self.trace_value(one, scope, part)).collect()
    }

    /// Notes the columns that `expr` reads, and makes `part` depend on the rows that its subqueries can read.
    pub fn link_expression(
        &mut self,
        expr: &'a Expr<'a>,
        scope: &Scope<'_>,
        part: &mut Part,
        usage: Usage,
    ) -> Result<(), TraceError> {
        match scope.resolve(expr) {
            Some(Some(Found::Column(binding, at))) => self.note_read(binding, at)?,
            Some(None) => self.statement.unresolved.push(expr),
            Some(Some(Found::Alias(_))) | None => {}
        }
        let mut more = Vec::new();
        match expr {
            Expr::Exists(select) => drop(self.link_taken(select, Taken::Existence, scope, part)?),
            Expr::Subquery(select) => drop(self.link_subquery(select, scope, part)?),
            Expr::InSelect { lhs, not, rhs } => {
                self.link_members(lhs, rhs, if *not { Usage::Value } else { usage }, scope, part)?;
            }
            Expr::InTable { lhs, not, rhs, args: None } if rhs.db_name.is_none() => {
                let Stmt::Select(all) =
                    self.catalog.parse(&format!("SELECT * FROM {}", rhs.name.0))?
                else {
                    return Err(Opaque("its syntax is not understood"));
                };
                self.link_members(lhs, all, if *not { Usage::Value } else { usage }, scope, part)?;
            }
            Expr::InTable { .. } => return Err(Opaque("it has IN with a table-valued function")),
            Expr::FunctionCall { filter_over, order_by, .. } => {
                more.extend(filter_over.iter().flat_map(window_terms));
                if let Some(FunctionCallOrder::SortList(terms)) = order_by {
                    more.extend(terms.iter().map(|term| &term.expr));
                }
            }
            Expr::FunctionCallStar { filter_over, .. } => {
                more.extend(filter_over.iter().flat_map(window_terms));
            }
            _ => {}
        }
        if self.functions.is_aggregate_call(expr)
            && !scope.owns_aggregate([operands(expr), more.clone()].concat())
        {
            return Err(Opaque(
                "an aggregate in a subquery may combine the rows of the outer query",
            ));
        }
        let usage = match expr {
            Expr::Binary(_, Operator::And | Operator::Or, _) | Expr::Parenthesized(_) => usage,
            _ => Usage::Value,
        };
        operands(expr)
            .into_iter()
            .chain(more)
            .try_for_each(|one| self.link_expression(one, scope, part, usage))
    }

    /// Makes `part` depend on all rows that a subquery can read for one of its rows. Returns the values of its rows.
    pub fn link_subquery(
        &mut self,
        select: &'a Select<'a>,
        scope: &Scope<'_>,
        part: &mut Part,
    ) -> Result<Vec<Value>, TraceError> {
        self.link_taken(select, Taken::Rows, scope, part)
    }

    fn link_taken(
        &mut self,
        select: &'a Select<'a>,
        taken: Taken,
        scope: &Scope<'_>,
        part: &mut Part,
    ) -> Result<Vec<Value>, TraceError> {
        let earlier = part.nodes.len();
        let values = self.discounting_seeks(select, |this| {
            let mut values = Vec::new();
            for arm in arms(select) {
                let wanted = Wanted::of(this.functions, select, taken);
                values =
                    this.link_arm(arm, (&order_terms(select), wanted), Some(scope), part)?.values;
            }
            for term in select
                .limit
                .iter()
                .flat_map(|limit| std::iter::once(&limit.expr).chain(&limit.offset))
            {
                this.link_expression(term, scope, part, Usage::Value)?;
            }
            if select.body.compounds.is_some() {
                values.fill(Value::default());
            }
            Ok(values)
        })?;
        let leads_on = |value: &Value| {
            value.id_of.is_some() || value.lineage.as_ref().is_some_and(|one| one.node.is_some())
        };
        let is_summary = taken == Taken::Existence || !values.iter().any(leads_on);
        let is_large = |node: &Node| self.catalog.sources[node.source].is_large();
        if is_summary
            && part.root().is_none()
            && part.nodes[earlier..].iter().any(is_large)
            && let Some(probed) = self.trace_probed(select)?
        {
            part.nodes.truncate(earlier);
            part.depend_on(&self.catalog.sources, &probed, &Link::default())?;
        }
        Ok(values)
    }

    /// Makes `part` depend on the rows that one arm of a subquery can read.
    pub(super) fn link_arm(
        &mut self,
        arm: &'a OneSelect<'a>,
        (order, wanted): (&[&'a Expr<'a>], Option<Wanted<'a>>),
        outer: Option<&Scope<'_>>,
        part: &mut Part,
    ) -> Result<ResultColumns, TraceError> {
        match arm {
            OneSelect::Values(rows) => {
                let (scope, mut values) =
                    (Scope { outer, ..self.catalog.scope(Vec::new()) }, Vec::new());
                for row in rows {
                    let before = std::mem::take(&mut values);
                    for (at, one) in row.iter().enumerate() {
                        let value = self.trace_value(one, &scope, part)?;
                        let merged =
                            before.get(at).map(|other| common_value([other, &value].into_iter()));
                        values.push(merged.unwrap_or(value));
                    }
                }
                let names = (1..=values.len()).map(|n| format!("column{n}").into()).collect();
                Ok(ResultColumns { names, values })
            }
            OneSelect::Select { columns, from, where_clause, group_by, .. } => {
                let join = Join::new(self.trace_from(from.as_ref())?, *where_clause);
                // A write of the statement could change which rows come first.
                let is_unwritten = |item: &Item<'_>| {
                    item.relation.object.is_some_and(|at| !self.statement.will_write.contains(&at))
                };
                let wanted =
                    wanted.filter(|_| matches!(&join.items[..], [only] if is_unwritten(only)));
                let join = Join { aliases: aliases(columns), wanted, ..join };
                let mut scope = self.link_join(&join, None, part, outer)?;
                let ResultColumns { names, mut values } =
                    self.trace_columns(arm, order, &mut scope, part)?;
                if self.functions.combining_calls(arm, order).has_aggregate && group_by.is_none() {
                    values = values.into_iter().map(Value::or_missing).collect();
                }
                Ok(ResultColumns { names, values })
            }
        }
    }

    /// Links `left IN (select)`. As a value, the result also tells whether the list is empty or has a NULL.
    fn link_members(
        &mut self,
        left: &'a Expr<'a>,
        select: &'a Select<'a>,
        usage: Usage,
        scope: &Scope<'_>,
        part: &mut Part,
    ) -> Result<(), TraceError> {
        let unresolved = self.statement.unresolved.len();
        let relation = self.trace_select(select)?;
        if !self.statement.unresolved.split_off(unresolved).is_empty() {
            return self.link_subquery(select, scope, part).map(drop);
        }
        let left: Vec<Value> =
            row_value(left).into_iter().map(|one| scope.guard(&scope.value(one))).collect();
        let is_condition = usage == Usage::Condition;
        let is_left_known = left.iter().all(|value| part.is_not_null(value));
        let mut links = Vec::new();
        for other in &relation.parts {
            let mut link = Link::default();
            let is_right_known = other.values.iter().all(|value| other.is_not_null(value));
            let null = other.values[0].rooted().filter(|one| one.is_safe && left.len() == 1);
            let is_traced = is_condition
                || (is_right_known || null.is_some())
                    && (is_left_known || left.len() == 1 && other.is_exact);
            // Row values that differ in a column without NULL are unequal, whatever the other columns hold.
            let decides = |(from, to): &(&Value, &Value)| {
                is_traced || part.is_not_null(from) && other.is_not_null(to)
            };
            for (from, to) in left.iter().zip(&other.values).filter(decides) {
                link.narrow(
                    from,
                    to,
                    Collation::between(&from.collation, &to.collation),
                    Nulls::Distinct,
                );
            }
            links.push((other, link));
            if let Some(null) = null.filter(|_| is_traced && !is_condition && !is_right_known) {
                let mut nulls = Link::default();
                nulls.filter.push(format!("({} IS NULL)", null.sql));
                part.depend_on(&self.catalog.sources, other, &nulls)?;
            }
            if is_traced && !is_condition && !is_left_known {
                let mut any = Link::default();
                any.reach = Reach::Any;
                let root = Part {
                    nodes: other.nodes[..1.min(other.nodes.len())].to_vec(),
                    ..other.clone()
                };
                part.depend_on(&self.catalog.sources, &root, &any)?;
            }
        }
        self.link_parts(part, &links).map(drop)
    }
}

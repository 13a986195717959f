//! Makes a row depend on the rows that the subqueries of its expressions can read.

use sqlite3_parser::ast::{Expr, FunctionCallOrder, OneSelect, Operator, Select, Stmt};

use super::Tracer;
use super::columns::{aliases, common};
use super::combining::window_terms;
use super::equalities::row_value;
use super::join::Join;
use super::part::{Link, Opaque, Part, Reach};
use super::scope::{Found, Scope, operands};
use super::select::{arms, order_terms};
use super::value::{Collation, Value};

impl<'a> Tracer<'a> {
    /// The value of `expr`, on whose subqueries `part` depends from now on.
    pub(super) fn evaluate(
        &mut self,
        expr: &'a Expr<'a>,
        scope: &Scope<'_>,
        part: &mut Part,
    ) -> Result<Value, Opaque> {
        if let Expr::Subquery(select) = expr {
            let first = self.look_up(select, scope, part)?.into_iter().next().unwrap_or_default();
            // A subquery has no collation.
            let lineage = first.lineage.map(|one| super::value::Lineage { is_pure: false, ..one });
            return Ok(Value { lineage, id_of: first.id_of, ..Value::default() }.or_missing());
        }
        self.visit(expr, scope, part, false)?;
        Ok(scope.value(expr))
    }

    /// The values between which `expr` chooses by `coalesce` or `CASE`; else its own.
    pub(super) fn branches(
        &mut self,
        expr: &'a Expr<'a>,
        scope: &Scope<'_>,
        part: &mut Part,
    ) -> Result<Vec<Value>, Opaque> {
        let is_coalesce =
            |name: &str| ["coalesce", "ifnull"].iter().any(|one| one.eq_ignore_ascii_case(name));
        let branches: Vec<&'a Expr<'a>> = match expr {
            Expr::FunctionCall { name, .. } if is_coalesce(name.0) => operands(expr),
            Expr::Case { when_then_pairs, else_expr, .. } => {
                when_then_pairs.iter().map(|(_, then)| then).chain(*else_expr).collect()
            }
            _ => return Ok(vec![self.evaluate(expr, scope, part)?]),
        };
        branches.into_iter().map(|one| self.evaluate(one, scope, part)).collect()
    }

    /// Makes `part` depend on the subqueries of `expr`. `is_condition` says that NULL and false mean the same there.
    pub(super) fn visit(
        &mut self,
        expr: &'a Expr<'a>,
        scope: &Scope<'_>,
        part: &mut Part,
        is_condition: bool,
    ) -> Result<(), Opaque> {
        match scope.resolve(expr) {
            Some(Some(Found::Column(binding, at))) => self.note_read(binding, at)?,
            Some(None) => self.unresolved.push(expr),
            Some(Some(Found::Alias(_))) | None => {}
        }
        let mut more = Vec::new();
        match expr {
            Expr::Exists(select) | Expr::Subquery(select) => {
                drop(self.look_up(select, scope, part)?);
            }
            Expr::InSelect { lhs, not, rhs } => {
                self.look_up_members(lhs, rhs, is_condition && !not, scope, part)?;
            }
            Expr::InTable { lhs, not, rhs, args: None } if rhs.db_name.is_none() => {
                let Stmt::Select(all) = self.parse(&format!("SELECT * FROM {}", rhs.name.0))?
                else {
                    return Err(Opaque("its syntax is not understood"));
                };
                self.look_up_members(lhs, all, is_condition && !not, scope, part)?;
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
        if self.is_aggregate_call(expr)
            && !scope.owns_aggregate([operands(expr), more.clone()].concat())
        {
            return Err(Opaque(
                "an aggregate in a subquery may combine the rows of the outer query",
            ));
        }
        let is_condition = is_condition
            && matches!(
                expr,
                Expr::Binary(_, Operator::And | Operator::Or, _) | Expr::Parenthesized(_)
            );
        operands(expr)
            .into_iter()
            .chain(more)
            .try_for_each(|one| self.visit(one, scope, part, is_condition))
    }

    /// Makes `part` depend on all rows that a subquery can read for one of its rows. Returns the values of its rows.
    pub(super) fn look_up(
        &mut self,
        select: &'a Select<'a>,
        scope: &Scope<'_>,
        part: &mut Part,
    ) -> Result<Vec<Value>, Opaque> {
        self.discounting_seeks(select, |this| {
            let mut values = Vec::new();
            for arm in arms(select) {
                values = this.look_up_arm(arm, &order_terms(select), Some(scope), part)?.1;
            }
            for term in select
                .limit
                .iter()
                .flat_map(|limit| std::iter::once(&limit.expr).chain(&limit.offset))
            {
                this.visit(term, scope, part, false)?;
            }
            if select.body.compounds.is_some() {
                values.fill(Value::default());
            }
            Ok(values)
        })
    }

    pub(super) fn look_up_arm(
        &mut self,
        arm: &'a OneSelect<'a>,
        order: &[&'a Expr<'a>],
        outer: Option<&Scope<'_>>,
        part: &mut Part,
    ) -> Result<(Vec<String>, Vec<Value>), Opaque> {
        match arm {
            OneSelect::Values(rows) => {
                let (scope, mut values) = (Scope { outer, ..Scope::default() }, Vec::new());
                for row in rows {
                    let before = std::mem::take(&mut values);
                    for (at, one) in row.iter().enumerate() {
                        let value = self.evaluate(one, &scope, part)?;
                        let merged =
                            before.get(at).map(|other| common([other, &value].into_iter()));
                        values.push(merged.unwrap_or(value));
                    }
                }
                Ok(((1..=values.len()).map(|n| format!("column{n}")).collect(), values))
            }
            OneSelect::Select { columns, from, where_clause, group_by, .. } => {
                let join = Join::new(self.items(from.as_ref())?, *where_clause);
                let join = Join { aliases: aliases(columns), ..join };
                let mut scope = self.join(&join, None, part, outer)?;
                let (names, mut values) = self.outputs(arm, order, &mut scope, part)?;
                if self.combining_of(arm, order).has_aggregate && group_by.is_none() {
                    values = values.into_iter().map(Value::or_missing).collect();
                }
                Ok((names, values))
            }
        }
    }

    /// `left IN (select)`. Unless it `is_condition`, the result also tells whether the list is empty or has a NULL.
    fn look_up_members(
        &mut self,
        left: &'a Expr<'a>,
        select: &'a Select<'a>,
        is_condition: bool,
        scope: &Scope<'_>,
        part: &mut Part,
    ) -> Result<(), Opaque> {
        let unresolved = self.unresolved.len();
        let relation = self.relation(select)?;
        if !self.unresolved.split_off(unresolved).is_empty() {
            return self.look_up(select, scope, part).map(drop);
        }
        let left: Vec<Value> = row_value(left).into_iter().map(|one| scope.value(one)).collect();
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
                link.require(from, to, Collation::between(&from.collation, &to.collation), false);
            }
            links.push((other, link));
            if let Some(null) = null.filter(|_| is_traced && !is_condition && !is_right_known) {
                let mut nulls = Link::default();
                nulls.filter.push(format!("({} IS NULL)", null.sql));
                part.graft(&self.sources, other, &nulls)?;
            }
            if is_traced && !is_condition && !is_left_known {
                let mut any = Link::default();
                any.reach = Reach::Any;
                let root = Part {
                    nodes: other.nodes[..1.min(other.nodes.len())].to_vec(),
                    ..other.clone()
                };
                part.graft(&self.sources, &root, &any)?;
            }
        }
        self.link(part, &links).map(drop)
    }
}

//! Recognises a subquery that needs only the [`Leading`] rows of its key: `ORDER BY .. LIMIT`, one `min` or `max`, or `EXISTS`.

use sqlite3_parser::ast::{
    Expr, Literal, NullsOrder, OneSelect, Operator, Select, SortOrder, SortedColumn,
};

use super::super::context::{Functions, min_max_argument};
use super::super::model::{Collation, Leading, Lineage, Link, Nulls, OrderTerm, Scope, Value};
use super::super::syntax::{aliases, column_name, order_terms, unquoted};
use super::equalities::{CANDIDATE, is_sought};
use super::seek::list_aggregates;
use crate::db::COLLATIONS;
use crate::db::clock::CLOCKS;

/// What the outer query takes from a subquery.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Taken {
    Rows,
    Existence,
}

/// The rows of its one table that a subquery asks for.
pub(crate) struct Wanted<'a> {
    rows: u32,
    /// The first terms of their order, each with its direction.
    order: Vec<(&'a Expr<'a>, &'static str)>,
}

impl<'a> Wanted<'a> {
    /// `None` if `select` may need every row that meets its conditions.
    pub(super) fn of(functions: &Functions, select: &'a Select<'a>, taken: Taken) -> Option<Self> {
        let arm = &select.body.select;
        let OneSelect::Select { distinctness: None, columns, group_by: None, having: None, .. } =
            arm
        else {
            return None;
        };
        if select.body.compounds.is_some()
            || order_terms(select).into_iter().any(|term| functions.combines_rows(term))
        {
            return None;
        }
        match (&list_aggregates(functions, columns)?[..], select.limit) {
            ([], None) if taken == Taken::Existence => Some(Self { rows: 1, order: Vec::new() }),
            ([], Some(limit)) => {
                let skipped = limit.offset.as_ref().map_or(Some(0), parse_count)?;
                let aliases = aliases(columns);
                // In an ORDER BY, an alias hides a column.
                let is_no_alias = |term: &&SortedColumn<'_>| {
                    matches!(term.expr, Expr::Qualified(..))
                        || !aliases.contains(&column_name(&term.expr))
                };
                let terms = select.order_by?.iter().take_while(is_no_alias);
                let order: Vec<_> = terms.map(|term| (&term.expr, direction(term))).collect();
                let rows = parse_count(&limit.expr)?.checked_add(skipped)?;
                (!order.is_empty()).then_some(Self { rows, order })
            }
            ([only @ Expr::FunctionCall { name, .. }], _) => {
                let is_max = unquoted(name.0) == "max";
                let direction = if is_max { "DESC" } else { "NULLS LAST" };
                Some(Self { rows: 1, order: vec![(min_max_argument(only)?, direction)] })
            }
            _ => None,
        }
    }

    /// Describes these rows, if the link for the `conditions` selects no other rows than they do. `scope` has the
    /// table's row as [`CANDIDATE`].
    pub(super) fn trace(&self, conditions: &[&Expr<'_>], scope: &Scope<'_>) -> Option<Leading> {
        let mut further = Vec::new();
        for condition in conditions {
            match scope.value(condition).lineage {
                Some(one) if one.is_safe || one.node != Some(CANDIDATE) => {}
                Some(one) if is_repeatable(&one) => further.push(one.sql),
                None if is_exact_key(condition, scope) => {}
                _ => return None,
            }
        }
        let term = |&(expr, direction): &(&Expr<'_>, &'static str)| {
            let Value { lineage, collation, .. } = scope.value(expr);
            let own = lineage.filter(|one| is_own(one) && one.is_safe)?;
            let name = collation.name();
            (is_certain(&[&collation]) && COLLATIONS.contains(&name))
                .then(|| OrderTerm { sql: format!("{} COLLATE {name}", own.sql), direction })
        };
        let order: Vec<OrderTerm> = self.order.iter().map_while(term).collect();
        (order.is_empty() == self.order.is_empty()).then_some(Leading {
            rows: self.rows,
            order,
            conditions: further,
        })
    }
}

fn parse_count(expr: &Expr<'_>) -> Option<u32> {
    let Expr::Literal(Literal::Numeric(number)) = expr else { return None };
    number.parse().ok()
}

fn direction(term: &SortedColumn<'_>) -> &'static str {
    match (term.order == Some(SortOrder::Desc), term.nulls) {
        (true, Some(NullsOrder::First)) => "DESC NULLS FIRST",
        (true, _) => "DESC",
        (false, Some(NullsOrder::Last)) => "NULLS LAST",
        (false, _) => "ASC",
    }
}

fn is_own(lineage: &Lineage) -> bool {
    lineage.node == Some(CANDIDATE) && !lineage.may_be_missing
}

/// Whether loading a slice can evaluate a condition for any row, with the result that the statement gets later.
fn is_repeatable(condition: &Lineage) -> bool {
    let reads_clock =
        CLOCKS.iter().any(|(name, ..)| condition.sql.contains(&format!("\"{name}\"(")));
    !condition.may_fail && !reads_clock && !condition.sql.contains("_dotfill_now")
}

/// Whether it is known which of these collations a comparison uses.
fn is_certain(collations: &[&Collation]) -> bool {
    collations.iter().all(|one| one.name() == "BINARY")
        || !collations.iter().any(|one| matches!(one, Collation::AtMost(_)))
}

/// Whether `condition` is an equality that becomes a key, with the collation that it really uses.
fn is_exact_key(condition: &Expr<'_>, scope: &Scope<'_>) -> bool {
    let Expr::Binary(left, sign @ (Operator::Equals | Operator::Is), right) = condition else {
        return false;
    };
    let (left, right) = (scope.value(left), scope.value(right));
    let (from, to) = if is_sought(&left) { (&right, &left) } else { (&left, &right) };
    let nulls = if *sign == Operator::Is { Nulls::Equal } else { Nulls::Distinct };
    let (mut link, collation) =
        (Link::default(), Collation::between(&left.collation, &right.collation));
    link.require(from, &to.moved(|_| Some(0)), collation, nulls);
    link.has_keys()
        && !is_sought(from)
        && to.lineage.as_ref().is_some_and(is_own)
        && is_certain(&[&left.collation, &right.collation])
}

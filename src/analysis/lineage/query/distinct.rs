//! Recognises a `DISTINCT` or a `GROUP BY` whose rows need only one source row each: see [`Part::alike`].

use sqlite3_parser::ast::{Distinctness, Expr};

use super::super::model::{Lineage, Part, Scope, Value, is_function_of};
use super::super::syntax::operands;
use super::QueryTracer;
use super::join::Join;

impl<'a> QueryTracer<'_, 'a> {
    /// As [`Part::merge_equal`], for the `part` that a query of one table makes of the rows `before`. Its conditions may
    /// leave out any rows, as long as they treat those with the same `values` alike.
    pub(super) fn merge_selected(
        &mut self,
        join: &Join<'a>,
        scope: &Scope<'_>,
        before: &Part,
        part: &mut Part,
        values: &[Value],
    ) {
        let is_plain = join.items.len() == 1 && before.is_plain() && !self.statement.is_volatile;
        let Some(alike) = part.merged_by(&self.catalog.sources, values).filter(|_| is_plain) else {
            return;
        };
        let is_filter = |one: &Lineage| part.filter.contains(&one.sql);
        if join.conditions.iter().all(|condition| {
            scope.value(condition).rooted().is_some_and(is_filter)
                || self.only_reads(condition, scope, before, &alike)
        }) {
            part.alike = alike;
        }
    }

    /// Whether `expr` reads the row of `part`, which `scope` has bound, only through the expressions `alike`.
    fn only_reads(
        &mut self,
        expr: &'a Expr<'a>,
        scope: &Scope<'_>,
        part: &Part,
        alike: &[String],
    ) -> bool {
        let is_known = |value: &Value| {
            value.rooted().is_some_and(|one| is_function_of(&one.sql, alike.iter()))
        };
        if is_known(&scope.value(expr)) {
            return true;
        }
        let is_inner_known = match expr {
            Expr::Exists(select) | Expr::Subquery(select) | Expr::InSelect { rhs: select, .. } => {
                // Tracing refuses to read an assigned id, so the other columns pass for such ids.
                let mut masked = Scope { aliases: Vec::new(), ..scope.clone() };
                for value in &mut masked.bindings[0].values {
                    value.is_assigned = !is_known(value);
                }
                let (ids_of, unresolved) = (self.statement.ids_of, self.statement.unresolved.len());
                let is_traced = self.link_subquery(select, &masked, &mut part.clone()).is_ok();
                let is_resolved = self.statement.unresolved.split_off(unresolved).is_empty();
                self.statement.ids_of = ids_of;
                is_traced && is_resolved
            }
            _ => scope.resolve(expr).is_none(),
        };
        is_inner_known
            && operands(expr).into_iter().all(|one| self.only_reads(one, scope, part, alike))
    }
}

/// The values by which a query without aggregates merges rows, if it selects nothing else from them. `terms` are those of its
/// `GROUP BY`.
pub(super) fn merged_values<'v>(
    columns: &'v [Value],
    terms: &'v [Value],
    distinctness: Option<Distinctness>,
) -> Option<&'v [Value]> {
    let is_term = |value: &Value| {
        value.rooted().is_some_and(|one| {
            one.node.is_none() || terms.iter().any(|term| term.rooted() == Some(one))
        })
    };
    if terms.is_empty() {
        (distinctness == Some(Distinctness::Distinct)).then_some(columns)
    } else {
        columns.iter().all(is_term).then_some(terms)
    }
}

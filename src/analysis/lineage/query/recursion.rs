//! A recursive common table expression in which each row leads to further rows by itself, as when a list is split.

use sqlite3_parser::ast::{
    As, CommonTableExpr, CompoundOperator, FromClause, OneSelect, SelectTable,
};

use super::super::context::Descend;
use super::super::error::{Opaque, TraceError};
use super::super::model::{
    Class, Collation, Lineage, Nulls, Part, Relation, ResultColumns, Value, link_group,
};
use super::super::syntax::{arms, unquoted};
use super::QueryTracer;
use super::columns::rename_columns;
use super::join::{Item, Join};
use crate::text::name::SqlName;

/// The name by which `arm` reads `table`, if it reads nothing else.
fn own_alias(arm: &OneSelect<'_>, table: &str) -> Option<SqlName> {
    let OneSelect::Select { from: Some(FromClause { select: Some(only), joins, .. }), .. } = arm
    else {
        return None;
    };
    let SelectTable::Table(name, alias, _) = only else { return None };
    let is_own = name.db_name.is_none() && unquoted(name.name.0) == table;
    (is_own && joins.iter().flatten().next().is_none()).then(|| match alias {
        Some(As::As(alias) | As::Elided(alias)) => unquoted(alias.0),
        None => table.into(),
    })
}

impl<'a> QueryTracer<'_, 'a> {
    /// The rows of `table`, if it is such a recursion. Each has the witness of the row from which it descends.
    pub(super) fn trace_recursion(
        &mut self,
        table: &'a CommonTableExpr<'a>,
    ) -> Result<Option<Relation>, TraceError> {
        let (name, select) = (unquoted(table.tbl_name.0), table.select);
        let (steps, seeds): (Vec<_>, Vec<_>) =
            arms(select).partition(|arm| own_alias(arm, &name).is_some());
        let operators = || select.body.compounds.iter().flat_map(|all| all.iter());
        let is_plain = select.with.is_none()
            && select.limit.is_none()
            && operators().all(|one| {
                matches!(one.operator, CompoundOperator::Union | CompoundOperator::UnionAll)
            });
        let ([seed], false, true) = (&seeds[..], steps.is_empty(), is_plain) else {
            return Ok(None);
        };
        let unresolved = self.statement.unresolved.len();
        let mut relation =
            rename_columns(self.nested(None, |this| this.trace_arm(seed, &[]))?, table.columns);
        for step in steps {
            let alias = own_alias(step, &name).unwrap_or_default();
            let kept = self.find_unchanged_columns(step, alias, &relation.names)?;
            for part in &mut relation.parts {
                part.is_exact = false;
                for (value, is_kept) in part.values.iter_mut().zip(&kept) {
                    value.id_of = None;
                    let lineage = value.lineage.take().filter(|_| *is_kept);
                    value.lineage = lineage.map(|one| Lineage { is_pure: false, ..one });
                }
            }
        }
        // Rows without a root belong to the row of the outer query whose columns they read. Each slice would repeat others.
        let reads_outer_row = self.statement.unresolved.len() > unresolved;
        if !reads_outer_row && relation.parts.iter().any(|part| part.root().is_none()) {
            return Ok(None);
        }
        if operators().any(|one| one.operator == CompoundOperator::Union) {
            let all: Vec<usize> = (0..relation.names.len()).collect();
            link_group(&self.catalog.sources, &mut relation.parts, &all, Nulls::Equal)?;
        }
        // Few rows may lead to any number.
        self.statement.rows.size = u64::MAX;
        Ok(Some(relation))
    }

    /// For each of the columns `names`, whether the recursive `step` leaves its value as it is.
    fn find_unchanged_columns(
        &mut self,
        step: &'a OneSelect<'a>,
        alias: SqlName,
        names: &[SqlName],
    ) -> Result<Vec<bool>, TraceError> {
        let OneSelect::Select { where_clause, .. } = step else { return Ok(Vec::new()) };
        let marker = |at: usize| Value {
            collation: Collation::None.outside(),
            ..Value::of(Lineage::constant(format!("?{at}"), Class::Any))
        };
        let mut row = Part { values: (0..names.len()).map(marker).collect(), ..Part::default() };
        let items = vec![Item::new(alias, Relation::new(names.to_vec(), vec![row.clone()]))];
        let join = Join::new(items, *where_clause);
        let mut scope = self.link_join(&join, Some(0), &mut row, None)?;
        let ResultColumns { values, .. } = self.trace_columns(step, &[], &mut scope, &mut row)?;
        if !row.nodes.is_empty() || values.len() != names.len() {
            return Err(Opaque("it is recursive, and each step looks up other rows"));
        }
        Ok(values.iter().enumerate().map(|(at, value)| *value == marker(at)).collect())
    }
}

//! A recursive common table expression in which each row leads to further rows by itself, as when a list is split.

use sqlite3_parser::ast::{
    As, CommonTableExpr, CompoundOperator, FromClause, OneSelect, SelectTable,
};

use super::Tracer;
use super::columns::renamed;
use super::join::{Item, Join};
use super::part::{Opaque, Part, group};
use super::scope::unquoted;
use super::select::{Relation, arms};
use super::value::{Class, Collation, Lineage, Value};

/// The name by which `arm` reads `table`, if it reads nothing else.
fn own_alias(arm: &OneSelect<'_>, table: &str) -> Option<String> {
    let OneSelect::Select { from: Some(FromClause { select: Some(only), joins, .. }), .. } = arm
    else {
        return None;
    };
    let SelectTable::Table(name, alias, _) = only else { return None };
    let is_own = name.db_name.is_none() && unquoted(name.name.0).eq_ignore_ascii_case(table);
    (is_own && joins.iter().flatten().next().is_none()).then(|| match alias {
        Some(As::As(alias) | As::Elided(alias)) => unquoted(alias.0),
        None => table.to_owned(),
    })
}

impl<'a> Tracer<'a> {
    /// The rows of `table`, if it is such a recursion. Each has the witness of the row from which it descends.
    pub(super) fn recursion(
        &mut self,
        table: &'a CommonTableExpr<'a>,
    ) -> Result<Option<Relation>, Opaque> {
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
        let unresolved = self.unresolved.len();
        let mut relation = renamed(self.nested(None, |this| this.arm(seed, &[]))?, table.columns);
        for step in steps {
            let alias = own_alias(step, &name).unwrap_or_default();
            let kept = self.passed_on(step, alias, &relation.names)?;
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
        let reads_outer_row = self.unresolved.len() > unresolved;
        if !reads_outer_row && relation.parts.iter().any(|part| part.root().is_none()) {
            return Ok(None);
        }
        if operators().any(|one| one.operator == CompoundOperator::Union) {
            let all: Vec<usize> = (0..relation.names.len()).collect();
            group(&self.sources, &mut relation.parts, &all, true)?;
        }
        // Few rows may lead to any number.
        self.statement.rows.size = u64::MAX;
        Ok(Some(relation))
    }

    /// For each of the columns `names`, whether the recursive `step` leaves its value as it is.
    fn passed_on(
        &mut self,
        step: &'a OneSelect<'a>,
        alias: String,
        names: &[String],
    ) -> Result<Vec<bool>, Opaque> {
        let OneSelect::Select { where_clause, .. } = step else { return Ok(Vec::new()) };
        let marker = |at: usize| Value {
            collation: Collation::None.outside(),
            ..Value::of(Lineage::constant(format!("?{at}"), Class::Any))
        };
        let mut row = Part { values: (0..names.len()).map(marker).collect(), ..Part::default() };
        let items = vec![Item::new(alias, Relation::new(names.to_vec(), vec![row.clone()]))];
        let join = Join::new(items, *where_clause);
        let mut scope = self.join(&join, Some(0), &mut row, None)?;
        let (_, values) = self.outputs(step, &[], &mut scope, &mut row)?;
        if !row.nodes.is_empty() || values.len() != names.len() {
            return Err(Opaque("it is recursive, and each step looks up other rows"));
        }
        Ok(values.iter().enumerate().map(|(at, value)| *value == marker(at)).collect())
    }
}

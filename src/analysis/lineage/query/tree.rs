//! A recursive common table expression that walks down a tree, to give each row its root, its depth or its path.
//!
//! ```sql
//! WITH walk AS (SELECT id, 0 AS depth FROM t WHERE parent IS NULL
//!               UNION ALL SELECT t.id, depth + 1 FROM t JOIN walk ON t.parent = walk.id)
//! ```
//!
//! Both arms put the unique key of their own row of `t` into the column that the step joins. So that row is the witness, and
//! it needs only its ancestors.

use sqlite3_parser::ast::{CommonTableExpr, Expr, OneSelect, Operator};

use super::super::context::Descend;
use super::super::error::TraceError;
use super::super::model::{Anchor, Key, Lineage, Node, Part, Reach, Relation, Value};
use super::super::syntax::{InnerJoin, seed_and_step, unquoted};
use super::QueryTracer;
use super::columns::{rename_columns, unite_values};
use super::join::{Item, Join};

impl<'a> QueryTracer<'_, 'a> {
    /// The rows of `table`, if it is such a walk.
    pub(super) fn trace_tree(
        &mut self,
        table: &'a CommonTableExpr<'a>,
    ) -> Result<Option<Relation>, TraceError> {
        let name = unquoted(table.tbl_name.0);
        let Some([seed, step]) = seed_and_step(table.select) else { return Ok(None) };
        let Some(inner) = InnerJoin::of(step) else { return Ok(None) };
        let own = match &inner.tables[..] {
            [_, second] if second.is(&name) => 0,
            [first, _] if first.is(&name) => 1,
            _ => return Ok(None),
        };
        let unresolved = self.statement.unresolved.len();
        let walk = self.nested(None, |this| {
            let seeds = rename_columns(this.trace_arm(seed, &[])?, table.columns);
            let values = vec![Value::without_rows(); seeds.names.len()];
            let earlier =
                Relation::new(seeds.names.clone(), vec![Part { values, ..Part::default() }]);
            let mut relations = [this.trace_name(inner.tables[own].name)?, earlier];
            relations.rotate_left(own);
            let part = this.trace_descent(&seeds, step, &Join::of_inner(&inner, relations), own)?;
            Ok(part.map(|part| Relation::new(seeds.names, vec![part])))
        })?;
        // Few rows may lead to any number.
        self.statement.rows.size = u64::MAX;
        Ok(walk.filter(|_| self.statement.unresolved.len() == unresolved))
    }

    /// The part for the rows of both arms. Item number `own` of `join` is the table of the `step`.
    fn trace_descent(
        &mut self,
        seeds: &Relation,
        step: &'a OneSelect<'a>,
        join: &Join<'a>,
        own: usize,
    ) -> Result<Option<Part>, TraceError> {
        let Item { relation, .. } = &join.items[own];
        let ([seed], [rows]) = (&seeds.parts[..], &relation.parts[..]) else { return Ok(None) };
        let mut child = rows.clone();
        let mut scope = self.link_join(join, Some(own), &mut child, None)?;
        child.values = self.trace_columns(step, &[], &mut scope, &mut child)?.values;
        let is_simple = seed.needs_only_its_root() && child.needs_only_its_root();
        let Some(source) = child.root().filter(|root| is_simple && seed.root() == Some(*root))
        else {
            return Ok(None);
        };
        let key_to_parent = |(parent, walked): (&Expr<'_>, &Expr<'_>)| {
            let (parent, at) = (scope.value(parent), scope.column_of(1 - own, walked)?);
            let (from, to) = (binary_column(&parent)?, binary_column(child.values.get(at)?)?);
            let is_key = binary_column(&seed.values[at]) == Some(to)
                && from.class == to.class
                && self.catalog.sources[source].is_named_by(std::slice::from_ref(&to.sql));
            let (from, to, collation) = (from.sql.clone(), to.sql.clone(), "BINARY".to_owned());
            let (is_null_equal, needs_affinity) = (false, false);
            is_key.then_some(Key {
                from,
                to,
                collation,
                is_null_equal,
                is_safe: true,
                needs_affinity,
            })
        };
        let key = join.conditions.iter().find_map(|condition| match condition {
            Expr::Binary(left, Operator::Equals, right) => {
                [(*left, *right), (*right, *left)].into_iter().find_map(key_to_parent)
            }
            _ => None,
        });
        let Some(key) = key else { return Ok(None) };
        let values = seed.values.iter().cloned().zip(child.values).map(value_of_both).collect();
        let mut part = Part { is_exact: false, ..Part::of_source(source, values) };
        let (anchor, keys, filter) = (Anchor::Node(0), vec![key], Vec::new());
        let path = Node { keys, filter, reach: Reach::Path, ..Node::new(source, anchor) };
        part.add(&self.catalog.sources, path)?;
        Ok(Some(part))
    }
}

/// The lineage of a value that is a column of the root row, and compares by `BINARY`.
fn binary_column(value: &Value) -> Option<&Lineage> {
    value.rooted().filter(|one| one.is_column && one.is_pure && value.collation.name() == "BINARY")
}

/// What is known of a column that has one value in the first arm, and another in the second.
fn value_of_both((mut seed, mut step): (Value, Value)) -> Value {
    unite_values(&mut [&mut seed, &mut step]);
    let lineage = seed.lineage.filter(|one| step.lineage.as_ref() == Some(one));
    Value { lineage, collation: seed.collation, ..Value::default() }
}

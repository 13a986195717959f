//! Traces `WHERE` and `SET`, and records what they read again for each row: see `context/order.rs`.

use sqlite3_parser::ast::{
    CommonTableExpr, Expr, Literal, Materialized, OneSelect, Operator, Select, Set,
};

use super::super::context::{FiringTable, READS_OTHER_ROWS, SetColumns, changing_columns};
use super::super::error::{Opaque, TraceError};
use super::super::model::{Event, Found, Part, Relative, Scope, TableShape, Target};
use super::super::query::Join;
use super::super::syntax::{NamedTable, operands, unquoted};
use super::WriteTracer;
use crate::db::ROWID;
use crate::db::explain::query_plan;
use crate::text::name::SqlName;

impl<'a> WriteTracer<'_, 'a> {
    /// Traces the conditions of an `UPDATE` or a `DELETE` for one part of its table.
    pub(super) fn trace_where(
        &mut self,
        target: &Target<'_>,
        event: &Event,
        join: &Join<'a>,
        part: &mut Part,
    ) -> Result<Scope<'static>, TraceError> {
        let order = &mut self.statement.order;
        let (object, before) = (target.object, order.searched.clone());
        order.searching = target.fired.map(|_| object);
        let scope = self.query().link_join(join, Some(0), part, None)?;
        let order = &mut self.statement.order;
        if order.searching.take().is_none() {
            return Ok(scope);
        }
        let is_own_table = order.firing.last().is_some_and(|fired| fired.object == object);
        if matches!(event, Event::Update(_))
            && is_own_table
            && names_fired_row(&target.shape, join, &scope)
        {
            order.searched = before;
        } else if order.firing.contains(&FiringTable { object, has_later_rows: true }) {
            return Err(Opaque("a trigger writes other rows of the table that fires it"));
        } else {
            order.searched.entry(object).or_default();
        }
        Ok(scope)
    }

    /// Notes the common table expressions that an `UPDATE` has stored before it writes any row: `SQLite` materialises them
    /// at their first use, and the values of the first row are sure to use them.
    pub(super) fn note_tables_computed_first(
        &mut self,
        target: &Target<'_>,
        sets: &'a [Set<'a>],
        columns: &[usize],
    ) {
        // Of two values for one column, SQLite computes only the last.
        let is_repeated = (1..columns.len()).any(|at| columns[..at].contains(&columns[at]));
        let ([defined], None, false) =
            (&self.statement.nesting.withs[..], target.fired, is_repeated)
        else {
            return;
        };
        let subqueries = sets.iter().filter_map(|set| certain_subquery(&set.expr));
        let read: Vec<NamedTable<'_>> = subqueries.filter_map(tables_of).flatten().collect();
        let is_computed_first = |table: &&CommonTableExpr<'a>| {
            read.iter().any(|named| named.is(&unquoted(table.tbl_name.0))) && self.is_stored(table)
        };
        let first = defined.iter().filter(is_computed_first).collect();
        self.statement.nesting.computed_first = first;
    }

    /// Whether all uses of `table` read one stored result. Without the keyword, `SQLite` merges a plain query into each use.
    fn is_stored(&self, table: &CommonTableExpr<'a>) -> bool {
        if table.materialized != Materialized::Any {
            return table.materialized == Materialized::Yes;
        }
        let calls = self.functions.combining_calls(&table.select.body.select, &[]);
        let plan = query_plan(&self.catalog.scratch, &self.statement.sql, []).unwrap_or_default();
        let has = |verb: &str| {
            let wanted = format!("{verb} {}", unquoted(table.tbl_name.0));
            plan.iter().any(|line| line.text.eq_ignore_ascii_case(&wanted))
        };
        (calls.has_aggregate || !calls.windows.is_empty())
            && has("MATERIALIZE")
            && !has("CO-ROUTINE")
    }

    /// Traces the new values of `columns` by `work`. Returns whether they may come from rows that are written already.
    pub(super) fn trace_set(
        &mut self,
        target: &Target<'_>,
        columns: &[usize],
        before: &Part,
        part: &mut Part,
        work: impl FnOnce(&mut Self, &mut Part) -> Result<(), TraceError>,
    ) -> Result<bool, TraceError> {
        self.statement.order.setting = Some(SetColumns {
            object: target.object,
            columns: changing_columns(&target.shape, columns),
        });
        work(self, part)?;
        self.statement.order.setting = None;
        let reads_group = std::mem::take(&mut self.statement.order.reads_group);
        // The other rows of the group have their right values only if they need nothing but that group.
        if reads_group && (before.nodes.len() > 1 || part.nodes.len() > 2) {
            return Err(READS_OTHER_ROWS);
        }
        Ok(reads_group)
    }
}

/// The subquery of `expr` that is evaluated for every row, whatever its values are.
fn certain_subquery<'a>(expr: &'a Expr<'a>) -> Option<&'a Select<'a>> {
    let is_constant = |operand: &Expr<'_>| {
        matches!(operand, Expr::Literal(Literal::Numeric(_) | Literal::String(_)))
    };
    match expr {
        Expr::Subquery(select) | Expr::Exists(select) => Some(select),
        Expr::Binary(_, Operator::And | Operator::Or, _) => None,
        // SQLite may skip a subquery if the other operand is NULL.
        Expr::Binary(operand, _, other) | Expr::Binary(other, _, operand) if is_constant(other) => {
            certain_subquery(operand)
        }
        Expr::Parenthesized(_)
        | Expr::Cast { .. }
        | Expr::Unary(..)
        | Expr::FunctionCall { .. } => certain_subquery(operands(expr).first()?),
        _ => None,
    }
}

/// The tables that the `FROM` clause of a simple query names.
fn tables_of<'a>(select: &'a Select<'a>) -> Option<Vec<NamedTable<'a>>> {
    let OneSelect::Select { from: Some(from), .. } = &select.body.select else { return None };
    NamedTable::all_of(from).filter(|_| select.with.is_none() && select.body.compounds.is_none())
}

/// Whether the conditions of a trigger's statement name the row that has fired it, by a unique key.
fn names_fired_row(shape: &TableShape, join: &Join<'_>, scope: &Scope<'_>) -> bool {
    let column = |expr: &Expr<'_>, is_fired: bool| {
        let Some(Some(Found::Column(binding, at))) = scope.resolve(expr) else { return None };
        let name = binding.names.get(at).map_or(ROWID[0], SqlName::as_str);
        if is_fired {
            shape.position(name.split_once('.').filter(|_| binding.alias.is_empty())?.1)
        } else {
            shape.position(name).filter(|_| binding.relative == Relative::Own)
        }
    };
    let fixed = |condition: &&Expr<'_>| {
        let Expr::Binary(left, Operator::Equals, right) = condition else {
            return None;
        };
        let same = |own, fired| column(own, false).filter(|at| column(fired, true) == Some(*at));
        same(left, right).or_else(|| same(right, left))
    };
    let fixed: Vec<usize> = join.conditions.iter().filter_map(fixed).collect();
    shape
        .plain_unique_keys()
        .chain([shape.key()])
        .any(|key| key.iter().all(|at| fixed.contains(at)))
}

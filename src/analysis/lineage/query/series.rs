//! A recursive common table expression that counts up to the maximum of a column, in order to repeat each row that often.
//!
//! ```sql
//! WITH numbers AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM numbers WHERE n < (SELECT max(amount) FROM t))
//! SELECT t.id, n FROM t JOIN numbers ON n <= t.amount
//! ```
//!
//! A slice has a lower maximum than the table. But that is at least the amount of each of its rows, and the join uses no
//! higher number. So a row depends on no other.

use sqlite3_parser::ast::{
    CommonTableExpr, Expr, Literal, OneSelect, Operator, ResultColumn, Select,
};

use super::super::context::min_max_argument;
use super::super::error::TraceError;
use super::super::model::{Class, Part, Relation, Scope, Value};
use super::super::syntax::{InnerJoin, NamedTable, aliases, column_name, seed_and_step, unquoted};
use super::QueryTracer;
use super::join::Join;
use crate::text::name::SqlName;

/// The query `SELECT max(column) FROM table`.
#[derive(PartialEq)]
struct Maximum {
    table: String,
    column: String,
}

/// An arm with one result column, at most one table, and no groups.
struct Scalar<'a> {
    value: &'a Expr<'a>,
    table: Option<NamedTable<'a>>,
    conditions: Vec<&'a Expr<'a>>,
}

impl<'a> Scalar<'a> {
    fn of(arm: &'a OneSelect<'a>) -> Option<Self> {
        let OneSelect::Select {
            columns: [ResultColumn::Expr(value, _)],
            group_by: None,
            having: None,
            ..
        } = arm
        else {
            return None;
        };
        let InnerJoin { mut tables, conditions } = InnerJoin::of(arm)?;
        let table = tables.pop();
        tables.is_empty().then_some(Self { value, table, conditions })
    }

    /// The value and the table of a query that has no other clause.
    fn unfiltered(select: &'a Select<'a>) -> Option<(&'a Expr<'a>, NamedTable<'a>)> {
        let Self { value, table, conditions } = Self::of(&select.body.select)?;
        let is_bare = select.with.is_none()
            && select.body.compounds.is_none()
            && select.order_by.is_none()
            && select.limit.is_none();
        (is_bare && conditions.is_empty()).then_some((value, table?))
    }
}

impl<'a> QueryTracer<'_, 'a> {
    /// The join of `arm`, if it repeats the rows of a table in that way.
    pub(super) fn trace_series(
        &mut self,
        arm: &'a OneSelect<'a>,
    ) -> Result<Option<Join<'a>>, TraceError> {
        // With a single `WITH`, a name means the same everywhere.
        let &[defined] = &self.statement.nesting.withs[..] else { return Ok(None) };
        let Some(inner) = InnerJoin::of(arm).filter(|inner| inner.tables.len() == 2) else {
            return Ok(None);
        };
        let found = (0..2).find_map(|own| {
            let (number, maximum) = read_series(defined, &inner.tables[1 - own])?;
            inner.tables[own].is(&maximum.table).then_some((own, number, maximum.column))
        });
        let Some((own, number, column)) = found else { return Ok(None) };
        let rows = self.trace_name(inner.tables[own].name)?;
        let shape = rows.object.and_then(|at| self.catalog.objects[at].shape.as_ref());
        let amount = shape.and_then(|shape| {
            let at = shape.position(&column)?;
            matches!(Class::of(shape.columns[at].affinity), Class::Number | Class::Real)
                .then_some(at)
        });
        if amount.is_none() || !rows.parts.iter().all(Part::needs_only_its_root) {
            return Ok(None);
        }
        let numbers = Part { values: vec![Value::default()], ..Part::default() };
        let mut relations = [rows, Relation::new(vec![number], vec![numbers])];
        relations.rotate_left(own);
        let join = Join::of_inner(&inner, relations);
        let bindings = join.items.iter().map(|item| item.bound(None, Some)).collect();
        let scope = Scope { bindings, ..Scope::default() };
        let is_bounded = join.conditions.iter().copied().filter_map(ordered).any(|(low, high)| {
            scope.column_of(1 - own, low).is_some() && scope.column_of(own, high) == amount
        });
        // Few rows may lead to any number.
        self.statement.rows.size = u64::MAX;
        Ok(is_bounded.then_some(join))
    }
}

/// The name of the column of `series`, and the maximum up to which it counts from a constant.
fn read_series<'a>(
    defined: &'a [CommonTableExpr<'a>],
    series: &NamedTable<'_>,
) -> Option<(SqlName, Maximum)> {
    let definition = find_definition(defined, series)?;
    let ([seed, step], number) = (seed_and_step(definition.select)?, only_name(definition)?);
    let (seed, step) = (Scalar::of(seed)?, Scalar::of(step)?);
    let (Expr::Binary(added, Operator::Add, Expr::Literal(Literal::Numeric("1"))), [condition]) =
        (step.value, &step.conditions[..])
    else {
        return None;
    };
    let (compared, Expr::Subquery(limit)) = ordered(condition)? else { return None };
    let (value, table) = Scalar::unfiltered(limit)?;
    let maximum = match find_definition(defined, &table) {
        Some(named) if table.has_column(value, &only_name(named)?) => read_maximum(named.select)?,
        Some(_) => return None,
        None => read_maximum(limit)?,
    };
    // The table of the maximum has exactly one row.
    let has_one_seed = seed.table.is_none_or(|table| {
        let named = find_definition(defined, &table);
        named.and_then(|named| read_maximum(named.select)).as_ref() == Some(&maximum)
    });
    let earlier = step.table.filter(|table| table.is(&unquoted(definition.tbl_name.0)))?;
    let counts = matches!(seed.value, Expr::Literal(Literal::Numeric(_)))
        && seed.conditions.is_empty()
        && earlier.has_column(added, &number)
        && earlier.has_column(compared, &number);
    (has_one_seed && counts).then_some((number, maximum))
}

fn read_maximum<'a>(select: &'a Select<'a>) -> Option<Maximum> {
    let (value, table) = Scalar::unfiltered(select)?;
    let argument = min_max_argument(value)?;
    let is_max =
        matches!(value, Expr::FunctionCall { name, .. } if name.0.eq_ignore_ascii_case("max"));
    let column = column_name(argument);
    (is_max && table.has_column(argument, &column))
        .then(|| Maximum { table: unquoted(table.name.name.0).into(), column: column.into() })
}

fn find_definition<'a>(
    defined: &'a [CommonTableExpr<'a>],
    table: &NamedTable<'_>,
) -> Option<&'a CommonTableExpr<'a>> {
    defined.iter().find(|one| table.is(&unquoted(one.tbl_name.0)))
}

/// The declared name of the column of a table that has only one.
fn only_name(table: &CommonTableExpr<'_>) -> Option<SqlName> {
    match (table.columns, &table.select.body.select) {
        (Some([column]), _) => Some(unquoted(column.col_name.0)),
        (None, OneSelect::Select { columns: columns @ [_], .. }) => aliases(columns).pop(),
        _ => None,
    }
}

/// The lower and the higher side of an inequality.
fn ordered<'a>(condition: &'a Expr<'a>) -> Option<(&'a Expr<'a>, &'a Expr<'a>)> {
    match condition {
        Expr::Binary(low, Operator::Less | Operator::LessEquals, high)
        | Expr::Binary(high, Operator::Greater | Operator::GreaterEquals, low) => Some((low, high)),
        _ => None,
    }
}

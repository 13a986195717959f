//! Queries that `SQLite` answers from one end of a b-tree, such as `SELECT max(id) FROM t`.
//!
//! The result depends on all rows, but costs only one. So the table does not count for the size of the statement, which
//! may then run in the switch as it is written.

use sqlite3_parser::ast::{
    As, Expr, FromClause, Literal, OneSelect, ResultColumn, Select, SelectTable, SortedColumn,
};

use super::super::context::{Catalog, Descend, Functions, StatementState, min_max_argument};
use super::super::error::TraceError;
use super::super::syntax::{aliases, arms, column_name, operands, unquoted};
use super::QueryTracer;
use crate::db::Sql;
use crate::lineage::index_types::SourceId;

impl<'a> QueryTracer<'_, 'a> {
    /// Traces `select` by `work`. If each of its arms is a seek, it adds nothing to the size of the statement.
    pub(super) fn discounting_seeks<T>(
        &mut self,
        select: &'a Select<'a>,
        work: impl FnOnce(&mut Self) -> Result<T, TraceError>,
    ) -> Result<T, TraceError> {
        let size = self.statement.rows.size;
        let traced = self.nested(select.with.as_ref(), work)?;
        let sources: Option<Vec<_>> = arms(select)
            .map(|arm| sought_source(self.catalog, self.functions, self.statement, select, arm))
            .collect();
        if let Some(sources) = sources {
            self.statement.rows.size = size;
            self.catalog.sought.extend(sources);
        }
        Ok(traced)
    }
}

/// The source of which `arm` reads only the first or the last row, by its rowid or by an index.
fn sought_source<'a>(
    catalog: &Catalog<'_>,
    functions: &Functions,
    statement: &StatementState<'_>,
    select: &'a Select<'a>,
    arm: &'a OneSelect<'a>,
) -> Option<SourceId> {
    let OneSelect::Select {
        distinctness: None,
        columns,
        from:
            Some(FromClause {
                select: Some(SelectTable::Table(table, alias, None)), joins: None, ..
            }),
        where_clause: None,
        group_by: None,
        having: None,
        ..
    } = arm
    else {
        return None;
    };
    let table = unquoted(table.name.0);
    let own_name = alias
        .as_ref()
        .map_or_else(|| table.clone(), |(As::As(name) | As::Elided(name))| unquoted(name.0));
    let column = match sought_term(functions, select, columns)? {
        term @ (Expr::Id(_) | Expr::Name(_)) => column_name(term),
        Expr::Qualified(of, name) if unquoted(of.0) == own_name => unquoted(name.0),
        _ => return None,
    };
    let mut defined = statement
        .nesting
        .withs
        .iter()
        .copied()
        .chain(select.with.as_ref().map(|with| with.ctes))
        .flatten();
    if defined.any(|one| unquoted(one.tbl_name.0) == table) {
        return None;
    }
    let object = catalog.objects.iter().find(|one| !one.is_dropped && one.name == table)?;
    let shape = object.shape.as_ref()?;
    let at = shape.position(&column)?;
    let sql = "SELECT 1 FROM pragma_index_list(?1) AS list, pragma_index_xinfo(list.name) \
                   WHERE NOT partial AND seqno = 0 AND cid = ?2 AND upper(coll) = ?3";
    let indexed =
        catalog.scratch.has("list indexes", sql, (&table, at, &shape.columns[at].collation));
    object.source.filter(|_| shape.rowid() == Some(at) || indexed.unwrap_or(false))
}

/// The aggregates of these result `columns`; `None` if those have a subquery, a window, a `FILTER` or `count(*)`.
pub(super) fn list_aggregates<'a>(
    functions: &Functions,
    columns: &'a [ResultColumn<'a>],
) -> Option<Vec<&'a Expr<'a>>> {
    let (mut waiting, mut aggregates) = (Vec::new(), Vec::new());
    for column in columns {
        if let ResultColumn::Expr(expr, _) = column {
            waiting.push(expr);
        }
    }
    while let Some(expr) = waiting.pop() {
        match expr {
            Expr::Exists(_)
            | Expr::Subquery(_)
            | Expr::InSelect { .. }
            | Expr::InTable { .. }
            | Expr::FunctionCall { filter_over: Some(_), .. }
            | Expr::FunctionCallStar { .. } => return None,
            _ if functions.is_aggregate_call(expr) => aggregates.push(expr),
            _ => waiting.extend(operands(expr)),
        }
    }
    Some(aggregates)
}

/// The expression whose least or greatest value decides the one row of a query with these result `columns`.
fn sought_term<'a>(
    functions: &Functions,
    select: &'a Select<'a>,
    columns: &'a [ResultColumn<'a>],
) -> Option<&'a Expr<'a>> {
    let is_alias = |term| aliases(columns).contains(&column_name(term));
    match list_aggregates(functions, columns)?[..] {
        [] => first_row_by(select).filter(|term| !is_alias(term)),
        [only] if select.order_by.is_none() && select.limit.is_none() => min_max_argument(only),
        _ => None,
    }
}

/// The term of `ORDER BY term LIMIT 1`.
fn first_row_by<'a>(select: &'a Select<'a>) -> Option<&'a Expr<'a>> {
    let ([SortedColumn { expr, nulls: None, .. }], limit) = (select.order_by?, select.limit?)
    else {
        return None;
    };
    let is_one =
        matches!(limit.expr, Expr::Literal(Literal::Numeric("1"))) && limit.offset.is_none();
    (is_one && select.body.compounds.is_none()).then_some(expr)
}

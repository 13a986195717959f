//! Lets a plain copy of a table keep its hidden rowids, so that `SQLite` need not assign any.

use super::super::context::{Catalog, Functions, StatementState};
use super::super::error::TraceError;
use super::super::model::{Kind, Part, Target};
use crate::db::KeyKind;
use crate::db::explain::query_plan;
use crate::db::quote::{ident, list};
use crate::migration::script::{Action, ParsedSql};
use crate::text::clauses::{Body, Clauses, RowByRow};
use crate::text::tokens::Tokens;

/// Makes a plain copy into an empty table keep the hidden rowids of its source, by which its rows can then be found.
pub(crate) fn keep_hidden_rowids(
    catalog: &mut Catalog<'_>,
    functions: &Functions,
    statement: &mut StatementState<'_>,
    target: &Target<'_>,
    columns: &mut Vec<usize>,
    parts: &mut [Part],
) -> Result<(), TraceError> {
    let (object, rowid) = (&catalog.objects[target.object], target.shape.table.columns.len());
    let is_fresh = matches!(object.kind, Kind::Table)
        && object.parts.is_empty()
        && statement.may_keep_rowids
        && target.shape.table.key_kind == KeyKind::Rowid
        && !columns.contains(&rowid);
    let Clauses {
        with,
        with_names,
        conflict,
        table,
        alias: None,
        body: Body::Insert { select, upsert, .. },
    } = statement.sql.clauses().clone()
    else {
        return Ok(());
    };
    let is_aggregate = |name: &str, count| functions.is_aggregate(name, count);
    let plain = Tokens::new(&select)
        .ok()
        .and_then(|tokens| RowByRow::cut(&tokens, &with_names, &is_aggregate));
    let plain =
        plain.filter(|plain| is_fresh && plain.joins.is_empty() && plain.filter.order.is_empty());
    let (Some(plain), [part]) = (plain, parts) else { return Ok(()) };
    if may_pass_on_other_order(catalog, statement, &format!("{with} {select}")) {
        return Ok(());
    }
    let Some(from) = catalog.find_object(&plain.table)?.map(|at| &catalog.objects[at]) else {
        return Ok(());
    };
    let (Some(shape), [origin]) = (&from.shape, &from.parts[..]) else { return Ok(()) };
    let Some(value) =
        shape.rowid().map(|at| &origin.values[at]).filter(|value| value.rooted().is_some())
    else {
        return Ok(());
    };
    part.values.push(value.clone());
    columns.push(rowid);
    let names = list(columns.iter().map(|at| ident(&target.shape.columns[*at].name)));
    let (conflict, alias) =
        (conflict.map_or(String::new(), |word| format!("OR {word}")), ident(&plain.alias));
    let sql = format!(
        "{with} INSERT {conflict} INTO {} ({names}) {} SELECT {}, {alias}.{} FROM {} AS {alias} WHERE {}\n{upsert}",
        ident(&table),
        plain.with,
        plain.columns,
        shape.table.scan.terms[0].sql,
        ident(&plain.table),
        plain.filter.condition.as_deref().unwrap_or("1")
    );
    statement.sql = ParsedSql::new(sql);
    Ok(())
}

/// Whether `query` may give its rows in another order than that of their rowids, and a later statement may depend on that.
fn may_pass_on_other_order(
    catalog: &Catalog<'_>,
    statement: &StatementState<'_>,
    query: &str,
) -> bool {
    let uses_index = || {
        query_plan(&catalog.scratch, query, [])
            .map(|plan| plan.iter().any(|line| line.parent == 0 && line.text.contains("INDEX")))
    };
    statement.later.iter().any(|step| matches!(step.statement.action, Action::Rows))
        && uses_index().unwrap_or(true)
}

//! Lets a plain copy of a table keep its hidden rowids, so that `SQLite` need not assign any.

use std::collections::BTreeSet;

use rusqlite::Connection;
use sqlite3_parser::ast::{InsertBody, OneSelect, Stmt};

use super::super::context::{Catalog, Functions, StatementState};
use super::super::error::TraceError;
use super::super::model::{Kind, Part, Target};
use super::super::syntax::{NamedTable, unquoted};
use crate::db::explain::query_plan;
use crate::db::quote::{ident, list};
use crate::db::{DbError, KeyKind, Sql};
use crate::lineage::index_types::ObjectId;
use crate::migration::script::{Action, ParsedSql};
use crate::text::clauses::{Body, Clauses, RowByRow};
use crate::text::tokens::Tokens;

/// Makes a plain copy into an empty table keep the hidden rowids of its source, by which its rows can then be found.
/// So does a join that gives at most one row for each row of its root.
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
    let plain = plain.filter(|plain| is_fresh && plain.filter.order.is_empty());
    let (Some(plain), [part]) = (plain, parts) else { return Ok(()) };
    let driver = if plain.joins.is_empty() {
        let keeps_order = !may_pass_on_other_order(catalog, statement, &format!("{with} {select}"));
        catalog.find_object(&plain.table)?.filter(|_| keeps_order).zip(Some(plain.alias.clone()))
    } else if with.is_empty() && conflict.is_none() && upsert.is_empty() {
        find_driver(catalog, statement, (&select, &plain), part)?
    } else {
        None
    };
    let Some((from, driver)) = driver else { return Ok(()) };
    let from = &catalog.objects[from];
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
    let joins = if plain.joins.is_empty() { String::new() } else { format!(" {}", plain.joins) };
    let sql = format!(
        "{with} INSERT {conflict} INTO {} ({names}) {} SELECT {}, {}.{} FROM {} AS {alias}{joins} WHERE {}\n{upsert}",
        ident(&table),
        plain.with,
        plain.columns,
        ident(&driver),
        shape.table.scan.terms[0].sql,
        ident(&plain.table),
        plain.filter.condition.as_deref().unwrap_or("1")
    );
    statement.sql = ParsedSql::new(sql);
    Ok(())
}

/// The table and the alias of the root of `part`, if `SQLite` scans that table, and searches each other one
/// by a whole unique key.
fn find_driver(
    catalog: &mut Catalog<'_>,
    statement: &StatementState<'_>,
    (query, plain): (&str, &RowByRow),
    part: &Part,
) -> Result<Option<(ObjectId, String)>, TraceError> {
    let Stmt::Insert { body: InsertBody::Select(tree, _), .. } = catalog.parse(&statement.sql)?
    else {
        return Ok(None);
    };
    let OneSelect::Select { from: Some(from), .. } = &tree.body.select else { return Ok(None) };
    let is_plain = !catalog.facts.renumbers_joins
        && tree.with.is_none()
        && [&plain.joins].into_iter().chain(&plain.filter.condition).all(|sql| only_equates(sql));
    let Some(tables) = NamedTable::all_of(from).filter(|_| is_plain) else { return Ok(None) };

    let (mut driver, mut searches, mut aliases) = (None, Vec::new(), BTreeSet::new());
    for NamedTable { name, alias } in tables {
        let found = catalog.find_object(&unquoted(name.name.0))?;
        let found = found.filter(|at| matches!(catalog.objects[*at].kind, Kind::Table));
        let Some(at) = found.filter(|_| aliases.insert(alias.to_ascii_lowercase())) else {
            return Ok(None);
        };
        let object = &catalog.objects[at];
        if object.parts.iter().all(|other| other.root() != part.root()) {
            searches.extend(unique_searches(&catalog.scratch, &object.name, &alias)?);
        } else if driver.replace((at, alias.to_string())).is_some() {
            return Ok(None);
        }
    }

    let plan = query_plan(&catalog.scratch, query, []).unwrap_or_default();
    let is_no_loop = |text: &str| {
        let starts = ["SCALAR SUBQUERY ", "CORRELATED SCALAR SUBQUERY ", "BLOOM FILTER ON "];
        starts.iter().any(|start| text.starts_with(start))
    };
    let lines = plan.iter().filter(|line| line.parent == 0 && !is_no_loop(&line.text));
    let mut loops = lines.map(|line| line.text.strip_suffix(" LEFT-JOIN").unwrap_or(&line.text));
    Ok(driver.filter(|(_, alias)| {
        let order = loops.next().and_then(|text| text.strip_prefix(&format!("SCAN {alias}")));
        let is_index = |order: &str| order.starts_with(" USING ") && !has_later_writes(statement);
        order.is_some_and(|order| order.is_empty() || is_index(order))
            && loops.all(|text| searches.iter().any(|search| search == text))
    }))
}

/// Whether each search for `conditions` is one by `=`. A query plan shows `IN` and `IS` in the same way, although those can
/// find several rows of a unique key.
fn only_equates(conditions: &str) -> bool {
    let Ok(tokens) = Tokens::new(conditions) else { return false };
    tokens.all().all(|at| {
        let is_not_null = tokens.is(at + 1, "not") && tokens.is(at + 2, "null");
        !tokens.is_any(at, "in or isnull") && (!tokens.is(at, "is") || is_not_null)
    })
}

/// The lines of a query plan that find at most one row of `table`.
fn unique_searches(scratch: &Connection, table: &str, alias: &str) -> Result<Vec<String>, DbError> {
    let sql = "SELECT i.name, i.origin = 'pk', (SELECT group_concat(ifnull(name, '<expr>') || '=?', ' AND ') \
               FROM pragma_index_info(i.name)) FROM pragma_index_list(?1) AS i WHERE i.\"unique\"";
    let keys: Vec<(String, bool, String)> =
        scratch.all("list unique keys", sql, [table], |row| row.try_into())?;
    let mut ways = vec!["INTEGER PRIMARY KEY (rowid=?)".to_owned()];
    for (index, is_primary, terms) in keys {
        ways.push(format!("INDEX {index} ({terms})"));
        ways.push(format!("COVERING INDEX {index} ({terms})"));
        ways.extend(is_primary.then(|| format!("PRIMARY KEY ({terms})")));
    }
    Ok(ways.iter().map(|way| format!("SEARCH {alias} USING {way}")).collect())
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
    has_later_writes(statement) && uses_index().unwrap_or(true)
}

fn has_later_writes(statement: &StatementState<'_>) -> bool {
    statement.later.iter().any(|step| matches!(step.statement.action, Action::Rows))
}

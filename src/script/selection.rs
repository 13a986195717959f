//! Decides whether an `INSERT .. SELECT` can be the copy of an online rebuild: it must make at most one row of each row of
//! its source, and that row alone must decide whether it does.

use rusqlite::Connection;

use super::analyse::query::declared;
use super::analyse::{Batched, reads};
use crate::db::quote::ident;
use crate::db::{Sql, Table};
use crate::migration::script::clauses::{Body, RowByRow};
use crate::migration::script::tokens::Tokens;
use crate::script::copy::{Conflicts, Selection};

/// How `batched` makes one row of each row of its source; `None` if it does more than that.
pub(super) fn of(scratch: &mut Connection, batched: &Batched) -> Option<Selection> {
    let (source, target) = (batched.driver()?, batched.target.as_ref()?);
    let Body::Insert { columns, select, upsert, create: None } = &batched.clauses.body else {
        return None;
    };
    let cut = RowByRow::cut(&Tokens::new(select).ok()?, &[], &|_, _| false)?;
    let conflicts = conflicts(batched, target, upsert)?;
    let with = format!("{}{}", batched.clauses.with, cut.with);
    let from = format!("FROM {} AS {}", source.sql(), ident(&cut.alias));
    if !cut.filter.order.is_empty()
        || [source, target].iter().any(|table| batched.other_reads.contains_key(&table.name))
        // The copy runs under the write lock, where the user's functions are never called.
        || !batched.query.calls.is_empty()
        || !batched.effects.triggers.is_empty()
        || !cut.joins.is_empty() && !is_one_to_one(scratch, &format!("{with} SELECT 1 {from} {}", cut.joins))
    {
        return None;
    }
    let is_pure = batched.is_repeatable && batched.other_reads.is_empty();
    let mut is_of_own_row = |value: &str| {
        is_pure || reads_only(scratch, &format!("{with} SELECT {value} {from}"), source)
    };
    if cut.filter.condition.as_deref().is_some_and(|condition| !is_of_own_row(condition)) {
        return None;
    }
    let (values, names) = (values(&cut, source)?, Tokens::new(columns).ok()?);
    let listed = names
        .items(names.inside(0))
        .into_iter()
        .map(|item| declared(target, &names.name(item.start)));
    let stored = target.stored_columns().map(|column| column.name.clone());
    Some(Selection {
        uncompared: (0..values.len()).filter(|at| !is_of_own_row(&values[*at])).collect(),
        columns: if columns.is_empty() { stored.collect() } else { listed.collect() },
        values,
        with,
        alias: cut.alias,
        joins: cut.joins,
        condition: cut.filter.condition,
        conflicts,
        is_unchanged: false,
    })
}

/// `None` if a conflict makes the statement change or remove another row.
fn conflicts(batched: &Batched, target: &Table, upsert: &str) -> Option<Conflicts> {
    let tokens = Tokens::new(upsert).ok()?;
    let has_only_do_nothing = tokens.skip(0, "on conflict do nothing") == tokens.all().end;
    match batched.clauses.conflict.as_deref() {
        _ if !has_only_do_nothing => None,
        Some("REPLACE") => None,
        None if target.resolves_conflicts => None,
        Some("IGNORE") => Some(Conflicts::Ignore),
        _ if upsert.is_empty() => Some(Conflicts::Fail),
        _ => Some(Conflicts::DoNothing),
    }
}

/// The result columns, with `*` spelled out. `None` if a `*` covers a joined table.
fn values(cut: &RowByRow, source: &Table) -> Option<Vec<String>> {
    let (tokens, mut values) = (Tokens::new(&cut.columns).ok()?, Vec::new());
    let qualifier = if cut.joins.is_empty() { String::new() } else { ident(&cut.alias) + "." };
    for item in tokens.items(tokens.skip(0, "all")..tokens.all().end) {
        if !tokens.is(item.end - 1, "*") {
            values.push(tokens.text(item).to_owned());
        } else if cut.joins.is_empty() || tokens.name(item.start).eq_ignore_ascii_case(&cut.alias) {
            values.extend(
                source.columns.iter().map(|column| format!("{qualifier}{}", ident(&column.name))),
            );
        } else {
            return None;
        }
    }
    Some(values)
}

/// Whether the joins of a query that selects a constant neither drop nor repeat a row. `SQLite` omits a join from its plan
/// only if it has proved that: a `LEFT JOIN` on a unique key.
fn is_one_to_one(scratch: &Connection, query: &str) -> bool {
    let steps =
        scratch.all("plan a statement", &format!("EXPLAIN QUERY PLAN {query}"), [], |_| Ok(()));
    steps.is_ok_and(|steps| steps.len() == 1)
}

/// Whether the result of a query depends on `table` and on nothing else.
fn reads_only(scratch: &mut Connection, query: &str, table: &Table) -> bool {
    !super::analyse::is_random(query)
        && reads(scratch, query).is_ok_and(|reads| reads.keys().all(|name| *name == table.name))
}

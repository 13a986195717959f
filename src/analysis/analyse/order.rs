//! Finds statements whose result depends on the order in which `SQLite` visits their rows.
//!
//! Without a `FROM` clause, `SQLite` evaluates `SET` for a row after it has written the rows before it, and fired their
//! triggers. dotfill evaluates ahead of its writes, so nothing that `SET` reads may be written for another row.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::constants::uncorrelated;
use super::query::{Query, Rows, declared};
use super::{Batched, Refusal, TWIN, reads};
use crate::db::effects::{Trigger, application_triggers};
use crate::db::explain::query_plan;
use crate::db::quote::ident;
use crate::db::replace::unique_keys;
use crate::db::{DbError, Doing, KeyKind, Table};
use crate::text::clauses::{Body, listed_columns};
use crate::text::parsed::ParsedSql;
use crate::text::select::{ColumnName, Output, Select, split_terms};
use crate::text::tokens::Tokens;
use crate::text::trigger::CreateTrigger;

const REMEDY: &str = "so its result depends on the order in which SQLite visits them; compute the values in a FROM \
                      clause: UPDATE .. SET c = s.c FROM (SELECT ..) AS s WHERE ..";

/// Checks a statement that goes through `table`. `scratch` has the table [`TWIN`].
pub(crate) fn check(
    batched: &Batched,
    table: &Table,
    scratch: &mut Connection,
) -> Result<(), Refusal> {
    let Body::Update { sets, from: None, .. } = &batched.clauses.body else { return Ok(()) };
    let written = written_in_other_rows(batched, table, scratch)?;
    for set in sets {
        let Ok(tokens) = Tokens::new(&set.value) else { continue };
        let once = uncorrelated(scratch, &tokens, tokens.all(), &batched.clauses.with);
        let blank =
            |open| (tokens.bytes(&(open..tokens.close(open) + 1)), "(SELECT NULL)".to_owned());
        // A table in a FROM clause is evaluated once as well, but its columns are needed.
        let is_value = |open: &usize| !tokens.is_any(open.wrapping_sub(1), "from join");
        let rest = tokens.replaced(once.into_iter().filter(is_value).map(blank).collect());
        let expression =
            if set.columns.len() > 1 { format!("(SELECT 1 FROM {rest})") } else { rest };
        let sql = batched.query.expression_over(TWIN, &expression);
        let Some(Ok(read)) = sql.map(|sql| reads(scratch, &sql)) else { continue };
        let column = ident(&set.columns[0]);
        if let Some(table) = batched.reached(&read) {
            return Err(Refusal(format!(
                "a correlated subquery for column {column} reads rows of {} that this statement changes, {REMEDY}",
                ident(table)
            )));
        }
        let own: Vec<String> = read.get(TWIN).into_iter().flatten().cloned().collect();
        let own = table.with_bases(&own);
        if let Some((source, cause)) = written.iter().find(|(source, _)| own.contains(source)) {
            return Err(Refusal(format!(
                "the value for column {column} reads column {}, which {cause} may change in other rows, {REMEDY}",
                ident(source)
            )));
        }
    }
    Ok(())
}

/// Whether `batched` is an `INSERT` whose order of rows decides new ids or conflicts, and `SQLite` would not read them in
/// the order in which the driver stores them.
pub(crate) fn differs_from_plan(batched: &Batched, scratch: &Connection) -> Result<bool, DbError> {
    let Body::Insert { columns, select, upsert, .. } = &batched.clauses.body else {
        return Ok(false);
    };
    let (Some(driver), Some(target)) = (&batched.query.driver, &batched.target) else {
        return Ok(false);
    };
    let has_conflicts =
        batched.clauses.conflict.is_some() || !upsert.is_empty() || target.resolves_conflicts;
    if !has_conflicts && !assigns_ids(target, columns, select) {
        return Ok(false);
    }
    let mut own_order = batched.query.clone();
    own_order.follows_plan = true;
    let plan =
        query_plan(scratch, &own_order.sql(Rows::All, false), []).doing("plan a statement")?;
    let is_loop =
        |step: &str| ["SCAN ", "SEARCH ", "MULTI-INDEX"].iter().any(|word| step.starts_with(word));
    let mut outer = plan.iter().filter(|line| line.parent == 0).map(|line| &line.text);
    let Some(outermost) = outer.find(|text| is_loop(text)) else { return Ok(false) };
    let (table, how) = outermost.split_once(" USING ").unwrap_or((outermost, "PRIMARY KEY"));
    let is_driver = table.split_once(' ').is_some_and(|(_, name)| driver.is_called(name));
    Ok(!is_driver || !how.contains("PRIMARY KEY"))
}

/// Whether `SQLite` builds an automatic index only to find all rows of `query` in the driver's order. Filling one with random
/// keys writes a page for each row, and sorting the result does not.
pub(crate) fn costs_an_index(query: &Query, scratch: &Connection) -> bool {
    let indexes = |query: &Query| {
        let plan = query_plan(scratch, &query.sql(Rows::All, false), []).unwrap_or_default();
        plan.iter().filter(|line| line.text.contains(" USING AUTOMATIC ")).count()
    };
    let (ordered, mut sorted) = (indexes(query), query.clone());
    sorted.sorts_afterwards = true;
    ordered > 0 && indexes(&sorted) < ordered
}

/// Whether an `INSERT` of `select` into `columns` leaves the `INTEGER PRIMARY KEY` of `target` to `SQLite`.
pub fn assigns_ids(target: &Table, columns: &str, select: &str) -> bool {
    if target.key_kind != KeyKind::Integer {
        return false;
    }
    let names: Vec<String> = if columns.is_empty() {
        target.stored_columns().map(|column| column.name.to_string()).collect()
    } else {
        listed_columns(columns).iter().map(|name| declared(target, name)).collect()
    };
    let Some(at) = names.iter().position(|name| *name == target.key[0].name) else { return true };
    let outputs = Select::parse_first(select).map_or_default(|first| first.outputs());
    // The columns after a `*` can only be counted from the end.
    let is_named = |output: &&Output| output.star().is_none();
    let from_end = || outputs.iter().rev().take_while(is_named).nth(names.len() - 1 - at);
    let value = outputs.iter().take_while(is_named).nth(at).or_else(from_end);
    value.is_some_and(|value| {
        let sql = ParsedSql::new(&value.expression);
        let tokens = sql.tokens();
        tokens
            .all()
            .find(|at| !tokens.is_any(*at, "( cast"))
            .is_some_and(|at| tokens.is(at, "null"))
    })
}

/// The columns that storing one row may update in other rows of `table`, each with what updates it. Key columns are
/// omitted: the query reads them in any case.
fn written_in_other_rows(
    batched: &Batched,
    table: &Table,
    conn: &Connection,
) -> Result<Vec<(String, String)>, DbError> {
    let direct = batched
        .effects
        .direct
        .get(table.name.as_str())
        .into_iter()
        .flat_map(|writes| &writes.updates);
    let cascaded = direct.filter(|column| !batched.query.sets.contains(column));
    let mut written: Vec<_> =
        cascaded.map(|column| (column.clone(), "a foreign key".to_owned())).collect();
    let (mut by_triggers, mut reaches_other_rows) = (Vec::new(), !written.is_empty());
    let keys = unique_keys(conn, table)?;
    for trigger in application_triggers(conn)? {
        let writes = batched
            .effects
            .triggers
            .get(trigger.name.as_str())
            .and_then(|all| all.get(table.name.as_str()));
        let Some(writes) = writes.filter(|writes| !writes.updates.is_empty()) else { continue };
        // A trigger that keeps to its row may be fired for another row by one that does not.
        reaches_other_rows |= writes.inserts || !keeps_to_its_row(&trigger, table, &keys);
        let cause = format!("trigger {}", ident(&trigger.name));
        by_triggers.extend(writes.updates.iter().map(|column| (column.clone(), cause.clone())));
    }
    written.extend(by_triggers.into_iter().filter(|_| reaches_other_rows));
    written.retain(|(column, _)| table.key.iter().all(|key| key.name.as_str() != *column));
    Ok(written)
}

/// Whether each `UPDATE` of `table` in a trigger is limited, by one of `keys`, to the row that has fired it.
fn keeps_to_its_row(trigger: &Trigger, table: &Table, keys: &[Vec<String>]) -> bool {
    let is_limited = |sql: &ParsedSql| {
        let Body::Update { filter, .. } = &sql.clauses().body else { return true };
        let same = columns_of_own_row(filter.condition.as_deref().unwrap_or_default(), &table.name);
        keys.iter().any(|key| !key.is_empty() && key.iter().all(|column| same.contains(column)))
    };
    trigger.table == table.name
        && CreateTrigger::parse(&trigger.sql)
            .is_some_and(|form| form.writes_to(&table.name).all(is_limited))
}

/// The columns of `table`, in lower case, that a condition requires to equal those of `NEW` or `OLD`.
fn columns_of_own_row(condition: &str, table: &str) -> BTreeSet<String> {
    let is_own = |row: &ColumnName, column: &ColumnName| {
        row.is_of_trigger_row() && column.fits(table) && row.name == column.name
    };
    let terms = split_terms(condition, "and");
    let pairs = terms.iter().flat_map(|term| ColumnName::parse_equated(term));
    pairs.filter(|[a, b]| is_own(a, b) || is_own(b, a)).map(|[a, _]| a.name.into()).collect()
}

//! Finds a parent that a file deletes and stores again. With foreign keys on, an action reaches its children in between;
//! in the `sqlite3` shell, they stay as they are.

use rusqlite::Connection;

use super::references::{changes_parents, has_affected_children};
use super::rehearse::Step;
use crate::db::foreign_keys::{Action, ForeignKey};
use crate::db::quote::{ident, list};
use crate::db::{self, KeyKind, Sql, Table};
use crate::migration::script::{self, Ddl, ParsedSql};
use crate::text::clauses::{Body, Clauses, listed_columns};
use crate::text::name::SqlName;

/// Whether a step inserts or replaces rows and does not set foreign keys, so that it is worth looking at the keys.
pub fn may_occur(steps: &[Step]) -> bool {
    steps.iter().any(|step| {
        let replaces = || step.batched().is_some_and(super::Batched::may_replace);
        !step.statement.settings.sets_foreign_keys
            && (step.writes().any(|(_, all)| all.inserts) || replaces())
    })
}

/// Whether step number `at` inserts a parent whose children the action of `key` has reached by then. It may have, if
/// the rows of `conn` cannot tell.
pub fn occurs(conn: &Connection, steps: &[Step], at: usize, key: &ForeignKey) -> bool {
    let is_assumed = |step: &Step| {
        step.statement.foreign_keys
            && !step.statement.settings.sets_foreign_keys
            && step.statement.action == script::Action::Rows
    };
    let step = &steps[at];
    if key.on_delete == Action::Check || !is_assumed(step) {
        return false;
    }
    let clauses = step.sql.clauses();
    if clauses.table != key.parent || matches!(clauses.body, Body::Delete(_)) {
        return false;
    }
    let reaches = |at: usize| has_affected_children(conn, steps, at, key) != Some(false);
    let deletes = |at: &usize| {
        let step = &steps[*at];
        is_assumed(step)
            && matches!(step.sql.clauses().body, Body::Delete(_))
            && changes_parents(step, key).deletes
    };
    let definition =
        db::relation(conn, &key.parent).ok().flatten().map(|[.., sql]| ParsedSql::new(sql));
    let declares = |phrase: &str| definition.as_ref().is_some_and(|sql| sql.has_phrase(phrase));
    let replaces =
        clauses.replaces() || clauses.conflict.is_none() && declares("on conflict replace");
    if matches!(clauses.body, Body::Update { .. }) {
        // One row may take the key of another.
        return replaces && changes_parents(step, key).updates && reaches(at);
    }
    let deleting: Vec<usize> = (0..at).filter(deletes).filter(|at| reaches(*at)).collect();
    if deleting.is_empty() && !(replaces && reaches(at)) {
        return false;
    }

    let Ok(parent) = Table::read_to_index(conn, &key.parent) else { return true };
    let (select, mut columns) = find_rows(&step.sql, clauses);
    if columns.is_empty() {
        columns.extend(parent.stored_columns().map(|column| column.name.to_string()));
    }
    let place = |(_, name): &(SqlName, SqlName)| {
        columns.iter().position(|column| super::query::declared(&parent, column) == name)
    };
    let Some(places) = key.columns.iter().map(place).collect::<Option<Vec<_>>>() else {
        // An emptied table gives the same ids again.
        let empties = |at: &usize| matches!(&steps[*at].sql.clauses().body, Body::Delete(filter) if filter.condition.is_none());
        return parent.key_kind == KeyKind::Integer
            && !declares("autoincrement")
            && deleting.iter().any(empties);
    };
    let is_current = |table: &String| {
        let only_adds = |step: &Step| matches!(step.ddl(), Some(Ddl::AddColumn { .. }));
        steps[..at].iter().all(|step| !step.changes(table) || only_adds(step))
    };
    let sources = step.batched().map_or_default(super::Batched::reads);
    let names = list((0..columns.len()).map(|number| format!("v{number}")));
    let sql = format!(
        "{} SELECT 1 FROM main.{} WHERE ({}) IN (WITH _dotfill_new ({names}) AS ({select}\n) SELECT {} FROM _dotfill_new)",
        clauses.with,
        ident(&key.child),
        list(key.columns.iter().map(|(child, _)| ident(child))),
        list(places.iter().map(|number| format!("v{number}")))
    );
    !sources.keys().all(is_current)
        || conn.has("look for rows that refer to others", &sql, []).unwrap_or(true)
}

/// The query or the `VALUES` of an `INSERT`, and the columns that it lists.
fn find_rows(sql: &ParsedSql, clauses: &Clauses) -> (String, Vec<String>) {
    if let Body::Insert { columns, select, .. } = &clauses.body {
        return (select.clone(), listed_columns(columns));
    }
    let tokens = sql.tokens();
    let start = tokens.find(tokens.all(), "values").unwrap_or_default();
    let end = tokens.find(start..tokens.all().end, "on returning").unwrap_or(tokens.all().end);
    let into = tokens.find(0..start, "into").unwrap_or_default();
    let columns =
        tokens.find(into..start, "(").map(|open| listed_columns(tokens.text(open..start)));
    (tokens.text(start..end).to_owned(), columns.unwrap_or_default())
}

//! Keeps the application's delete triggers from destroying other rows when a rollback deletes an inserted row.
//!
//! Such a trigger is a cascade written by hand. As with a foreign key, the inserted row stays if other rows depend on it.
//! Tables that triggers fill are not guarded: deleting from those undoes what the insert has caused.
//! Nor is a summary, such as a parent's latest child, that triggers compute again after each insert and each deletion.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;

use crate::analyse::Verb;
use crate::db::effects::{Effects, Trigger, Writes, application_triggers, is_filled_by_triggers};
use crate::db::quote::{ident, text};
use crate::db::{self, DbError, Doing};
use crate::runner::log::block::Block;
use crate::runner::log::capture::drop_temporary;
use crate::text::clauses::Body;
use crate::text::parsed::ParsedSql;
use crate::text::trigger::{CreateTrigger, Event};

/// How the error of a guard begins, if the rows that depend on the inserted one are the application's.
pub(super) const DEPENDED_ON: &str = "a trigger would delete or unlink rows of";

/// Creates the temporary triggers that guard the undoing of `block`. Returns whether there are any.
pub(super) fn install(conn: &Connection, block: &Block) -> Result<bool, DbError> {
    let has = |verb: Verb, table: &str| {
        block.used_shapes().any(|shape| shape.verb == verb && shape.table == table)
    };
    let inserts = block.used_shapes().filter(|shape| shape.verb == Verb::Insert);
    let mut count = 0;
    for inserted in inserts.map(|shape| shape.table.as_str()).collect::<BTreeSet<_>>() {
        for Loss { trigger, table, event } in find_losses(conn, inserted)? {
            let is_ordinary = db::relation(conn, &table)?.is_some_and(|[kind, ..]| kind == "table");
            if !is_ordinary || has(Verb::Insert, &table) || is_filled_by_triggers(conn, &table)? {
                continue;
            }
            let mut message = format!("{DEPENDED_ON} {}", ident(&table));
            // `REPLACE` has removed the old row without firing the trigger, so those rows may be as old as that one.
            if has(Verb::Delete, inserted) {
                message = format!(
                    "the replaced row cannot return while trigger {} exists: {message}",
                    ident(&trigger)
                );
            }
            count += 1;
            let sql = format!(
                "CREATE TEMP TRIGGER _dotfill_guard_{count} {event} BEGIN SELECT RAISE(ABORT, {}); END",
                text(&message)
            );
            conn.execute_batch(&sql).doing("create a temporary trigger")?;
        }
    }
    Ok(count > 0)
}

pub(super) fn uninstall(conn: &Connection) -> Result<(), DbError> {
    drop_temporary(conn, "_dotfill_guard_*")
}

/// A way in which `trigger` can delete rows of `table`, or set its cells to NULL.
struct Loss {
    trigger: String,
    table: String,
    /// The event of a trigger that sees it.
    event: String,
}

/// The losses that deleting a row of `inserted` can cause, also through further triggers.
fn find_losses(conn: &Connection, inserted: &str) -> Result<Vec<Loss>, DbError> {
    let triggers = application_triggers(conn)?;
    let fires = |one: &Trigger| {
        one.table == inserted
            && CreateTrigger::parse(&one.sql).is_none_or(|form| form.event == Event::Delete)
    };
    // Asking SQLite makes it compile all cached statements again.
    if !triggers.iter().any(fires) {
        return Ok(Vec::new());
    }
    let on_delete = fired_by(conn, &format!("DELETE FROM main.{}", ident(inserted)))?;
    let on_insert =
        fired_by(conn, &format!("INSERT INTO main.{} DEFAULT VALUES", ident(inserted)))?;

    let mut losses = Vec::new();
    for trigger in &triggers {
        for (table, writes) in on_delete.get(trigger.name.as_str()).into_iter().flatten() {
            let is_summary = |column: &String| {
                let mut earlier = on_insert.values().filter_map(|writes| writes.get(table));
                earlier.any(|writes| writes.updates.contains(column))
                    && computes_from_rows(trigger, table, column)
            };
            let name = ident(table);
            let nulled = writes.updates.iter().filter(|one| *one != "ROWID" && !is_summary(one));
            let nulled = nulled.map(|column| ident(column)).map(|column| {
                format!(
                    "BEFORE UPDATE OF {column} ON main.{name} WHEN NEW.{column} IS NULL AND OLD.{column} IS NOT NULL"
                )
            });
            let deleted = writes.deletes.then(|| format!("BEFORE DELETE ON main.{name}"));
            for event in nulled.chain(deleted) {
                losses.push(Loss {
                    trigger: trigger.name.to_string(),
                    table: table.clone(),
                    event,
                });
            }
        }
    }
    Ok(losses)
}

/// What each trigger that `sql` fires can write. A statement that does not compile writes nothing.
fn fired_by(conn: &Connection, sql: &str) -> Result<BTreeMap<String, Writes>, DbError> {
    match Effects::of_shared(conn, sql) {
        Err(error) if error.is_statement_error() => Ok(BTreeMap::new()),
        effects => Ok(effects?.triggers),
    }
}

/// Whether every value that `trigger` gives `column` of `table` comes from a query of rows.
fn computes_from_rows(trigger: &Trigger, table: &str, column: &str) -> bool {
    let is_computed = |sql: &ParsedSql| {
        let is_joined = matches!(sql.clauses().body, Body::Update { from: Some(_), .. });
        let mut sets = sql.assignments();
        sets.retain(|set| set.columns.iter().any(|name| name.eq_ignore_ascii_case(column)));
        sets.iter().map(|set| ParsedSql::new(&set.value)).all(|value| {
            value.has_subquery() && value.has_any("from") || is_joined && !value.has_any("null")
        })
    };
    CreateTrigger::parse(&trigger.sql).is_some_and(|form| form.writes_to(table).all(is_computed))
}

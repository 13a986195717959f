//! Keeps the application's delete triggers from destroying other rows when a rollback deletes an inserted row.
//!
//! Such a trigger is a cascade written by hand. As with a foreign key, the inserted row stays if other rows depend on it.
//! Tables that triggers fill are not guarded: deleting from those undoes what the insert has caused.

use rusqlite::Connection;

use crate::analyse::Verb;
use crate::db::effects::application_triggers;
use crate::db::quote::{ident, text};
use crate::db::{self, DbError, Doing};
use crate::runner::log::block::Block;
use crate::runner::log::capture::{drop_temporary, is_filled_by_triggers};
use crate::text::tokens::Tokens;

/// How the error of a guard begins, if the rows that depend on the inserted one are the application's.
pub(super) const DEPENDED_ON: &str = "a trigger would delete or unlink rows of";

/// Creates the temporary triggers that guard the undoing of `block`. Returns whether there are any.
pub(super) fn install(conn: &Connection, block: &Block) -> Result<bool, DbError> {
    let has = |verb: Verb, table: &str| {
        block
            .used_shapes()
            .any(|shape| shape.verb == verb && shape.table.eq_ignore_ascii_case(table))
    };
    let mut count = 0;
    if block.shapes.iter().all(|shape| shape.verb != Verb::Insert) {
        return Ok(false);
    }
    for trigger in
        application_triggers(conn)?.iter().filter(|trigger| has(Verb::Insert, &trigger.table))
    {
        for (table, event) in losses(&trigger.sql) {
            let is_ordinary = db::relation(conn, &table)?.is_some_and(|[kind, ..]| kind == "table");
            if !is_ordinary || has(Verb::Insert, &table) || is_filled_by_triggers(conn, &table)? {
                continue;
            }
            let mut message = format!("{DEPENDED_ON} {}", ident(&table));
            // `REPLACE` has removed the old row without firing the trigger, so those rows may be as old as that one.
            if has(Verb::Delete, &trigger.table) {
                message = format!(
                    "the replaced row cannot return while trigger {} exists: {message}",
                    ident(&trigger.name)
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

/// The tables in which a delete trigger deletes rows or sets cells to NULL, each with the event of a trigger that sees it.
fn losses(trigger: &str) -> Vec<(String, String)> {
    let Ok(tokens) = Tokens::new(trigger) else { return Vec::new() };
    let Some(on) =
        tokens.find(tokens.all(), "on").filter(|on| *on > 0 && tokens.is(on - 1, "delete"))
    else {
        return Vec::new();
    };
    let (mut updated, mut losses) = (String::new(), Vec::new());
    for at in on..tokens.all().end {
        if tokens.is(at, "set") {
            updated = tokens.name(at - 1);
        } else if tokens.is(at, "from") && tokens.is(at - 1, "delete") {
            let table = tokens.name(at + 1);
            let event = format!("BEFORE DELETE ON main.{}", ident(&table));
            losses.push((table, event));
        } else if tokens.is_any(at - 1, "set ,")
            && tokens.is(at + 1, "=")
            && tokens.is(at + 2, "null")
        {
            let (table, column) = (ident(&updated), ident(&tokens.name(at)));
            let event = format!(
                "BEFORE UPDATE OF {column} ON main.{table} WHEN NEW.{column} IS NULL AND OLD.{column} IS NOT NULL"
            );
            losses.push((updated.clone(), event));
        }
    }
    losses
}

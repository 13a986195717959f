//! Refuses to roll a purge back if the application's triggers would make the result differ from the state before it.
//!
//! The undo log has the rows that triggers have deleted, but not what they have inserted or updated. Restoring a row
//! also fires them again. Only a virtual table that both directions write, as a search index, is known to end as it was.

use std::collections::BTreeMap;

use rusqlite::Connection;

use crate::analyse::Verb;
use crate::analyse::rehearse::copy_schema;
use crate::db::effects::{Effects, TableWrites, application_triggers, is_filled_by_triggers};
use crate::db::quote::{ident, list, shown};
use crate::db::{self, DbError};
use crate::job::Job;
use crate::job::diagnosis::{Class, Effect};
use crate::job::error::Result;
use crate::runner::log::block::Shape;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::way::Way;

/// For each table that triggers write: the name of one such trigger, and all their writes.
type TriggerWrites = BTreeMap<String, (String, TableWrites)>;

/// Stops the rollback of a purge before its first write, unless it would be exact. A file that has run with `--in-place`
/// keeps its documented rules.
pub(super) fn check(job: &Job<'_>, ledger: &Ledger) -> Result<()> {
    let (conn, equipment) = (job.conn(), ledger.equipment(job.options));
    let is_default =
        ledger.is_exact_purge || ledger.settings.closes && ledger.way() == Some(Way::InPlace);
    if !is_default || equipment.skips_triggers || application_triggers(conn)?.is_empty() {
        return Ok(());
    }
    let mut shapes = ledger.logged_shapes(conn)?;
    shapes.retain(|shape| !shape.is_witness());
    if shapes.iter().all(|shape| shape.verb != Verb::Delete) {
        return Ok(());
    }
    let mut schema = copy_schema(conn, &equipment)?;
    for shape in &shapes {
        let Some(why) = why_inexact(&mut schema, shape)? else { continue };
        let id = job.id();
        let cause = format!("it is not rolled back, because {}", shown(&why));
        let remedy = format!(
            "`dotfill rollback {id} --db FILE --anyway` restores the rows and fires the triggers; \
             then correct what those have written. To keep the rows deleted instead, finish the purge with `dotfill run`"
        );
        let blocked = Class::Blocked.diagnose(format!("migration {id}"), cause, remedy);
        return Err(blocked.with_effect(Effect::Unchanged).into());
    }
    Ok(())
}

/// What stays of the triggers' work if the entries of `shape` are undone.
fn why_inexact(schema: &mut Connection, shape: &Shape) -> Result<Option<String>, DbError> {
    let inverse = match shape.verb {
        Verb::Insert => Verb::Delete,
        Verb::Delete => Verb::Insert,
        Verb::Update => Verb::Update,
    };
    let (written, again) =
        (list_writes(schema, shape, shape.verb)?, list_writes(schema, shape, inverse)?);
    let is_paired = |table: &String| {
        let is_virtual = db::relation(schema, table)?.is_some_and(|[kind, ..]| kind == "virtual");
        let is_in_both = written.contains_key(table) && again.contains_key(table);
        Ok::<_, DbError>((is_virtual, is_virtual && is_in_both))
    };
    for (table, (trigger, writes)) in &written {
        let (is_virtual, is_paired) = is_paired(table)?;
        let only_deletes = !writes.inserts && writes.updates.is_empty();
        let is_logged = only_deletes && !is_virtual && !is_filled_by_triggers(schema, table)?;
        if !is_paired && !is_logged {
            let [trigger, table] = [trigger, table].map(|name| ident(name));
            return Ok(Some(format!(
                "the undo log lacks what trigger {trigger} has written to {table}"
            )));
        }
    }
    for (table, (trigger, _)) in &again {
        if !is_paired(table)?.1 {
            let [trigger, table] = [trigger, table].map(|name| ident(name));
            return Ok(Some(format!(
                "restoring its rows would fire trigger {trigger}, which writes {table}"
            )));
        }
    }
    Ok(None)
}

/// What the application's triggers can write if a row of `shape` is written by `verb`.
fn list_writes(
    schema: &mut Connection,
    shape: &Shape,
    verb: Verb,
) -> Result<TriggerWrites, DbError> {
    let table = ident(&shape.table);
    let sql = match verb {
        Verb::Insert => format!("INSERT INTO {table} DEFAULT VALUES"),
        Verb::Delete => format!("DELETE FROM {table}"),
        Verb::Update => {
            let sets = shape.columns.iter().map(|name| format!("{0} = {0}", ident(name)));
            format!("UPDATE {table} SET {}", list(sets))
        }
    };
    let effects = match Effects::of(schema, &sql) {
        // The replay then cannot write the row either, and names the cause.
        Err(error) if error.is_statement_error() => Effects::default(),
        effects => effects?,
    };
    let mut all = TriggerWrites::new();
    for (trigger, writes) in effects.triggers {
        // Some of dotfill's own triggers have names without the leading underscore.
        if trigger.starts_with("dotfill_") {
            continue;
        }
        for (table, writes) in writes {
            // The triggers of a view are listed too.
            let is_view = db::relation(schema, &table)?.is_none_or(|[kind, ..]| kind == "view");
            if !is_view && !table.starts_with("sqlite_") && !table.starts_with("_dotfill_") {
                all.entry(table)
                    .or_insert_with(|| (trigger.clone(), TableWrites::default()))
                    .1
                    .add(&writes);
            }
        }
    }
    Ok(all)
}

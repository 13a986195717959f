//! The triggers that note objects whose old form or existence changed, and the side tables.
//!
//! # Invariants
//! As in [`crate::derived::kind::column::notes::note_schema`]: a trigger of ours inserts keys or dots into an ordinary table
//! without constraints, and does nothing else; it cannot fail and evaluates nothing of the migration
//! file.

use rusqlite::Connection;

use super::epoch::moved;
use super::plain::{UNLESS_REPLACED, detect_replace_sql};
use super::{OldForm, SetTarget};
use crate::db::quote::{ident, list};
use crate::db::replace::Collisions;
use crate::db::{DbError, Table};
use crate::derived::kind::Kind;
use crate::derived::kind::trigger::of;
use crate::job::track::{self, Triggers};

/// A table from which REPLACE can remove rows that no other trigger notes: the prefix of its triggers'
/// names, the table, its unique constraints, and its columns that hold an object's key.
pub(crate) type Replaceable = (&'static str, Table, Collisions, String);

/// Finds the unique constraints of the objects' table and of the child table, if there is one.
pub(crate) fn replaceable(
    conn: &Connection,
    objects: &Table,
    old: &OldForm,
) -> Result<Vec<Replaceable>, DbError> {
    let collisions = Collisions::besides_key(conn, objects)?;
    let mut found = vec![("", objects.clone(), collisions, list(objects.keys()))];
    if let OldForm::Rows { table, key, .. } = old {
        let rows = Table::read(conn, table)?;
        let collisions = Collisions::besides(conn, &rows, key)?;
        found.push(("rows_", rows, collisions, list(key.iter().map(|name| ident(name)))));
    }
    Ok(found)
}

/// The statements that create side tables and triggers.
pub(crate) fn set_note_schema(target: &SetTarget) -> String {
    set_note_tables(target) + &set_note_triggers(target)
}

/// The statements that create the side tables.
pub(crate) fn set_note_tables(target: &SetTarget) -> String {
    let (dirty, frontier) = (target.dirty_table(), target.frontier_table());
    let declared = target.side_declarations();
    let notes = track::declare_notes(&dirty, &declared);
    format!(
        "{notes};\n\
         CREATE INDEX {dirty}_key ON {dirty} ({});\n\
         CREATE TABLE {frontier} (one INTEGER PRIMARY KEY CHECK (one = 1), {declared});\n",
        list(target.side_keys())
    ) + &target.ended_schema()
}

fn set_note_triggers(target: &SetTarget) -> String {
    let (dirty, sides) = (target.dirty_table(), list(target.side_keys()));
    let mut triggers = Triggers::of_set(format!("_dotfill_{}_", target.n));
    let mut add = |what, event: &str, (table, keys): &(String, Vec<String>), rows: &[&str]| {
        let note = |row: &&str| {
            format!("  INSERT INTO {dirty} ({sides}) VALUES ({});\n", list(of(row, keys)))
        };
        let notes: String = rows.iter().map(note).collect();
        triggers.add(what, &format!("AFTER {event}"), table, &["1"], &notes);
    };
    let objects = (target.table.sql(), target.keys());
    add("insert", "INSERT", &objects, &["NEW"]);
    add("key", &target.table.update_of_key(), &objects, &["OLD", "NEW"]);
    match &target.old {
        OldForm::Column { .. } => add("source", &target.old_update, &objects, &["NEW"]),
        OldForm::Rows { table, key, .. } => {
            let rows = (ident(table), key.iter().map(|name| ident(name)).collect());
            add("rows_insert", "INSERT", &rows, &["NEW"]);
            add("rows_update", &target.old_update, &rows, &["OLD", "NEW"]);
            add("rows_delete", "DELETE", &rows, &["OLD"]);
        }
    }
    let note =
        |row| format!("  INSERT INTO {dirty} ({sides}) VALUES ({});\n", list(target.keys_of(row)));
    let mut deleted = note("OLD");
    if target.is_replicated() {
        note_recreated(target, &mut triggers, &note("NEW"));
    } else {
        let (hide, update) = (target.hide_adds_sql(""), target.table.update_of_key());
        triggers.add(
            "rekeyed",
            &format!("AFTER {update}"),
            &objects.0,
            &[&moved(&objects.1)],
            &hide,
        );
        deleted += &detect_replace_sql(&dirty, &sides, &list(target.keys_of("OLD")));
        deleted += &target.hide_adds_sql(UNLESS_REPLACED);
    }
    triggers.add("delete", "AFTER DELETE", &objects.0, &["1"], &deleted);
    for (prefix, table, collisions, keys) in &target.replaceable {
        let insert = format!("INSERT INTO {dirty} ({sides})");
        for trigger in collisions.triggers(table, &insert, keys) {
            let name = format!("{prefix}{}", trigger.name);
            triggers.add(&name, &trigger.event, &table.sql(), &["1"], &trigger.body);
        }
    }
    triggers.sql()
}

/// Runs `note` when a merge gives an object another life. If one merge deletes it and creates it again, cr-sqlite keeps
/// its row, so no trigger of its table fires.
pub(super) fn note_recreated(target: &SetTarget, triggers: &mut Triggers, note: &str) {
    let exists = target.lives().exists_sql("NEW");
    triggers.add("recreated", "AFTER INSERT", &target.names().lives(), &[&exists], note);
}

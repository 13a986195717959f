//! The triggers that note objects whose old form or existence changed, and the side tables.
//!
//! # Invariants
//! As in [`crate::kind::column::notes::note_schema`]: a trigger of ours inserts key values into an ordinary table
//! without constraints, and does nothing else; it cannot fail and evaluates nothing of the migration
//! file.

use super::{OldForm, SetTarget};
use crate::db::quote::{ident, list};

/// The statements that create side tables and triggers.
pub fn set_note_schema(target: &SetTarget) -> String {
    set_note_tables(target) + &set_note_triggers(target)
}

/// The statements that create the side tables.
pub fn set_note_tables(target: &SetTarget) -> String {
    let (dirty, frontier) = (target.dirty_table(), target.frontier_table());
    let declared = target.side_declarations();
    format!(
        "CREATE TABLE {dirty} (id INTEGER PRIMARY KEY, {declared});\n\
         CREATE INDEX {dirty}_key ON {dirty} ({});\n\
         CREATE TABLE {frontier} (one INTEGER PRIMARY KEY CHECK (one = 1), {declared});\n",
        list(target.side_keys())
    )
}

/// The statements that create the triggers.
pub fn set_note_triggers(target: &SetTarget) -> String {
    let mut sql = String::new();
    let table = &target.table.name;
    let keys = target.keys();
    sql.push_str(&trigger(target, "insert", "INSERT", table, &["NEW"], &keys));
    sql.push_str(&trigger(target, "delete", "DELETE", table, &["OLD"], &keys));
    let of_key = format!("UPDATE OF {}", list(keys.iter().cloned()));
    sql.push_str(&trigger(target, "key", &of_key, table, &["OLD", "NEW"], &keys));
    match &target.old {
        OldForm::Column { column, .. } => {
            let of_source = format!("UPDATE OF {}", ident(column));
            sql.push_str(&trigger(target, "source", &of_source, table, &["NEW"], &keys));
        }
        OldForm::Rows { table, element, key } => {
            let keys: Vec<String> = key.iter().map(|name| ident(name)).collect();
            let of = keys.iter().cloned().chain([ident(element)]);
            let of = format!("UPDATE OF {}", list(of));
            sql.push_str(&trigger(target, "rows_insert", "INSERT", table, &["NEW"], &keys));
            sql.push_str(&trigger(target, "rows_update", &of, table, &["OLD", "NEW"], &keys));
            sql.push_str(&trigger(target, "rows_delete", "DELETE", table, &["OLD"], &keys));
        }
    }
    sql
}

fn trigger(
    target: &SetTarget,
    what: &str,
    event: &str,
    table: &str,
    rows: &[&str],
    keys: &[String],
) -> String {
    let notes = rows.iter().map(|row| {
        let values: Vec<String> = keys.iter().map(|key| format!("{row}.{key}")).collect();
        format!(
            "  INSERT INTO {} ({}) VALUES ({});\n",
            target.dirty_table(),
            list(target.side_keys()),
            list(values)
        )
    });
    format!(
        "CREATE TRIGGER _dotfill_{}_{what} AFTER {event} ON {} \
         WHEN NOT EXISTS (SELECT 1 FROM _dotfill_self) BEGIN\n{}END;\n",
        target.n,
        ident(table),
        notes.collect::<String>()
    )
}

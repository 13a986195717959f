//! The tables of noted keys and of users' keys, and the triggers that note.
//!
//! # Invariants
//! Our triggers insert literals, key values and facts about the target cell into an ordinary table
//! without constraints, and do nothing else. They evaluate nothing from the migration file and cannot
//! fail, whatever the application's conflict clause, `SQLite` version, functions or extensions.
//!
//! Only the trigger on the target column ignores the migration's own transactions. dotfill writes
//! nothing but that column, so any other write in them comes from the application's triggers or from
//! another change, and is noted like any write.
//!
//! A write that stores the value which the cell already holds claims nothing. ORMs do that when they
//! save a whole row, with UPDATE or with REPLACE.
//!
//! A table of cr-sqlite also has the triggers of [`super::rule`].

use super::Target;
use crate::db::keys::{
    given, has_row_key, key_index, parameters, same, side_declarations, side_keys,
};
use crate::db::quote::{ident, list};
use crate::db::{KeyKind, Table};
use crate::derived::kind::trigger::not_ours;
pub(crate) use crate::job::state::NoteKind;
use crate::job::track::{self, Triggers};

/// The statements that create the side tables and triggers of a target.
pub fn note_schema(target: &Target) -> String {
    let (dirty, table) = (target.dirty_table(), &target.table);
    let keys = ['k', 'o'].map(|prefix| side_declarations(table, prefix)).join(", ");
    let sql = track::declare_notes(&dirty, &format!("kind INTEGER, {keys}"))
        + ";\n"
        + &key_table(table, &target.user_table());
    let mut triggers = Triggers::new(format!("_dotfill_{}_", target.n));
    let (column, new) = (target.column_sql(), list(table.keys_of("NEW")));
    let unwritten = target.is_unwritten(&format!("NEW.{column}"));
    let keeps_owner = NoteKind::Source.code();
    let written = format!(
        "CASE WHEN NOT ({}) THEN {} WHEN {unwritten} THEN {} ELSE {keeps_owner} END",
        holds_new_value(&column, "OLD"),
        NoteKind::Target { same: false }.code(),
        NoteKind::Target { same: true }.code(),
    );
    // In a table of cr-sqlite the clock rows decide who owns a cell.
    let saved = if target.layout.is_plain() {
        same_value_trigger(&mut triggers, target, &unwritten);
        format!(" WHEN EXISTS (SELECT 1 FROM {}) THEN {keeps_owner}", last_same_value(target))
    } else {
        String::new()
    };
    let inserted = format!(
        "CASE WHEN {unwritten} THEN {}{saved} ELSE {} END",
        NoteKind::Insert { unwritten: true }.code(),
        NoteKind::Insert { unwritten: false }.code()
    );
    let moved = format!(
        "  INSERT INTO {dirty} VALUES (NULL, {}, {new}, {});\n",
        NoteKind::Key.code(),
        list(table.keys_of("OLD"))
    );
    for (what, event, when, body) in [
        ("insert", "INSERT".to_owned(), "1", note(target, &inserted)),
        ("target", format!("UPDATE OF {column}"), &not_ours(target.n), note(target, &written)),
        ("key", table.update_of_key(), "1", moved),
    ] {
        triggers.add(what, &format!("AFTER {event}"), &table.sql(), &[when], &body);
    }
    triggers.append(source_trigger(target));
    sql + &triggers.sql()
}

/// Returns the condition that the cell of `row` has the same type and bytes as that of `NEW`.
pub(super) fn holds_new_value(column: &str, row: &str) -> String {
    format!(
        "NEW.{column} COLLATE BINARY IS {row}.{column} AND typeof(NEW.{column}) = typeof({row}.{column})"
    )
}

/// Returns the `FROM` clause of the newest note, if that is a [`NoteKind::SameValue`] of `NEW`'s key.
fn last_same_value(target: &Target) -> String {
    let (dirty, table) = (target.dirty_table(), &target.table);
    format!(
        "{dirty} WHERE {} AND {}",
        is_last_same_value(target),
        same(&side_keys(table), &table.keys_of("NEW"))
    )
}

fn is_last_same_value(target: &Target) -> String {
    let (dirty, kind) = (target.dirty_table(), NoteKind::SameValue.code());
    format!("rowid = (SELECT max(rowid) FROM {dirty}) AND kind = {kind}")
}

/// Adds the trigger that tells the insert trigger whether a REPLACE keeps the cell's value. It first
/// deletes the note of an earlier insert that did not happen, as with `OR IGNORE`.
fn same_value_trigger(triggers: &mut Triggers, target: &Target, unwritten: &str) {
    let (dirty, table) = (target.dirty_table(), &target.table);
    let body = format!(
        "  DELETE FROM {dirty} WHERE {};\n  \
         INSERT INTO {dirty} (kind, {}) SELECT {}, {} FROM {} AS stored WHERE {} AND {};\n",
        is_last_same_value(target),
        list(side_keys(table)),
        NoteKind::SameValue.code(),
        list(table.keys_of("stored")),
        table.sql(),
        table.has_key_of("stored", &table.keys_of("NEW")),
        holds_new_value(&target.column_sql(), "stored")
    );
    triggers.add(
        "same_value",
        "BEFORE INSERT",
        &table.sql(),
        &[&format!("NOT ({unwritten})")],
        &body,
    );
}

/// Returns the statement that forgets the owners of rows that no longer exist.
pub(crate) fn forget_deleted(target: &Target) -> String {
    format!("DELETE FROM {} WHERE NOT {};\n", target.user_table(), owned_row_exists(target))
}

/// Returns the condition that a key in the table of users' keys still has a row.
pub(crate) fn owned_row_exists(target: &Target) -> String {
    let (user, table) = (target.user_table(), &target.table);
    format!("EXISTS (SELECT 1 FROM {} WHERE {})", table.sql(), table.has_side_key(&user))
}

/// The statements that create the indexes of the side tables: whoever looks for single keys needs them,
/// and a small file that nobody looks at is not to grow by them.
pub(crate) fn note_indexes(target: &Target) -> String {
    key_index(&target.table, &target.dirty_table()) + &users_index(target, &target.user_table())
}

fn users_index(target: &Target, name: &str) -> String {
    match target.table.key_kind {
        KeyKind::Integer => String::new(),
        KeyKind::Rowid | KeyKind::WithoutRowid => key_index(&target.table, name),
    }
}

/// The statement that creates a table of keys.
fn key_table(table: &Table, name: &str) -> String {
    let keys = match table.key_kind {
        KeyKind::Integer => "k1 INTEGER PRIMARY KEY".to_owned(),
        KeyKind::Rowid | KeyKind::WithoutRowid => side_declarations(table, 'k'),
    };
    format!("CREATE TABLE {name} ({keys});\n")
}

/// The statements that create the table of rows whose value the table refuses, if it is absent and
/// such rows are skipped. It outlives the notes: `verify` asks it after the migration was closed.
pub(crate) fn refused_schema(target: &Target) -> String {
    if !target.skip_errors {
        return String::new();
    }
    let name = target.refused_table();
    let table = key_table(&target.table, &name);
    table.replace("CREATE TABLE", "CREATE TABLE IF NOT EXISTS") + &users_index(target, &name)
}

/// Adds a key, which is the parameters, to one of the tables of keys, if it is absent.
pub(crate) fn add_key(target: &Target, table: &str) -> String {
    let keys = side_keys(&target.table);
    format!(
        "INSERT INTO {table} ({}) SELECT {} WHERE NOT EXISTS (SELECT 1 FROM {table} WHERE {})",
        list(keys.clone()),
        parameters(keys.len()),
        given(keys)
    )
}

/// The statement that corrects the notes of a plain table whose triggers were gone for a while: a cell
/// that was noted as empty and holds a value now was written meanwhile.
pub(crate) fn correct_notes(target: &Target) -> String {
    let (dirty, empty) = (target.dirty_table(), NoteKind::Target { same: true }.code());
    format!(
        "UPDATE {dirty} SET kind = kind - 3 WHERE kind IN ({empty}, {empty} + 1) \
         AND EXISTS (SELECT 1 FROM {} WHERE {} AND NOT ({}));\n",
        target.table.sql(),
        has_row_key(&dirty, &target.table),
        target.is_empty(&target.column_sql())
    )
}

/// The statement that creates the trigger that notes writes of source columns; none if all are in the key.
pub(crate) fn source_trigger(target: &Target) -> Triggers {
    let is_key = |name: &&String| target.table.key.iter().any(|key| key.name == **name);
    let sources = list(target.sources.iter().filter(|name| !is_key(name)).map(|name| ident(name)));
    let mut triggers = Triggers::new(format!("_dotfill_{}_", target.n));
    if !sources.is_empty() {
        let (event, body) = (
            format!("AFTER UPDATE OF {sources}"),
            note(target, &NoteKind::Source.code().to_string()),
        );
        triggers.add("source", &event, &target.table.sql(), &["1"], &body);
    }
    triggers
}

/// Notes the row that was written; `kind` is SQL.
fn note(target: &Target, kind: &str) -> String {
    let (sides, keys) = (list(side_keys(&target.table)), list(target.table.keys_of("NEW")));
    format!("  INSERT INTO {} (kind, {sides}) VALUES ({kind}, {keys});\n", target.dirty_table())
}

//! The tables of noted keys and of users' keys, and the triggers that note.
//!
//! # Invariants
//! A trigger of ours inserts literals, key values and whether the cell is empty into an ordinary
//! table without constraints, and does nothing else: whatever the application's conflict clause, `SQLite` version, functions
//! or extension, it cannot fail, and it evaluates nothing of the migration file. Its WHEN clause
//! reads `_dotfill_self`, which holds a row only inside a write transaction of dotfill; the one that
//! notes writes of sources has none, because a source may be a column that another change fills.
//!
//! One more, in a table of cr-sqlite, deletes the clock row of a managed cell before its row gets
//! another key: cr-sqlite would move it along at version 1, and so make the cell a user's.

use super::Target;
use crate::crdt::Layout;
use crate::crdt::crsqlite::CrTable;
use crate::db::keys::{
    given, has_row_key, key_index, parameters, same, side_declarations, side_keys,
};
use crate::db::quote::{all, ident, list, text};
use crate::db::{KeyKind, Table};
use crate::kind::trigger::{NOT_OURS, Triggers, of};
use crate::state::Strategy;

/// Why a key was noted. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoteKind {
    /// A column that the expression reads was written.
    Source,
    /// The target column was written.
    Target {
        /// It was empty, and holds the same still: an application has saved the whole row.
        same: bool,
    },
    /// The row was inserted, or replaced.
    Insert {
        /// Its cell holds what it does if nobody names the column.
        unwritten: bool,
    },
    /// The row's key was written; the old key stands beside the new one.
    Key,
}

impl NoteKind {
    /// Its number in the database.
    pub const fn code(self) -> i64 {
        match self {
            Self::Source => 0,
            Self::Target { same: false } => 1,
            Self::Insert { unwritten: false } => 2,
            Self::Key => 3,
            Self::Target { same: true } => 4,
            Self::Insert { unwritten: true } => 5,
        }
    }

    /// The kind with that number.
    pub fn from_code(code: i64) -> Option<Self> {
        [
            Self::Source,
            Self::Target { same: false },
            Self::Target { same: true },
            Self::Insert { unwritten: false },
            Self::Insert { unwritten: true },
            Self::Key,
        ]
        .into_iter()
        .find(|kind| kind.code() == code)
    }
}

/// The statements that create the side tables and triggers of a target.
pub fn note_schema(target: &Target) -> String {
    let (dirty, table) = (target.dirty_table(), &target.table);
    let keys = ['k', 'o'].map(|prefix| side_declarations(table, prefix)).join(", ");
    let sql = format!("CREATE TABLE {dirty} (id INTEGER PRIMARY KEY, kind INTEGER, {keys});\n")
        + &key_table(table, &target.user_table());
    let mut triggers = Triggers::new(format!("_dotfill_{}_", target.n));
    let (column, new) = (target.column_sql(), list(table.keys_of("NEW")));
    // The code of a cell that nobody wrote is three more.
    let unwritten = target.is_unwritten(&format!("NEW.{column}"));
    let inserted = format!("{} + 3 * ({unwritten})", NoteKind::Insert { unwritten: false }.code());
    let same = format!("{unwritten} AND NEW.{column} COLLATE BINARY IS OLD.{column}");
    let written = format!("{} + 3 * ({same})", NoteKind::Target { same: false }.code());
    let moved = format!(
        "  INSERT INTO {dirty} VALUES (NULL, {}, {new}, {});\n",
        NoteKind::Key.code(),
        list(table.keys_of("OLD"))
    );
    for (what, event, body) in [
        ("insert", "INSERT".to_owned(), note(target, &inserted)),
        ("target", format!("UPDATE OF {column}"), note(target, &written)),
        ("key", table.update_of_key(), moved),
    ] {
        triggers.add(what, &format!("AFTER {event}"), &table.sql(), &[NOT_OURS], &body);
    }
    triggers.sql += &source_trigger(target);
    if let (Layout::CrSqlite(cr), Strategy::Derive) = (&target.layout, target.strategy) {
        move_trigger(&mut triggers, target, cr);
    }
    sql + &triggers.sql
}

/// The statements that create the indexes of the side tables: whoever looks for single keys needs them,
/// and a small file that nobody looks at is not to grow by them.
pub fn note_indexes(target: &Target) -> String {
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
pub fn refused_schema(target: &Target) -> String {
    if !target.skip_errors {
        return String::new();
    }
    let name = target.refused_table();
    let table = key_table(&target.table, &name);
    table.replace("CREATE TABLE", "CREATE TABLE IF NOT EXISTS") + &users_index(target, &name)
}

/// Adds a key, which is the parameters, to one of the tables of keys, if it is absent.
pub fn add_key(target: &Target, table: &str) -> String {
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
pub fn correct_notes(target: &Target) -> String {
    let (dirty, empty) = (target.dirty_table(), NoteKind::Target { same: true }.code());
    format!(
        "UPDATE {dirty} SET kind = kind - 3 WHERE kind >= {empty} \
         AND EXISTS (SELECT 1 FROM {} WHERE {} AND NOT ({}));\n",
        target.table.sql(),
        has_row_key(&dirty, &target.table),
        target.is_empty(&target.column_sql())
    )
}

/// The statement that creates the trigger that notes writes of source columns; none if all are in the key.
pub fn source_trigger(target: &Target) -> String {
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
    triggers.sql
}

/// Notes the row that was written; `kind` is SQL.
fn note(target: &Target, kind: &str) -> String {
    let (sides, keys) = (list(side_keys(&target.table)), list(target.table.keys_of("NEW")));
    format!("  INSERT INTO {} (kind, {sides}) VALUES ({kind}, {keys});\n", target.dirty_table())
}

fn move_trigger(triggers: &mut Triggers, target: &Target, CrTable { clock, pks, .. }: &CrTable) {
    let (table, keys) = (&target.table, target.table.keys());
    let stays = all(keys.iter().map(|key| format!("OLD.{key} COLLATE BINARY IS NEW.{key}")));
    // Without the plus the column's affinity would keep the index of keys from being used.
    let delete = format!(
        "  DELETE FROM {clock} WHERE key = (SELECT __crsql_key FROM {pks} WHERE {}) \
         AND col_name = {} AND col_version = 0;\n",
        same(&keys, &of("+OLD", &keys)),
        text(&target.column)
    );
    let event = format!("BEFORE {}", table.update_of_key());
    triggers.add("move", &event, &table.sql(), &[&format!("NOT ({stays})")], &delete);
}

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
use crate::db::keys::{given, has_row_key, key_index, parameters, side_declarations, side_keys};
use crate::db::quote::{all, ident, list, text};
use crate::db::{KeyKind, Table};
use crate::state::{Strategy, trigger_names};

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
    let mut sql = format!("CREATE TABLE {dirty} (id INTEGER PRIMARY KEY, kind INTEGER, {keys});\n")
        + &key_table(table, &target.user_table());
    for (name, event, kind) in triggers(target) {
        sql.push_str(&trigger(target, &name, &event, kind));
    }
    if let (Layout::CrSqlite(cr), Strategy::Derive) = (&target.layout, target.strategy) {
        sql.push_str(&move_trigger(target, cr));
    }
    sql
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

/// The statement that creates the trigger that notes writes of source columns, if it is absent
/// and any source is outside the key.
pub fn source_trigger(target: &Target) -> Option<String> {
    triggers(target)
        .into_iter()
        .find(|(_, _, kind)| *kind == NoteKind::Source)
        .map(|(name, event, kind)| trigger(target, &name, &event, kind))
        .map(|sql| sql.replacen("CREATE TRIGGER", "CREATE TRIGGER IF NOT EXISTS", 1))
}

/// Name, event and kind of the triggers that this target needs.
fn triggers(target: &Target) -> Vec<(String, String, NoteKind)> {
    let [insert, source, written, key, ..] = trigger_names(target.n);
    let is_key = |name: &&String| target.table.key.iter().any(|k| k.name == **name);
    let of = |names: &[&String]| format!("UPDATE OF {}", list(names.iter().map(|n| ident(n))));
    let sources: Vec<&String> = target.sources.iter().filter(|name| !is_key(name)).collect();
    let keys: Vec<&String> = target.table.key.iter().map(|k| &k.name).collect();
    let mut all = vec![
        (insert, "INSERT".to_owned(), NoteKind::Insert { unwritten: false }),
        (written, of(&[&target.column]), NoteKind::Target { same: false }),
        (key, of(&keys), NoteKind::Key),
    ];
    if !sources.is_empty() {
        all.push((source, of(&sources), NoteKind::Source));
    }
    all
}

fn trigger(target: &Target, name: &str, event: &str, kind: NoteKind) -> String {
    let table = &target.table;
    let values =
        |row: &str| list(table.key.iter().map(|key| format!("{row}.{}", ident(&key.name))));
    let (mut columns, mut keys) = (list(side_keys(table)), values("NEW"));
    let (code, column) = (kind.code(), target.column_sql());
    let unwritten = target.is_unwritten(&format!("NEW.{column}"));
    // The code of a cell that nobody wrote is three more.
    let code = match kind {
        NoteKind::Insert { .. } => format!("{code} + 3 * ({unwritten})"),
        NoteKind::Target { .. } => {
            format!("{code} + 3 * ({unwritten} AND NEW.{column} COLLATE BINARY IS OLD.{column})")
        }
        NoteKind::Source => code.to_string(),
        NoteKind::Key => {
            columns = format!("{columns}, {}", columns.replace('k', "o"));
            keys = format!("{keys}, {}", values("OLD"));
            code.to_string()
        }
    };
    let when = match kind {
        NoteKind::Source => "",
        _ => "WHEN NOT EXISTS (SELECT 1 FROM _dotfill_self) ",
    };
    format!(
        "CREATE TRIGGER {name} AFTER {event} ON {} {when}BEGIN\n  \
         INSERT INTO {} (kind, {columns}) VALUES ({code}, {keys});\nEND;\n",
        table.sql(),
        target.dirty_table(),
    )
}

fn move_trigger(target: &Target, cr: &CrTable) -> String {
    let [_, _, _, _, name, ..] = trigger_names(target.n);
    let keys = || target.table.key.iter().map(|key| ident(&key.name));
    let moves = keys().map(|key| format!("OLD.{key} COLLATE BINARY IS NOT NEW.{key}"));
    // Without the plus the column's affinity would keep the index of keys from being used.
    let same = keys().map(|key| format!("{key} = +OLD.{key}"));
    format!(
        "CREATE TRIGGER {name} BEFORE UPDATE OF {} ON {} WHEN {} BEGIN\n  \
         DELETE FROM {} WHERE key = (SELECT __crsql_key FROM {} WHERE {}) \
         AND col_name = {} AND col_version = 0;\nEND;\n",
        list(keys()),
        target.table.sql(),
        moves.collect::<Vec<_>>().join(" OR "),
        cr.clock,
        cr.pks,
        all(same),
        text(&target.column),
    )
}

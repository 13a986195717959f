//! Records the application's writes to one table, from the switch on.
//!
//! # Format (version 2)
//! The log has the columns `(op, o0, o1, .., n0, n1, ..)`: the old and the new value of each stored column, and then of the
//! hidden rowid if the table has one. Its rowids give the order of the writes.
//!
//! | `op` | the write | what is recorded |
//! |---|---|---|
//! | 1 | inserts a row | all new values |
//! | 2 | updates a row | the old and the new key and rowid, and both values of each cell that changes; NULL for the others |
//! | 3 | deletes a row, also by `REPLACE` | all old values |
//!
//! The log has no constraint, so the application's conflict clauses do not affect it. `REPLACE` fires no delete trigger:
//! the rows that it may remove wait in `<log>_maybe` until the write is done.
//!
//! Version 1 has the same tables, but takes 5.0 over 5 for no change. Only in a table that can hold
//! both do the triggers differ, and they then have the marker [`TYPES`].
//!
//! Foreign key actions, temporary triggers and younger triggers run before those of the log. Their writes therefore precede
//! the write that has caused them.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::Names;
use crate::db::quote::{all, ident, list};
use crate::db::replace::Collisions;
use crate::db::{Affinity, DbError, Doing, KeyKind, ROWID, Table};
use crate::job::track::{self, Triggers};
use crate::text::name::SqlName;

pub(super) const INSERT: u8 = 1;
pub(super) const UPDATE: u8 = 2;
pub(super) const DELETE: u8 = 3;

/// The most columns of a table: a log has twice as many, and `SQLite` allows 2,000.
pub(super) const COLUMNS_MAX: usize = 600;

/// Precedes the condition by which version 2 records a change of the type alone.
const TYPES: &str = "/* log 2 */";

/// The condition, in a trigger on a log, that an entry leaves column number `at` as it was.
pub(super) fn is_unchanged(at: usize) -> String {
    format!("({})", Affinity::Blob.identical_sql(&Side::Old.value(at), &Side::New.value(at)))
}

/// The old or the new values of an entry.
#[derive(Clone, Copy)]
pub(super) enum Side {
    Old,
    New,
}

impl Side {
    /// The column of the log for column number `at`.
    pub fn column(self, at: usize) -> String {
        match self {
            Self::Old => format!("o{at}"),
            Self::New => format!("n{at}"),
        }
    }

    /// The same in a trigger on the log.
    pub fn value(self, at: usize) -> String {
        format!("NEW.{}", self.column(at))
    }
}

pub(super) struct Log {
    pub name: String,
    pub table: Table,
    pub columns: Vec<String>,
    /// The numbers of the key's columns.
    pub key: Vec<usize>,
    trigger_prefix: String,
}

impl Log {
    pub fn read(
        conn: &Connection,
        names: Names,
        number: usize,
        table: &str,
    ) -> Result<Self, DbError> {
        let table = Table::read_to_index(conn, table)?;
        let columns = Self::columns_of(&table);
        let key =
            table.key.iter().filter_map(|key| columns.iter().position(|one| *one == key.name));
        Ok(Self {
            name: names.kept(&format!("log{number}")),
            trigger_prefix: names.trigger(&format!("log{number}_")),
            key: key.collect(),
            table,
            columns,
        })
    }

    /// The logs of all `tables` that have one, in their order.
    pub fn read_all(
        conn: &Connection,
        names: Names,
        tables: &[SqlName],
    ) -> Result<Vec<Self>, DbError> {
        tables
            .iter()
            .enumerate()
            .map(|(number, table)| Self::read(conn, names, number, table))
            .collect()
    }

    /// The stored columns of a table, and its rowid if it has no key.
    pub fn columns_of(table: &Table) -> Vec<String> {
        let rowid = table.is_keyless().then(|| table.key[0].name.to_string());
        table.stored_columns().map(|column| column.name.to_string()).chain(rowid).collect()
    }

    pub fn position(&self, column: &str) -> Option<usize> {
        self.columns.iter().position(|one| one.eq_ignore_ascii_case(column))
    }

    /// The affinity of column number `at`.
    pub fn affinity(&self, at: usize) -> Affinity {
        self.table.affinity_of(&self.columns[at])
    }

    /// The quoted names of what an entry records: [`Self::columns`], and the hidden rowid of a table that has a key.
    pub fn recorded(&self) -> Vec<String> {
        let has_both = self.table.key_kind == KeyKind::Rowid && !self.table.is_keyless();
        let rowid = has_both.then(|| self.table.scan.columns());
        self.columns.iter().map(|name| ident(name)).chain(rowid).collect()
    }

    /// The numbers of the recorded values that give a row's position in the table.
    pub fn scan_columns(&self) -> Vec<usize> {
        if self.table.key_kind == KeyKind::Rowid {
            vec![self.recorded().len() - 1]
        } else {
            self.key.clone()
        }
    }

    /// The numbers of the key's columns, each once. A key may have a column twice, with two collations.
    pub fn distinct_key(&self) -> Vec<usize> {
        let mut numbers = self.key.clone();
        numbers.sort_unstable();
        numbers.dedup();
        numbers
    }

    /// The columns of the log for one side.
    pub fn side(&self, side: Side) -> String {
        list((0..self.recorded().len()).map(|at| side.column(at)))
    }

    /// The recorded values, each after `row`.
    fn cells(&self, row: &str) -> String {
        list(self.recorded().iter().map(|name| format!("{row}{name}")))
    }

    /// The condition that the key's columns after `row` have the values that `value` gives for their numbers.
    pub fn has_key(&self, row: &str, value: &dyn Fn(usize) -> String) -> String {
        all(self.key.iter().zip(&self.table.key).map(|(at, key)| {
            format!("{row}{} IS {} COLLATE {}", ident(&key.name), value(*at), ident(&key.collation))
        }))
    }

    /// Creates its tables and triggers, inside the caller's transaction.
    pub fn create(&self, conn: &Connection) -> Result<(), DbError> {
        let (name, old, new) = (&self.name, self.side(Side::Old), self.side(Side::New));
        let tables = format!(
            "{}; {};",
            track::declare_log(name, &format!("op, {old}, {new}")),
            track::declare_log(&format!("{name}_maybe"), &old)
        );
        // Logs of 0.1.5 and earlier lack this trigger, and are usable all the same. Where
        // `replace_update` fires too, it fires later and finds the same row again.
        let mut triggers = Triggers::new(self.trigger_prefix.clone());
        let insert = format!("DELETE FROM {name}_maybe WHERE 1;\nINSERT INTO {name}_maybe");
        triggers.add_for_replaced_rowid(&self.table, &insert, &self.cells(""));
        conn.execute_batch(&(tables + &self.triggers(conn, true)?.sql() + &triggers.sql()))
            .doing("create the log of writes")
    }

    /// Whether the table still has the triggers of either version.
    pub fn is_intact(&self, conn: &Connection) -> Result<bool, DbError> {
        let has_all = |sees_types| Ok(self.triggers(conn, sees_types)?.lost(conn)?.is_empty());
        if has_all(true)? { Ok(true) } else { has_all(false) }
    }

    /// Without `sees_types`, those of version 1.
    fn triggers(&self, conn: &Connection, sees_types: bool) -> Result<Triggers, DbError> {
        let (name, on) = (&self.name, self.table.sql());
        let (old, new, maybe) =
            (self.side(Side::Old), self.side(Side::New), format!("{name}_maybe"));
        let waiting = |at: usize| format!("{maybe}.o{at}");
        let is_gone = format!(
            "({} OR NOT EXISTS (SELECT 1 FROM {on} WHERE {}))",
            self.has_key("NEW.", &waiting),
            self.has_key(&format!("{on}."), &waiting)
        );
        let is_own = self.has_key("OLD.", &waiting);
        // A row may wait once for each unique key. DISTINCT would open a temporary table for every write.
        let is_twin = all(self.key.iter().map(|at| format!("earlier.o{at} IS {maybe}.o{at}")));
        let replaced = format!(
            "INSERT INTO {name} (op, {old}) SELECT {DELETE}, {old} FROM {maybe} WHERE {is_gone} \
             AND NOT EXISTS (SELECT 1 FROM {maybe} AS earlier WHERE earlier.rowid < {maybe}.rowid AND {is_twin})"
        );
        let mut triggers = Triggers::new(self.trigger_prefix.clone());
        let insert = format!(
            "{replaced};\nDELETE FROM {maybe} WHERE {is_gone};\nINSERT INTO {name} (op, {new}) VALUES ({INSERT}, {});\n",
            self.cells("NEW.")
        );
        triggers.add("insert", "AFTER INSERT", &on, &[], &insert);
        // Most updates change no unique value, and so replace no row. Their trigger has one statement.
        let (collisions, entry) =
            (Collisions::all(conn, &self.table)?, self.record_update(sees_types));
        let (event, is_plain) = self.unique_update(&collisions);
        triggers.add("update", "AFTER UPDATE", &on, &[&is_plain], &entry);
        let update = format!(
            "{replaced} AND NOT ({is_own});\nDELETE FROM {maybe} WHERE {is_own} OR {is_gone};\n{entry}"
        );
        triggers.add("update_unique", &event, &on, &[&format!("NOT ({is_plain})")], &update);
        let delete = format!(
            "DELETE FROM {maybe} WHERE {is_own};\nINSERT INTO {name} (op, {old}) VALUES ({DELETE}, {});\n",
            self.cells("OLD.")
        );
        triggers.add("delete", "AFTER DELETE", &on, &[], &delete);
        for one in
            collisions.triggers(&self.table, &format!("INSERT INTO {maybe}"), &self.cells(""))
        {
            // Without a condition, `SQLite` would write the page of an empty table.
            let body = format!("DELETE FROM {maybe} WHERE 1;\n{}", one.body);
            triggers.add(one.name, &one.event, &on, &[], &body);
        }
        Ok(triggers)
    }

    /// The statement that records an update.
    fn record_update(&self, sees_types: bool) -> String {
        let changes = |row: &str| {
            list(self.recorded().iter().enumerate().map(|(at, column)| {
                if self.key.contains(&at) || at == self.columns.len() {
                    return format!("{row}.{column}");
                }
                let [old, new] = ["OLD", "NEW"].map(|side| format!("{side}.{column}"));
                let is_changed = if sees_types && self.affinity(at) == Affinity::Blob {
                    format!("{TYPES} NOT ({})", Affinity::Blob.identical_sql(&old, &new))
                } else {
                    format!("{old} IS NOT {new} COLLATE BINARY")
                };
                format!("CASE WHEN {is_changed} THEN {row}.{column} END")
            }))
        };
        format!(
            "INSERT INTO {} VALUES ({UPDATE}, {}, {});\n",
            self.name,
            changes("OLD"),
            changes("NEW")
        )
    }

    /// The event of an update that sets a unique value or the rowid, and the condition that it changes neither.
    fn unique_update(&self, collisions: &Collisions) -> (String, String) {
        let unique = self.columns.iter().filter(|name| collisions.columns().contains(name));
        let position = self.table.scan.terms.iter().map(|term| term.sql.clone());
        let columns: BTreeSet<String> = unique.map(|name| ident(name)).chain(position).collect();
        let is_kept =
            all(columns.iter().map(|name| format!("OLD.{name} IS NEW.{name} COLLATE BINARY")));
        let names: BTreeSet<String> = columns.into_iter().chain(ROWID.map(ident)).collect();
        (format!("AFTER UPDATE OF {}", list(names)), is_kept)
    }

    /// The condition that the key of an entry has a NULL, on one side. `row` qualifies the columns of the log.
    pub fn has_null_key(&self, row: &str, side: Side) -> String {
        format!(
            "NOT ({})",
            all(self.key.iter().map(|at| format!("{row}{} NOT NULL", side.column(*at))))
        )
    }
}

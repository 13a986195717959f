//! What a loop notes beside its cursor: the writes that it has missed, and what its function has
//! overwritten. This file has the SQL of those tables and triggers, and runs none of it.
//!
//! # Tables (version 3)
//! A row is named by its table, in lower case, and by its key as SQL literals with commas between.
//! - `_dotfill_missed_<n>`: rows on which the loop's result may be outdated, each with a [`Miss`].
//! - `_dotfill_former_<n>`: the undo log, in the order of its rowids. An entry is the `update` or the
//!   `delete` of one cell, or the `insert` of a row, which becomes `edited` if the application writes it.
//! - `_dotfill_pending_<n>`: each [`Fact`] that holds for the loop. In version 2 it had the names of
//!   the tables with a missed write, in hexadecimal.
//!
//! The names of the triggers begin with `_dotfill_<n>_mark_`.

use std::collections::BTreeSet;

use crate::db::quote::{ident, list, literals, text};
use crate::db::{self, KeyKind, Table};
use crate::job::state;
use crate::job::track::{self, Triggers};
use crate::script::group::Tables;

words! {
    /// What is known of a loop, also to later commands.
    pub(super) enum Fact {
        /// The undo log has had the function's writes since the first batch.
        Logged = "logged",
        /// An earlier release has begun it.
        Earlier = "earlier",
        /// It is not repeatable.
        Once = "once",
        /// A visit has used other rows of its table, or has written another table.
        Shared = "shared",
        /// A trigger of the application has written an ordinary table.
        Fires = "fires",
        /// A trigger of the application has written a virtual table.
        Indexes = "indexes",
        /// The undo log lacks a write.
        Inexact = "inexact",
        /// A command has found it ended, and has noted that no trigger has followed the writes since.
        Ended = "ended",
        /// Its undo has begun.
        Undoing = "undoing",
    }
}

words! {
    /// Why a row is among the missed ones.
    pub(super) enum Miss {
        /// The application has written what the code has looked up.
        LookedUp = "looked up",
        /// It has written or deleted a visited row, whose visit could not be undone by itself.
        Visited = "visited",
        /// The same, and the query then left the row out.
        Omitted = "omitted",
        /// The undo has left the row as it was. The note has the former value of a cell.
        NotUndone = "not undone",
    }
}

/// The names of triggers, and the statements that create them unless they exist.
pub(super) type Created = Vec<(String, String)>;

pub(super) struct Notes {
    /// The number of the loop's change.
    pub n: i64,
    pub batch: String,
    pub facts: String,
    pub missed: String,
    pub former: String,
}

/// The key of `row` as the notes have it.
pub(super) fn key_text(table: &Table, row: &str) -> String {
    literals(table.keys_of(row))
}

pub(super) fn name_text(table: &Table) -> String {
    text(&table.name.to_ascii_lowercase())
}

fn differs(column: &str) -> String {
    let (old, new) = (format!("OLD.{}", ident(column)), format!("NEW.{}", ident(column)));
    format!("({old} IS NOT {new} COLLATE BINARY OR typeof({old}) <> typeof({new}))")
}

/// A statement that has no effect if the trigger of `definition` exists.
pub(super) fn unless_exists(definition: &str) -> String {
    definition.replacen("CREATE TRIGGER", "CREATE TRIGGER IF NOT EXISTS", 1)
}

impl Notes {
    pub fn of(n: i64) -> Self {
        let [batch, facts, missed, former] =
            ["reship", "pending", "missed", "former"].map(|kind| state::side_table(kind, n));
        Self { n, batch, facts, missed, former }
    }

    pub fn create_sql(&self) -> String {
        let former = &self.former;
        [
            track::declare_log(&self.facts, "name TEXT"),
            track::declare_log(&self.missed, "table_name, row_key, cause, column_name, value"),
            track::declare_log(former, "table_name, row_key, event, column_name, was, now"),
            format!("CREATE INDEX {former}_key ON {former} (row_key)"),
        ]
        .join(";")
    }

    pub fn trigger_prefix(&self) -> String {
        format!("_dotfill_{}_mark_", self.n)
    }

    /// The condition that the loop has the fact of this name.
    pub fn has_named(&self, name: &str) -> String {
        format!("EXISTS (SELECT 1 FROM {} WHERE name = '{name}')", self.facts)
    }

    pub fn has(&self, fact: Fact) -> String {
        self.has_named(fact.as_str())
    }

    pub fn add_named(&self, name: &str, condition: &str) -> String {
        let (facts, has) = (&self.facts, self.has_named(name));
        format!("INSERT INTO {facts} SELECT '{name}' WHERE {condition} AND NOT {has}")
    }

    pub fn add(&self, fact: Fact) -> String {
        self.add_named(fact.as_str(), "1")
    }

    /// The start of a statement that notes rows. `name` and `key` are expressions.
    pub fn miss(&self, name: &str, key: &str, cause: Miss) -> String {
        format!(
            "INSERT INTO {} SELECT {name}, {key}, '{}', NULL, NULL",
            self.missed,
            cause.as_str()
        )
    }

    /// Removes the notes of missed rows, except those of the tables that are `kept`.
    pub fn forget_missed_sql(&self, kept: &Tables) -> String {
        let kept = list(kept.iter().map(|name| text(name)));
        format!("DELETE FROM {} WHERE table_name NOT IN ({kept})", self.missed)
    }

    /// The condition that the visit of one row can be undone by itself.
    pub fn undoes_rows(&self) -> String {
        let [logged, shared, inexact] =
            [Fact::Logged, Fact::Shared, Fact::Inexact].map(|fact| self.has(fact));
        format!("({logged} AND NOT {shared} AND NOT {inexact})")
    }

    /// The condition that a second visit gives a written row its right result. A loop of an earlier
    /// release has no log, and keeps the rule with which it began.
    pub fn follows_rows(&self) -> String {
        let [earlier, shared] = [Fact::Earlier, Fact::Shared].map(|fact| self.has(fact));
        format!("({} OR {earlier} AND NOT {shared})", self.undoes_rows())
    }

    /// Between these two statements, a write counts neither as the application's nor as the function's.
    pub fn mute_sql(&self) -> [String; 2] {
        let batch = &self.batch;
        [format!("INSERT INTO {batch} (rowid) VALUES (0)"), format!("DELETE FROM {batch}")]
    }

    /// A trigger on `table` for the function's writes, or else for those of the application.
    fn trigger(
        &self,
        (table, suffix, is_ours): (&Table, &str, bool),
        event: &str,
        when: &str,
        body: &[String],
    ) -> (String, String) {
        let name = db::hex(table.name.to_ascii_lowercase().as_bytes());
        let prefix = format!("{}{name}_", self.trigger_prefix());
        let whose = if is_ours {
            format!("EXISTS (SELECT 1 FROM {} WHERE rowid <> 0)", self.batch)
        } else {
            format!("NOT EXISTS (SELECT 1 FROM {})", self.batch)
        };
        let mut trigger = Triggers::new(prefix.clone());
        let body = body.join(";\n") + ";\n";
        trigger.add(suffix, &format!("AFTER {event}"), &table.sql(), &[&whose, when], &body);
        (prefix + suffix, unless_exists(trigger.sql().trim_end()))
    }

    /// Notes the rows that the application adds to `table`, removes, or changes in one of `columns`.
    pub fn watch_lookup(&self, table: &Table, columns: &[String]) -> Created {
        let note = |row| [self.miss(&name_text(table), &key_text(table, row), Miss::LookedUp)];
        let mut triggers = vec![
            self.trigger((table, "look_insert", false), "INSERT", "", &note("NEW")),
            self.trigger((table, "look_delete", false), "DELETE", "", &note("OLD")),
        ];
        let columns = columns.iter().filter_map(|name| table.column(name));
        let columns: Vec<_> = columns.map(|column| column.name.to_string()).collect();
        if !columns.is_empty() {
            let event = table.update_of(&columns);
            let suffix =
                format!("look_{}", &blake3::hash(columns.join("\0").as_bytes()).to_hex()[..16]);
            let changes = db::quote::chain(columns.iter().map(|name| differs(name)), " OR ");
            let when = format!("({changes})");
            triggers.push(self.trigger((table, &suffix, false), &event, &when, &note("OLD")));
        }
        triggers
    }

    /// Notes the deletion of a visited row, once a visit has effects outside its row.
    pub fn watch_deletes(&self, table: &Table, is_visited: &str) -> Created {
        let note = self.miss(&name_text(table), &key_text(table, "OLD"), Miss::Visited);
        let when = format!("{} AND {is_visited}", self.has(Fact::Shared));
        vec![self.trigger((table, "visited_delete", false), "DELETE", &when, &[note])]
    }

    /// Logs the function's writes to `table`. An update is one of a visited row if `is_visited` holds.
    pub fn log_writes(&self, table: &Table, is_visited: &str) -> Created {
        let (former, name) = (&self.former, name_text(table));
        let (old_key, new_key) = (key_text(table, "OLD"), key_text(table, "NEW"));
        let entry = |key: &str, cell: String| {
            format!("INSERT INTO {former} VALUES ({name}, {key}, {cell})")
        };
        let shared = self.add(Fact::Shared);

        let mut triggers = Vec::new();
        for column in table.stored_columns().map(|column| &column.name) {
            let cell = format!("'update', {}, OLD.{1}, NEW.{1}", text(column), ident(column));
            let body = if table.key.iter().any(|key| key.name == *column) {
                [shared.clone(), self.add(Fact::Inexact)]
            } else {
                let is_other = format!("NOT {is_visited}");
                [entry(&new_key, cell), self.add_named(Fact::Shared.as_str(), &is_other)]
            };
            let suffix = format!("log_{}", db::hex(column.as_bytes()));
            let event = table.update_of(&[column.to_string()]);
            triggers.push(self.trigger((table, &suffix, true), &event, &differs(column), &body));
        }

        let rowid = (table.key_kind == KeyKind::Rowid).then(|| table.scan.terms[0].sql.as_str());
        let cells = table.stored_columns().map(|column| column.name.as_str()).chain(rowid);
        let cells = cells.map(|one| format!("'delete', {}, OLD.{}, NULL", text(one), ident(one)));
        let deleted =
            cells.map(|cell| entry(&old_key, cell)).chain([shared.clone()]).collect::<Vec<_>>();
        let inserted = [entry(&new_key, "'insert', NULL, NULL, NULL".to_owned()), shared];
        let of_row = format!("row_key = {old_key} AND table_name = {name} AND event <> 'delete'");
        let forgets = format!("DELETE FROM {former} WHERE {of_row}");
        let follows = format!(
            "UPDATE {former} SET row_key = {new_key}, event = replace(event, 'insert', 'edited') \
             WHERE {of_row} AND (event = 'insert' OR row_key <> {new_key})"
        );
        triggers.extend([
            self.trigger((table, "log_insert", true), "INSERT", "", &inserted),
            self.trigger((table, "log_delete", true), "DELETE", "", &deleted),
            self.trigger((table, "follow_delete", false), "DELETE", "", &[forgets]),
            self.trigger((table, "follow_update", false), "UPDATE", "", &[follows]),
        ]);
        triggers
    }

    /// Undoes the visits of the rows of `table` that meet the condition `rows`, and notes these rows
    /// instead if that is not possible. `columns` are those that the function has written.
    pub fn undo_visits(
        &self,
        table: &Table,
        rows: &str,
        columns: &BTreeSet<String>,
    ) -> Vec<String> {
        let (former, sql, undoes) = (&self.former, table.sql(), self.undoes_rows());
        let key = key_text(table, &sql);
        let entries = format!("FROM {former} WHERE row_key = {key}");
        let logged = format!("{rows} AND EXISTS (SELECT 1 {entries})");
        let restore = |column: &String| {
            let (of_cell, cell) =
                (format!("{entries} AND column_name = {}", text(column)), ident(column));
            format!(
                "{cell} = CASE WHEN (SELECT now IS {sql}.{cell} {of_cell} ORDER BY rowid DESC LIMIT 1) \
                 THEN (SELECT was {of_cell} ORDER BY rowid LIMIT 1) ELSE {cell} END"
            )
        };
        let update = format!(
            "UPDATE OR IGNORE {sql} SET {} WHERE {undoes} AND {logged}",
            list(columns.iter().map(restore))
        );

        // A constraint may have refused a former value.
        let has_failed = format!(
            "({} < (SELECT count(*) FROM {sql} WHERE {logged}) \
             OR EXISTS (SELECT 1 {entries} AND column_name NOT IN ({})))",
            if columns.is_empty() { "0" } else { "changes()" },
            list(columns.iter().map(|name| text(name)))
        );
        let note = format!(
            "{} FROM {sql} WHERE {rows} AND (NOT {} OR {undoes} AND {has_failed})",
            self.miss(&name_text(table), &key, Miss::Visited),
            self.follows_rows()
        );
        let forget = format!(
            "DELETE FROM {former} WHERE changes() = 0 AND row_key IN (SELECT {key} FROM {sql} WHERE {rows})"
        );
        (!columns.is_empty())
            .then_some(update)
            .into_iter()
            .chain([note, forget])
            .collect::<Vec<_>>()
    }
}

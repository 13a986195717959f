//! Captures what the application's triggers and `ON UPDATE CASCADE` do for our statements.
//!
//! A rollback fires the same triggers and cascades, which undoes most of that. They cannot bring back a row that was
//! deleted or a value that was set to NULL, so these are recorded. Of other writes to a table that is verified, the log
//! gets a witness ([`Shape::is_witness`]).

use std::collections::{HashMap, HashSet};

use rusqlite::Connection;

use super::{Capture, Event, create_trigger};
use crate::analyse::Verb;
use crate::analyse::query::guards;
use crate::db::effects::{Effects, TableWrites, Writes, is_filled_by_triggers};
use crate::db::quote::{ident, list};
use crate::db::{DbError, Table};
#[cfg(doc)]
use crate::runner::log::block::Shape;
use crate::runner::log::sets::read_set_endings;
use crate::statement::key::Key;
use crate::text::trigger::CreateTrigger;

/// What the events of a shape are, if they are side effects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SideEffect {
    /// A row of a table that the statement itself does not write was deleted.
    Deleted,
    /// A cell was set to NULL.
    Nulled,
    /// A witness of a write.
    Written,
    /// A witness of a deletion from a table that triggers fill.
    Removed,
}

impl Capture {
    /// Also captures those of a statement's `effects` that are not among the `recorded` writes.
    pub fn with_side_effects(
        mut self,
        conn: &Connection,
        effects: &Effects,
        recorded: &Writes,
    ) -> Result<Self, DbError> {
        let mut all = effects.direct.clone();
        for (name, writes) in effects.triggers.values().flatten() {
            all.entry(name.clone()).or_default().add(writes);
        }
        for (name, writes) in all
            .iter()
            .filter(|(name, _)| !name.starts_with("sqlite_") && !name.starts_with("_dotfill_"))
        {
            if recorded.get(name) != Some(writes)
                && let Some(table) = self.tables.get(conn, name)?.cloned()
            {
                self.add_table(conn, &table, writes, recorded.get(name))?;
            }
            if writes.deletes || self.colliding.contains(name) {
                self.add_ended_sets(conn, name, &all)?;
            }
        }
        Ok(self)
    }

    /// Captures how the triggers of finished sets end them when rows of `objects` are deleted, so that a rollback
    /// restores each object with its set. The last statement of such a trigger either deletes adds or inserts removes.
    fn add_ended_sets(
        &mut self,
        conn: &Connection,
        objects: &str,
        known: &Writes,
    ) -> Result<(), DbError> {
        for sql in read_set_endings(conn, objects)? {
            let Some(last) = CreateTrigger::parse(&sql).and_then(|mut one| one.statements.pop())
            else {
                continue;
            };
            let Some(table) = self.tables.get(conn, &last.clauses().table)?.cloned() else {
                continue;
            };
            let stored: Vec<String> =
                table.stored_columns().map(|column| column.name.to_string()).collect();
            if last.is_insert() {
                let call = self.call(&table, Verb::Insert, (Vec::new(), stored), ["NEW.", "NEW."]);
                self.add(conn, &table, "AFTER INSERT", ("", &call), None)?;
            } else if !known.get(table.name.as_str()).is_some_and(|writes| writes.deletes) {
                let call = self.call(&table, Verb::Delete, (stored, Vec::new()), ["OLD.", "OLD."]);
                self.add(conn, &table, "AFTER DELETE", ("", &call), Some(SideEffect::Deleted))?;
            }
        }
        Ok(())
    }

    fn add_table(
        &mut self,
        conn: &Connection,
        table: &Table,
        writes: &TableWrites,
        recorded: Option<&TableWrites>,
    ) -> Result<(), DbError> {
        let (is_direct, shapes) = (recorded.is_some(), self.shapes.len());
        let recorded = recorded.cloned().unwrap_or_default();
        let stored: Vec<String> =
            table.stored_columns().map(|column| column.name.to_string()).collect();
        let updated: Vec<&String> = writes.updates.difference(&recorded.updates).collect();
        let mut deletes = writes.deletes && !recorded.deletes;
        if deletes && !is_filled_by_triggers(conn, &table.name)? {
            let call =
                self.call(table, Verb::Delete, (stored.clone(), Vec::new()), ["OLD.", "OLD."]);
            self.add(
                conn,
                table,
                "AFTER DELETE",
                ("", &call),
                (!is_direct).then_some(SideEffect::Deleted),
            )?;
            deletes = false;
        }
        let columns = updated.iter().filter_map(|name| table.column(name));
        for column in columns.filter(|column| !column.not_null && !recorded.inserts) {
            let (name, set) = (ident(&column.name), vec![column.name.to_string()]);
            let call = self.call(
                table,
                Verb::Update,
                (set.clone(), guards(table, &set)),
                ["NEW.", "OLD."],
            );
            let when = format!("WHEN NEW.{name} IS NULL AND OLD.{name} IS NOT NULL");
            self.add(
                conn,
                table,
                &format!("AFTER UPDATE OF {name}"),
                (&when, &call),
                Some(SideEffect::Nulled),
            )?;
        }
        if !is_direct && self.shapes.len() == shapes && !deletes {
            return Ok(());
        }
        let mut seen: Vec<String> =
            stored.iter().filter(|name| updated.contains(name)).cloned().collect();
        seen.extend(stored.first().filter(|_| seen.is_empty()).cloned());
        let update = format!("AFTER UPDATE OF {}", list(updated.iter().map(|name| ident(name))));
        for (is_needed, event, rows, effect) in [
            (
                writes.inserts && !recorded.inserts,
                "AFTER INSERT",
                ["NEW.", "NEW."],
                SideEffect::Written,
            ),
            (!updated.is_empty(), &update, ["NEW.", "OLD."], SideEffect::Written),
            (deletes, "AFTER DELETE", ["OLD.", "OLD."], SideEffect::Removed),
        ] {
            if is_needed {
                let call = self.call(table, Verb::Update, (Vec::new(), seen.clone()), rows);
                self.add(conn, table, event, ("", &call), Some(effect))?;
            }
        }
        Ok(())
    }

    /// Creates the trigger for the shape that was added last.
    fn add(
        &mut self,
        conn: &Connection,
        table: &Table,
        event: &str,
        (when, call): (&str, &str),
        effect: Option<SideEffect>,
    ) -> Result<(), DbError> {
        let shape = self.shapes.len() - 1;
        self.side_effects.extend(effect.map(|effect| (shape, effect)));
        let rest = format!("{event} ON main.{} {when} BEGIN SELECT {call}; END", table.sql());
        create_trigger(conn, &format!("side_{shape}"), &rest)
    }

    pub fn side_effect(&self, event: &Event) -> Option<SideEffect> {
        self.side_effects.get(&event.shape).copied()
    }

    /// Puts the losses that a statement has caused before its own writes. A rollback then restores them last: after their
    /// parents, and after the triggers have fired again.
    pub(super) fn order_losses_first(&self, events: &mut [Event]) {
        if !self.side_effects.is_empty() {
            events.sort_by_key(|event| {
                !matches!(self.side_effect(event), Some(SideEffect::Deleted | SideEffect::Nulled))
            });
        }
    }

    /// Takes the witnesses out of `events`. Returns one for each row that no other event will verify.
    pub(super) fn take_witnesses(&self, events: &mut Vec<Event>) -> Vec<Event> {
        let mut witnesses: Vec<Event> =
            events.extract_if(.., |event| self.shapes[event.shape].is_witness()).collect();
        if !witnesses.is_empty() {
            let row = |event: &Event| (self.shapes[event.shape].table.as_str(), event.key.clone());
            let written =
                events.iter().filter(|event| self.shapes[event.shape].verb != Verb::Delete);
            let mut verified: HashSet<(&str, Key)> = written.map(row).collect();
            witnesses.retain(|event| verified.insert(row(event)) || event.key != event.former_key);
        }
        witnesses
    }

    /// Gives a deleted row the values back that were set to NULL earlier in the same transaction.
    pub(super) fn fold_nulled(&self, events: Vec<Event>) -> Vec<Event> {
        if self.side_effects.is_empty() {
            return events;
        }
        let mut folded: Vec<Option<Event>> = Vec::with_capacity(events.len());
        let mut nulled: HashMap<(&str, Key), Vec<usize>> = HashMap::new();
        for mut event in events {
            let shape = &self.shapes[event.shape];
            let row = (shape.table.as_str(), event.key.clone());
            if self.side_effect(&event) == Some(SideEffect::Nulled) {
                nulled.entry(row).or_default().push(folded.len());
            } else if shape.verb == Verb::Delete {
                for at in nulled.remove(&row).unwrap_or_default().into_iter().rev() {
                    if let Some(update) = folded[at].take() {
                        event.old = self.row_before(&event, &update);
                    }
                }
            }
            folded.push(Some(event));
        }
        folded.into_iter().flatten().collect()
    }
}

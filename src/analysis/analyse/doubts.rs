//! Why a statement may not give its plain result if it runs in batches, as far as the schema shows.
//!
//! `SQLite` checks foreign keys at the end of a statement, and shows the application no state before
//! the end of the file. Batches give the same result if each of them leaves valid foreign keys, and
//! if no trigger of the application relies on rows that a later batch has yet to write.
//!
//! A statement is in doubt if it:
//! - may break a foreign key with one row and repair it with another, as cascades into two tables
//!   do of which one refers to the other. It stays in place if it only removes keys to which no row
//!   refers, and with `--skip-errors`;
//! - fills a full-text index that the file has emptied;
//! - inserts into a full-text index that relies on complete entries: one with the option `content`
//!   that triggers write, or one with either from which the file has deleted;
//! - fills another table from which the file has deleted, while triggers on its source write it.
//!
//! With `--in-place`, foreign keys must hold after each batch, and a virtual table is refilled in
//! one transaction, unless the statement calls the user's functions.

use std::collections::BTreeMap;

use rusqlite::Connection;

use super::rehearse::Step;
use super::{Batched, Verb};
use crate::db::DbError;
use crate::db::effects::{TableWrites, Trigger, application_triggers};
use crate::db::foreign_keys::{self, ForeignKey};
use crate::db::full_text::{self, Content};
use crate::migration::script::{Action, ParsedSql};
use crate::text::clauses::Body;
use crate::text::name::SqlName;

/// What keeps a statement from being known to be safe in batches.
#[derive(Clone, Debug)]
pub enum Doubt {
    /// It fills this table, which the application expects to be complete at each of its writes.
    Refills(SqlName),
    /// It writes references, and also keys that they may refer to. A parent may follow its child.
    AddsParents(ForeignKey),
    /// It removes keys, and may also remove the references to them, or write those keys again.
    RemovesParents(ForeignKey),
}

/// How many of a table's rows a statement removes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Removal {
    Some,
    All,
}

/// Finds the doubts about the statements of one file, in their order.
#[derive(Default)]
pub(super) struct Doubts {
    /// The tables from which earlier statements have removed rows, in lower case.
    removals: BTreeMap<String, Removal>,
}

impl Doubts {
    /// `scratch` has the schema that `step` leaves.
    pub fn about(&mut self, scratch: &Connection, step: &Step) -> Result<Vec<Doubt>, DbError> {
        let mut doubts = Vec::new();
        if step.statement.action != Action::Rows {
            return Ok(doubts);
        }
        if let Some(batched) = step.batched() {
            for (table, _) in batched.writes().filter(|(_, writes)| writes.inserts) {
                if self.is_refill(scratch, batched, table)? {
                    doubts.push(Doubt::Refills(table.as_str().into()));
                }
            }
            if step.statement.foreign_keys {
                for key in ForeignKey::all(scratch)? {
                    doubts.extend(about_key(scratch, batched, key)?);
                }
            }
        }
        if let Some(removal) = removal_by(&step.sql) {
            let table = step.sql.clauses().table.to_ascii_lowercase();
            let known = self.removals.entry(table).or_insert(removal);
            *known = removal.max(*known);
        }
        Ok(doubts)
    }

    /// Whether the application must not use `table` while `batched` inserts into it.
    fn is_refill(
        &self,
        scratch: &Connection,
        batched: &Batched,
        table: &str,
    ) -> Result<bool, DbError> {
        let removal = self.removals.get(&table.to_ascii_lowercase()).copied();
        let is_target = batched.clauses.table == table;
        let content = full_text::content(scratch, table)?;
        // The application's triggers keep the table in step with another one.
        let is_maintained = |by: &dyn Fn(&Trigger) -> bool| {
            let mut triggers =
                application_triggers(scratch)?.into_iter().filter(|trigger| by(trigger));
            Ok(triggers.any(|trigger| ParsedSql::new(trigger.sql).mentions(&[table])))
        };
        match (content, removal) {
            (Some(_), Some(Removal::All)) => Ok(true),
            _ if !is_target => Ok(false),
            // Such an index is damaged by deleting an entry that it lacks, or by adding one twice.
            (Some(Content::Elsewhere), Some(_)) => Ok(true),
            (Some(Content::Elsewhere), None) | (Some(Content::Stored), Some(_)) => {
                is_maintained(&|_| true)
            }
            (None, Some(_)) => {
                let sources = batched.reads();
                is_maintained(&|trigger| {
                    trigger.table != table && sources.keys().any(|source| source == trigger.table)
                })
            }
            (Some(Content::Stored) | None, None) => Ok(false),
        }
    }
}

/// What a statement that writes rows removes from its own table, also by a full-text command.
fn removal_by(sql: &ParsedSql) -> Option<Removal> {
    match &sql.clauses().body {
        Body::Delete(filter) if filter.condition.is_none() => Some(Removal::All),
        Body::Delete(_) => Some(Removal::Some),
        _ if sql.is_command("delete-all") => Some(Removal::All),
        _ => sql.is_command("delete").then_some(Removal::Some),
    }
}

/// The doubt about `key`, if one row of `batched` may violate it and another repair that.
fn about_key(
    scratch: &Connection,
    batched: &Batched,
    key: ForeignKey,
) -> Result<Option<Doubt>, DbError> {
    if !batched.writes().any(|(name, _)| name == key.parent) {
        return Ok(None);
    }
    let triggers = if batched.effects.triggers.is_empty() {
        Vec::new()
    } else {
        application_triggers(scratch)?
    };
    let (references, keys): (Vec<&SqlName>, Vec<&SqlName>) =
        key.columns.iter().map(|(from, to)| (from, to)).unzip();
    let side = |table: &SqlName, columns: &[&SqlName]| {
        let mut side = Side::written_directly(batched, table, columns);
        for trigger in triggers.iter().filter(|trigger| !follows_own_row(trigger, &key)) {
            let all = batched.effects.triggers.get(trigger.name.as_str()).into_iter().flatten();
            for (_, writes) in all.filter(|(name, _)| *name == table) {
                side.add(writes, columns);
            }
        }
        side
    };
    let child = side(&key.child, &references);
    let parent = side(&key.parent, &keys);

    let is_checked = |action| action == foreign_keys::Action::Check;
    let orphans =
        parent.deletes && is_checked(key.on_delete) || parent.updates && is_checked(key.on_update);
    Ok(if child.adds && parent.adds {
        Some(Doubt::AddsParents(key))
    } else if orphans && (child.deletes || child.updates || parent.adds) {
        Some(Doubt::RemovesParents(key))
    } else {
        None
    })
}

/// What a statement does to the columns of a foreign key in one of its two tables.
#[derive(Default)]
struct Side {
    /// It gives them values of its own choice, by an insert or an update.
    adds: bool,
    /// It changes their values, also by an action of a foreign key.
    updates: bool,
    deletes: bool,
}

impl Side {
    /// The writes of `batched` itself, and of the actions of foreign keys.
    fn written_directly(batched: &Batched, table: &SqlName, columns: &[&SqlName]) -> Self {
        let mut side = Self::default();
        for (name, writes) in &batched.effects.direct {
            if name == table {
                side.add(writes, columns);
            }
        }
        let is_target = batched.clauses.table == table;
        side.adds = is_target
            && batched.verb != Verb::Delete
            && (side.updates || includes_any(batched.written_columns().iter(), columns));
        side
    }

    fn add(&mut self, writes: &TableWrites, columns: &[&SqlName]) {
        let updates = includes_any(writes.updates.iter(), columns);
        self.adds |= writes.inserts || updates;
        self.updates |= updates;
        self.deletes |= writes.deletes;
    }
}

/// Whether one of the `written` columns is among `columns`. The rowid may be any of them.
pub(crate) fn includes_any<'w>(
    mut written: impl Iterator<Item = &'w String>,
    columns: &[&SqlName],
) -> bool {
    written.any(|name| name == "ROWID" || columns.iter().any(|own| *own == name))
}

/// Whether `trigger` is on one of the two tables of `key`, and names its row's side of that key, as
/// one does that deletes the children of a parent. Its writes share the batch of that row.
fn follows_own_row(trigger: &Trigger, key: &ForeignKey) -> bool {
    let is_on_parent = trigger.table == key.parent;
    if is_on_parent == (trigger.table == key.child) {
        return false;
    }
    let sql = ParsedSql::new(&trigger.sql);
    let tokens = sql.tokens();
    key.columns.iter().all(|(from, to)| {
        let column = if is_on_parent { to } else { from };
        tokens.all().any(|at| {
            ["old", "new"].contains(&tokens.name(at).to_ascii_lowercase().as_str())
                && tokens.is(at + 1, ".")
                && tokens.name(at + 2) == column
        })
    })
}

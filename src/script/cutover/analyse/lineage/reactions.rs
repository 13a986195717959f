//! What triggers check of the rows that a statement writes, and what they and foreign keys write in turn.
//!
//! Here a written row is a [`Part`] with the old values of its table's columns and then the new ones.

use rusqlite::config::DbConfig;
use sqlite3_parser::ast::{Expr, Stmt, TriggerCmd, TriggerEvent, TriggerTime};

use super::assigned::is_from_assigned;
use super::catalog::TableShape;
use super::foreign_keys::Reference;
use super::join::{Item, Join};
use super::part::{Opaque, Part};
use super::scope::{ROWID, unquoted};
use super::select::Relation;
use super::{Tracer, Use};
use crate::db::Sql;
use crate::migration::script::tokens::Tokens;
use crate::script::cutover::index_types::ObjectId;

pub(super) enum Event {
    Insert,
    Update(Vec<usize>),
    Delete,
}

impl Event {
    pub fn sets_any(&self, columns: &[usize]) -> bool {
        matches!(self, Self::Update(set) if set.iter().any(|column| columns.contains(column)))
    }
}

pub(super) struct Trigger<'a> {
    /// In lower case.
    name: String,
    sql: String,
    pub is_before: bool,
    pub when: Option<&'a Expr<'a>>,
    pub commands: &'a [TriggerCmd<'a>],
}

/// Written rows as a trigger names them.
pub(super) fn fired(shape: &TableShape, rows: &[Part]) -> Relation {
    let mut columns: Vec<(&str, usize)> =
        shape.table.columns.iter().map(|one| one.name.as_str()).zip(0..).collect();
    columns.extend(shape.rowid().into_iter().flat_map(|at| ROWID.map(|name| (name, at))));
    let sides = [("old", 0), ("new", shape.columns.len())];
    let all = || sides.iter().flat_map(|side| columns.iter().map(move |column| (side, column)));
    let names = all().map(|((side, _), (name, _))| format!("{side}.{name}")).collect();
    let part = |part: &Part| {
        // A trigger's row has the collations of its columns, but only its rowid has an affinity.
        let value = |((_, first), (_, at)): (&(&str, usize), &(&str, usize))| {
            let mut value = part.values[first + at].clone();
            let row = &part.values[*first..first + shape.columns.len()];
            value.is_assigned = is_from_assigned(Some(shape), row, *at);
            value.lineage.iter_mut().for_each(|one| one.is_pure &= shape.rowid() == Some(*at));
            value
        };
        Part { values: all().map(value).collect(), ..part.clone() }
    };
    Relation::new(names, rows.iter().map(part).collect())
}

impl<'a> Tracer<'a> {
    /// The name in lower case and the text of each trigger of a table or a view.
    pub(super) fn stored_triggers(&mut self, table: &str) -> Result<Vec<(String, String)>, Opaque> {
        if !self.scratch.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER).unwrap_or(true) {
            return Ok(Vec::new());
        }
        let sql = "SELECT lower(name), sql FROM sqlite_schema WHERE type = 'trigger' AND tbl_name = ?1 COLLATE NOCASE";
        let stored = self.scratch.all("list triggers", sql, [table], |row| row.try_into());
        self.checked(stored)
    }

    /// The triggers that fire for an event, apart from those that are running.
    fn triggers(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        event: &Event,
    ) -> Result<Vec<Trigger<'a>>, Opaque> {
        let (table, mut all) = (self.objects[object].name.clone(), Vec::new());
        for (name, sql) in self.stored_triggers(&table)? {
            let Stmt::CreateTrigger { time, event: on, when_clause, commands, .. } =
                self.parse(&sql)?
            else {
                return Err(Opaque("a trigger is not understood"));
            };
            let fires = match (on, event) {
                (TriggerEvent::UpdateOf(names), _) => event.sets_any(
                    &names
                        .iter()
                        .filter_map(|name| shape.position(&unquoted(name.0)))
                        .collect::<Vec<_>>(),
                ),
                (TriggerEvent::Insert, Event::Insert)
                | (TriggerEvent::Update, Event::Update(_))
                | (TriggerEvent::Delete, Event::Delete) => true,
                _ => false,
            };
            let is_before = *time != Some(TriggerTime::After);
            let trigger = Trigger { name, sql, is_before, when: when_clause.as_ref(), commands };
            all.extend(fires.then_some(trigger));
        }
        if let Event::Update(columns) = event {
            self.leave_out_reindexing(object, shape, columns, &mut all)?;
        }
        let firing = all.len();
        all.retain(|trigger| !self.statement.firing.contains(&trigger.name));
        if all.len() < firing && self.scratch.setting("recursive_triggers").unwrap_or(true) {
            return Err(Opaque("it fires a recursive trigger"));
        }
        Ok(all)
    }

    /// Whether a conflict clause that deletes rows, or sets `columns`, fires triggers or concerns children.
    pub(super) fn has_reactions(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        deletes: bool,
        columns: &[usize],
    ) -> Result<bool, Opaque> {
        let event = Event::Update(columns.to_vec());
        let is_concerned = |reference: &Reference| event.sets_any(&reference.own);
        // A row that `REPLACE` deletes fires triggers only with this pragma.
        let fires_on_delete = deletes && self.scratch.setting("recursive_triggers").unwrap_or(true);
        Ok(!columns.is_empty() && !self.triggers(object, shape, &event)?.is_empty()
            || fires_on_delete && !self.triggers(object, shape, &Event::Delete)?.is_empty()
            || self
                .references(object, shape, false)?
                .iter()
                .any(|one| deletes || is_concerned(one)))
    }

    /// Makes written rows depend on what decides whether they may be written, and whether their triggers fire.
    pub(super) fn guard(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        event: &Event,
        rows: &mut [Part],
    ) -> Result<(), Opaque> {
        for trigger in self.triggers(object, shape, event)? {
            let raises = |word: &str| {
                Tokens::new(&trigger.sql)
                    .is_ok_and(|tokens| tokens.all().any(|at| tokens.skip(at, word) > at))
            };
            if raises("raise ( ignore") {
                return Err(Opaque("a trigger can skip rows"));
            }
            self.note_random_trigger(&trigger.sql, trigger.commands)?;
            let is_own = |command: &TriggerCmd<'_>| matches!(command, TriggerCmd::Select(_));
            if raises("raise") && !trigger.commands.iter().all(is_own) {
                return Err(Opaque("a trigger both checks and writes rows"));
            }
            self.used.extend(raises("raise").then(|| Use::Trigger(trigger.name.clone())));
            let relation = fired(shape, rows);
            let join = Join::new(vec![Item::new(String::new(), relation.clone())], None);
            self.statement.firing.push(trigger.name.clone());
            for (row, mut part) in rows.iter_mut().zip(relation.parts) {
                let scope = self.join(&join, Some(0), &mut part, None)?;
                self.with_only(0, |this| {
                    trigger
                        .when
                        .map(|when| this.visit(when, &scope, &mut part, true))
                        .transpose()?;
                    trigger.commands.iter().try_for_each(|command| match command {
                        TriggerCmd::Select(select) => {
                            this.look_up(select, &scope, &mut part).map(drop)
                        }
                        _ => Ok(()),
                    })
                })?;
                row.nodes = part.nodes;
            }
            self.statement.firing.pop();
        }
        self.guard_keys(object, shape, event, rows)
    }

    /// Traces what triggers and foreign key actions write for `rows`.
    pub(super) fn react(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        event: &Event,
        rows: &[Part],
    ) -> Result<(), Opaque> {
        self.statement.order.firing.push((object, !matches!(event, Event::Insert)));
        self.run_actions(object, shape, event, rows)?;
        let relation = fired(shape, rows);
        for trigger in self.triggers(object, shape, event)? {
            for command in trigger.commands {
                self.within(trigger.name.clone(), |this| {
                    this.command(command, &relation, trigger.is_before.then_some(object))
                })?;
            }
        }
        self.statement.order.firing.pop();
        Ok(())
    }

    /// Does `work` inside a trigger, or inside a foreign key action, which has no name.
    pub(super) fn within(
        &mut self,
        name: String,
        work: impl FnOnce(&mut Self) -> Result<(), Opaque>,
    ) -> Result<(), Opaque> {
        let used = self.used.clone();
        self.used.extend((!name.is_empty()).then(|| Use::Trigger(name.clone())));
        self.statement.firing.push(name);
        self.with_only(0, |this| this.nested(None, work))?;
        self.statement.firing.pop();
        self.used = used;
        Ok(())
    }

    /// One statement of a trigger. It must not write the table `before` whose rows are not written yet.
    pub(super) fn command(
        &mut self,
        command: &'a TriggerCmd<'a>,
        fired: &Relation,
        before: Option<ObjectId>,
    ) -> Result<(), Opaque> {
        let (name, conflict) = match command {
            TriggerCmd::Insert { tbl_name, or_conflict, .. }
            | TriggerCmd::Update { tbl_name, or_conflict, .. } => (tbl_name, *or_conflict),
            TriggerCmd::Delete { tbl_name, .. } => (tbl_name, None),
            TriggerCmd::Select(_) => return Ok(()),
        };
        let conflict = self.statement.order.inherited(conflict)?;
        let target = self.target(name, Some(fired), conflict)?;
        if before == Some(target.object) {
            return Err(Opaque("a BEFORE trigger writes its own table"));
        }
        let outer = std::mem::replace(&mut self.statement.order.conflict, conflict);
        let traced = match command {
            TriggerCmd::Insert { col_names, select, upsert, .. } => {
                self.insert(&target, col_names.as_ref(), select, *upsert)
            }
            TriggerCmd::Update { sets, from, where_clause, .. } => {
                self.update(&target, sets, from.as_ref(), where_clause.as_ref())
            }
            TriggerCmd::Delete { where_clause, .. } => self.delete(&target, where_clause.as_ref()),
            TriggerCmd::Select(_) => Ok(()),
        };
        self.statement.order.conflict = outer;
        traced
    }
}

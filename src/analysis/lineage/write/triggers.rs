//! What triggers check of the rows that a statement writes, and what they and foreign keys write in turn.
//!
//! Here a written row is a [`Part`] with the old values of its table's columns and then the new ones.

use sqlite3_parser::ast::{Stmt, TriggerCmd, TriggerEvent, TriggerTime};

use super::super::context::{
    Catalog, Descend, FiringTable, Reaction, StatementState, StoredTrigger,
};
use super::super::error::{Opaque, TraceError};
use super::super::model::{
    Event, Operation, Part, Relation, TableShape, Trigger, Use, trigger_rows,
};
use super::super::query::{Item, Join, Usage};
use super::super::search::{leave_out_idle_triggers, leave_out_refilled_triggers};
use super::super::syntax::unquoted;
use super::super::volatile::note_random_trigger;
use super::{WriteTracer, find_target};
use crate::db::Sql;
use crate::lineage::index_types::ObjectId;

impl<'a> WriteTracer<'_, 'a> {
    /// Makes written rows depend on what decides whether they may be written, and whether their triggers fire.
    pub(super) fn link_checks(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        event: &Event,
        rows: &mut [Part],
    ) -> Result<(), TraceError> {
        for trigger in
            firing_triggers(self.catalog, self.statement, self.operations, object, shape, event)?
        {
            let raises = |words: &str| trigger.sql.has_phrase(words);
            if raises("raise ( ignore") {
                return Err(Opaque("a trigger can skip rows"));
            }
            note_random_trigger(self.functions, self.statement, &trigger.sql, trigger.commands)?;
            let is_own = |command: &TriggerCmd<'_>| matches!(command, TriggerCmd::Select(_));
            // A trigger that only queries can fail too, as it does if it calls a function that is missing.
            if trigger.commands.iter().all(is_own) {
                self.statement.used.insert(Use::Trigger(trigger.name.clone()));
            } else if raises("raise") {
                return Err(Opaque("a trigger both checks and writes rows"));
            }
            let relation = trigger_rows(shape, rows);
            let join = Join::new(vec![Item::of_trigger_rows(relation.clone())], None);
            self.statement.firing.push(Reaction::Trigger(trigger.name.clone()));
            for (row, mut part) in rows.iter_mut().zip(relation.parts) {
                let scope = self.query().link_join(&join, Some(0), &mut part, None)?;
                self.with_only(0, |this| {
                    trigger
                        .when
                        .map(|when| {
                            this.query().link_expression(when, &scope, &mut part, Usage::Condition)
                        })
                        .transpose()?;
                    trigger.commands.iter().try_for_each(|command| match command {
                        TriggerCmd::Select(select) => {
                            this.query().link_subquery(select, &scope, &mut part).map(drop)
                        }
                        _ => Ok(()),
                    })
                })?;
                row.nodes = part.nodes;
            }
            self.statement.firing.pop();
        }
        self.link_key_checks(object, shape, event, rows)
    }

    /// Traces what triggers and foreign key actions write for `rows`.
    pub(super) fn trace_reactions(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        event: &Event,
        rows: &[Part],
    ) -> Result<(), TraceError> {
        let has_later_rows = !matches!(event, Event::Insert);
        self.statement.order.firing.push(FiringTable { object, has_later_rows });
        self.trace_key_actions(object, shape, event, rows)?;
        let relation = trigger_rows(shape, rows);
        for trigger in
            firing_triggers(self.catalog, self.statement, self.operations, object, shape, event)?
        {
            for command in trigger.commands {
                self.within(Reaction::Trigger(trigger.name.clone()), |this| {
                    this.trace_command(command, &relation, trigger.is_before.then_some(object))
                })?;
            }
        }
        self.statement.order.firing.pop();
        Ok(())
    }

    /// Does `work` inside a trigger or a foreign key action. What that uses is needed only by the tables that it writes.
    pub(super) fn within(
        &mut self,
        reaction: Reaction,
        work: impl FnOnce(&mut Self) -> Result<(), TraceError>,
    ) -> Result<(), TraceError> {
        let used = self.statement.used.clone();
        if let Reaction::Trigger(name) = &reaction {
            self.statement.used.insert(Use::Trigger(name.clone()));
        }
        self.statement.firing.push(reaction);
        self.with_only(0, |this| this.nested(None, work))?;
        self.statement.firing.pop();
        self.statement.used = used;
        Ok(())
    }

    /// Traces one statement of a trigger. A `BEFORE` trigger must not write its own table, which is `before`.
    pub(super) fn trace_command(
        &mut self,
        command: &'a TriggerCmd<'a>,
        fired: &Relation,
        before: Option<ObjectId>,
    ) -> Result<(), TraceError> {
        let (name, conflict) = match command {
            TriggerCmd::Insert { tbl_name, or_conflict, .. }
            | TriggerCmd::Update { tbl_name, or_conflict, .. } => (tbl_name, *or_conflict),
            TriggerCmd::Delete { tbl_name, .. } => (tbl_name, None),
            TriggerCmd::Select(_) => return Ok(()),
        };
        let conflict = self.statement.order.inherited(conflict)?;
        let target = find_target(self.catalog, name, Some(fired), conflict)?;
        if before == Some(target.object) {
            return Err(Opaque("a BEFORE trigger writes its own table"));
        }
        let outer = std::mem::replace(&mut self.statement.order.conflict, conflict);
        let traced = match command {
            TriggerCmd::Insert { col_names, select, upsert, .. } => {
                self.trace_insert(&target, col_names.as_ref(), select, *upsert)
            }
            TriggerCmd::Update { sets, from, where_clause, .. } => {
                self.trace_update(&target, sets, from.as_ref(), where_clause.as_ref())
            }
            TriggerCmd::Delete { where_clause, .. } => {
                self.trace_delete(&target, where_clause.as_ref())
            }
            TriggerCmd::Select(_) => Ok(()),
        };
        self.statement.order.conflict = outer;
        traced
    }
}

/// The triggers that fire for an event, apart from those that are running.
pub(super) fn firing_triggers<'a>(
    catalog: &mut Catalog<'a>,
    statement: &mut StatementState<'_>,
    operations: &[Operation],
    object: ObjectId,
    shape: &TableShape,
    event: &Event,
) -> Result<Vec<Trigger<'a>>, TraceError> {
    let (table, mut all) = (catalog.objects[object].name.clone(), Vec::new());
    for StoredTrigger { name, sql } in catalog.stored_triggers(&table)? {
        let Stmt::CreateTrigger { time, event: on, when_clause, commands, .. } =
            catalog.parse(&sql)?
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
        leave_out_idle_triggers(catalog, statement, operations, object, shape, columns, &mut all)?;
    }
    leave_out_refilled_triggers(statement, object, event, &mut all);
    let firing = all.len();
    all.retain(|trigger| !statement.firing.contains(&Reaction::Trigger(trigger.name.clone())));
    if all.len() < firing && catalog.scratch.setting("recursive_triggers").unwrap_or(true) {
        return Err(Opaque("it fires a recursive trigger"));
    }
    Ok(all)
}

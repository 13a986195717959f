//! Triggers and foreign keys: what they check of the rows that a statement writes, and what they write in turn.
//!
//! Here a written row is a [`Part`] with the old values of its table's columns and then the new ones.

use rusqlite::config::DbConfig;
use sqlite3_parser::ast::{Expr, Stmt, TriggerCmd, TriggerEvent, TriggerTime};

use super::catalog::{Kind, Shape};
use super::join::{Item, Join};
use super::part::{Link, Opaque, Part, Reach};
use super::scope::{ROWID, unquoted};
use super::select::Relation;
use super::value::Value;
use super::write::Chosen;
use super::{Search, Tracer, Use};
use crate::db::foreign_keys::{Action, ForeignKey};
use crate::db::{DbError, Sql};
use crate::migration::script::tokens::Tokens;
use crate::script::analyse::rehearse::Step;

pub(super) enum Event {
    Insert,
    Update(Vec<usize>),
    Delete,
}

impl Event {
    fn sets_any(&self, columns: &[usize]) -> bool {
        matches!(self, Self::Update(set) if set.iter().any(|column| columns.contains(column)))
    }
}

struct Trigger<'a> {
    /// In lower case.
    name: String,
    sql: String,
    is_before: bool,
    when: Option<&'a Expr<'a>>,
    commands: &'a [TriggerCmd<'a>],
}

/// A foreign key, with the table at its other end.
struct Reference {
    key: ForeignKey,
    object: usize,
    shape: Shape,
    /// The columns of the key in this table, and in the other one.
    own: Vec<usize>,
    other: Vec<usize>,
}

impl Reference {
    fn action(&self, event: &Event) -> Action {
        if let Event::Delete = event { self.key.on_delete } else { self.key.on_update }
    }
}

/// The link from `values` to the rows of `other` that have them in `columns`, by the collations of the parent's key.
fn by_key(
    values: &[&Value],
    other: &Part,
    columns: &[usize],
    (parent, key): (&Shape, &[usize]),
) -> Link {
    let mut link = Link::default();
    for ((value, column), key) in values.iter().zip(columns).zip(key) {
        link.require(value, &other.values[*column], &parent.columns[*key].collation, false);
    }
    link
}

/// Written rows as a trigger names them.
fn fired(shape: &Shape, rows: &[Part]) -> Relation {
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
        object: usize,
        shape: &Shape,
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
            if !fires || self.only_reindexes(&trigger, shape, event)? {
                continue;
            }
            if !self.statement.firing.contains(&trigger.name) {
                all.push(trigger);
            } else if self.scratch.setting("recursive_triggers").unwrap_or(true) {
                return Err(Opaque("it fires a recursive trigger"));
            }
        }
        Ok(all)
    }

    /// Whether a trigger only passes values that an `UPDATE` leaves as they are to an existing FTS5 index.
    fn only_reindexes(
        &mut self,
        trigger: &Trigger<'_>,
        shape: &Shape,
        event: &Event,
    ) -> Result<bool, Opaque> {
        let (Event::Update(_), Ok(tokens)) = (event, Tokens::new(&trigger.sql)) else {
            return Ok(false);
        };
        let named: Vec<usize> = tokens
            .all()
            .filter(|at| tokens.is(at.wrapping_sub(1), "."))
            .filter_map(|at| shape.position(&tokens.name(at)))
            .collect();
        if event.sets_any(&named) || tokens.all().any(|at| tokens.is(at, "select")) {
            return Ok(false);
        }
        let mut indexes = Vec::new();
        for command in trigger.commands {
            let (TriggerCmd::Insert { tbl_name, .. }
            | TriggerCmd::Update { tbl_name, .. }
            | TriggerCmd::Delete { tbl_name, .. }) = command
            else {
                return Ok(false);
            };
            let name = unquoted(tbl_name.name.0);
            let is_index =
                self.definition("table", &name)?.is_some_and(|sql| Search::read(&sql).is_some());
            let found = self.object(&name);
            match self.checked(found)? {
                Some(at) if is_index && matches!(self.objects[at].kind, Kind::Foreign) => {
                    indexes.push(at);
                }
                _ => return Ok(false),
            }
        }
        self.statement.unaffected.extend(indexes);
        Ok(true)
    }

    /// The foreign keys by which `object` refers to its parents, or its children refer to it.
    fn references(
        &mut self,
        object: usize,
        shape: &Shape,
        to_parents: bool,
    ) -> Result<Vec<Reference>, Opaque> {
        let mut all = Vec::new();
        for key in self.foreign_keys()? {
            let (this, that) =
                if to_parents { (&key.child, &key.parent) } else { (&key.parent, &key.child) };
            if !this.eq_ignore_ascii_case(&self.objects[object].name) {
                continue;
            }
            let (other, other_shape) = self.table(that)?;
            let pairs = key
                .columns
                .iter()
                .map(|(child, parent)| if to_parents { (child, parent) } else { (parent, child) });
            let pairs =
                pairs.map(|(own, other)| shape.position(own).zip(other_shape.position(other)));
            let (own, columns) = pairs
                .collect::<Option<Vec<_>>>()
                .ok_or(Opaque("a foreign key names an unknown column"))?
                .into_iter()
                .unzip();
            all.push(Reference { key, object: other, shape: other_shape, own, other: columns });
        }
        Ok(all)
    }

    /// Whether deleting rows, or setting `columns`, does anything besides.
    pub(super) fn has_reactions(
        &mut self,
        object: usize,
        shape: &Shape,
        deletes: bool,
        columns: &[usize],
    ) -> Result<bool, Opaque> {
        let event = Event::Update(columns.to_vec());
        let is_concerned = |reference: &Reference| event.sets_any(&reference.own);
        Ok(!columns.is_empty() && !self.triggers(object, shape, &event)?.is_empty()
            || self.references(object, shape, true)?.iter().any(is_concerned)
            || self
                .references(object, shape, false)?
                .iter()
                .any(|one| deletes || is_concerned(one)))
    }

    /// Makes written rows depend on what decides whether they may be written, and whether their triggers fire.
    pub(super) fn guard(
        &mut self,
        object: usize,
        shape: &Shape,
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
            self.statement.is_volatile |= self.is_volatile(&trigger.sql, true);
            let is_own = |command: &TriggerCmd<'_>| matches!(command, TriggerCmd::Select(_));
            if raises("raise") && !trigger.commands.iter().all(is_own) {
                return Err(Opaque("a trigger both checks and writes rows"));
            }
            self.used.extend(raises("raise").then(|| Use::Trigger(trigger.name.clone())));
            let relation = fired(shape, rows);
            let join = Join {
                items: vec![Item::new(String::new(), relation.clone())],
                conditions: Vec::new(),
            };
            self.statement.firing.push(trigger.name.clone());
            for (row, mut part) in rows.iter_mut().zip(relation.parts) {
                let scope = self.join(&join, Some(0), &mut part, None)?;
                trigger
                    .when
                    .into_iter()
                    .try_for_each(|when| self.visit(when, &scope, &mut part, true))?;
                for command in trigger.commands {
                    if let TriggerCmd::Select(select) = command {
                        self.look_up(select, &scope, &mut part)?;
                    }
                }
                row.nodes = part.nodes;
            }
            self.statement.firing.pop();
        }
        for parent in self.references(object, shape, true)? {
            let is_checked = matches!(event, Event::Insert) && parent.object != object
                || event.sets_any(&parent.own);
            if is_checked && self.statement.firing.last().is_none_or(|name| !name.is_empty()) {
                self.link_parents(&parent, rows, shape.columns.len(), parent.object == object)?;
            }
        }
        if !matches!(event, Event::Delete) || self.may_violate(object, shape)? {
            self.link_former_parents(object, shape, event, rows)?;
        }
        for child in self.references(object, shape, false)? {
            if (matches!(event, Event::Delete) || event.sets_any(&child.own))
                && child.action(event) == Action::Check
            {
                let children = self.read(child.object, &child.shape).parts;
                for row in rows.iter_mut() {
                    for other in &children {
                        let old: Vec<&Value> =
                            child.own.iter().map(|at| &row.values[*at]).collect();
                        let link = by_key(&old, other, &child.other, (shape, &child.own));
                        row.graft(&self.sources, other, &link)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Makes rows that are removed, or get another parent, depend on the parent that they had. `SQLite` only counts
    /// violations, and takes a row whose parent is missing from a slice for one that is being repaired.
    pub(super) fn link_former_parents(
        &mut self,
        object: usize,
        shape: &Shape,
        event: &Event,
        rows: &mut [Part],
    ) -> Result<(), Opaque> {
        for parent in self.references(object, shape, true)? {
            if matches!(event, Event::Delete) || event.sets_any(&parent.own) {
                self.link_parents(&parent, rows, 0, parent.object == object)?;
            }
        }
        Ok(())
    }

    /// Whether the statement can violate a foreign key while it deletes rows of `object`.
    fn may_violate(&mut self, object: usize, shape: &Shape) -> Result<bool, Opaque> {
        Ok(self.statement.any_defers_keys
            || self.statement.will_write.len() > 1
            || !self.references(object, shape, false)?.is_empty())
    }

    /// Makes `rows`, whose values begin at number `first`, depend on their parents.
    fn link_parents(
        &mut self,
        parent: &Reference,
        rows: &mut [Part],
        first: usize,
        is_own_table: bool,
    ) -> Result<(), Opaque> {
        let size = self.statement.rows.size;
        let parents = self.read(parent.object, &parent.shape).parts;
        self.statement.rows.size = size;
        let is_unwritten = self.objects[parent.object].uses.is_empty();
        for row in rows {
            for other in &parents {
                let values: Vec<&Value> =
                    parent.own.iter().map(|at| &row.values[first + at]).collect();
                if values.iter().any(|value| value.is_null()) {
                    continue;
                }
                let mut link =
                    by_key(&values, other, &parent.other, (&parent.shape, &parent.other));
                if is_own_table && link.has_keys() && row.root() == other.root() {
                    link.reach = Reach::Ancestors;
                } else if is_unwritten {
                    link.reach = Reach::Existence;
                }
                row.graft(&self.sources, other, &link)?;
            }
        }
        Ok(())
    }

    /// Makes the rows of a table that refers to itself depend on their parents, which the same statement may insert.
    pub(super) fn link_own_parents(&mut self, object: usize, shape: &Shape) -> Result<(), Opaque> {
        for parent in
            self.references(object, shape, true)?.iter().filter(|parent| parent.object == object)
        {
            let mut parts = self.objects[object].parts.clone();
            self.link_parents(parent, &mut parts, 0, true)?;
            self.objects[object].parts = parts;
        }
        Ok(())
    }

    /// A deferred foreign key is checked against the parents as the whole file leaves them.
    pub(super) fn link_deferred_parents(&mut self, steps: &[Step]) -> Result<(), DbError> {
        if !steps.iter().any(|step| step.prefers_one_transaction) {
            return Ok(());
        }
        self.statement.checks_keys = true;
        for object in 0..self.objects.len() {
            let one = &self.objects[object];
            let Some(shape) = one.shape.clone().filter(|_| one.lasts() && !one.uses.is_empty())
            else {
                continue;
            };
            let mut parts = one.parts.clone();
            self.used.clear();
            let linked = self.references(object, &shape, true).and_then(|parents| {
                let mut others = parents.iter().filter(|parent| parent.object != object);
                others.try_for_each(|parent| self.link_parents(parent, &mut parts, 0, false))
            });
            // Without these links a slice may fail, and is then computed with all rows.
            if linked.is_ok() {
                self.store(object, &shape, parts);
            }
        }
        self.failure.take().map_or(Ok(()), Err)
    }

    /// Traces what triggers and foreign key actions write for `rows`.
    pub(super) fn react(
        &mut self,
        object: usize,
        shape: &Shape,
        event: &Event,
        rows: &[Part],
    ) -> Result<(), Opaque> {
        for child in self.references(object, shape, false)? {
            if (matches!(event, Event::Delete) || event.sets_any(&child.own))
                && child.action(event) != Action::Check
            {
                if child.object == object {
                    return Err(Opaque("a foreign key action writes the table itself"));
                }
                self.within(String::new(), |this| this.act(&child, shape, event, rows))?;
            }
        }
        let relation = fired(shape, rows);
        for trigger in self.triggers(object, shape, event)? {
            for command in trigger.commands {
                let defined = std::mem::take(&mut self.defined);
                self.within(trigger.name.clone(), |this| {
                    this.command(command, &relation, trigger.is_before.then_some(object))
                })?;
                self.defined = defined;
            }
        }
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
        self.nested(None, work)?;
        self.statement.firing.pop();
        self.used = used;
        Ok(())
    }

    /// One statement of a trigger. It must not write the table `before` whose rows are not written yet.
    pub(super) fn command(
        &mut self,
        command: &'a TriggerCmd<'a>,
        fired: &Relation,
        before: Option<usize>,
    ) -> Result<(), Opaque> {
        let (name, conflict) = match command {
            TriggerCmd::Insert { tbl_name, or_conflict, .. }
            | TriggerCmd::Update { tbl_name, or_conflict, .. } => (tbl_name, *or_conflict),
            TriggerCmd::Delete { tbl_name, .. } => (tbl_name, None),
            TriggerCmd::Select(_) => return Ok(()),
        };
        let target = self.target(name, Some(fired), conflict)?;
        if before == Some(target.object) {
            return Err(Opaque("a BEFORE trigger writes its own table"));
        }
        match command {
            TriggerCmd::Insert { col_names, select, upsert, .. } => {
                self.insert(&target, col_names.as_ref(), select, *upsert)
            }
            TriggerCmd::Update { sets, from, where_clause, .. } => {
                self.update(&target, sets, from.as_ref(), where_clause.as_ref())
            }
            TriggerCmd::Delete { where_clause, .. } => self.delete(&target, where_clause.as_ref()),
            TriggerCmd::Select(_) => Ok(()),
        }
    }

    /// A foreign key action on the children of `rows`, which are rows of the table `parent`.
    fn act(
        &mut self,
        child: &Reference,
        parent: &Shape,
        event: &Event,
        rows: &[Part],
    ) -> Result<(), Opaque> {
        let width = child.shape.columns.len();
        let mut before = self.read(child.object, &child.shape).parts;
        for part in &mut before {
            part.values.truncate(width);
        }
        let mut written = before.clone();
        for part in &mut written {
            for row in rows {
                let values: Vec<&Value> = child.other.iter().map(|at| &part.values[*at]).collect();
                let link = by_key(&values, row, &child.own, (parent, &child.own));
                part.graft(&self.sources, row, &link)?;
                self.shared.extend(&row.volatile);
            }
            part.is_exact = false;
        }
        if matches!(event, Event::Delete) && child.action(event) == Action::Cascade {
            return self.remove_rows(child.object, &child.shape, &before, written, false);
        }
        for part in &mut written {
            part.values.extend_from_within(..);
            // The action keeps the key valid, so an unknown new value needs no parent of its own.
            child.other.iter().for_each(|at| part.values[width + at] = Value::default());
        }
        let chosen: Vec<Chosen> = before.iter().map(|_| Chosen::Where(Value::default())).collect();
        self.change_rows(
            child.object,
            &child.shape,
            &before,
            (child.other.clone(), &chosen),
            written,
        )
    }
}

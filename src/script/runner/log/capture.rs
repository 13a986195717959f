//! Finds out what our own statements do to rows, with all that conflict clauses and foreign key actions add.
//!
//! Temporary triggers, which only our connection has, report each row with its old values. At the end of a transaction
//! the rows are read back, so a block describes what is stored after the application's triggers have run.

mod compared;
mod outer;
mod side_effects;

use std::cell::RefCell;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::{Connection, Error, params_from_iter};

pub(crate) use self::compared::read_plan;
pub(crate) use self::outer::Parameters;
pub(crate) use self::side_effects::SideEffect;
use super::block::{Block, Shape, Tables};
use super::likeness::Describer;
use crate::analyse::Verb;
use crate::analyse::query::{declared, guards};
use crate::connection::{ARGUMENTS_MAX, pack_sql, packed, register_once};
use crate::db::effects::Writes;
use crate::db::quote::{ident, list};
use crate::db::replace::Collisions;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql, Table};
use crate::statement::key::{Key, values};
use crate::statement::ledger::AddedColumn;
use crate::text::name::SqlName;

/// What happened to one row.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub shape: usize,
    /// Where the row is now, or was when it was deleted.
    pub key: Key,
    /// Where it was before.
    pub former_key: Key,
    old: Vec<u8>,
    /// The row collides with one that is about to be written: only `REPLACE` deletes it.
    pub is_collision: bool,
    /// The keys of the rows that this insert has replaced.
    replaced: Vec<Key>,
}

thread_local! {
    static EVENTS: RefCell<Vec<Event>> = RefCell::default();
}

fn register(conn: &Connection) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8;
    conn.create_scalar_function("_dotfill_capture", -1, flags, |call| {
        report(call, |first| Ok(packed(call, first..call.len())))
    })?;
    // For wide rows, whose old values come in one blob.
    conn.create_scalar_function("_dotfill_capture_packed", -1, flags, |call| {
        report(call, |_| call.get(call.len() - 1))
    })
}

/// The arguments are the shape, whether it is a collision, the width of a key, two keys, and what `old` reads from that
/// number on.
fn report(
    call: &Context<'_>,
    old: impl Fn(usize) -> rusqlite::Result<Vec<u8>>,
) -> rusqlite::Result<i64> {
    let width: usize = if call.len() > 2 { call.get(2)? } else { call.len() };
    if call.len() < 3 + 2 * width {
        return Err(Error::InvalidQuery);
    }
    let key = |first: usize| Key::of((first..first + width).map(|at| call.get_raw(at)));
    let (shape, is_collision, old) = (call.get(0)?, call.get(1)?, old(3 + 2 * width)?);
    let event = Event {
        shape,
        key: key(3),
        former_key: key(3 + width),
        old,
        is_collision,
        replaced: Vec::new(),
    };
    EVENTS.with_borrow_mut(|events| events.push(event));
    Ok(0)
}

/// The events that our statements have caused since the last call.
pub(crate) fn take_events() -> Vec<Event> {
    EVENTS.take()
}

/// Drops the temporary triggers.
pub(crate) fn uninstall(conn: &Connection) -> Result<(), DbError> {
    drop_temporary(conn, "_dotfill_capture_*")?;
    conn.execute_batch(outer::DROP_VIEW).doing("drop a temporary view")
}

/// Drops the temporary triggers whose names match `pattern`.
pub(crate) fn drop_temporary(conn: &Connection, pattern: &str) -> Result<(), DbError> {
    let what = "drop temporary triggers";
    for name in Objects::temporary(conn).matching(pattern).names()? {
        conn.execute_batch(&format!("DROP TRIGGER temp.{name}")).doing(what)?;
    }
    Ok(())
}

fn create_trigger(conn: &Connection, suffix: &str, rest: &str) -> Result<(), DbError> {
    conn.execute_batch(&format!("CREATE TEMP TRIGGER _dotfill_capture_{suffix} {rest}"))
        .doing("create a temporary trigger")
}

/// The triggers for one statement.
#[derive(Debug, Default)]
pub(crate) struct Capture {
    pub shapes: Vec<Shape>,
    /// By the number of their shape.
    side_effects: HashMap<usize, SideEffect>,
    tables: Tables,
    /// The tables in which a write may replace rows.
    colliding: Vec<String>,
    /// The columns that need no [likeness](super::likeness).
    pub added_columns: Vec<AddedColumn>,
    /// By the number of their shape, once it is used.
    describers: HashMap<usize, Option<Describer>>,
    has_outer_statement: bool,
}

impl Capture {
    /// Captures `writes`, and the rows of `colliding` that share a unique key with a row that is written.
    pub fn install(
        conn: &Connection,
        writes: &Writes,
        colliding: &[&SqlName],
    ) -> Result<Self, DbError> {
        uninstall(conn)?;
        register_once(conn, "SELECT _dotfill_capture()", register)?;
        let (mut capture, mut triggers) = (Self::default(), Vec::new());
        for (name, writes) in writes.iter().filter(|(name, _)| !name.starts_with("sqlite_")) {
            let Some(table) = capture.tables.get(conn, name)?.cloned() else { continue };
            let stored = table.stored_columns();
            let stored: Vec<String> = stored.map(|column| column.name.to_string()).collect();
            let mut add = |event: String, call: String| {
                triggers.push((event, table.sql(), format!("SELECT {call};")));
            };
            if writes.inserts {
                let call = capture.call(
                    &table,
                    Verb::Insert,
                    (Vec::new(), stored.clone()),
                    ["NEW.", "NEW."],
                );
                add("AFTER INSERT".to_owned(), call);
            }
            if writes.deletes {
                let call = capture.call(
                    &table,
                    Verb::Delete,
                    (stored.clone(), Vec::new()),
                    ["OLD.", "OLD."],
                );
                add("AFTER DELETE".to_owned(), call);
            }
            if !writes.updates.is_empty() {
                let set: Vec<String> =
                    writes.updates.iter().map(|name| declared(&table, name)).collect();
                let event = format!(
                    "AFTER UPDATE OF {}",
                    list(writes.updates.iter().map(|name| ident(name)))
                );
                let guards = guards(&table, &set);
                add(event, capture.call(&table, Verb::Update, (set, guards), ["NEW.", "OLD."]));
            }
            if colliding.iter().any(|colliding| *colliding == name) {
                capture.colliding.push(name.clone());
                let call = capture.call(&table, Verb::Delete, (stored, Vec::new()), ["", ""]);
                let found = Collisions::all(conn, &table)?.aliased_triggers(&table, "", &call);
                triggers.extend(
                    found.into_iter().map(|trigger| (trigger.event, table.sql(), trigger.body)),
                );
            }
        }
        for (number, (event, table, body)) in triggers.iter().enumerate() {
            create_trigger(
                conn,
                &number.to_string(),
                &format!("{event} ON main.{table} BEGIN {body} END"),
            )?;
        }
        take_events();
        Ok(capture)
    }

    /// Adds a shape, and returns the call that reports a row of it. `new` and `old` precede the names of columns.
    fn call(
        &mut self,
        table: &Table,
        verb: Verb,
        (columns, guards): (Vec<String>, Vec<String>),
        [new, old]: [&str; 2],
    ) -> String {
        let terms = &table.scan.terms;
        let keys = [new, old]
            .into_iter()
            .flat_map(|row| terms.iter().map(move |term| format!("{row}{}", term.sql)));
        let values: Vec<String> =
            columns.iter().map(|name| format!("{old}{}", ident(name))).collect();
        let (function, values) = if values.len() > ARGUMENTS_MAX {
            ("_dotfill_capture_packed", vec![pack_sql(&values)])
        } else {
            ("_dotfill_capture", values)
        };
        let arguments = list(keys.chain(values));
        let (shape, is_collision) = (self.shapes.len(), u8::from(old.is_empty()));
        self.shapes.push(Shape { table: table.name.clone(), verb, columns, guards });
        format!("{function}({shape}, {is_collision}, {}, {arguments})", terms.len())
    }

    /// Takes the events of the last statement. A collision becomes a deletion if its row was replaced, and stands
    /// after the deletions that it has caused: the undo log restores a parent before its children.
    pub fn settle(&mut self, conn: &Connection) -> Result<Vec<Event>, DbError> {
        let mut events = self.settle_collisions(conn, take_events())?;
        self.order_losses_first(&mut events);
        Ok(events)
    }

    fn settle_collisions(
        &mut self,
        conn: &Connection,
        events: Vec<Event>,
    ) -> Result<Vec<Event>, DbError> {
        if events.iter().all(|event| !event.is_collision) {
            return Ok(events);
        }
        let mut settled = Vec::with_capacity(events.len());
        // The rows that may be replaced, and whether each has been updated meanwhile: it is then the row that is being
        // written, unless a foreign key action has updated it.
        let mut collisions = Vec::<(Event, bool)>::new();
        let mut replaced = Vec::new();
        for mut event in events {
            let shape = &self.shapes[event.shape];
            if event.is_collision {
                collisions.retain(|(other, is_updated)| other.key != event.key && !is_updated);
                collisions.push((event, false));
                continue;
            }
            let table = collisions.first().map(|(first, _)| &self.shapes[first.shape].table);
            if table == Some(&shape.table)
                && !self.side_effects.contains_key(&event.shape)
                && let Some(table) = self.tables.get(conn, &shape.table)?
            {
                let exists =
                    format!("SELECT 1 FROM main.{} WHERE {}", table.sql(), table.scan.is_at());
                let remains = |key: &Key| {
                    conn.has("look for a replaced row", &exists, params_from_iter(key.position().0))
                };
                for (mut row, is_updated) in std::mem::take(&mut collisions) {
                    match shape.verb {
                        Verb::Delete if row.key == event.key => replaced.push(row.key),
                        Verb::Delete => collisions.push((row, is_updated)),
                        Verb::Update if row.key == event.former_key => {
                            (row.key, row.former_key) = (event.key.clone(), event.key.clone());
                            collisions.push((row, true));
                        }
                        _ if row.key == event.key || !remains(&row.key)? => {
                            replaced.push(row.key.clone());
                            settled.push(row);
                        }
                        // This may be a foreign key action, with the write itself still to come.
                        _ => collisions.push((row, is_updated)),
                    }
                }
            }
            // A row that `UPDATE OR REPLACE` writes has a former self, so it succeeds no other row.
            if shape.verb == Verb::Insert && self.colliding.iter().any(|name| name == shape.table) {
                event.replaced = std::mem::take(&mut replaced);
            }
            settled.push(event);
        }
        Ok(settled)
    }

    /// The blocks that record `events`, with the fingerprints that their rows have now.
    pub fn blocks(
        &mut self,
        conn: &Connection,
        mut events: Vec<Event>,
        keeps_undo: bool,
    ) -> Result<Vec<Vec<u8>>, DbError> {
        let witnesses = self.take_witnesses(&mut events);
        let merged = self.merge(self.fold_nulled(events));
        let mut events = merged.into_iter().flatten().chain(witnesses).peekable();
        let fits = |block: &Block, event: &Event| {
            let last = block.entries.last().map(|entry| &block.shapes[entry.shape]);
            !block.is_full()
                || last.is_some_and(|last| last.is_replaced_by(&block.shapes[event.shape]))
        };
        let mut blocks = Vec::new();
        while events.peek().is_some() {
            let mut block = Block { shapes: self.shapes.clone(), ..Block::default() };
            while let Some(Event { shape, key, former_key, old, replaced, .. }) =
                events.next_if(|event| fits(&block, event))
            {
                let former_key = Some(former_key).filter(|former| *former != key);
                block.push(shape, (key, former_key), &old, [0; 5]);
                if let Some(entry) = block.entries.last_mut() {
                    entry.replaced = replaced.into();
                }
            }
            block.seal(conn, &mut self.tables)?;
            if keeps_undo {
                self.describe(conn, &mut block)?;
            }
            blocks.push(block.encode(keeps_undo)?);
        }
        Ok(blocks)
    }

    fn describe(&mut self, conn: &Connection, block: &mut Block) -> Result<(), DbError> {
        for (number, shape) in self.shapes.iter().enumerate() {
            if block.entries.iter().all(|entry| entry.shape != number) {
                continue;
            }
            let Some(table) = self.tables.fitting(conn, shape)? else { continue };
            let describer = match self.describers.entry(number) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    new.insert(Describer::new(conn, &table, block, shape, &self.added_columns)?)
                }
            };
            describer.iter().try_for_each(|one| one.describe(conn, block, number))?;
        }
        Ok(())
    }

    /// Leaves one event for each row, with its first old values and its last key.
    fn merge(&self, events: Vec<Event>) -> Vec<Option<Event>> {
        let used: HashSet<usize> = events.iter().map(|event| event.shape).collect();
        if used.len() == 1 && used.iter().all(|shape| self.shapes[*shape].verb != Verb::Update) {
            return events.into_iter().map(Some).collect();
        }
        let mut merged: Vec<Option<Event>> = Vec::with_capacity(events.len());
        let mut written: HashMap<(&str, Key), usize> = HashMap::with_capacity(events.len());
        // For a row that was written and then deleted, the keys of the deletions that stand for it in the result.
        let mut origins: HashMap<(&str, Key), Vec<Key>> = HashMap::new();
        for mut event in events {
            if self.side_effect(&event) == Some(SideEffect::Nulled) {
                merged.push(Some(event));
                continue;
            }
            let shape = &self.shapes[event.shape];
            for key in std::mem::take(&mut event.replaced) {
                let origin = origins.remove(&(shape.table.as_str(), key.clone()));
                event.replaced.extend(origin.unwrap_or_else(|| vec![key]));
            }
            let earlier = written.remove(&(shape.table.as_str(), event.former_key.clone()));
            let earlier = earlier.filter(|_| shape.verb != Verb::Insert);
            if shape.verb != Verb::Delete {
                written.insert((&shape.table, event.key.clone()), earlier.unwrap_or(merged.len()));
            }
            match (earlier.map(|at| &mut merged[at]), shape.verb) {
                (Some(Some(first)), Verb::Update) => {
                    if self.shapes[first.shape].verb == Verb::Insert {
                        first.former_key = event.key.clone();
                    }
                    first.key = event.key;
                }
                (Some(first), _) => {
                    let Some(first) = first.take() else { continue };
                    let row = (shape.table.as_str(), event.key.clone());
                    if self.shapes[first.shape].verb == Verb::Update {
                        origins.insert(row, vec![first.former_key.clone()]);
                        event.old = self.row_before(&event, &first);
                        (event.key, event.former_key) =
                            (first.former_key.clone(), first.former_key);
                        merged.push(Some(event));
                    } else {
                        origins.insert(row, first.replaced);
                    }
                }
                (None, _) => merged.push(Some(event)),
            }
        }
        merged
    }

    /// The values that a deleted row had before an earlier update.
    fn row_before(&self, deletion: &Event, update: &Event) -> Vec<u8> {
        let updated: HashMap<_, _> =
            self.shapes[update.shape].columns.iter().zip(values(&update.old)).collect();
        let mut old = Vec::new();
        for (name, value) in self.shapes[deletion.shape].columns.iter().zip(values(&deletion.old)) {
            db::encode(updated.get(name).copied().unwrap_or(value), &mut old);
        }
        old
    }
}

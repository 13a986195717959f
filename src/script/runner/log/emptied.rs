//! Protects a new row that has got the key of a deleted one from that row's old values.
//!
//! A rollback recognises a row by its key and by the cells that the file has written. An empty cell proves nothing, because
//! a new row has it too. The fingerprint of a row in which the file has emptied a cell therefore covers its other cells.

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::block::{Block, DeclaredKey, Fingerprint, Shape, Tables, fingerprint, read_rows};
use crate::analyse::Verb;
use crate::db::effects::application_triggers;
use crate::db::{self, Affinity, Datum, DbError, Doing, Table};
use crate::statement::key::{Key, values};
use crate::text::parsed::ParsedSql;
use crate::text::trigger::CreateTrigger;

/// The declared defaults of some columns.
#[derive(Clone, Debug)]
pub(crate) struct Defaults(Vec<Datum>);

impl Defaults {
    pub fn of(table: &Table, columns: &[String]) -> Self {
        let default = |name: &String| {
            let column = table.column(name)?;
            let affinity = Affinity::of(&column.type_name, table.strict);
            db::default_value(affinity, column.default.as_deref())
        };
        Self(columns.iter().map(|name| default(name).unwrap_or(Datum::Null)).collect())
    }

    pub fn values(&self) -> &[Datum] {
        &self.0
    }

    /// Whether the encoded values `row` are the defaults.
    pub fn are_in(&self, row: &[u8]) -> bool {
        values(row).eq(self.0.iter().map(Datum::as_ref))
    }

    /// Whether a write that has replaced the encoded values `old` by `new` has emptied a cell.
    #[inline]
    pub fn is_emptied<'v>(&self, old: &[u8], new: impl Iterator<Item = ValueRef<'v>>) -> bool {
        new.zip(&self.0).enumerate().any(|(at, (new, default))| {
            let is_empty =
                |value: ValueRef<'_>| value == ValueRef::Null || value == default.as_ref();
            if is_empty(new) {
                values(old).nth(at) != Some(new)
            } else {
                new == ValueRef::Text(b"")
                    && values(old).nth(at).is_some_and(|old| old != new && !is_empty(old))
            }
        })
    }
}

/// Finds the fingerprints of [`Block::seal`] before the rows are written. They hold for as long as the other cells stay.
#[derive(Debug)]
pub(crate) struct Sealer {
    table: Table,
    /// That of the entries in which a cell is emptied.
    pub shape: Shape,
    /// The same without the written columns.
    unwritten: Shape,
}

impl Sealer {
    /// For a block that has only `shape`. Returns `None` if its fingerprints need no other cells.
    pub fn new(conn: &Connection, table: &Table, shape: &Shape) -> Result<Option<Self>, DbError> {
        let block = Block { shapes: vec![shape.clone()], ..Block::default() };
        let others = block.other_columns(conn, table, shape)?;
        if others.is_empty() {
            return Ok(None);
        }
        let shape = Shape { guards: [&shape.guards[..], &others].concat(), ..shape.clone() };
        let unwritten = Shape { columns: Vec::new(), ..shape.clone() };
        Ok(Some(Self { table: table.clone(), shape, unwritten }))
    }

    /// The fingerprint that the row at each key has once it holds the encoded values beside that key.
    pub fn fingerprint_rows(
        &self,
        conn: &Connection,
        rows: &[(&Key, &[u8])],
    ) -> Result<Vec<Fingerprint>, DbError> {
        let keys: Vec<&Key> = rows.iter().map(|(key, _)| *key).collect();
        let (mut found, mut whole) = (vec![Fingerprint::default(); rows.len()], Vec::new());
        read_rows(conn, &self.table, &self.unwritten, &keys, &mut |at, others| {
            whole.clear();
            whole.extend_from_slice(others);
            whole.extend_from_slice(rows[at].1);
            found[at] = fingerprint(&whole);
        })
        .doing("read the other cells of rows")?;
        Ok(found)
    }
}

impl Block {
    /// Gives each entry the fingerprint that its row has now. The caller has just written these rows.
    pub fn seal(&mut self, conn: &Connection, tables: &mut Tables) -> Result<(), DbError> {
        for number in 0..self.shapes.len() {
            let shape = self.shapes[number].clone();
            let entries: Vec<usize> =
                (0..self.entries.len()).filter(|at| self.entries[*at].shape == number).collect();
            if shape.verb == Verb::Delete || entries.is_empty() {
                continue;
            }
            let Some(table) = tables.fitting(conn, &shape)? else { continue };
            let defaults = tables.defaults(&table, &shape.columns);
            let emptied = self.fingerprint_rows(conn, &table, number, &entries, defaults)?;
            if !emptied.is_empty() {
                let others = self.other_columns(conn, &table, &shape)?;
                let guards = shape.guards.iter().cloned().chain(others).collect();
                self.shapes.push(Shape { guards, ..shape });
                self.fingerprint_rows(conn, &table, self.shapes.len() - 1, &emptied, defaults)?;
            }
        }
        Ok(())
    }

    /// Gives some entries the shape `number` and their fingerprints. Returns those in which a cell was emptied.
    fn fingerprint_rows(
        &mut self,
        conn: &Connection,
        table: &Table,
        number: usize,
        entries: &[usize],
        defaults: &Defaults,
    ) -> Result<Vec<usize>, DbError> {
        let (shape, mut emptied) = (self.shapes[number].clone(), Vec::new());
        let declared = DeclaredKey::of(table, &shape);
        let keys: Vec<Key> = entries.iter().map(|at| self.entries[*at].key.clone()).collect();
        read_rows(conn, table, &shape, &Vec::from_iter(&keys), &mut |at, row| {
            let entry = &mut self.entries[entries[at]];
            (entry.shape, entry.fingerprint) = (number, fingerprint(row));
            let old = &self.old[entry.old.clone()];
            if !old.is_empty() && defaults.is_emptied(old, values(row).skip(shape.guards.len())) {
                emptied.push(entries[at]);
            }
            if let Some(declared) = &declared {
                declared.record(self, entries[at], row);
            }
        })
        .doing("read rows back")?;
        Ok(emptied)
    }

    /// The columns outside `shape` that only the application changes. Triggers also fire for the file and its rollback.
    pub fn other_columns(
        &self,
        conn: &Connection,
        table: &Table,
        shape: &Shape,
    ) -> Result<Vec<String>, DbError> {
        let updates = self.shapes.iter().filter(|other| {
            other.table.as_str() == shape.table.as_str() && other.verb == Verb::Update
        });
        let mut excluded: Vec<String> =
            updates.flat_map(|other| &other.columns).chain(&shape.guards).cloned().collect();
        for trigger in application_triggers(conn)? {
            // A trigger that is not understood may set any column.
            let Some(trigger) = CreateTrigger::parse(&trigger.sql) else { return Ok(Vec::new()) };
            let sets = trigger.writes_to(&table.name).flat_map(ParsedSql::assignments);
            excluded.extend(sets.flat_map(|set| set.columns));
        }
        let names = table.stored_columns().map(|column| &column.name);
        let others = names.filter(|name| !excluded.iter().any(|other| other == *name));
        Ok(others.map(ToString::to_string).collect())
    }
}

//! Turns the difference between the former rows of a table and the fingerprints of its copy into undo records.

use std::collections::HashMap;

use rusqlite::{Connection, params_from_iter};

use super::cells::Updates;
use super::emptied::{Emptied, Stored};
use super::fingerprints::{number, of_number};
use super::keys::{Place, is_as_stored};
use super::renumbering::Renumbering;
use crate::analyse::Verb;
use crate::cutover::state::Pass;
use crate::cutover::tables::rows::{self, RowBuffer};
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Position, Range, Splitter, Table};
use crate::runner::log::block::{Block, Shape};
use crate::runner::log::emptied::Defaults;
use crate::runner::log::later::LaterUpdates;
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;

/// The rows that one record of the undo log covers at most.
const BLOCK_ROWS: u64 = 1000;

impl Pass {
    /// The block for the next rows after `after`, and where they end; `None` after the last. `notes` is the file's ledger if
    /// a rollback has [moved](crate::runner::log::moves) rows of the table.
    pub(super) fn next_block(
        &self,
        conn: &Connection,
        after: Option<Position>,
        later: &LaterUpdates,
        updates: &Updates,
        notes: Option<&Ledger>,
    ) -> Result<Option<(Block, Position)>, DbError> {
        let read = |name: &String| Table::read_to_index(conn, name);
        let (prints, table) = (read(&self.fingerprints)?, read(&self.shape.table)?);
        let former = self.former.as_ref().map(read).transpose()?;
        let walked = former.as_ref().filter(|_| self.shape.verb != Verb::Insert).unwrap_or(&prints);
        let Some(range) = Splitter::new(walked, BLOCK_ROWS, after).weighing(1).next_range(conn)?
        else {
            return Ok(None);
        };
        let mut block = Block { shapes: vec![self.shape.clone()], ..Block::default() };
        let updated = former.as_ref().filter(|_| self.shape.verb == Verb::Update);
        let emptied = updated
            .map(|former| Emptied::new(conn, &block, &table, (former, self), later))
            .transpose()?
            .flatten();
        block.shapes.extend(emptied.iter().map(Emptied::shape));
        let others = emptied.iter().flat_map(Emptied::origins).cloned().map(Some);
        let origins: Vec<Option<String>> = self.origins.iter().cloned().chain(others).collect();
        let mut names = [&self.shape.guards[..], &self.shape.columns].concat();
        let defaults = db::encoded(Defaults::of(&table, &names).values());
        names.extend(emptied.iter().flat_map(Emptied::names).cloned());
        let found = self.read(conn, &prints, (former.as_ref(), &origins), &range)?;
        let uses = count_uses(&found, walked.scan.terms.len() + 1);
        let place_of = self.locate(conn, [&table, &prints], former.as_ref(), &range)?;
        for row in found.iter() {
            let (key, rest) = rows::split(row, walked.scan.terms.len());
            let (numbers, values) = rows::split(rest, 2);
            let numbers: Vec<i64> =
                rows::cells(numbers).map(|(value, _)| value.as_i64().unwrap_or(0)).collect();
            let (whole, written) = (numbers[0], numbers[1]);
            let (values, others) = rows::split(values, self.origins.len());
            let old = self.with_defaults(values, &defaults);
            let (key, own) =
                (Key::at(&Position::of_encoded(key)), rows::split(&old, self.shape.guards.len()).1);
            let place = if let Key::Integer(rowid) = key { place_of(rowid) } else { None };
            let key = place.map_or(key, Place::key);
            let moved =
                notes.filter(|_| place.is_none()).map(|it| it.find_moved(conn, &table.name, &key));
            let moved = moved.transpose()?.flatten();
            let present = moved.as_ref().unwrap_or(&key);
            let changed =
                updated.filter(|_| matches!(place, None | Some(Place::Same(_)))).and_then(|_| {
                    let row = (present, of_number(written));
                    updates.recompute(conn, (&table, &self.shape), row, (&names, &[&old, others]))
                });
            let cells = changed.as_ref().map(|row| row.stored.as_slice());
            let stored = Stored { whole, written, cells, is_common: uses[&written] > 1 };
            let (shape, fingerprint) = match (self.shape.verb, &emptied) {
                (Verb::Insert, _) => (0, of_number(whole)),
                (Verb::Delete, _) => (0, [0; 5]),
                (Verb::Update, _) if number(&old) == written => continue,
                // A row that was inserted again with any other cell may be another row. It gets a fingerprint that never fits.
                (Verb::Update, _)
                    if matches!(place, Some(Place::Other { .. }))
                        && !is_as_stored(conn, &table, &key, whole)? =>
                {
                    (0, [0; 5])
                }
                (Verb::Update, None) => (0, of_number(written)),
                (Verb::Update, Some(emptied)) => emptied
                    .fingerprint(conn, present, (&old, others), stored)?
                    .map_or((0, of_number(written)), |fingerprint| (1, fingerprint)),
            };
            if self.shape.verb == Verb::Update && matches!(place, Some(Place::Gone { .. })) {
                let guards = rows::split(&old, self.shape.guards.len()).0;
                let values = [guards, if shape == 0 { &[] } else { others }, own].concat();
                let shape = without_guards(&mut block, shape);
                block.push(shape, (key, None), &values, fingerprint);
            } else if let Some(row) = changed.filter(|_| shape == 0) {
                updates.push_apart(&mut block, &table, &key, own, &row);
            } else {
                let values = if self.shape.verb == Verb::Insert { &[] } else { own };
                block.push(shape, (key, None), values, fingerprint);
            }
        }
        Ok(Some((block, range.through)))
    }

    /// Returns a function that gives the place of a row of `range`, unless it is under its former rowid.
    fn locate(
        &self,
        conn: &Connection,
        [table, prints]: [&Table; 2],
        former: Option<&Table>,
        range: &Range,
    ) -> Result<impl Fn(i64) -> Option<Place> + use<>, DbError> {
        let places = former.map(|former| self.places(conn, [table, prints, former], range));
        let places = places.transpose()?.unwrap_or_default();
        // A deleted row gets a new rowid if its own is taken.
        let moved = self.renumbering.as_ref().filter(|_| self.shape.verb != Verb::Delete);
        let moved = moved.map(|name| Renumbering::read(conn, name, range)).transpose()?;
        Ok(move |rowid| moved.as_ref().map(|all| all.place(rowid)).or(places.get(&rowid).copied()))
    }

    /// The former `values` of a row, in which each column that the file has added has its default.
    fn with_defaults(&self, values: &[u8], defaults: &[u8]) -> Vec<u8> {
        let cells = rows::cells(values).zip(rows::cells(defaults)).zip(&self.origins);
        cells
            .flat_map(
                |(((_, own), (_, default)), origin)| if origin.is_some() { own } else { default },
            )
            .copied()
            .collect()
    }

    /// The key, the two fingerprints and the former values of each row of the pass in a range.
    fn read(
        &self,
        conn: &Connection,
        prints: &Table,
        (former, origins): (Option<&Table>, &[Option<String>]),
        range: &Range,
    ) -> Result<RowBuffer, DbError> {
        // One query cannot have all that of the widest tables. Both halves have the same rows.
        let before = prints.scan.terms.len() + 2;
        if origins.len() > 1 && before + origins.len() > db::COLUMNS_MAX {
            let (first, second) = origins.split_at(origins.len() / 2);
            let [first, second] =
                [first, second].map(|half| self.read(conn, prints, (former, half), range));
            let second = second?;
            let rest: HashMap<_, _> = second.iter().map(|row| rows::split(row, before)).collect();
            let mut whole = RowBuffer::default();
            for row in first?.iter() {
                whole.push(&[row, rest[rows::split(row, before).0]].concat());
            }
            return Ok(whole);
        }
        let same = |former: &Table| self.is_pair(prints, former);
        let sql = match (self.shape.verb, former) {
            (Verb::Insert, _) | (_, None) => {
                let (key, name) = (prints.scan.qualified("new"), prints.sql());
                let is_new = former.map_or("1".to_owned(), |former| {
                    format!(
                        "NOT EXISTS (SELECT 1 FROM {} AS old WHERE {})",
                        former.sql(),
                        same(former)
                    )
                });
                format!(
                    "SELECT {}, whole, written FROM {name} AS new WHERE {} AND {is_new}",
                    key.columns(),
                    key.within(range)
                )
            }
            (verb, Some(former)) => {
                let (key, exists) = (
                    former.scan.qualified("old"),
                    if verb == Verb::Delete { "IS NULL" } else { "NOT NULL" },
                );
                let values = list(origins.iter().map(|name| {
                    name.as_ref().map_or("NULL".to_owned(), |name| format!("old.{}", ident(name)))
                }));
                format!(
                    "SELECT {}, new.whole, new.written, {values} FROM {} AS old LEFT JOIN {} AS new ON {} WHERE {} AND new.whole {exists}",
                    key.columns(),
                    former.sql(),
                    prints.sql(),
                    same(former),
                    key.within(range)
                )
            }
        };
        let mut rows = RowBuffer::default();
        rows.read(conn, &sql, params_from_iter(range.parameters())).map(|()| rows)
    }
}

/// How many of the rows have each fingerprint in their cell number `at`.
fn count_uses(found: &RowBuffer, at: usize) -> HashMap<i64, u32> {
    let mut uses = HashMap::new();
    for row in found.iter() {
        let written = rows::cells(row).nth(at).and_then(|(value, _)| value.as_i64().ok());
        *uses.entry(written.unwrap_or(0)).or_default() += 1;
    }
    uses
}

/// The number of a shape that has the guards of shape `number` among its old values. A row that is gone can then be named,
/// and found by its key if it returns.
fn without_guards(block: &mut Block, number: usize) -> usize {
    let plain = &block.shapes[number];
    let columns = [&plain.guards[..], &plain.columns].concat();
    let shape = Shape { columns, guards: Vec::new(), ..plain.clone() };
    block.number_of(shape)
}

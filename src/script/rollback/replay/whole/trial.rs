//! Undoes the records of a [`Removal`] in memory, to learn whether they would leave anything.
//!
//! Matching the fingerprints of the last writes is not enough: an old value in the log may be the
//! application's. So each row is taken back through all of its entries, by the rules of
//! [`crate::rollback::restore`]. It must end as absent, or with the defaults in the new columns.
//!
//! The table is read in windows. Each window reads the records whose keys overlap it, which are few
//! if the file has written in the order of the table.

use std::collections::HashMap;
use std::time::Duration;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::removal::Removal;
use crate::analyse::Verb;
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Range, Splitter};
use crate::job::Job;
use crate::job::error::Result;
use crate::rollback::replay::outline::{compare_keys, find_bounds, read_pending};
use crate::runner::log::block::{Block, Entry, Shape, fingerprint};
use crate::runner::log::emptied::Defaults;
use crate::statement::key::{Key, take, values};
use crate::statement::ledger::Ledger;
use crate::text::name::SqlName;

/// The rows that one snapshot reads.
const RANGE_ROWS: u64 = 4096;
/// The memory of a window, about, and what a row takes of that besides its cells.
const WINDOW_BYTES: usize = 24 << 20;
const ROW_BYTES: usize = 128;

/// The encoded cells of each row; `None` while it does not exist.
type Window = HashMap<Key, Option<Vec<u8>>>;

/// What undoing the records would do, if that leaves nothing.
#[derive(Default)]
pub(super) struct Outcome {
    /// The entries that would be restored.
    pub restored: u64,
    /// The updates whose rows the application has deleted, as numbers of entries after the id of
    /// their record. The latest record comes first.
    pub deleted: Vec<(i64, Vec<usize>)>,
    /// Whether a BLOB handle could change one of the dropped cells.
    pub has_blobs: bool,
}

/// The entries of a record whose rows a window has had.
#[derive(Clone, Default)]
struct Seen {
    bits: Vec<u64>,
    count: u64,
}

impl Seen {
    fn insert(&mut self, at: usize) {
        self.bits.resize(self.bits.len().max(at / 64 + 1), 0);
        self.count += u64::from(!self.contains(at));
        self.bits[at / 64] |= 1 << (at % 64);
    }

    fn contains(&self, at: usize) -> bool {
        self.bits.get(at / 64).is_some_and(|word| word & (1 << (at % 64)) != 0)
    }
}

/// The numbers of a shape's guards and columns among the cells of a row.
struct Places {
    verb: Verb,
    guards: Vec<usize>,
    columns: Vec<usize>,
}

pub(super) struct Trial<'t> {
    removal: &'t Removal,
    ledger: &'t Ledger,
    /// The columns that are read. The dropped ones come first.
    names: Vec<SqlName>,
    /// The encoded defaults of the dropped columns.
    defaults: Vec<Vec<u8>>,
    has_blob_default: bool,
    /// The numbers of the dropped columns that a BLOB handle can open.
    writable: Vec<usize>,
    seen: Vec<Seen>,
    outcome: Outcome,
}

impl<'t> Trial<'t> {
    /// Returns `None` if a row or a value would stay, or if that is uncertain.
    pub fn run(
        job: &mut Job<'_>,
        ledger: &'t Ledger,
        removal: &'t Removal,
    ) -> Result<Option<Outcome>> {
        let Some(mut trial) = Self::new(job.conn(), ledger, removal)? else { return Ok(None) };
        if removal.records.is_empty() && !removal.is_of_table() && !trial.has_blob_default {
            return Ok(removal.holds_defaults(job)?.then_some(trial.outcome));
        }
        let mut ranges = Splitter::new(&removal.table, RANGE_ROWS, None).weighing(1);
        let (mut window, mut bytes) = (Window::new(), 0);
        while let Some(range) = ranges.next_range(job.conn())? {
            job.idle(Duration::from_micros(1))?;
            bytes += trial.read_rows(job.conn(), &range, &mut window)?;
            if bytes >= WINDOW_BYTES {
                if !trial.undo_window(job.conn(), &mut window)? {
                    return Ok(None);
                }
                bytes = 0;
            }
        }
        let leaves_nothing =
            trial.undo_window(job.conn(), &mut window)? && trial.undo_absent_rows(job.conn())?;
        Ok(leaves_nothing.then_some(trial.outcome))
    }

    /// Returns `None` if the table lacks a column of the records.
    fn new(
        conn: &Connection,
        ledger: &'t Ledger,
        removal: &'t Removal,
    ) -> Result<Option<Self>, DbError> {
        let table = &removal.table;
        let mut names = removal.columns.clone();
        if removal.is_of_table() {
            names.extend(table.stored_columns().map(|column| column.name.to_string()));
        }
        let defaults = Defaults::of(table, &names);
        let mut names: Vec<SqlName> = names.into_iter().map(SqlName::from).collect();
        let has_blob_default =
            defaults.values().iter().any(|one| matches!(one, db::Datum::Blob(_)));
        let defaults = defaults.values().chunks(1).map(db::encoded).collect();
        let writable = crate::cutover::blob_handles::writable_columns(conn, table)?;
        let writable = writable.iter().filter_map(|column| find(&names, &column.name)).collect();
        let shapes = removal.records.iter().flat_map(|record| record.shapes.iter());
        for name in shapes.flat_map(|shape| shape.guards.iter().chain(&shape.columns)) {
            if find(&names, name).is_none() {
                if table.column(name).is_none() && table.scan.terms[0].sql != *name {
                    return Ok(None);
                }
                names.push(name.as_str().into());
            }
        }
        let (seen, outcome) = (vec![Seen::default(); removal.records.len()], Outcome::default());
        Ok(Some(Self {
            removal,
            ledger,
            names,
            defaults,
            has_blob_default,
            writable,
            seen,
            outcome,
        }))
    }

    /// Adds the rows of `range` to `window`, and returns the memory that they take.
    fn read_rows(
        &mut self,
        conn: &Connection,
        range: &Range,
        window: &mut Window,
    ) -> Result<usize, DbError> {
        let (table, width, mut bytes) = (&self.removal.table, self.names.len(), 0);
        let names = list(self.names.iter().map(|name| ident(name)));
        let sql =
            format!("SELECT {names}, {} FROM main.{}", table.scan.columns(), table.rows(range));
        let what = "look for the application's values";
        db::scan(conn, (what, &sql), params_from_iter(range.parameters()), &mut |row| {
            self.outcome.has_blobs |=
                self.writable.iter().any(|at| matches!(row.value(*at), ValueRef::Blob(_)));
            let key = Key::of_encoded(row.span(&(width..row.len())));
            window.insert(key, Some(row.span(&(0..width)).to_vec()));
            bytes += ROW_BYTES + row.bytes().len();
            Ok(true)
        })?;
        Ok(bytes)
    }

    /// Undoes the entries of the rows in `window`, and empties it. Returns whether nothing stays.
    fn undo_window(&mut self, conn: &Connection, window: &mut Window) -> Result<bool, DbError> {
        let Some((lowest, highest)) = find_bounds(window.keys()) else { return Ok(true) };
        let overlaps = |(low, high): &(Key, Key)| {
            compare_keys(low, &highest).is_le() && compare_keys(&lowest, high).is_le()
        };
        let removal = self.removal;
        for (number, record) in removal.records.iter().enumerate() {
            if !record.bounds.as_ref().is_some_and(overlaps) {
                continue;
            }
            let Some((_, block)) = read_pending(conn, self.ledger, record.id)? else {
                return Ok(false);
            };
            let places = self.find_places(&block);
            for (at, entry) in block.entries.iter().enumerate().rev() {
                let Some(row) = window.get_mut(&entry.key) else { continue };
                if !self.undo(row, &block, entry, &places[entry.shape]) {
                    return Ok(false);
                }
                self.seen[number].insert(at);
                self.outcome.restored += 1;
            }
        }
        let defaults = self.defaults.concat();
        let is_gone = |row: &[u8]| !removal.is_of_table() && row.starts_with(&defaults);
        Ok(window.drain().all(|(_, row)| row.as_deref().is_none_or(is_gone)))
    }

    /// Undoes the entries whose rows no window has had. Returns whether nothing stays.
    fn undo_absent_rows(&mut self, conn: &Connection) -> Result<bool, DbError> {
        // The rows that the file has deleted, until the entries that have inserted them.
        let (mut returned, mut bytes) = (HashMap::<Key, Vec<u8>>::new(), 0);
        let (removal, seen) = (self.removal, std::mem::take(&mut self.seen));
        let records = removal.records.iter().zip(&seen);
        for (record, seen) in records.filter(|(record, seen)| seen.count < record.entries) {
            let Some((_, block)) = read_pending(conn, self.ledger, record.id)? else {
                return Ok(false);
            };
            let (places, mut deleted) = (self.find_places(&block), Vec::new());
            let entries = block.entries.iter().enumerate().rev();
            for (at, entry) in entries.filter(|(at, _)| !seen.contains(*at)) {
                let (mut row, places) = (returned.remove(&entry.key), &places[entry.shape]);
                if row.is_none() && places.verb == Verb::Update {
                    deleted.push(at);
                    continue;
                }
                bytes -= row.as_ref().map_or(0, |row| ROW_BYTES + row.len());
                if !self.undo(&mut row, &block, entry, places) || bytes > 2 * WINDOW_BYTES {
                    return Ok(false);
                }
                bytes += row.as_ref().map_or(0, |row| ROW_BYTES + row.len());
                returned.extend(row.map(|row| (entry.key.clone(), row)));
                self.outcome.restored += 1;
            }
            deleted.reverse();
            self.outcome.deleted.extend((!deleted.is_empty()).then_some((record.id, deleted)));
        }
        Ok(returned.is_empty())
    }

    fn find_places(&self, block: &Block) -> Vec<Places> {
        let numbers =
            |names: &[String]| names.iter().filter_map(|it| find(&self.names, it)).collect();
        let places = |shape: &Shape| Places {
            verb: shape.verb,
            guards: numbers(&shape.guards),
            columns: numbers(&shape.columns),
        };
        block.shapes.iter().map(places).collect()
    }

    /// Undoes `entry` in `row`. Returns false if the rollback might not restore it.
    fn undo(&self, row: &mut Option<Vec<u8>>, block: &Block, entry: &Entry, at: &Places) -> bool {
        let old = &block.old[entry.old.clone()];
        let Some(bytes) = row.as_deref() else {
            if at.verb == Verb::Delete {
                let null = db::encoded(&[db::Datum::Null]);
                let mut cells: Vec<&[u8]> = self.defaults.iter().map(Vec::as_slice).collect();
                cells.resize(self.names.len(), &null);
                at.columns.iter().zip(split(old)).for_each(|(at, cell)| cells[*at] = cell);
                *row = Some(cells.concat());
            }
            return at.verb != Verb::Update && entry.replaced.is_empty();
        };

        let mut cells: Vec<&[u8]> = split(bytes).collect();
        let mut written = Vec::with_capacity(bytes.len());
        at.guards.iter().chain(&at.columns).for_each(|at| written.extend_from_slice(cells[*at]));
        let is_unchanged = fingerprint(&written) == entry.fingerprint;
        match at.verb {
            Verb::Insert => {
                let mut defaults = self.defaults.iter().enumerate();
                let has_no_more = at.guards.len() == self.names.len()
                    || defaults
                        .all(|(it, default)| at.guards.contains(&it) || cells[it] == default);
                *row = None;
                is_unchanged && has_no_more
            }
            // The other cells of a new table are covered by the fingerprint of the row's insert.
            Verb::Update if entry.description.is_some() && !self.removal.is_of_table() => false,
            Verb::Update if is_unchanged => {
                for (at, cell) in at.columns.iter().zip(split(old)) {
                    if *at >= self.defaults.len() && cells[*at] != cell {
                        return false;
                    }
                    cells[*at] = cell;
                }
                *row = Some(cells.concat());
                true
            }
            Verb::Update => values(&written).skip(at.guards.len()).eq(values(old)),
            Verb::Delete => false,
        }
    }
}

fn find(names: &[SqlName], name: &str) -> Option<usize> {
    names.iter().position(|one| one == name)
}

/// The encoding of each value of `row`.
fn split(mut row: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let before = row;
        take(&mut row)?;
        Some(&before[..before.len() - row.len()])
    })
}

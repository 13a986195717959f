//! What passes between a kind and the pipeline: rows that were derived, seen or drained.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use rusqlite::Connection;

use super::column::edits::CellEdits;
use super::set::elements::Flaw;
use crate::db::feed::PackedRows;
use crate::db::{Datum, DbError, Position, Range, Table};
use crate::exchange::digest::RangeCheck;
use crate::job::error::Result;
use crate::job::state::Counters;
use crate::pages::Edits;

/// The derived values of one range.
#[derive(Clone, Debug)]
pub struct ChangeBatch {
    /// The range.
    pub(crate) range: Range,
    /// The range that it was a part of, and the digest which that has once exactly these values are in it.
    pub(crate) whole: Box<(Range, Checked)>,
    /// The drain's epoch before the snapshot was taken.
    pub(crate) epoch: u64,
    /// The scan keys and values that are to be written, in order. The value of a set is its adds, as
    /// [`super::set::read::encoded_adds`] reads them.
    pub(crate) rows: PackedRows,
    /// Elements of sets that are left out.
    pub(crate) skipped: u64,
    pub(crate) nulls: Nulls,
    /// The edits that readers have drafted, and the number of the one for its first row.
    pub(crate) edits: Option<(Arc<CellEdits>, usize)>,
    /// Whether writing its first rows as pages has failed.
    pub(crate) needs_statement: bool,
}

/// The cells of a range whose value is NULL.
#[derive(Clone, Debug, Default)]
pub(crate) struct Nulls {
    /// For each, how many rows with a value precede it, and a range that has none of those.
    places: Vec<usize>,
    ranges: Vec<Range>,
    /// Whether there are too many to be listed.
    are_many: bool,
}

impl Nulls {
    const LISTED_MAX: usize = 16;

    pub fn add(&mut self, place: usize, range: impl FnOnce() -> Option<Range>) {
        match (self.ranges.len() < Self::LISTED_MAX).then(range).flatten() {
            Some(range) => {
                self.places.push(place);
                self.ranges.push(range);
            }
            None => self.are_many = true,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty() && !self.are_many
    }

    /// A range for each of them, unless they are many.
    pub fn ranges(&self) -> Option<&[Range]> {
        (!self.are_many).then_some(&self.ranges)
    }

    /// Removes and returns those after so many `rows` with a value.
    fn split_off(&mut self, rows: usize) -> Self {
        let at = self.places.partition_point(|place| *place < rows);
        let places = self.places.drain(at..).map(|place| place - rows).collect();
        Self { places, ranges: self.ranges.split_off(at), are_many: self.are_many }
    }

    /// Rolls back [`Self::split_off`].
    fn join(&mut self, rows: usize, rest: Self) {
        self.places.extend(rest.places.into_iter().map(|place| place + rows));
        self.ranges.extend(rest.ranges);
    }
}

impl ChangeBatch {
    /// How many rows are written for it.
    pub(crate) fn writes(&self) -> u64 {
        self.rows.writes().sum()
    }

    /// The first rows, at least one, for which about `writes` are written, and the rest.
    pub(crate) fn split_at(mut self, writes: u64) -> (Self, Option<Self>) {
        let mut sum = 0;
        let fits = |row: &u64| {
            sum += row;
            sum <= writes
        };
        let at = self.rows.writes().take_while(fits).count().max(1);
        if at >= self.rows.len() {
            return (self, None);
        }
        let rows = self.rows.split_off(at);
        let through = self.rows.iter().next_back().and_then(|row| Position::decode(row.key));
        let through = through.expect("a packed key is encoded");
        let range;
        (self.range, range) = self.range.split_at(through, at as u64);
        let skipped = std::mem::take(&mut self.skipped);
        let edits = self.edits.as_ref().map(|(edits, first)| (Arc::clone(edits), first + at));
        let (whole, nulls) = (self.whole.clone(), self.nulls.split_off(at));
        let rest =
            Self { range, whole, rows, skipped, nulls, edits, needs_statement: false, ..self };
        (self, Some(rest))
    }

    /// Whether it is to be written as pages.
    pub(crate) fn is_drafted(&self) -> bool {
        self.edits.is_some() && !self.needs_statement
    }

    /// How many of its rows fit a transaction that has `taken` others, and should have about so many `rows` and at most
    /// `most`. Only the first batch of a transaction may have to cut a draft; a later one may give none.
    pub(crate) fn count_between_drafts(&self, taken: u64, rows: u64, most: u64) -> u64 {
        let [count, most] =
            [rows, most].map(|rows| usize::try_from(rows - taken).unwrap_or(usize::MAX));
        let Some((cells, first)) = &self.edits else { return rows - taken };
        let find_end =
            if taken == 0 { Edits::end_between_drafts } else { Edits::end_of_whole_drafts };
        (find_end(&cells.edits, *first, count, most) - first) as u64
    }

    /// Rolls back what [`Self::split_at`] has cut off.
    pub(crate) fn join(&mut self, rest: Self) {
        self.range.join(rest.range);
        self.nulls.join(self.rows.len(), rest.nulls);
        self.rows.rejoin(rest.rows);
        self.skipped += rest.skipped;
    }
}

/// What is derived for a range.
#[derive(Debug, Default)]
pub struct Derived {
    /// The rows that are to be written.
    pub rows: PackedRows,
    /// What is left out of sets.
    pub(crate) flaws: Flaws,
    pub(crate) check: RowChecks,
    pub(crate) nulls: Nulls,
}

impl Derived {
    /// The batch of `range`; `epoch` was read before its rows were.
    pub(crate) fn into_batch(self, range: Range, epoch: u64) -> ChangeBatch {
        let Self { rows, mut check, flaws, nulls } = self;
        let (sources, values) = (Some(check.sources.finish()), check.values.finish());
        let (skipped, checked) = (flaws.skipped(), Checked { sources, values, flaws });
        let whole = Box::new((range.clone(), checked));
        ChangeBatch {
            range,
            whole,
            epoch,
            rows,
            skipped,
            nulls,
            edits: None,
            needs_statement: false,
        }
    }
}

/// Hashes the sources and the values of a range separately.
#[derive(Debug, Default)]
pub(crate) struct RowChecks {
    pub sources: RangeCheck,
    values: RangeCheck,
}

impl RowChecks {
    /// Adds the encoded value of the next row. Its length shows which object an add belongs to.
    pub fn add_value(&mut self, value: &[u8]) {
        let hashed = self.values.row();
        hashed.extend_from_slice(&value.len().to_le_bytes());
        hashed.extend_from_slice(value);
    }

    /// Whether the rows that were added are the `expected` ones. The next row begins another range.
    pub fn finish_and_compare(&mut self, expected: &Checked) -> bool {
        let (sources, values) = (self.sources.finish(), self.values.finish());
        values == expected.values && expected.sources.is_none_or(|hash| hash == sources)
    }
}

/// The hashes of a range that readers have derived.
#[derive(Clone, Debug)]
pub struct Checked {
    /// `None` if no other connection can have changed the sources before the values were stored.
    pub sources: Option<blake3::Hash>,
    values: blake3::Hash,
    /// What was left out of sets.
    pub flaws: Flaws,
}

/// What is to be written next.
#[derive(Clone, Debug)]
pub enum Input {
    /// A range whose values the writer derives.
    Range(Range),
    /// What readers have derived.
    Derived(ChangeBatch),
}

impl Input {
    /// Its range.
    pub(crate) fn range(&self) -> &Range {
        match self {
            Self::Range(range) => range,
            Self::Derived(batch) => &batch.range,
        }
    }

    /// How many rows are written for it, at most.
    pub(crate) fn writes(&self) -> u64 {
        match self {
            Self::Range(range) => range.rows,
            Self::Derived(batch) => batch.writes(),
        }
    }

    /// Whether a part of it can be written by itself.
    pub(crate) fn is_divisible(&self) -> bool {
        match self {
            Self::Range(range) => range.rows > 1,
            Self::Derived(batch) => batch.rows.len() > 1,
        }
    }

    /// Cuts off what about so many rows are written for; the second part is the rest, if there may be one.
    pub(crate) fn cut(
        self,
        conn: &Connection,
        table: &Table,
        writes: u64,
    ) -> Result<(Self, Option<Self>), DbError> {
        Ok(match self {
            Self::Range(range) => {
                let (range, rest) = range.cut(conn, table, writes)?;
                (Self::Range(range), rest.map(Self::Range))
            }
            Self::Derived(batch) => {
                let (batch, rest) = batch.split_at(writes);
                (Self::Derived(batch), rest.map(Self::Derived))
            }
        })
    }

    /// Rolls back what [`Self::cut`] has cut off.
    pub(crate) fn join(&mut self, rest: Self) {
        match (self, rest) {
            (Self::Derived(batch), Self::Derived(rest)) => batch.join(rest),
            (Self::Range(range), rest) => range.join(rest.range().clone()),
            (Self::Derived(batch), Self::Range(rest)) => batch.range.join(rest),
        }
    }
}

/// Keys that the drain has decided, by the epoch in which it did: what readers have derived from an older snapshot must
/// not overwrite them.
pub type DrainedKeys = HashMap<Vec<u8>, u64>;

/// Whether the row with this encoded key was drained after the snapshot that a batch of `epoch` was read from.
pub(crate) fn is_drained(drained: &DrainedKeys, key: &[u8], epoch: u64) -> bool {
    !drained.is_empty() && drained.get(key).is_some_and(|at| *at > epoch)
}

/// What one drain did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Drained {
    /// Notes taken.
    pub(crate) notes: u64,
    /// Rows that were noted again, because only a part of them has arrived.
    pub(crate) postponed: u64,
    /// What it did to rows.
    pub(crate) counters: Counters,
    /// The scan keys of the rows that it decided, encoded.
    pub(crate) keys: Vec<Vec<u8>>,
    /// Whether a cell that was left as it is, and ours, has a clock row.
    pub(crate) null_clocks: bool,
}

impl Drained {
    pub(crate) fn join(&mut self, more: Self) {
        self.notes += more.notes;
        self.postponed += more.postponed;
        self.counters += more.counters;
        self.keys.extend(more.keys);
        self.null_clocks |= more.null_clocks;
    }
}

/// What becomes of a noted cell that is ours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Then {
    /// It is derived again.
    Derive,
    /// It is emptied.
    Clear,
    /// It stays as it is: whoever ships values writes it.
    Leave,
}

/// Of which rows a proof evaluates the expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evaluate {
    /// Of all.
    All,
    /// Of those whose cell is empty.
    Empty,
    /// Of none: each cell is taken for one that holds what it should.
    Nothing,
    /// Of none, because it fails: each cell is taken for one that differs.
    Failing,
}

/// What [`super::Read::scan_rows`] reads.
#[derive(Clone, Copy, Debug)]
pub struct ScanOptions {
    /// The rows whose expression is evaluated.
    pub(crate) evaluate: Evaluate,
    /// Whether the source columns are encoded too.
    pub(crate) with_sources: bool,
}

/// Keys of unverified rows that are kept.
pub(crate) const EXAMPLES: usize = 5;

/// What a row holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holds {
    /// What it should.
    Right,
    /// Something else, though it is managed and nobody has noted it.
    Wrong,
    /// Something else that is a user's, or was noted.
    Claimed,
    /// Something else, because the table has refused the derived value.
    Refused,
    /// Adds of ours, and there is no such row.
    Stray,
}

/// A row as it is looked at. Its key and its value are encoded, one after the other, in `cell`.
pub struct Seen<'s> {
    pub(crate) cell: &'s [u8],
    /// Where the key ends.
    pub(crate) key: usize,
    pub(crate) sources: &'s [u8],
    pub(crate) cells: u64,
    pub(crate) held: Holds,
}

/// Takes the rows of a range, in order.
pub type Visit<'s> = dyn FnMut(&Seen<'_>) + 's;

/// The parts of rows that a scan leaves out as malformed, and the values that it finds in [`super::Kind::store`].
/// Empty for a column.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Flaws {
    /// Migrated adds that are there.
    pub adds: u64,
    /// Flawed elements, by what is wrong.
    pub flaws: BTreeMap<Flaw, u64>,
    /// Keys of some of the objects that have flawed elements.
    pub flawed: Vec<(Position, Flaw)>,
}

impl Flaws {
    pub fn add(&mut self, other: Self) {
        self.adds += other.adds;
        for (flaw, count) in other.flaws {
            *self.flaws.entry(flaw).or_default() += count;
        }
        let room = EXAMPLES.saturating_sub(self.flawed.len());
        self.flawed.extend(other.flawed.into_iter().take(room));
    }

    /// Flawed elements.
    pub fn skipped(&self) -> u64 {
        self.flaws.values().sum()
    }

    /// Counts what is wrong with elements of an object.
    pub fn note(&mut self, key: &[Datum], flaws: &[Flaw]) {
        for flaw in flaws {
            *self.flaws.entry(*flaw).or_default() += 1;
        }
        if let Some(flaw) = flaws.first().filter(|_| self.flawed.len() < EXAMPLES) {
            self.flawed.push((Position(key.to_vec()), *flaw));
        }
    }
}

//! The declared keys of rows that a table stores under hidden rowids. Such a key outlasts a rebuild of the table.

use rusqlite::types::ValueRef;

use super::{Block, Entry, Shape};
use crate::analyse::Verb;
use crate::db::{self, COLLATIONS, Datum, KeyKind, Position, Table};
use crate::statement::key::{take, values};

/// Where the declared key is among the guards and columns of a shape.
#[derive(Clone, Debug)]
pub(crate) struct DeclaredKey {
    pub(super) columns: Vec<String>,
    places: Vec<usize>,
}

impl DeclaredKey {
    /// `None` if the entries of `shape` need no such key, or if no row could be found by it.
    pub fn of(table: &Table, shape: &Shape) -> Option<Self> {
        let is_needed = table.key_kind == KeyKind::Rowid
            && !table.is_keyless()
            && shape.verb != Verb::Delete
            && !shape.is_witness()
            && table.key.iter().all(|key| COLLATIONS.contains(&key.collation.as_str()));
        let columns: Vec<String> =
            is_needed.then(|| key_names(table).map(str::to_owned).collect())?;
        let place =
            |name: &String| shape.guards.iter().chain(&shape.columns).position(|one| one == name);
        Some(Self { places: columns.iter().map(place).collect::<Option<_>>()?, columns })
    }

    /// Gives entry number `at` the key among `written`, the encoded guards and columns of its row.
    #[inline]
    pub fn record(&self, block: &mut Block, at: usize, written: &[u8]) {
        let (shape, start) = (block.entries[at].shape, block.declared_keys.len());
        if block.key_columns_of(shape).is_none() {
            block.key_columns.push((shape, self.columns.clone()));
        }
        self.write(written, &mut block.declared_keys);
        block.entries[at].declared_key = u32::try_from(start).ok();
    }

    /// Appends the key among `written` to `out`.
    #[inline]
    pub(super) fn write(&self, written: &[u8], out: &mut Vec<u8>) {
        for place in &self.places {
            db::encode(values(written).nth(*place).unwrap_or(ValueRef::Null), out);
        }
    }
}

fn key_names(table: &Table) -> impl Iterator<Item = &str> {
    table.key.iter().map(|key| key.name.as_str())
}

impl Block {
    fn key_columns_of(&self, shape: usize) -> Option<&[String]> {
        self.key_columns.iter().find(|(own, _)| *own == shape).map(|(_, names)| names.as_slice())
    }

    fn key_values(&self, entry: &Entry) -> impl Iterator<Item = ValueRef<'_>> {
        let bytes = entry.declared_key.map_or(&[][..], |at| &self.declared_keys[at as usize..]);
        let width = self.key_columns_of(entry.shape).map_or(0, <[String]>::len);
        values(bytes).chain(std::iter::repeat(ValueRef::Null)).take(width)
    }

    /// The key that the file has left in the row of `entry`. `None` unless it identifies a row of the present `table`.
    pub fn declared_key(&self, entry: &Entry, table: &Table) -> Option<Position> {
        self.logged_key(entry, table).filter(|key| !key.0.contains(&Datum::Null))
    }

    /// The same, even if it has a NULL.
    pub fn logged_key(&self, entry: &Entry, table: &Table) -> Option<Position> {
        let is_present = self.key_columns_of(entry.shape)?.iter().eq(key_names(table));
        (is_present && entry.declared_key.is_some())
            .then(|| Position(self.key_values(entry).map(Datum::from).collect()))
    }

    pub(super) fn encode_declared_keys(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.declared_keys.len());
        for entry in self.entries.iter().filter(|_| !self.key_columns.is_empty()) {
            self.key_values(entry).for_each(|value| db::encode(value, &mut bytes));
        }
        bytes
    }

    /// Gives the entries what [`Self::encode_declared_keys`] wrote; `None` if it does not fit them.
    pub(super) fn decode_declared_keys(&mut self, bytes: &[u8]) -> Option<()> {
        let mut unread = bytes;
        for at in 0..self.entries.len() {
            let Some(width) = self.key_columns_of(self.entries[at].shape).map(<[String]>::len)
            else {
                continue;
            };
            self.entries[at].declared_key = Some(u32::try_from(bytes.len() - unread.len()).ok()?);
            (0..width).try_for_each(|_| take(&mut unread).map(drop))?;
        }
        self.declared_keys = bytes.to_vec();
        let has_shapes = self.key_columns.iter().all(|(shape, _)| *shape < self.shapes.len());
        (has_shapes && unread.is_empty()).then_some(())
    }
}

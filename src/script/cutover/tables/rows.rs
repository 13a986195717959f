//! Rows in memory, and the changes that turn one set of them into another.
//!
//! A row is its values in the encoding of [`crate::db::encode`], those of its key first.

use std::collections::HashMap;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, Params};
use xxhash_rust::xxh3::Xxh3;

use crate::db::{self, DbError, Inserts};
use crate::statement::key::values;

/// The rows of one `INSERT`.
const STATEMENT_ROWS: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RowBuffer {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl RowBuffer {
    /// Appends the rows of a query.
    pub fn read(
        &mut self,
        conn: &Connection,
        sql: &str,
        values: impl Params,
    ) -> Result<(), DbError> {
        db::scan(conn, ("read rows", sql), values, &mut |row| {
            self.push(row.bytes());
            Ok(true)
        })
    }

    pub fn push(&mut self, row: &[u8]) {
        self.bytes.extend_from_slice(row);
        self.ends.push(self.bytes.len());
    }

    /// The size of all rows.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    pub fn get(&self, at: usize) -> &[u8] {
        &self.bytes[at.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[at]]
    }

    /// Its rows in buffers of at most `size` rows.
    pub fn chunks(&self, size: usize) -> impl Iterator<Item = Self> {
        (0..self.len())
            .step_by(size)
            .map(move |first| (first..self.len()).take(size).map(|at| self.get(at)).collect())
    }

    /// Its rows, ordered by their first value if that is an integer, and then by their bytes.
    pub fn sorted(&self) -> Vec<&[u8]> {
        let mut sorted: Vec<&[u8]> = self.iter().collect();
        sorted.sort_by_key(|row| (first_integer(row), *row));
        sorted
    }

    /// The values of all rows.
    pub fn values(&self) -> impl Iterator<Item = ValueRef<'_>> {
        values(&self.bytes)
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> + Clone {
        (0..self.len()).map(|at| self.get(at))
    }
}

impl<'r> FromIterator<&'r [u8]> for RowBuffer {
    fn from_iter<I: IntoIterator<Item = &'r [u8]>>(rows: I) -> Self {
        let mut all = Self::default();
        rows.into_iter().for_each(|row| all.push(row));
        all
    }
}

/// The values of a row, each with its bytes.
pub(crate) fn cells(mut row: &[u8]) -> impl Iterator<Item = (ValueRef<'_>, &[u8])> {
    std::iter::from_fn(move || {
        let (value, rest) = db::decode(row)?;
        let bytes = &row[..row.len() - rest.len()];
        row = rest;
        Some((value, bytes))
    })
}

/// The first value of a row, if it is an integer. In a table with rowids, that is the rowid.
pub(crate) fn first_integer(row: &[u8]) -> Option<i64> {
    db::decode(row)?.0.as_i64().ok()
}

/// The first `count` values of a row, and the others.
pub(crate) fn split(row: &[u8], count: usize) -> (&[u8], &[u8]) {
    row.split_at(cells(row).take(count).map(|(_, bytes)| bytes.len()).sum())
}

/// The statements that store rows of `columns` values by `insert`, the text before `VALUES`.
pub(crate) fn inserts(insert: &str, columns: usize) -> Inserts {
    Inserts::new(insert, (STATEMENT_ROWS, columns), &|_| "?".to_owned())
}

/// A hash of the rows of a query, in their order.
pub(crate) fn hash(conn: &Connection, sql: &str) -> Result<u128, DbError> {
    let mut hash = Xxh3::new();
    db::scan(conn, ("read rows", sql), [], &mut |row| {
        hash.update(row.bytes());
        Ok(true)
    })?;
    Ok(hash.digest128())
}

/// What is done to one row of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RowChange {
    /// Deletes the row with this key.
    Delete(Vec<u8>),
    /// A NULL in place of its rowid lets `SQLite` choose one.
    Insert(Vec<u8>),
    Update {
        old: Vec<u8>,
        new: Vec<u8>,
    },
}

impl RowChange {
    /// The key of the changed row, which has `count` values.
    pub fn key(&self, count: usize) -> &[u8] {
        split(self.row(), count).0
    }

    /// The new row, or the key of a deleted one.
    pub fn row(&self) -> &[u8] {
        let (Self::Delete(row) | Self::Insert(row) | Self::Update { new: row, .. }) = self;
        row
    }
}

/// The changes that turn `old` into `new`, deletions first. Keys have `key` values.
pub(crate) fn difference(old: &RowBuffer, new: &RowBuffer, key: usize) -> Vec<RowChange> {
    if old == new {
        return Vec::new();
    }
    if old.is_empty() {
        return new.iter().map(|row| RowChange::Insert(row.to_vec())).collect();
    }
    // Usually few rows differ, and the others are at the same places.
    let differs = |at: &usize| *at >= old.len().min(new.len()) || old.get(*at) != new.get(*at);
    let [old, new]: [RowBuffer; 2] =
        [old, new].map(|all| (0..all.len()).filter(differs).map(|at| all.get(at)).collect());
    let mut left: HashMap<&[u8], &[u8]> = old.iter().map(|row| (split(row, key).0, row)).collect();
    let mut changes = Vec::new();
    for row in new.iter() {
        match left.remove(split(row, key).0) {
            None => changes.push(RowChange::Insert(row.to_vec())),
            Some(same) if same == row => {}
            Some(other) => {
                changes.push(RowChange::Update { old: other.to_vec(), new: row.to_vec() });
            }
        }
    }
    let gone = old.iter().map(|row| split(row, key).0).filter(|own| left.contains_key(own));
    gone.map(|own| RowChange::Delete(own.to_vec())).chain(changes).collect()
}

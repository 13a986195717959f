//! A batch of rows: the key and the value of each, column by column, without an allocation per value.

use std::ops::Range;

use rusqlite::types::ValueRef;

use crate::db::{decode, encode};

/// What a value costs besides its bytes, in bytes: what [`Column::byte_size`] counts for each.
pub(crate) const CELL_BYTES: usize = 16;

/// Values of one column, each with its own storage class, as `SQLite` stores them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Column {
    /// The values one after the other, as [`encode`] writes them: equal ones are equal bit by bit.
    encoded: Vec<u8>,
    /// Where each begins.
    starts: Vec<usize>,
    byte_size: usize,
}

impl Column {
    /// Adds a value.
    pub(super) fn push(&mut self, value: ValueRef<'_>) {
        self.byte_size += CELL_BYTES;
        if let ValueRef::Text(bytes) | ValueRef::Blob(bytes) = value {
            self.byte_size += bytes.len();
        }
        self.starts.push(self.encoded.len());
        encode(value, &mut self.encoded);
    }

    /// The values in order.
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = ValueRef<'_>> {
        (0..self.starts.len()).map(|i| self.get(i))
    }

    pub(super) fn get(&self, i: usize) -> ValueRef<'_> {
        decode(&self.encoded[self.starts[i]..]).map_or(ValueRef::Null, |(value, _)| value)
    }

    /// These values as [`encode`] writes them.
    pub(super) fn encoded(&self, range: Range<usize>) -> &[u8] {
        let start = |i| self.starts.get(i).copied().unwrap_or(self.encoded.len());
        &self.encoded[start(range.start)..start(range.end)]
    }

    /// Bytes that the values take, at 16 a value and those of texts and blobs.
    pub(super) fn byte_size(&self) -> usize {
        self.byte_size
    }
}

/// One batch of one change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rows {
    /// One column per key column of the table, each as long as the values.
    pub keys: Vec<Column>,
    /// The value of each; NULL is a value too.
    pub values: Column,
}

impl Rows {
    /// No rows yet, of a table with `key_columns` key columns.
    pub fn new(key_columns: usize) -> Self {
        Self { keys: vec![Column::default(); key_columns], values: Column::default() }
    }

    /// Adds a row. `key` has a value for each key column; more are not looked at, and too few
    /// are refused when the rows are encoded.
    pub fn push<'a>(&mut self, key: impl IntoIterator<Item = ValueRef<'a>>, value: ValueRef<'_>) {
        for (column, value) in self.keys.iter_mut().zip(key) {
            column.push(value);
        }
        self.values.push(value);
    }

    /// How many rows.
    pub fn len(&self) -> usize {
        self.values.starts.len()
    }

    /// True without rows.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes that the rows take: what [`crate::segment::ROWS_BYTES_MAX`] bounds.
    pub fn byte_size(&self) -> usize {
        self.keys.iter().chain([&self.values]).map(Column::byte_size).sum()
    }

    /// The key of row `i`.
    ///
    /// # Panics
    /// If there is no such row, as a slice does.
    pub fn key(&self, i: usize) -> impl Iterator<Item = ValueRef<'_>> + Clone {
        self.keys.iter().map(move |column| column.get(i))
    }

    /// The key of row `i` as [`encode`] writes its values.
    pub(crate) fn encoded_key(&self, i: usize) -> Vec<u8> {
        self.keys.iter().flat_map(|column| column.encoded(i..i + 1)).copied().collect()
    }

    /// The value of row `i`.
    ///
    /// # Panics
    /// If there is no such row, as a slice does.
    pub fn value(&self, i: usize) -> ValueRef<'_> {
        self.values.get(i)
    }
}

//! A batch of rows: the key and the value of each, column by column, without an allocation per value.

use rusqlite::types::ValueRef;

use crate::db::encode;

/// What a value costs besides its bytes, in bytes: what [`Column::byte_size`] counts for each.
pub const CELL_BYTES: usize = 16;

/// Values of one column, each with its own storage class, as `SQLite` stores them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Column {
    cells: Vec<Cell>,
    /// Those of all texts and blobs.
    bytes: Vec<u8>,
}

/// A value; equal ones are equal bit by bit. Texts and blobs are where their bytes begin and end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cell {
    Null,
    Integer(i64),
    Real(u64),
    Text(usize, usize),
    Blob(usize, usize),
}

impl Column {
    /// Adds a value.
    #[inline]
    #[doc(hidden, alias = "internal")]
    pub fn push(&mut self, value: ValueRef<'_>) {
        let start = self.bytes.len();
        if let ValueRef::Text(bytes) | ValueRef::Blob(bytes) = value {
            self.bytes.extend_from_slice(bytes);
        }
        self.cells.push(match value {
            ValueRef::Null => Cell::Null,
            ValueRef::Integer(integer) => Cell::Integer(integer),
            ValueRef::Real(real) => Cell::Real(real.to_bits()),
            ValueRef::Text(_) => Cell::Text(start, self.bytes.len()),
            ValueRef::Blob(_) => Cell::Blob(start, self.bytes.len()),
        });
    }

    /// The values in order.
    #[doc(hidden, alias = "internal")]
    pub fn iter(&self) -> impl ExactSizeIterator<Item = ValueRef<'_>> {
        self.cells.iter().map(|cell| self.value(*cell))
    }

    #[inline]
    #[doc(hidden, alias = "internal")]
    pub fn get(&self, i: usize) -> ValueRef<'_> {
        self.value(self.cells[i])
    }

    #[inline]
    fn value(&self, cell: Cell) -> ValueRef<'_> {
        match cell {
            Cell::Null => ValueRef::Null,
            Cell::Integer(integer) => ValueRef::Integer(integer),
            Cell::Real(bits) => ValueRef::Real(f64::from_bits(bits)),
            Cell::Text(start, end) => ValueRef::Text(&self.bytes[start..end]),
            Cell::Blob(start, end) => ValueRef::Blob(&self.bytes[start..end]),
        }
    }

    /// Bytes that the values take, at 16 a value and those of texts and blobs.
    pub(super) fn byte_size(&self) -> usize {
        CELL_BYTES * self.cells.len() + self.bytes.len()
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
    #[inline]
    pub fn push<'a>(&mut self, key: impl IntoIterator<Item = ValueRef<'a>>, value: ValueRef<'_>) {
        let mut key = key.into_iter();
        for column in &mut self.keys {
            if let Some(value) = key.next() {
                column.push(value);
            }
        }
        self.values.push(value);
    }

    /// How many rows.
    pub fn len(&self) -> usize {
        self.values.cells.len()
    }

    /// True without rows.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes that the rows take: what [`crate::exchange::segment::ROWS_BYTES_MAX`] bounds.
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
    #[doc(hidden, alias = "internal")]
    pub fn encoded_key(&self, i: usize) -> Vec<u8> {
        let mut key = Vec::new();
        self.key(i).for_each(|value| encode(value, &mut key));
        key
    }

    /// The value of row `i`.
    ///
    /// # Panics
    /// If there is no such row, as a slice does.
    #[inline]
    pub fn value(&self, i: usize) -> ValueRef<'_> {
        self.values.get(i)
    }
}

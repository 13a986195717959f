//! What passes between a kind and those who export or apply its values.

use std::ops::AddAssign;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use crate::db::{Datum, DbError, Position, Sql, Table};
use crate::exchange::segment::{CELL_BYTES, ROWS_BYTES_MAX, Rows};
use crate::job::error::{Result, RunError};

/// Bytes of rows from which on a reader leaves the others for the next call: so one block is what it
/// holds, a row more at most.
const PART_BYTES: usize = 4 << 20;
/// Bytes of a key, at most: it stands in a segment several times.
const KEY_BYTES_MAX: usize = 1 << 20;
/// What one range holds.
#[derive(Clone, Debug, Default)]
pub struct Exported {
    /// The rows whose cell is ours, in order, in blocks that are not too large.
    pub(crate) blocks: Vec<Rows>,
    /// Rows whose cell is a user's, or may be.
    pub(crate) user: u64,
    /// Rows that are noted and wait to be derived again.
    pub(crate) noted: u64,
    /// Keys that were asked for and name no row.
    pub(crate) missing: u64,
    /// Rows that were looked at, or keys that were looked for.
    pub(crate) passed: u64,
    /// A row that no delta can hold; those after it were not read.
    pub(crate) too_large: Option<TooLarge>,
    /// Bytes of the last block.
    block_bytes: usize,
}

/// A row that no delta can hold.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TooLarge {
    /// Its key; empty if that is what is too large.
    pub key: Vec<Datum>,
    /// Bytes of the key and the cell.
    pub bytes: usize,
    /// Bytes that they may have.
    pub limit: usize,
}

impl Exported {
    /// Whether a reader leaves the other rows for the next call.
    pub(crate) fn is_full(&self) -> bool {
        self.block_bytes >= PART_BYTES || self.blocks.len() > 1 || self.too_large.is_some()
    }

    /// Adds or counts a row, with whose value its receiver has to do as with `bytes`.
    #[inline]
    pub(crate) fn add<'v>(
        &mut self,
        key: impl ExactSizeIterator<Item = ValueRef<'v>> + Clone,
        verdict: Verdict,
        value: ValueRef<'_>,
        bytes: usize,
    ) {
        self.passed += 1;
        match verdict {
            Verdict::Ours => {}
            Verdict::User => return self.user += 1,
            Verdict::Noted => return self.noted += 1,
            Verdict::Nothing => return,
        }
        let of_key = key.clone().map(|value| CELL_BYTES + size(value)).sum::<usize>();
        let (bytes, limit) = (of_key.saturating_add(bytes), ROWS_BYTES_MAX);
        if of_key > KEY_BYTES_MAX {
            let (key, limit) = (Vec::new(), KEY_BYTES_MAX);
            self.too_large = Some(TooLarge { key, bytes: of_key, limit });
        } else if bytes > limit {
            self.too_large = Some(TooLarge { key: key.map(Datum::from).collect(), bytes, limit });
        } else {
            if self.blocks.is_empty() || self.block_bytes + bytes > ROWS_BYTES_MAX {
                self.blocks.push(Rows::new(key.len()));
                self.block_bytes = 0;
            }
            self.block_bytes += bytes;
            if let Some(block) = self.blocks.last_mut() {
                block.push(key, value);
            }
        }
    }
}

/// Bytes of a text or a BLOB.
pub(crate) fn size(value: ValueRef<'_>) -> usize {
    match value {
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.len(),
        ValueRef::Null | ValueRef::Integer(_) | ValueRef::Real(_) => 0,
    }
}

/// How it is told whose a cell is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ownership {
    /// By the tables of noted and of users' keys, while a migration is followed.
    Marks {
        /// Whether what an empty cell of ours holds is a value that was derived.
        nulls: bool,
    },
    /// By the clock rows of cr-sqlite.
    Clock {
        /// Whether the expression can be evaluated here, and tells which empty cells were derived.
        derived: bool,
    },
    /// By the value: a cell that holds the derived one is ours, in a plain table whose marks are gone.
    Value,
}

/// What is done with a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Ours: shipped.
    Ours,
    /// A user's: travels by itself.
    User,
    /// Noted: to be derived again first.
    Noted,
    /// An empty cell that nobody derived: there is nothing to ship.
    Nothing,
}

impl Verdict {
    /// The verdict that an export selects. The usual one is NULL, which is the cheapest to read.
    #[inline]
    pub fn from_code(code: ValueRef<'_>) -> Self {
        match code {
            ValueRef::Null => Self::Ours,
            ValueRef::Integer(1) => Self::User,
            ValueRef::Integer(2) => Self::Noted,
            _ => Self::Nothing,
        }
    }
}

/// Which cells of ours are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overwrite {
    /// Those that hold another value: the replica derives nothing.
    Differing,
    /// Those that are empty: the replica derives for itself. One that holds another value is noted, so that it is derived
    /// again.
    Missing,
}

/// What became of rows that were written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppliedCount {
    /// Rows that were changed.
    pub(crate) written: u64,
    /// Cells written, or adds.
    pub(crate) values: u64,
    /// Of the rows changed, those whose value was remembered.
    pub(crate) arrived: u64,
    /// Rows that are not here because they were deleted.
    pub(crate) deleted: u64,
    /// Rows of ours that hold another value though the replica derives: noted, to be derived again.
    pub(crate) noted: u64,
}

impl AddAssign for AppliedCount {
    fn add_assign(&mut self, more: Self) {
        self.written += more.written;
        self.values += more.values;
        self.arrived += more.arrived;
        self.deleted += more.deleted;
        self.noted += more.noted;
    }
}

/// The key of a row.
pub(crate) fn key(rows: &Rows, i: usize) -> Vec<Datum> {
    rows.key(i).map(Datum::from).collect()
}

/// What a proof finds at the place of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// What was shipped.
    Right,
    /// Something of others.
    User,
    /// Something else, though it is ours.
    Wrong,
    /// No row.
    Absent,
}

/// Does something with one row of a block.
pub type ForRow<'c, T> = Box<dyn FnMut(&Rows, usize) -> Result<T> + 'c>;

/// The replica that gets values, inside a transaction or a snapshot.
#[derive(Clone, Copy)]
pub struct Receiving<'c> {
    pub(crate) conn: &'c Connection,
    pub(crate) overwrite: Overwrite,
    /// Selects one row if the table has a key.
    pub(crate) exists: &'c str,
}

impl Receiving<'_> {
    pub(crate) fn has_row(self, key: &[Datum]) -> Result<bool, DbError> {
        self.conn.has("look for a row", self.exists, params_from_iter(key))
    }
}

/// The database refuses row `i`.
pub(crate) fn refused_value(table: &Table, rows: &Rows, i: usize, message: String) -> RunError {
    RunError::Value {
        table: table.name.to_string(),
        key: Position(key(rows, i)).to_string(),
        message,
    }
}

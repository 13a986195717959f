//! The keys of rows, and values in the encoding of [`crate::db::encode`].

mod bytes;

use std::ops::Range as Span;

use rusqlite::types::ValueRef;
use rusqlite::{Row, Statement};

use self::bytes::KeyBytes;
pub use crate::db::decode_all as values;
use crate::db::{self, Datum, Position};

/// Where a row is stored: its rowid, or the encoded primary key of a table without one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Key {
    Integer(i64),
    Encoded(KeyBytes),
}

impl Key {
    /// The key that has these values.
    #[inline]
    pub fn of<'v>(mut values: impl ExactSizeIterator<Item = ValueRef<'v>>) -> Self {
        let is_single = values.len() == 1;
        match values.next() {
            Some(ValueRef::Integer(key)) if is_single => Self::Integer(key),
            first => {
                let mut bytes = Vec::with_capacity(64);
                first.into_iter().chain(values).for_each(|value| db::encode(value, &mut bytes));
                Self::Encoded(bytes.as_slice().into())
            }
        }
    }

    /// The key that has these encoded values.
    #[inline]
    pub fn of_encoded(bytes: &[u8]) -> Self {
        match db::decode(bytes) {
            Some((ValueRef::Integer(key), [])) => Self::Integer(key),
            _ => Self::Encoded(bytes.into()),
        }
    }

    /// The key in these columns of a row.
    #[inline]
    pub fn in_row(row: &Row<'_>, columns: Span<usize>) -> Self {
        Self::of(columns.map(|at| row.get_ref(at).unwrap_or(ValueRef::Null)))
    }

    pub fn at(position: &Position) -> Self {
        Self::of(position.0.iter().map(Datum::as_ref))
    }

    #[inline]
    pub fn rowid(&self) -> Option<i64> {
        if let Self::Integer(rowid) = self { Some(*rowid) } else { None }
    }

    pub fn position(&self) -> Position {
        match self {
            Self::Integer(key) => Position(vec![Datum::Integer(*key)]),
            Self::Encoded(bytes) => Position(values(bytes).map(Datum::from).collect()),
        }
    }

    pub fn values(&self) -> impl Iterator<Item = ValueRef<'_>> {
        let (integer, encoded) = match self {
            Self::Integer(key) => (Some(ValueRef::Integer(*key)), &[][..]),
            Self::Encoded(bytes) => (None, &bytes[..]),
        };
        integer.into_iter().chain(values(encoded))
    }

    /// Binds its values from parameter 1 on; returns the number of the next parameter.
    pub fn bind(&self, statement: &mut Statement<'_>) -> rusqlite::Result<usize> {
        match self {
            Self::Integer(key) => statement.raw_bind_parameter(1, key).map(|()| 2),
            Self::Encoded(bytes) => bind(statement, 1, bytes),
        }
    }

    /// Appends it as one value. An integer is written as its distance from `previous`, which compresses well.
    #[inline]
    pub fn write(&self, previous: &mut i64, out: &mut Vec<u8>) {
        match self {
            Self::Integer(key) => {
                db::encode(
                    ValueRef::Integer(key.wrapping_sub(std::mem::replace(previous, *key))),
                    out,
                );
            }
            Self::Encoded(bytes) => db::encode(ValueRef::Blob(bytes), out),
        }
    }

    /// Takes what [`Self::write`] wrote from the beginning of `bytes`.
    pub fn read(previous: &mut i64, bytes: &mut &[u8]) -> Option<Self> {
        if let Some(rowid) = Self::read_integer(previous, bytes) {
            return Some(Self::Integer(rowid));
        }
        Some(Self::Encoded(take(bytes)?.as_blob().ok()?.into()))
    }

    /// The same for an integer. Any other key stays in `bytes`.
    #[inline]
    pub fn read_integer(previous: &mut i64, bytes: &mut &[u8]) -> Option<i64> {
        let (ValueRef::Integer(distance), rest) = db::decode(bytes)? else { return None };
        (*previous, *bytes) = (previous.wrapping_add(distance), rest);
        Some(*previous)
    }
}

/// Takes one encoded value from the beginning of `bytes`.
#[inline]
pub(crate) fn take<'b>(bytes: &mut &'b [u8]) -> Option<ValueRef<'b>> {
    let (value, rest) = db::decode(bytes)?;
    *bytes = rest;
    Some(value)
}

/// Binds encoded values from parameter `first` on; returns the number of the next parameter.
pub(crate) fn bind(
    statement: &mut Statement<'_>,
    first: usize,
    bytes: &[u8],
) -> rusqlite::Result<usize> {
    let mut at = first;
    for value in values(bytes) {
        statement.raw_bind_parameter(at, rusqlite::types::ToSqlOutput::Borrowed(value))?;
        at += 1;
    }
    Ok(at)
}

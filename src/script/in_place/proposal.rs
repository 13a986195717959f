//! Proposed changes in memory: keys, old and new values.

use std::collections::HashMap;
use std::ops::Range as Span;

use parking_lot::Mutex;
use rusqlite::types::ValueRef;
use rusqlite::{Row, Statement};

use crate::db::{self, Datum, Position, Range};
use crate::function::Resolver;

/// Where a row is stored: its rowid, or the encoded primary key of a table without one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Key {
    Integer(i64),
    Encoded(Box<[u8]>),
}

impl Key {
    /// The key that has these values.
    #[inline]
    pub fn of<'v>(mut values: impl ExactSizeIterator<Item = ValueRef<'v>>) -> Self {
        let is_single = values.len() == 1;
        match values.next() {
            Some(ValueRef::Integer(key)) if is_single => Self::Integer(key),
            first => {
                let mut bytes = Vec::new();
                first.into_iter().chain(values).for_each(|value| db::encode(value, &mut bytes));
                Self::Encoded(bytes.into())
            }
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

    pub fn position(&self) -> Position {
        match self {
            Self::Integer(key) => Position(vec![Datum::Integer(*key)]),
            Self::Encoded(bytes) => Position(values(bytes).map(Datum::from).collect()),
        }
    }

    /// Binds its values from parameter 1 on; returns the number of the next parameter.
    pub fn bind(&self, statement: &mut Statement<'_>) -> rusqlite::Result<usize> {
        match self {
            Self::Integer(key) => statement.raw_bind_parameter(1, key).map(|()| 2),
            Self::Encoded(bytes) => bind(statement, 1, bytes),
        }
    }

    /// Appends it as one value. An integer is written as its distance from `previous`, which compresses well.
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
        match take(bytes)? {
            ValueRef::Integer(distance) => {
                *previous = previous.wrapping_add(distance);
                Some(Self::Integer(*previous))
            }
            ValueRef::Blob(key) => Some(Self::Encoded(key.into())),
            _ => None,
        }
    }
}

/// Takes one encoded value from the beginning of `bytes`.
#[inline]
pub(crate) fn take<'b>(bytes: &mut &'b [u8]) -> Option<ValueRef<'b>> {
    let (value, rest) = db::decode(bytes)?;
    *bytes = rest;
    Some(value)
}

/// The values that are encoded in `bytes`.
pub(crate) fn values(mut bytes: &[u8]) -> impl Iterator<Item = ValueRef<'_>> {
    std::iter::from_fn(move || take(&mut bytes))
}

/// Binds encoded values from parameter `first` on; returns the number of the next parameter.
pub(crate) fn bind(
    statement: &mut Statement<'_>,
    first: usize,
    bytes: &[u8],
) -> rusqlite::Result<usize> {
    values(bytes).try_fold(first, |at, value| {
        statement
            .raw_bind_parameter(at, rusqlite::types::ToSqlOutput::Borrowed(value))
            .map(|()| at + 1)
    })
}

/// One proposed change. Its values are in [`Proposals::bytes`].
#[derive(Clone, Debug)]
pub(crate) struct Proposal {
    /// The row that it comes from; a running number if the statement has no driver.
    pub key: Key,
    /// Where the old values, the guards and the new values begin, and where they end.
    pub bounds: [usize; 4],
}

/// Proposals in the order in which they are stored.
#[derive(Clone, Debug, Default)]
pub(crate) struct Proposals {
    pub rows: Vec<Proposal>,
    pub bytes: Vec<u8>,
    /// Whether they must be stored one by one: `SQLite` may store another value than the one proposed, because of the
    /// column's affinity, or storing them together has failed.
    pub is_inexact: bool,
}

impl Proposals {
    pub fn old(&self, row: &Proposal) -> &[u8] {
        &self.bytes[row.bounds[0]..row.bounds[1]]
    }

    pub fn new_values(&self, row: &Proposal) -> &[u8] {
        &self.bytes[row.bounds[2]..row.bounds[3]]
    }

    /// The guards and the new values: what the row holds once it is written.
    pub fn written(&self, row: &Proposal) -> &[u8] {
        &self.bytes[row.bounds[1]..row.bounds[3]]
    }

    /// Adds a row without values, which stands for a row that has failed.
    pub fn push_empty(&mut self, key: Key) {
        self.rows.push(Proposal { key, bounds: [self.bytes.len(); 4] });
    }

    /// Removes the rows from number `rows` on.
    pub fn truncate(&mut self, rows: usize) {
        self.rows.truncate(rows);
        self.bytes.truncate(self.rows.last().map_or(0, |last| last.bounds[3]));
    }

    /// About the memory that they take.
    pub fn size(&self) -> usize {
        self.bytes.len() + self.rows.len() * size_of::<Proposal>()
    }
}

/// Why a proposal is not stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Another pass deals with the row, or nothing is to be done for it.
    Skipped,
    /// The row is left as it is, for this reason.
    Left(&'static str),
    /// Its expression failed, or the table refused it.
    Failed(String),
}

/// Proposals that were made in one snapshot.
#[derive(Debug, Default)]
pub(crate) struct Piece {
    pub proposals: Proposals,
    /// The first proposal that has not been stored.
    pub next: usize,
    /// The rows that were read and are not behind the checkpoint; `None` if rows were picked otherwise.
    pub range: Option<Range>,
    /// The rest of the range that was asked for, if the proposals grew too large or a row failed.
    pub rest: Option<Range>,
    /// The last note on the driver that the proposals take into account.
    pub seen: i64,
    /// The same for the other tables that they depend on, as a sum.
    pub others_seen: i64,
    pub verdicts: HashMap<Key, Verdict>,
    /// The block that records storing all of them as they are.
    pub block: Option<Vec<u8>>,
    /// What the user's functions have answered, if the condition may have to be checked again.
    pub answers: Mutex<Resolver>,
}

impl Piece {
    /// Whether it is about no rows: it then says that none are ready yet.
    pub fn is_blank(&self) -> bool {
        self.range.is_none() && self.proposals.rows.is_empty()
    }

    /// How many proposals are still to be stored.
    pub fn waiting(&self) -> usize {
        self.proposals.rows.len() - self.next
    }

    /// The end of the proposals that come from the same row as number `at`.
    pub fn end_of_row(&self, at: usize) -> usize {
        let rows = &self.proposals.rows;
        at + rows[at..].iter().take_while(|row| row.key == rows[at].key).count()
    }
}

//! Feeds values that were computed elsewhere to a single statement that runs over a range of rows. That takes about
//! half the time of one statement for each row.
//!
//! While [`PackedRows::feed`] runs, the SQL function `dotfill_has(key..)` says whether there is a value for a key, and
//! `dotfill_value(key..)` returns it. The statement may visit keys in any order, but is fastest in the order of the
//! packed rows. `dotfill_count(i)` counts its calls for [`count_calls`], and returns NULL.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;

use rusqlite::Connection;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::types::{ToSql, ToSqlOutput, ValueRef};

use super::{DbError, Doing, decode, encode};

/// A list of rows, each of which is a key and one value. Their bytes are in one allocation, which clones and selections
/// of the list share.
#[derive(Clone, Debug, Default)]
pub struct PackedRows {
    bytes: Arc<Vec<u8>>,
    spans: Vec<Span>,
}

/// Where one row lies in the shared bytes: the offsets of its key, and of its value, which follows the key.
#[derive(Clone, Copy, Debug)]
struct Span {
    key: usize,
    value: usize,
    writes: u64,
}

/// One row of [`PackedRows`].
#[derive(Clone, Copy, Debug)]
pub struct PackedRow<'r> {
    /// The key, as [`encode`] writes it.
    pub key: &'r [u8],
    /// The value.
    pub value: ValueRef<'r>,
}

impl PackedRows {
    /// Appends a row with an encoded key. `writes` is the number of database rows that storing its value will write.
    pub fn push(&mut self, key: &[u8], value: ValueRef<'_>, writes: u64) {
        let bytes = Arc::make_mut(&mut self.bytes);
        self.spans.push(Span { key: bytes.len(), value: bytes.len() + key.len(), writes });
        bytes.extend_from_slice(key);
        encode(value, bytes);
    }

    /// The number of rows.
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// The memory that the rows take, in bytes.
    pub fn bytes(&self) -> u64 {
        (self.bytes.len() + self.spans.len() * size_of::<Span>()) as u64
    }

    /// For each packed row, the number of database rows that storing it writes.
    pub fn writes(&self) -> impl Iterator<Item = u64> {
        self.spans.iter().map(|span| span.writes)
    }

    /// The rows, in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = PackedRow<'_>> {
        let row =
            |span| PackedRow { key: self.key(span), value: value_at(&self.bytes, span.value) };
        self.spans.iter().map(row)
    }

    /// Returns the row at index `at`.
    #[inline]
    pub fn get(&self, at: usize) -> PackedRow<'_> {
        let span = &self.spans[at];
        PackedRow { key: self.key(span), value: value_at(&self.bytes, span.value) }
    }

    /// Returns the rows with the indexes `numbers`. They share their bytes with `self`.
    pub fn pick(&self, numbers: impl Iterator<Item = usize>) -> Self {
        Self {
            bytes: Arc::clone(&self.bytes),
            spans: numbers.map(|number| self.spans[number]).collect(),
        }
    }

    /// Returns a closure that finds a row's index by its encoded key. It is fastest if the keys are looked up in the
    /// order of the rows.
    pub fn finder(&self) -> impl FnMut(&[u8]) -> Option<usize> {
        let (mut last, mut by_key) = (0, None);
        move |key| self.find(key, &mut last, &mut by_key)
    }

    /// Finds the index of the row with `key`. It first tries the neighbourhood of the `last` row found. Otherwise it
    /// uses the map `by_key`, which it builds on first use.
    fn find(&self, key: &[u8], last: &mut usize, by_key: &mut Option<ByKey>) -> Option<usize> {
        let is_at =
            |number: &usize| self.spans.get(*number).is_some_and(|span| self.key(span) == key);
        *last = [*last + 1, *last, 0].into_iter().find(is_at).or_else(|| {
            let index = || self.iter().map(|row| row.key.into()).zip(0..).collect();
            by_key.get_or_insert_with(index).get(key).copied()
        })?;
        Some(*last)
    }

    /// Removes and returns the rows from number `at` on.
    pub fn split_off(&mut self, at: usize) -> Self {
        Self { bytes: Arc::clone(&self.bytes), spans: self.spans.split_off(at) }
    }

    /// Appends the rows that [`Self::split_off`] has removed from `self`.
    pub fn rejoin(&mut self, rest: Self) {
        assert!(Arc::ptr_eq(&self.bytes, &rest.bytes), "both are parts of the same rows");
        self.spans.extend(rest.spans);
    }

    /// Returns the rows for whose encoded key `keep` returns true.
    pub fn filter(&self, keep: impl Fn(&[u8]) -> bool) -> Self {
        let spans = self.spans.iter().filter(|span| keep(self.key(span))).copied().collect();
        Self { bytes: Arc::clone(&self.bytes), spans }
    }

    /// Runs `statement` on this thread. Meanwhile the SQL functions `dotfill_has` and `dotfill_value` answer from these
    /// rows.
    pub fn feed<T>(self, statement: impl FnOnce() -> T) -> T {
        FEED.set(Feed { rows: self, ..Feed::default() });
        let result = statement();
        FEED.take();
        result
    }

    #[inline]
    fn key(&self, span: &Span) -> &[u8] {
        &self.bytes[span.key..span.value]
    }
}

type ByKey = HashMap<Box<[u8]>, usize>;

#[inline]
fn value_at(bytes: &[u8], at: usize) -> ValueRef<'_> {
    bytes.get(at..).and_then(decode).map_or(ValueRef::Null, |(value, _)| value)
}

thread_local! {
    static FEED: RefCell<Feed> = RefCell::default();
    static COUNTS: RefCell<Vec<u64>> = RefCell::default();
}

#[derive(Default)]
struct Feed {
    rows: PackedRows,
    /// The index of the row that `dotfill_has` and `dotfill_value` each found last. Each function needs its own
    /// position, because `SQLite` may test all rows before it updates the first.
    cursors: [usize; 2],
    /// Row numbers by key, built when a key is first asked for out of order.
    by_key: Option<ByKey>,
    key: Vec<u8>,
}

impl Feed {
    fn find(&mut self, cursor: usize, arguments: &Context<'_>) -> Option<Span> {
        let Self { rows, cursors, by_key, key } = self;
        key.clear();
        (0..arguments.len()).for_each(|index| encode(arguments.get_raw(index), key));
        rows.find(key, &mut cursors[cursor], by_key).map(|number| rows.spans[number])
    }
}

/// An encoded value at an offset in shared bytes. An SQL function can return it without copying it first.
pub struct Fed(pub Arc<Vec<u8>>, pub usize);

impl ToSql for Fed {
    #[inline]
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        Ok(ToSqlOutput::Borrowed(value_at(&self.0, self.1)))
    }
}

/// Runs `statement`, and returns how often it called `dotfill_count(i)` for each `i` below `counters`.
pub fn count_calls<T>(counters: usize, statement: impl FnOnce() -> T) -> (T, Vec<u64>) {
    COUNTS.set(vec![0; counters]);
    (statement(), COUNTS.take())
}

/// Registers the SQL functions of this module on `conn`. Triggers and views cannot call them.
pub fn register(conn: &Connection) -> Result<(), DbError> {
    let what = "register dotfill's functions";
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DIRECTONLY;
    conn.create_scalar_function("dotfill_has", -1, flags, |key| {
        Ok(FEED.with_borrow_mut(|feed| feed.find(0, key).is_some()))
    })
    .doing(what)?;
    conn.create_scalar_function("dotfill_value", -1, flags, |key| {
        Ok(FEED.with_borrow_mut(|feed| {
            let at = feed.find(1, key).map_or(usize::MAX, |span| span.value);
            Fed(Arc::clone(&feed.rows.bytes), at)
        }))
    })
    .doing(what)?;
    conn.create_scalar_function("dotfill_count", 1, flags, |arguments| {
        let i: usize = arguments.get(0)?;
        COUNTS.with_borrow_mut(|counts| counts.get_mut(i).map(|count| *count += 1));
        Ok(rusqlite::types::Null)
    })
    .doing(what)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::{Datum, Sql, encoded};

    #[test]
    fn each_key_gets_its_own_value_in_any_order() {
        let conn = Connection::open_in_memory().expect("a database");
        register(&conn).expect("the functions");
        let mut rows = PackedRows::default();
        for key in [1, 2, 4, 9] {
            rows.push(&encoded(&[Datum::Integer(key)]), ValueRef::Integer(key * 10), 1);
        }
        let sql =
            "SELECT group_concat(dotfill_value(value)) FROM json_each(?1) WHERE dotfill_has(value)";
        let fed = |rows: PackedRows, keys: &str| {
            rows.feed(|| conn.value::<String>("feed", sql, [keys])).expect("values")
        };
        assert_eq!(fed(rows.clone(), "[1, 2, 3, 4, 9]"), "10,20,40,90");
        assert_eq!(fed(rows.clone(), "[9, 4, 4, \"2\", 2.0, 1]"), "90,40,40,10");
        assert_eq!(fed(rows.split_off(2), "[1, 2, 4, 9]"), "40,90");
    }
}

//! Reads values from the stored records of a table, as `SQLite` would return them. A *record* is a row in `SQLite`'s
//! file format: a header with one *serial type* (a code for the type and size) for each *field*, followed by the
//! fields' values.
//!
//! This module never writes a record. If a value cannot be read from the record alone, as with a column's default, it
//! gives up, and the caller asks `SQLite`. Texts keep the encoding of their database.

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::{Affinity, Datum, DbError, KeyKind, ROWID, Sql, Table, encode};

const WHAT: &str = "read the layout of a table";

/// Where a record has the value of one column.
#[derive(Clone, Debug)]
enum Place {
    Rowid,
    Field {
        number: usize,
        /// Whether the column has `REAL` affinity. Such a column stores a whole number as an integer, which must be
        /// converted back.
        is_real: bool,
        /// What `SQLite` returns for a record that was written before the column was added, and so has no field for it.
        /// It is `None` if that is not known.
        absent: Option<Datum>,
    },
}

/// Reads some columns of one table.
#[derive(Clone, Debug)]
pub struct RecordReader {
    places: Vec<Place>,
    /// The serial type and the offset of each field up to the last wanted one, in the record that is being read.
    fields: Vec<(u64, usize)>,
}

impl RecordReader {
    /// Prepares to read `columns` of `table`. Returns `None` unless the table stores each of them.
    pub fn new(conn: &Connection, table: &str, columns: &[&str]) -> Result<Option<Self>, DbError> {
        Self::with_defaults(conn, table, columns, |_, default| {
            default.is_none().then_some(Datum::Null)
        })
    }

    /// As [`Self::new`]. `find_absent` gets a column's affinity and its declared default, and returns the value of a record
    /// that lacks the column.
    pub(crate) fn with_defaults(
        conn: &Connection,
        table: &str,
        columns: &[&str],
        find_absent: fn(Affinity, Option<&str>) -> Option<Datum>,
    ) -> Result<Option<Self>, DbError> {
        let table = Table::read_to_index(conn, table)?;
        let stored = stored_columns(conn, &table)?;
        let place = |name: &&str| {
            let Some(column) = table.columns.iter().find(|column| column.name == *name) else {
                return ROWID
                    .iter()
                    .any(|id| id.eq_ignore_ascii_case(name))
                    .then_some(Place::Rowid);
            };
            if table.key_kind == KeyKind::Integer && column.key_position > 0 {
                return Some(Place::Rowid);
            }
            let affinity = Affinity::of(&column.type_name, table.strict);
            Some(Place::Field {
                number: stored.iter().position(|field| field == column.name)?,
                is_real: affinity == Affinity::Real,
                absent: find_absent(affinity, column.default.as_deref()),
            })
        };
        let places: Option<Vec<Place>> = columns.iter().map(place).collect();
        Ok(places.map(|places| {
            let ends = places.iter().map(|place| match place {
                Place::Rowid => 0,
                Place::Field { number, .. } => number + 1,
            });
            Self { fields: vec![(0, 0); ends.max().unwrap_or(0)], places }
        }))
    }

    /// Appends the wanted values of a row to `out`, in the form of [`encode`]. Returns `None` if the record lacks the
    /// field of a column that has a default, or if the record is damaged.
    pub fn read(&mut self, rowid: i64, record: &[u8], out: &mut Vec<u8>) -> Option<()> {
        self.visit(rowid, record, |_, value| encode(value, out))
    }

    /// As [`Self::read`], but passes each value to `take`, with its place among the wanted ones.
    #[inline]
    pub fn visit(
        &mut self,
        rowid: i64,
        record: &[u8],
        mut take: impl FnMut(usize, ValueRef<'_>),
    ) -> Option<()> {
        let fields = find_fields(record, &mut self.fields)?;
        for (at, place) in self.places.iter().enumerate() {
            let value = match place {
                Place::Rowid => ValueRef::Integer(rowid),
                Place::Field { number, is_real, absent } => match fields.get(*number) {
                    Some(&(kind, offset)) => read_value(kind, record.get(offset..)?, *is_real)?,
                    None => absent.as_ref()?.as_ref(),
                },
            };
            take(at, value);
        }
        Some(())
    }
}

/// Fills `fields` with the serial types and the offsets of a record's first fields. Returns those that the record has.
#[inline]
fn find_fields<'f>(record: &[u8], fields: &'f mut [(u64, usize)]) -> Option<&'f [(u64, usize)]> {
    let (mut at, mut count) = (0, 0);
    let mut offset = usize::try_from(read_varint(record, &mut at)?).ok()?;
    let header = record.get(..offset)?;
    while count < fields.len() && at < header.len() {
        let kind = read_varint(header, &mut at)?;
        fields[count] = (kind, offset);
        offset = offset.checked_add(size_of_value(kind)?)?;
        count += 1;
    }
    Some(&fields[..count])
}

/// The columns of `table` in the order of the fields of its records.
pub(crate) fn stored_columns(conn: &Connection, table: &Table) -> Result<Vec<String>, DbError> {
    let sql = if table.key_kind == KeyKind::WithoutRowid {
        "SELECT name FROM pragma_index_xinfo(?1, 'main') ORDER BY seqno"
    } else {
        "SELECT name FROM pragma_table_xinfo(?1, 'main') WHERE hidden <> 2 ORDER BY cid"
    };
    conn.all(WHAT, sql, [&table.name], |row| row.get(0))
}

/// Iterates over the serial types of a record's values. The iterator ends early if the record is damaged.
#[inline]
pub fn serial_types(record: &[u8]) -> impl Iterator<Item = u64> {
    let mut at = 0;
    let header =
        read_varint(record, &mut at).and_then(|bytes| record.get(..bytes.try_into().ok()?));
    std::iter::from_fn(move || read_varint(header?, &mut at))
}

/// The size in bytes of a value whose serial type is `kind`.
#[inline]
pub(crate) fn size_of_value(kind: u64) -> Option<usize> {
    const SIZES: [usize; 10] = [0, 1, 2, 3, 4, 6, 8, 8, 0, 0];
    let kind = usize::try_from(kind).ok()?;
    if kind < 12 { SIZES.get(kind).copied() } else { Some((kind - 12) / 2) }
}

#[expect(clippy::inline_always, reason = "its caller then needs no second branch on the type")]
#[inline(always)]
#[expect(clippy::cast_precision_loss, reason = "SQLite converts in the same way")]
pub(crate) fn read_value(kind: u64, rest: &[u8], is_real: bool) -> Option<ValueRef<'_>> {
    let bytes = rest.get(..size_of_value(kind)?)?;
    let integer = match kind {
        0 => return Some(ValueRef::Null),
        // Fast path: if at least eight bytes follow, read them as one word, and shift the extra bytes out.
        1..=6 if let Some(word) = rest.first_chunk() => {
            i64::from_be_bytes(*word) >> (64 - 8 * bytes.len())
        }
        1..=6 => {
            let sign = i64::from(bytes[0].cast_signed());
            bytes[1..].iter().fold(sign, |number, byte| number << 8 | i64::from(*byte))
        }
        7 => {
            let real = f64::from_be_bytes(*bytes.first_chunk()?);
            return Some(if real.is_nan() { ValueRef::Null } else { ValueRef::Real(real) });
        }
        8 => 0,
        9 => 1,
        _ if kind.is_multiple_of(2) => return Some(ValueRef::Blob(bytes)),
        _ => return Some(ValueRef::Text(bytes)),
    };
    Some(if is_real { ValueRef::Real(integer as f64) } else { ValueRef::Integer(integer) })
}

/// Reads the variable-length integer at `at`, and moves `at` past it.
#[inline]
fn read_varint(bytes: &[u8], at: &mut usize) -> Option<u64> {
    let first = *bytes.get(*at)?;
    if first >= 0x80 {
        let (value, length) = read_long_varint(&bytes[*at..])?;
        *at += length;
        return Some(value);
    }
    *at += 1;
    Some(first.into())
}

/// Reads a variable-length integer of several bytes. Returns its value and its length in bytes.
#[inline(never)]
fn read_long_varint(bytes: &[u8]) -> Option<(u64, usize)> {
    let mut value = 0;
    for at in 0..8 {
        let byte = *bytes.get(at)?;
        value = value << 7 | u64::from(byte & 0x7f);
        if byte < 0x80 {
            return Some((value, at + 1));
        }
    }
    Some((value << 8 | u64::from(*bytes.get(8)?), 9))
}

/// Iterates over the values of any record, as they are stored. The iterator ends early if the record is damaged.
#[inline]
pub fn values(record: &[u8]) -> impl Iterator<Item = ValueRef<'_>> {
    let mut at = 0;
    let header = read_varint(record, &mut at).and_then(|bytes| usize::try_from(bytes).ok());
    let (kinds, rest) = header.and_then(|bytes| record.split_at_checked(bytes)).unwrap_or_default();
    Values { kinds, at, rest }
}

struct Values<'r> {
    /// The record's header. `at` is the offset of the next serial type in it.
    kinds: &'r [u8],
    at: usize,
    rest: &'r [u8],
}

impl<'r> Iterator for Values<'r> {
    type Item = ValueRef<'r>;

    #[expect(clippy::inline_always, reason = "its caller then needs no second branch on the type")]
    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        let kind = read_varint(self.kinds, &mut self.at)?;
        let value = read_value(kind, self.rest, false)?;
        self.rest = &self.rest[size_of_value(kind)?..];
        Some(value)
    }
}

//! Encodes the cell of an edited or added record, and compares keys with stored ones.

use std::cmp::Ordering;
use std::ops::Range;

use rusqlite::types::ValueRef;

use super::Edit;
use super::tree::{Field, Tree};
use crate::db::record::{read_value, size_of_value, values};
use crate::db::{self, Datum};
use crate::pages::builder::{varint_bytes, write_varint};
use crate::pages::format::{Cell, Shape, read_varint};

/// The key of a cell or of a divider.
#[derive(Clone, Copy)]
pub(super) enum StoredKey<'k> {
    Rowid(i64),
    /// The part of its record that is not in overflow pages.
    Record(&'k [u8]),
}

impl<'k> StoredKey<'k> {
    /// The key of a `cell` of a leaf, which was decoded from `bytes`.
    #[inline]
    pub fn of_cell(tree: &Tree, cell: &Cell, bytes: &'k [u8]) -> Self {
        if tree.has_rowids() {
            Self::Rowid(cell.rowid)
        } else {
            Self::Record(&bytes[cell.local.clone()])
        }
    }

    /// Decodes a divider, which lacks the child of its cell.
    pub fn of_divider(tree: &Tree, divider: &'k [u8], usable: usize) -> Option<Self> {
        if tree.has_rowids() {
            return Some(Self::Rowid(read_varint(divider, &mut 0)?.cast_signed()));
        }
        let cell = Shape { is_leaf: true, has_rowids: false }.cell(divider, 0, usable)?;
        Some(Self::of_cell(tree, &cell, divider))
    }
}

/// How an encoded `key` compares with a stored one. Returns `None` if that depends on overflow
/// pages, or on a floating point number, which may equal an integer.
#[expect(clippy::inline_always, reason = "a call costs more than comparing two rowids")]
#[inline(always)]
pub(super) fn compare(key: &[u8], stored: StoredKey<'_>) -> Option<Ordering> {
    match (stored, db::decode(key)?.0) {
        (StoredKey::Rowid(stored), ValueRef::Integer(rowid)) => Some(rowid.cmp(&stored)),
        (StoredKey::Rowid(_), _) => None,
        (StoredKey::Record(record), ValueRef::Integer(first))
            if let Some(stored) = leading_integer(record)
                && stored != first =>
        {
            Some(first.cmp(&stored))
        }
        (StoredKey::Record(record), _) => compare_fields(key, record),
    }
}

/// The first value of a record, if that is an integer of few bytes and the header is short. It decides most
/// comparisons of clock rows.
#[inline]
fn leading_integer(record: &[u8]) -> Option<i64> {
    let [header @ 2..0x80, bytes @ 1..=4, ..] = *record else { return None };
    let word = record.get(header.into()..)?.first_chunk()?;
    Some((i32::from_be_bytes(*word) >> (32 - 8 * bytes)).into())
}

fn compare_fields(key: &[u8], record: &[u8]) -> Option<Ordering> {
    let mut stored = values(record);
    for value in db::decode_all(key) {
        let order = match (value, stored.next()?) {
            (ValueRef::Integer(own), ValueRef::Integer(other)) => own.cmp(&other),
            (ValueRef::Real(_), _) | (_, ValueRef::Real(_)) => return None,
            (own, other) => db::order(own, other),
        };
        if order.is_ne() {
            return Some(order);
        }
    }
    Some(Ordering::Equal)
}

/// A record under construction.
#[derive(Default)]
pub(super) struct Record {
    kinds: Vec<u8>,
    body: Vec<u8>,
    /// The fields before the first edited one, which are not copied until the cell is written: their serial types and
    /// their values, as places in the former record.
    kept: [Range<usize>; 2],
}

impl Record {
    /// Becomes `former` with the fields that `edit` sets. Returns the number of fields of `former`, or `None` to decline
    /// the edit.
    #[inline]
    pub fn set_fields(
        &mut self,
        fields: &[Field],
        former: &[u8],
        edit: &Edit<'_>,
    ) -> Option<usize> {
        self.clear();
        let mut at = 0;
        let mut offset = usize::try_from(read_varint(former, &mut at)?).ok()?;
        let header = former.get(..offset)?;
        let (first_kind, mut count) = (at, 0);
        while at < header.len() && fields.get(count).is_some_and(|field| field.given.is_none()) {
            offset = offset.checked_add(size_of_value(read_kind(header, &mut at)?)?)?;
            count += 1;
        }
        self.kept = [first_kind..at, header.len()..offset];

        // Everything before these two places is in the new record.
        let (mut kinds_done, mut body_done) = (at, offset);
        for field in &fields[count..] {
            let (kind_at, value_at) = (at, offset);
            let kind = if at < header.len() { Some(read_kind(header, &mut at)?) } else { None };
            offset = offset.checked_add(kind.map_or(Some(0), size_of_value)?)?;
            count += usize::from(kind.is_some());
            if kind.is_some() && field.given.is_none() {
                continue;
            }
            if kinds_done < kind_at {
                self.kinds.extend_from_slice(header.get(kinds_done..kind_at)?);
                self.body.extend_from_slice(former.get(body_done..value_at)?);
            }
            (kinds_done, body_done) = (at, offset);

            let mut value = match kind {
                Some(kind) => read_value(kind, former.get(value_at..)?, field.is_real)?,
                None => field.default.as_ref().map(Datum::as_ref)?,
            };
            if let Some(given) = field.given {
                db::decode_all(edit.old).nth(given).filter(|old| *old == value)?;
                value = db::decode_all(edit.new).nth(given).filter(|new| field.admits(*new))?;
            }
            self.push(value, field);
        }
        if kinds_done < header.len() || body_done != former.len() {
            let kinds = header.get(kinds_done..)?;
            // Each number in a header ends with a byte below 128.
            count += kinds.iter().filter(|byte| **byte < 0x80).count();
            self.kinds.extend_from_slice(kinds);
            self.body.extend_from_slice(former.get(body_done..)?);
        }
        Some(count)
    }

    /// Becomes the record that `edit` adds. Returns `None` to decline the edit.
    pub fn set_all(&mut self, fields: &[Field], edit: &Edit<'_>) -> Option<()> {
        self.clear();
        let mut fields = fields.iter();
        for part in [edit.key, edit.new] {
            for value in db::decode_all(part) {
                self.push(value, fields.next().filter(|field| field.admits(value))?);
            }
        }
        fields.next().is_none().then_some(())
    }

    /// Appends its cell in a leaf to `to`, unless it would need overflow pages. `former` is the record that was given to
    /// [`Self::set_fields`], if any.
    #[inline]
    pub fn write_cell(
        &self,
        (rowid, former): (Option<i64>, &[u8]),
        usable: usize,
        to: &mut Vec<u8>,
    ) -> Option<()> {
        let (first_kinds, first_values) =
            (former.get(self.kept[0].clone())?, former.get(self.kept[1].clone())?);
        // The size of a header includes the bytes that state it.
        let kinds = first_kinds.len() + self.kinds.len();
        let header = kinds + varint_bytes((kinds + varint_bytes(kinds as u64)) as u64);
        let payload = header + first_values.len() + self.body.len();
        let shape = Shape { is_leaf: true, has_rowids: rowid.is_some() };
        if shape.local_bytes(payload, usable) < payload {
            return None;
        }
        push_varint(payload as u64, to);
        if let Some(rowid) = rowid {
            push_varint(rowid.cast_unsigned(), to);
        }
        push_varint(header as u64, to);
        to.extend_from_slice(first_kinds);
        push_bytes(&self.kinds, to);
        to.extend_from_slice(first_values);
        to.extend_from_slice(&self.body);
        Some(())
    }

    #[inline]
    fn clear(&mut self) {
        self.kinds.clear();
        self.body.clear();
        self.kept = [0..0, 0..0];
    }

    #[expect(clippy::inline_always, reason = "its caller has just found the type of the value")]
    #[inline(always)]
    fn push(&mut self, value: ValueRef<'_>, field: &Field) {
        let (kind, bytes) = match value {
            ValueRef::Null => (0, &[][..]),
            ValueRef::Integer(number) => return self.push_integer(number),
            ValueRef::Real(real) => match whole_number(real).filter(|_| field.is_real) {
                Some(number) => return self.push_integer(number),
                None => (7, &real.to_be_bytes()[..]),
            },
            ValueRef::Text(text) => (13 + 2 * text.len() as u64, text),
            ValueRef::Blob(blob) => (12 + 2 * blob.len() as u64, blob),
        };
        push_varint(kind, &mut self.kinds);
        self.body.extend_from_slice(bytes);
    }

    #[inline]
    fn push_integer(&mut self, number: i64) {
        let (kind, bytes) = match number {
            0 => return self.kinds.push(8),
            1 => return self.kinds.push(9),
            _ => match number ^ (number >> 63) {
                ..0x80 => (1, 1),
                0x80..0x8000 => (2, 2),
                0x8000..0x80_0000 => (3, 3),
                0x80_0000..0x8000_0000 => (4, 4),
                0x8000_0000..0x8000_0000_0000 => (5, 6),
                _ => (6, 8),
            },
        };
        self.kinds.push(kind);
        // A copy of a fixed size needs no call.
        let end = self.body.len() + bytes;
        self.body.extend_from_slice(&(number << (64 - 8 * bytes)).to_be_bytes());
        self.body.truncate(end);
    }
}

/// The integer that is shorter than `real`, and that converts back to the same bits.
#[expect(clippy::cast_possible_truncation, clippy::cast_precision_loss, reason = "it is compared")]
fn whole_number(real: f64) -> Option<i64> {
    let number = real as i64;
    ((number as f64).to_bits() == real.to_bits() && number.unsigned_abs() < 1 << 47)
        .then_some(number)
}

/// Reads a serial type, of which most have one byte.
#[inline]
fn read_kind(header: &[u8], at: &mut usize) -> Option<u64> {
    match *header.get(*at)? {
        kind @ ..0x80 => {
            *at += 1;
            Some(kind.into())
        }
        _ => read_varint(header, at),
    }
}

/// Appends `bytes`, without a call of the C library if there is only one.
#[inline]
fn push_bytes(bytes: &[u8], to: &mut Vec<u8>) {
    match bytes {
        [only] => to.push(*only),
        _ => to.extend_from_slice(bytes),
    }
}

#[expect(clippy::inline_always, reason = "a call costs more than a short varint")]
#[inline(always)]
fn push_varint(value: u64, to: &mut Vec<u8>) {
    if let Ok(byte @ ..0x80) = u8::try_from(value) {
        return to.push(byte);
    }
    // Growing by a fixed size needs no call.
    let start = to.len();
    to.extend_from_slice(&[0; 9]);
    let unused = write_varint(value, &mut to[start..]).len();
    to.truncate(start + 9 - unused);
}

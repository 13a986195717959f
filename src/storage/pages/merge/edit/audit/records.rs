//! The audit's own decoder of cells and records.

use std::cmp::Ordering;

use rusqlite::types::ValueRef;

use crate::db::decode_all;
use crate::pages::audit::{bytes_before_overflow, split_varint};
use crate::pages::merge::edit::Edit;
use crate::pages::merge::edit::tree::Field;

/// The bytes of a value, for the serial types below those of BLOBs and texts.
const LENGTHS: [usize; 12] = [0, 1, 2, 3, 4, 6, 8, 8, 0, 0, 0, 0];

/// The cell of a leaf, or a divider that is a record.
pub(super) struct Row<'r> {
    pub cell: &'r [u8],
    pub rowid: Option<i64>,
    pub has_chain: bool,
    /// The part of the record that is in the cell.
    record: &'r [u8],
}

impl<'r> Row<'r> {
    /// Decodes the cell at the start of `bytes`.
    #[expect(clippy::inline_always, reason = "its result then stays in registers")]
    #[inline(always)]
    pub fn read(bytes: &'r [u8], has_rowid: bool, usable: usize) -> Option<Self> {
        let (payload, mut rest) = split_varint(bytes)?;
        let mut rowid = None;
        if has_rowid {
            let (number, after) = split_varint(rest)?;
            (rowid, rest) = (Some((number as u64).cast_signed()), after);
        }
        let local = bytes_before_overflow(payload, usable, has_rowid);
        let record = rest.get(..local.unwrap_or(payload))?;
        let end = bytes.len() - rest.len() + record.len() + local.map_or(0, |_| 4);
        Some(Self { cell: bytes.get(..end)?, rowid, has_chain: local.is_some(), record })
    }

    /// Whether it has the encoded `key`.
    #[inline]
    pub fn has_key(&self, key: &[u8]) -> bool {
        if let Some(rowid) = self.rowid {
            return decode_all(key).next() == Some(ValueRef::Integer(rowid));
        }
        let mut own = self.fields();
        decode_all(key).all(|value| own.next().is_some_and(|field| field.holds(value, false)))
    }

    /// Whether it is `old` with the values of `edit`, and with defaults where `old` was too short.
    pub fn is_edited(&self, old: &Self, fields: &[Field], edit: &Edit<'_>) -> bool {
        let (mut before, mut after) = (old.fields(), self.fields());
        // The fields from here on stay as they are, and are compared together.
        let mut kept = before;
        for field in fields {
            let (from_field, was) = (before, before.next());
            if field.given.is_none() && was.is_some() {
                continue;
            }
            let Some(is) = after.pass(kept, from_field).and_then(|()| after.next()) else {
                return false;
            };
            kept = before;
            let default = || field.default.as_ref().map(|default| default.as_ref());
            let holds = |stored: Stored<'_>, value: Option<ValueRef<'_>>| {
                value.is_some_and(|value| stored.holds(value, field.is_real))
            };
            let is_right = if let Some(given) = field.given {
                let expected = decode_all(edit.old).nth(given);
                was.map_or_else(|| default() == expected, |was| holds(was, expected))
                    && holds(is, decode_all(edit.new).nth(given))
            } else {
                holds(is, default())
            };
            if !is_right {
                return false;
            }
        }
        (self.rowid, self.has_chain, old.has_chain) == (old.rowid, false, false)
            && is_same(kept.kinds, after.kinds)
            && is_same(kept.body, after.body)
    }

    /// Whether it is the record that `edit` adds.
    pub fn is_added(&self, fields: &[Field], edit: &Edit<'_>) -> bool {
        let (mut own, mut fields) = (self.fields(), fields.iter());
        for part in [edit.key, edit.new] {
            for value in decode_all(part) {
                let (Some(is), Some(field)) = (own.next(), fields.next()) else { return false };
                if !is.holds(value, field.is_real) {
                    return false;
                }
            }
        }
        fields.next().is_none() && !self.has_chain && own.kinds.is_empty() && own.body.is_empty()
    }

    /// Whether its first `count` fields are known to be less than those of `other`.
    pub fn precedes(&self, other: &Self, count: usize) -> bool {
        let (mut own, mut others) = (self.fields(), other.fields());
        for _ in 0..count {
            let (Some(own), Some(other)) = (own.next(), others.next()) else { break };
            match own.compare(other) {
                Some(Ordering::Equal) => {}
                order => return order == Some(Ordering::Less),
            }
        }
        false
    }

    #[inline]
    fn fields(&self) -> Fields<'r> {
        let split = |(size, rest): (usize, &'r [u8])| {
            rest.split_at_checked(size.checked_sub(self.record.len() - rest.len())?)
        };
        let (kinds, body) = split_varint(self.record).and_then(split).unwrap_or_default();
        Fields { kinds, body }
    }
}

/// As `==`, without a call of the C library for empty slices.
#[inline]
fn is_same(left: &[u8], right: &[u8]) -> bool {
    left.len() == right.len() && (left.is_empty() || left == right)
}

/// What is left of a record's header and of its values.
#[derive(Clone, Copy)]
struct Fields<'r> {
    kinds: &'r [u8],
    body: &'r [u8],
}

impl<'r> Fields<'r> {
    /// Passes the fields that another record has from `start` up to `end`. Returns `None` if its own differ.
    #[inline]
    fn pass(&mut self, start: Fields<'_>, end: Fields<'_>) -> Option<()> {
        let kinds = self.kinds.split_off(..start.kinds.len() - end.kinds.len())?;
        let body = self.body.split_off(..start.body.len() - end.body.len())?;
        (is_same(kinds, &start.kinds[..kinds.len()]) && is_same(body, &start.body[..body.len()]))
            .then_some(())
    }

    #[expect(clippy::inline_always, reason = "it runs for each field of each row")]
    #[inline(always)]
    fn next(&mut self) -> Option<Stored<'r>> {
        let (kind, kinds) = split_varint(self.kinds)?;
        let length = LENGTHS.get(kind).map_or_else(|| kind / 2 - 6, |length| *length);
        let (bytes, body) = self.body.split_at_checked(length)?;
        (self.kinds, self.body) = (kinds, body);
        Some(Stored { kind, bytes })
    }
}

/// One field: its serial type, and its bytes.
#[derive(Clone, Copy)]
struct Stored<'r> {
    kind: usize,
    bytes: &'r [u8],
}

impl Stored<'_> {
    #[inline]
    fn integer(self) -> Option<i64> {
        match self.kind {
            1..=6 => {
                let sign = if self.bytes[0] < 0x80 { 0 } else { -1 };
                Some(self.bytes.iter().fold(sign, |high, byte| high << 8 | i64::from(*byte)))
            }
            8 => Some(0),
            9 => Some(1),
            _ => None,
        }
    }

    /// Whether `SQLite` reads it as `value` from a column that `is_real` or not.
    #[expect(clippy::inline_always, reason = "it runs for each field of each added row")]
    #[inline(always)]
    #[expect(clippy::cast_precision_loss, reason = "SQLite converts in the same way")]
    fn holds(self, value: ValueRef<'_>, is_real: bool) -> bool {
        match value {
            ValueRef::Null => self.kind == 0,
            ValueRef::Integer(number) => !is_real && self.integer() == Some(number),
            ValueRef::Real(real) => match self.integer() {
                Some(whole) => is_real && (whole as f64).to_bits() == real.to_bits(),
                None => self.kind == 7 && self.bytes == real.to_be_bytes(),
            },
            ValueRef::Text(text) => self.kind == 13 + 2 * text.len() && self.bytes == text,
            ValueRef::Blob(blob) => self.kind == 12 + 2 * blob.len() && self.bytes == blob,
        }
    }

    /// The order of the collation `BINARY`; `None` for a floating point number.
    #[inline]
    fn compare(self, other: Self) -> Option<Ordering> {
        if self.kind == other.kind && matches!(self.kind, 1..=6 | 8 | 9) {
            return Some(self.integer().cmp(&other.integer()));
        }
        let class = |field: Self| match field.kind {
            0 => Some(0),
            1..=6 | 8 | 9 => Some(1),
            7 | 10 | 11 => None,
            kind => Some(3 - kind % 2),
        };
        Some(match (class(self)?, class(other)?) {
            (1, 1) => self.integer().cmp(&other.integer()),
            (own, others) => own.cmp(&others).then_with(|| self.bytes.cmp(other.bytes)),
        })
    }
}

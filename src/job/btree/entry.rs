//! One entry of an index outside `SQLite`: its values as [`db::encode`] writes them, and a key whose bytes sort as the entry
//! does.
//!
//! `SQLite` places each entry itself, so the order of keys only affects speed. Their equality decides uniqueness.

use rusqlite::Connection;
use rusqlite::types::ValueRef;
use xxhash_rust::xxh3::xxh3_128;

use super::layout::{Collation, Field};
use crate::db::{self, Datum, DbError, Sql};

/// The bytes of a text or a BLOB that a key has. A hash stands for the rest.
const VALUE_BYTES_MAX: usize = 512;

/// The encoding of a database. In an entry, UTF-16 text is hexadecimal: a conversion to UTF-8 and back changes some texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoding {
    Utf8,
    Utf16 { is_big_endian: bool },
}

impl Encoding {
    pub fn of(conn: &Connection) -> Result<Self, DbError> {
        Ok(match conn.setting::<String>("encoding")?.as_str() {
            "UTF-8" => Self::Utf8,
            name => Self::Utf16 { is_big_endian: name == "UTF-16be" },
        })
    }

    /// The SQL that reads `value` into an entry.
    pub fn read(self, value: &str) -> String {
        self.convert_text(value, &format!("hex(CAST({value} AS BLOB))"))
    }

    /// The SQL for the value of an entry that is bound to parameter `number`.
    pub fn parameter(self, number: usize) -> String {
        self.convert_text(&format!("?{number}"), &format!("CAST(unhex(?{number}) AS TEXT)"))
    }

    fn convert_text(self, value: &str, converted: &str) -> String {
        match self {
            Self::Utf8 => value.to_owned(),
            Self::Utf16 { .. } => format!("iif(typeof({value}) = 'text', {converted}, {value})"),
        }
    }

    /// A value of an entry as people know it.
    pub fn restore(self, value: ValueRef<'_>) -> Datum {
        let (Self::Utf16 { is_big_endian }, ValueRef::Text(digits)) = (self, value) else {
            return value.into();
        };
        let unit = |digits: &[u8]| {
            let unit = u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?;
            Some(if is_big_endian { unit } else { unit.swap_bytes() })
        };
        let units: Vec<u16> = digits.chunks(4).filter_map(unit).collect();
        Datum::Text(String::from_utf16_lossy(&units).into_bytes())
    }

    /// Appends the key of the first values of `entry`, one for each of `fields`.
    pub fn push_key(self, fields: &[Field], entry: &[u8], key: &mut Vec<u8>) {
        for (field, value) in fields.iter().zip(values(entry)) {
            let start = key.len();
            if self == Self::Utf8 || field.collation == Collation::Binary {
                push_value(value, field.collation, key);
            } else {
                push_value(self.restore(value).as_ref(), field.collation, key);
            }
            if field.descending {
                key[start..].iter_mut().for_each(|byte| *byte = !*byte);
            }
        }
    }
}

#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    reason = "the rest is kept"
)]
fn push_value(value: ValueRef<'_>, collation: Collation, key: &mut Vec<u8>) {
    match value {
        ValueRef::Null => key.push(0),
        ValueRef::Integer(integer) if integer.unsigned_abs() < 1 << 53 => {
            push_number(integer as f64, 0, key);
        }
        ValueRef::Integer(integer) => {
            let real = integer as f64;
            push_number(real, (i128::from(integer) - real as i128) as i16, key);
        }
        // The sum turns -0.0 into 0.0.
        ValueRef::Real(real) => push_number(real + 0.0, 0, key),
        ValueRef::Text(text) => match collation {
            Collation::Binary => push_bytes(2, text, key),
            Collation::RTrim => {
                let spaces = text.iter().rev().take_while(|byte| **byte == b' ').count();
                push_bytes(2, &text[..text.len() - spaces], key);
            }
            Collation::NoCase => {
                // NOCASE compares up to the first NUL, and then the lengths.
                let mut folded = text.to_ascii_lowercase();
                if let Some(end) = folded.iter().position(|byte| *byte == 0) {
                    folded[end..].fill(0);
                }
                push_bytes(2, &folded, key);
            }
        },
        ValueRef::Blob(blob) => push_bytes(3, blob, key),
    }
}

/// Appends the number `real + rest`, where `real` is the nearest double.
fn push_number(real: f64, rest: i16, key: &mut Vec<u8>) {
    let bits = if real.is_sign_negative() { !real.to_bits() } else { real.to_bits() | 1 << 63 };
    let rest = rest.cast_unsigned() ^ 1 << 15;
    let all = 1 << 80 | u128::from(bits) << 16 | u128::from(rest);
    key.extend_from_slice(&all.to_be_bytes()[5..]);
}

fn push_bytes(tag: u8, bytes: &[u8], key: &mut Vec<u8>) {
    let (first, rest) = bytes.split_at(bytes.len().min(VALUE_BYTES_MAX));
    key.push(tag);
    if first.contains(&0) {
        for byte in first {
            key.push(*byte);
            key.extend((*byte == 0).then_some(0xff));
        }
    } else {
        key.extend_from_slice(first);
    }
    key.extend_from_slice(&[0, u8::from(!rest.is_empty())]);
    if !rest.is_empty() {
        key.extend_from_slice(&xxh3_128(rest).to_be_bytes());
    }
}

/// The values of one entry, or of several in a row.
pub(super) fn values(mut entries: &[u8]) -> impl Iterator<Item = ValueRef<'_>> {
    std::iter::from_fn(move || {
        let value;
        (value, entries) = db::decode(entries)?;
        Some(value)
    })
}

pub(super) fn has_null(entry: &[u8]) -> bool {
    values(entry).any(|value| value == ValueRef::Null)
}

/// A checksum of entries that does not depend on their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Checksum {
    pub entries: u64,
    sum: u128,
}

impl Checksum {
    pub fn of(entry: &[u8]) -> Self {
        Self { entries: 1, sum: xxh3_128(entry) }
    }

    pub fn add(&mut self, other: Self) {
        self.entries += other.entries;
        self.sum = self.sum.wrapping_add(other.sum);
    }

    pub fn hash(self) -> u128 {
        self.sum
    }
}

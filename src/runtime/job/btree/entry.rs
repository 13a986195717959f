//! One entry of an index outside `SQLite`, and a key whose bytes sort exactly as the entry does.
//!
//! An entry is its values as [`db::encode`] writes them, except where a [`Form`] says otherwise.

use rusqlite::Connection;
use rusqlite::types::ValueRef;
use xxhash_rust::xxh3::xxh3_128;

use super::layout::{Collation, Field};
pub(super) use crate::db::decode_all as values;
use crate::db::{self, Datum, DbError, Sql, record};

/// How entries are encoded while they are sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// For statements that insert them.
    Values,
    /// As `SQLite` stores them, for pages.
    Record,
}

/// What making the key of an entry shows about it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KeyFacts {
    /// How many bytes at the start of the key no other row may have; 0 if it may have all.
    pub unique_bytes: usize,
    pub has_null: bool,
}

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

    /// Appends a value to an entry, from the way the database stores it.
    #[inline]
    pub fn push_stored(self, value: ValueRef<'_>, entry: &mut Vec<u8>) {
        match value {
            ValueRef::Text(text) if self != Self::Utf8 => {
                db::encode(ValueRef::Text(db::hex(text).to_ascii_uppercase().as_bytes()), entry);
            }
            _ => db::encode(value, entry),
        }
    }

    /// Appends the key of `entry`, whose first `unique` fields must differ between rows.
    #[inline]
    pub fn push_key(
        self,
        fields: &[Field],
        unique: usize,
        form: Form,
        entry: &[u8],
        key: &mut Vec<u8>,
    ) -> KeyFacts {
        match form {
            Form::Record => self.push_fields(fields, unique, record::values(entry), key),
            Form::Values if self == Self::Utf8 => {
                self.push_fields(fields, unique, values(entry), key)
            }
            Form::Values => {
                let stored = values(entry).map(|value| match value.as_str().map(db::unhex) {
                    Ok(Some(text)) => Datum::Text(text),
                    _ => value.into(),
                });
                let stored: Vec<Datum> = stored.collect();
                self.push_fields(fields, unique, stored.iter().map(Datum::as_ref), key)
            }
        }
    }

    /// The `stored` texts have the encoding of the database.
    #[inline]
    fn push_fields<'v>(
        self,
        fields: &[Field],
        unique: usize,
        stored: impl Iterator<Item = ValueRef<'v>>,
        key: &mut Vec<u8>,
    ) -> KeyFacts {
        let key_start = key.len();
        let mut facts = KeyFacts::default();
        for (at, (field, value)) in fields.iter().zip(stored).enumerate() {
            let start = key.len();
            match (self, value) {
                // Only BINARY compares the stored bytes.
                (Self::Utf16 { is_big_endian }, ValueRef::Text(text))
                    if field.collation != Collation::Binary =>
                {
                    push_value(ValueRef::Text(&to_utf8(text, is_big_endian)), field.collation, key);
                }
                _ => push_value(value, field.collation, key),
            }
            if field.descending {
                key[start..].iter_mut().for_each(|byte| *byte = !*byte);
            }
            facts.has_null |= matches!(value, ValueRef::Null);
            if at + 1 == unique && !facts.has_null {
                facts.unique_bytes = key.len() - key_start;
            }
        }
        facts
    }
}

/// Converts as `SQLite` does for a collation: any surrogate forms a pair with the next unit.
fn to_utf8(text: &[u8], is_big_endian: bool) -> Vec<u8> {
    let read = if is_big_endian { u16::from_be_bytes } else { u16::from_le_bytes };
    let mut units = text.as_chunks().0.iter().map(|unit| u32::from(read(*unit)));
    let mut converted = Vec::with_capacity(text.len());
    while let Some(mut code) = units.next() {
        if (0xd800..0xe000).contains(&code)
            && let Some(low) = units.next()
        {
            code = 0x1_0000 + ((code & 0x3ff) << 10) + (low & 0x3ff);
        }
        if let Some(letter) = char::from_u32(code) {
            converted.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
        } else {
            let bytes = [0xe0 | code >> 12, 0x80 | code >> 6 & 0x3f, 0x80 | code & 0x3f];
            converted.extend(bytes.map(|byte| byte.to_le_bytes()[0]));
        }
    }
    converted
}

#[expect(clippy::inline_always, reason = "its caller has just found the type of the value")]
#[inline(always)]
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
            Collation::NoCase if !text.contains(&0) => {
                let start = key.len();
                push_bytes(2, text, key);
                key[start..].make_ascii_lowercase();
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
#[inline]
fn push_number(real: f64, rest: i16, key: &mut Vec<u8>) {
    let bits = if real.is_sign_negative() { !real.to_bits() } else { real.to_bits() | 1 << 63 };
    let rest = rest.cast_unsigned() ^ 1 << 15;
    let all = 1 << 80 | u128::from(bits) << 16 | u128::from(rest);
    key.extend_from_slice(&all.to_be_bytes()[5..]);
}

#[inline]
fn push_bytes(tag: u8, bytes: &[u8], key: &mut Vec<u8>) {
    key.push(tag);
    if memchr::memchr(0, bytes).is_some() {
        for byte in bytes {
            key.push(*byte);
            key.extend((*byte == 0).then_some(0xff));
        }
    } else {
        key.extend_from_slice(bytes);
    }
    key.extend_from_slice(&[0, 0]);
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

//! One stored value, exactly as `SQLite` stores it: text that is not UTF-8 survives.
//!
//! As JSON it keeps its storage class: numbers, texts and null are themselves; REALs always have a
//! point or an exponent; `{"blob": HEX}` is a BLOB, `{"text": HEX}` a text that is not UTF-8,
//! `{"real": "inf"}` and `{"real": "-inf"}` what JSON has no number for.

use std::cmp::Ordering;
use std::fmt;

use rusqlite::ToSql;
use rusqlite::types::{FromSql, FromSqlResult, ToSqlOutput, ValueRef};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

/// A value with its storage class.
#[derive(Clone, Debug, PartialEq)]
pub enum Datum {
    /// NULL.
    Null,
    /// INTEGER.
    Integer(i64),
    /// REAL.
    Real(f64),
    /// TEXT, as bytes in the database's encoding as UTF-8.
    Text(Vec<u8>),
    /// BLOB.
    Blob(Vec<u8>),
}

/// Appends the encoding of `value` that dots use: a tag byte (0 NULL, 1 INTEGER, 2 REAL,
/// 3 TEXT, 4 BLOB), then i64 LE, f64 bits LE, or u64 LE length and the bytes.
#[inline]
pub fn encode(value: ValueRef<'_>, out: &mut Vec<u8>) {
    let (tag, word, bytes) = match value {
        ValueRef::Null => return out.push(0),
        ValueRef::Integer(i) => (1, i.to_le_bytes(), &[][..]),
        ValueRef::Real(r) => (2, r.to_bits().to_le_bytes(), &[][..]),
        ValueRef::Text(bytes) => (3, (bytes.len() as u64).to_le_bytes(), bytes),
        ValueRef::Blob(bytes) => (4, (bytes.len() as u64).to_le_bytes(), bytes),
    };
    let mut head = [tag; 9];
    head[1..].copy_from_slice(&word);
    out.extend_from_slice(&head);
    if !bytes.is_empty() {
        out.extend_from_slice(bytes);
    }
}

/// Hashes a stored value together with `seed`, without encoding it. An unfinished fill stores such hashes, so the result
/// must not change.
#[expect(clippy::inline_always, reason = "its caller has just found the type of the value")]
#[inline(always)]
pub fn hash_value(value: ValueRef<'_>, seed: u64) -> u64 {
    let (class, word) = match value {
        ValueRef::Null => (0, 0),
        ValueRef::Integer(integer) => (1 << 61, integer.cast_unsigned()),
        ValueRef::Real(real) => (2 << 61, real.to_bits()),
        ValueRef::Text(text) => (3 << 61, xxh3_64(text)),
        ValueRef::Blob(blob) => (4 << 61, xxh3_64(blob)),
    };
    xxh3_64(&(u128::from(seed ^ class) << 64 | u128::from(word)).to_le_bytes())
}

impl Datum {
    /// Borrows the value.
    #[inline]
    pub fn as_ref(&self) -> ValueRef<'_> {
        match self {
            Self::Null => ValueRef::Null,
            Self::Integer(i) => ValueRef::Integer(*i),
            Self::Real(r) => ValueRef::Real(*r),
            Self::Text(bytes) => ValueRef::Text(bytes),
            Self::Blob(bytes) => ValueRef::Blob(bytes),
        }
    }

    /// As `decode`, as a value of its own.
    pub fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        decode(bytes).map(|(value, rest)| (value.into(), rest))
    }
}

/// Reads back one value of [`encode`], and what follows it; `None` if the bytes are none.
#[inline]
pub fn decode(bytes: &[u8]) -> Option<(ValueRef<'_>, &[u8])> {
    let (tag, rest) = bytes.split_first()?;
    if *tag == 0 {
        return Some((ValueRef::Null, rest));
    }
    let (word, rest) = rest.split_first_chunk::<8>()?;
    let bytes = || rest.split_at_checked(usize::try_from(u64::from_le_bytes(*word)).ok()?);
    match tag {
        1 => Some((ValueRef::Integer(i64::from_le_bytes(*word)), rest)),
        2 => Some((ValueRef::Real(f64::from_bits(u64::from_le_bytes(*word))), rest)),
        3 => bytes().map(|(text, rest)| (ValueRef::Text(text), rest)),
        4 => bytes().map(|(blob, rest)| (ValueRef::Blob(blob), rest)),
        _ => None,
    }
}

/// Reads back values that [`encode`] has written one after another.
#[inline]
pub fn decode_all(bytes: &[u8]) -> impl Iterator<Item = ValueRef<'_>> {
    Decoder(bytes)
}

struct Decoder<'b>(&'b [u8]);

impl<'b> Iterator for Decoder<'b> {
    type Item = ValueRef<'b>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (value, rest) = decode(self.0)?;
        self.0 = rest;
        Some(value)
    }
}

/// Several values in the encoding of [`encode`]: equal exactly if the stored values are.
pub fn encoded(values: &[Datum]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(32);
    encode_all(values, &mut bytes);
    bytes
}

/// Appends what [`encoded`] returns to `out`.
#[inline]
pub fn encode_all(values: &[Datum], out: &mut Vec<u8>) {
    for value in values {
        encode(value.as_ref(), out);
    }
}

/// The order of `SQLite`'s BINARY collation; of equal numbers an INTEGER comes first, and -0.0 before 0.0.
#[inline]
pub fn order(a: ValueRef<'_>, b: ValueRef<'_>) -> Ordering {
    use ValueRef::{Blob, Integer, Real, Text};
    match (a, b) {
        (Integer(a), Integer(b)) => a.cmp(&b),
        (Real(a), Real(b)) => a.total_cmp(&b),
        (Integer(a), Real(b)) => mixed(a, b),
        (Real(a), Integer(b)) => mixed(b, a).reverse(),
        (Text(a), Text(b)) | (Blob(a), Blob(b)) => a.cmp(b),
        _ => (a.data_type() as u8).cmp(&(b.data_type() as u8)),
    }
}

/// An integer against a double, exactly; an equal integer comes first.
#[expect(clippy::cast_precision_loss, reason = "doubles that are equal then are compared exactly")]
#[expect(clippy::cast_possible_truncation, reason = "the double is a whole number of 64 bits")]
fn mixed(integer: i64, real: f64) -> Ordering {
    let rounded = (integer as f64).partial_cmp(&real).unwrap_or(Ordering::Less);
    rounded.then(i128::from(integer).cmp(&(real as i128))).then(Ordering::Less)
}

impl From<ValueRef<'_>> for Datum {
    #[inline]
    fn from(value: ValueRef<'_>) -> Self {
        match value {
            ValueRef::Null => Self::Null,
            ValueRef::Integer(i) => Self::Integer(i),
            ValueRef::Real(r) => Self::Real(r),
            ValueRef::Text(bytes) => Self::Text(bytes.to_vec()),
            ValueRef::Blob(bytes) => Self::Blob(bytes.to_vec()),
        }
    }
}

impl FromSql for Datum {
    fn column_result(value: ValueRef<'_>) -> FromSqlResult<Self> {
        Ok(value.into())
    }
}

impl ToSql for Datum {
    #[inline]
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        Ok(ToSqlOutput::Borrowed(self.as_ref()))
    }
}

/// As an SQL literal, which is what people type to look the row up.
impl fmt::Display for Datum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => f.write_str("NULL"),
            Self::Integer(i) => write!(f, "{i}"),
            Self::Real(r) => write!(f, "{r:?}"),
            Self::Text(bytes) => {
                f.write_str(&crate::db::quote::text(&String::from_utf8_lossy(bytes)))
            }
            Self::Blob(bytes) => write!(f, "x'{}'", hex(bytes)),
        }
    }
}

impl Serialize for Datum {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        to_json(self).serialize(out)
    }
}

/// The JSON value.
pub fn to_json(datum: &Datum) -> Value {
    match datum {
        Datum::Null => Value::Null,
        Datum::Integer(i) => json!(i),
        Datum::Real(r) if r.is_finite() => json!(r),
        Datum::Real(r) => json!({ "real": if *r > 0.0 { "inf" } else { "-inf" } }),
        Datum::Text(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => json!(text),
            Err(_) => json!({ "text": hex(bytes) }),
        },
        Datum::Blob(bytes) => json!({ "blob": hex(bytes) }),
    }
}

/// Reads what `to_json` wrote; `None` where it is something else.
pub fn from_json(value: &Value) -> Option<Datum> {
    match value {
        Value::Null => Some(Datum::Null),
        Value::Number(n) if n.is_f64() => n.as_f64().map(Datum::Real),
        Value::Number(n) => n.as_i64().map(Datum::Integer),
        Value::String(text) => Some(Datum::Text(text.clone().into_bytes())),
        Value::Object(members) => {
            let (kind, text) = members.iter().next().filter(|_| members.len() == 1)?;
            match (kind.as_str(), text.as_str()?) {
                ("blob", digits) => unhex(digits).map(Datum::Blob),
                ("text", digits) => unhex(digits).map(Datum::Text),
                ("real", "inf") => Some(Datum::Real(f64::INFINITY)),
                ("real", "-inf") => Some(Datum::Real(f64::NEG_INFINITY)),
                _ => None,
            }
        }
        Value::Bool(_) | Value::Array(_) => None,
    }
}

/// `bytes` as hexadecimal digits in lower case.
pub fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

/// The bytes that [`hex`] was given; `None` if `digits` are not hexadecimal.
pub fn unhex(digits: &str) -> Option<Vec<u8>> {
    hex::decode(digits).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn any_datum() -> impl Strategy<Value = Datum> {
        prop_oneof![
            Just(Datum::Null),
            any::<i64>().prop_map(Datum::Integer),
            (-1e300..1e300).prop_map(Datum::Real),
            any::<Vec<u8>>().prop_map(Datum::Text),
            any::<Vec<u8>>().prop_map(Datum::Blob),
        ]
    }

    proptest! {
        #[test]
        fn every_value_is_read_back(values in proptest::collection::vec(any_datum(), 0..5)) {
            let mut bytes = Vec::new();
            for value in &values {
                encode(value.as_ref(), &mut bytes);
            }
            let mut rest = bytes.as_slice();
            for value in &values {
                let (read, after) = Datum::decode(rest).expect("what was encoded");
                prop_assert_eq!(&read, value);
                rest = after;
            }
            prop_assert!(rest.is_empty());
        }

        #[test]
        fn no_bytes_panic(bytes in any::<Vec<u8>>()) {
            let _ = Datum::decode(&bytes);
        }
    }

    fn there_and_back(datum: &Datum) -> Option<Datum> {
        let text = to_json(datum).to_string();
        from_json(&serde_json::from_str(&text).expect("JSON"))
    }

    #[test]
    fn classes_are_kept() {
        for datum in [
            Datum::Real(1.0),
            Datum::Real(-0.0),
            Datum::Real(1e300),
            Datum::Real(9_007_199_254_740_992.0),
            Datum::Real(f64::INFINITY),
            Datum::Real(f64::NEG_INFINITY),
            Datum::Integer(i64::MIN),
            Datum::Text(vec![0xff, 0]),
            Datum::Blob(Vec::new()),
        ] {
            assert_eq!(there_and_back(&datum), Some(datum.clone()));
        }
    }

    proptest! {
        #[test]
        fn values_are_kept(
            bits in any::<u64>(), i in any::<i64>(), text in any::<String>(), blob in any::<Vec<u8>>(),
        ) {
            let real = f64::from_bits(bits);
            if !real.is_nan() {
                let Some(Datum::Real(back)) = there_and_back(&Datum::Real(real)) else { panic!() };
                prop_assert_eq!(back.to_bits(), bits);
            }
            for datum in [
                Datum::Integer(i),
                Datum::Text(text.into_bytes()),
                Datum::Text(blob.clone()),
                Datum::Blob(blob),
            ] {
                prop_assert_eq!(there_and_back(&datum), Some(datum));
            }
        }
    }
}

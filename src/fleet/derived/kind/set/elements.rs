//! From the old form of a set to its elements: a text, or the values of a child table, in; sound
//! elements and the flaws of the others out. Pure.
//!
//! # Definitions
//! A source is NULL or the empty text (the empty set), or a text in one of three formats:
//! - `json`: an array (RFC 8259). Strings are TEXT elements, numbers are INTEGER or REAL ones.
//! - `csv`: the fields between commas. A field that consists of one string in double quotes may
//!   contain commas, and `""` for a quote (RFC 4180). Any other quote is an ordinary character.
//! - `lines`: what stands between line feeds.
//!
//! Elements of `csv` and `lines` are TEXT, without the white space at both ends (space, tab, line
//! feed, form feed, carriage return); empty ones are none. In a child table each value is an
//! element: TEXT, INTEGER or REAL.
//!
//! A number that is an integer in the range of i64 is INTEGER, whatever its spelling (`1`, `1.0`,
//! `1e0`); any other is REAL, the nearest double. So elements that compare equal in `SQLite` are one
//! element.
//!
//! # Flaws
//! [`Flaw`] names what is no element. A flaw of the whole source leaves it without elements; others
//! concern one member each. A repeated element is there once, and each repetition is a flaw.
//!
//! # Invariants
//! Elements are in `SQLite`'s order (numbers, then texts by their bytes) and each is there once. The
//! order of the source's members does not matter, nor does the machine.
//!
//! Test vectors for other implementations are in `tests/vectors/sets.json`.

use std::borrow::Cow;
use std::fmt;

use rusqlite::types::ValueRef;
use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

use crate::db::{Datum, order};
use crate::migration::SetFormat;

/// White space at the ends of elements of `csv` and `lines`.
const WHITE: [char; 5] = [' ', '\t', '\n', '\x0c', '\r'];

/// One element of a set.
#[derive(Clone, Debug, PartialEq)]
pub enum Element<'s> {
    /// INTEGER.
    Integer(i64),
    /// REAL: no integer in the range of i64, and not NaN.
    Real(f64),
    /// TEXT, without NUL characters.
    Text(Cow<'s, str>),
}

impl Element<'_> {
    /// Borrows the value as `SQLite` stores it.
    pub fn as_ref(&self) -> ValueRef<'_> {
        match self {
            Self::Integer(i) => ValueRef::Integer(*i),
            Self::Real(r) => ValueRef::Real(*r),
            Self::Text(text) => ValueRef::Text(text.as_bytes()),
        }
    }

    /// The value as one of its own.
    pub fn to_datum(&self) -> Datum {
        self.as_ref().into()
    }

    /// A number as the element that it is. Neither JSON nor `SQLite` has a NaN.
    #[expect(clippy::cast_possible_truncation, reason = "checked to be whole and in range")]
    fn number(real: f64) -> Self {
        // Both bounds are exact doubles; what is below the upper one fits.
        const BOUND: f64 = 9_223_372_036_854_775_808.0;
        let is_whole = real.fract() == 0.0 && (-BOUND..BOUND).contains(&real);
        if is_whole { Self::Integer(real as i64) } else { Self::Real(real) }
    }
}

words! {
    /// Why something in a source is no element.
    #[derive(PartialOrd, Ord)]
    pub enum Flaw {
        /// The whole source: a number or a blob where a text was expected.
        NotText = "not-text",
        /// The whole source, or one value of a child table: bytes that are no UTF-8.
        NotUtf8 = "not-utf-8",
        /// The whole source: no JSON.
        NotJson = "not-json",
        /// The whole source: JSON, but no array.
        NotArray = "not-array",
        /// A NULL, of JSON or of a child table.
        Null = "null",
        /// `true` or `false`.
        Boolean = "boolean",
        /// An array or an object inside the array.
        Nested = "nested",
        /// A blob of a child table.
        Blob = "blob",
        /// A text that holds a NUL character, where many programs end a text.
        Nul = "nul",
        /// An element that the set holds already.
        Duplicate = "duplicate",
    }
}

impl Flaw {
    /// What is wrong, in words.
    pub const fn reason(self) -> &'static str {
        match self {
            Self::NotText => "the source is not text",
            Self::NotUtf8 => "the text is not UTF-8",
            Self::NotJson => "the text is not JSON",
            Self::NotArray => "the JSON is not an array",
            Self::Null => "an element is NULL",
            Self::Boolean => "an element is true or false",
            Self::Nested => "an element is an array or an object",
            Self::Blob => "an element is a blob",
            Self::Nul => "an element holds a NUL character",
            Self::Duplicate => "an element occurs twice",
        }
    }
}

/// What one source holds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Elements<'s> {
    /// The sound elements, in order, each once.
    pub sound: Vec<Element<'s>>,
    /// What is wrong with the others, in the order in which they were met; duplicates last.
    pub flaws: Vec<Flaw>,
}

impl<'s> Elements<'s> {
    /// Reads a source column.
    pub fn of_text(source: ValueRef<'s>, format: SetFormat) -> Self {
        let flawed = |flaw| Self { sound: Vec::new(), flaws: vec![flaw] };
        let text = match source {
            ValueRef::Null | ValueRef::Text([]) => return Self::default(),
            ValueRef::Text(bytes) => std::str::from_utf8(bytes),
            ValueRef::Integer(_) | ValueRef::Real(_) | ValueRef::Blob(_) => {
                return flawed(Flaw::NotText);
            }
        };
        let Ok(text) = text else { return flawed(Flaw::NotUtf8) };
        match format {
            SetFormat::Csv => Self::of_parts(csv_fields(text)),
            SetFormat::Lines => {
                Self::of_parts(text.split('\n').map(|line| line.trim_matches(WHITE).into()))
            }
            SetFormat::Json => match serde_json::from_str::<Vec<Member<'s>>>(text) {
                Ok(members) => Self::of(members.into_iter()),
                Err(_) if text.trim_start().starts_with('[') => flawed(Flaw::NotJson),
                Err(_) => flawed(
                    serde_json::from_str::<Member<'_>>(text)
                        .map_or(Flaw::NotJson, |_| Flaw::NotArray),
                ),
            },
        }
    }

    /// Reads the values of a child table's rows, in whatever order.
    pub fn of_values(values: impl IntoIterator<Item = ValueRef<'s>>) -> Self {
        Self::of(values.into_iter().map(|value| {
            match value {
                ValueRef::Null => Member::Flawed(Flaw::Null),
                ValueRef::Blob(_) => Member::Flawed(Flaw::Blob),
                ValueRef::Integer(integer) => Member::Sound(Element::Integer(integer)),
                ValueRef::Real(real) => Member::Sound(Element::number(real)),
                ValueRef::Text(bytes) => std::str::from_utf8(bytes)
                    .map_or(Member::Flawed(Flaw::NotUtf8), |text| Member::text(text.into())),
            }
        }))
    }

    fn of_parts(parts: impl Iterator<Item = Cow<'s, str>>) -> Self {
        Self::of(parts.filter(|part| !part.is_empty()).map(Member::text))
    }

    fn of(members: impl Iterator<Item = Member<'s>>) -> Self {
        let mut flaws = Vec::new();
        let sound = members.filter_map(|member| match member {
            Member::Sound(element) => Some(element),
            Member::Flawed(flaw) => {
                flaws.push(flaw);
                None
            }
        });
        let mut sound: Vec<Element<'s>> = sound.collect();
        let before = sound.len();
        sound.sort_unstable_by(|a, b| order(a.as_ref(), b.as_ref()));
        sound.dedup();
        flaws.extend(std::iter::repeat_n(Flaw::Duplicate, before - sound.len()));
        Self { sound, flaws }
    }
}

/// The fields of a CSV text, unquoted and trimmed. `view.rs` has the same rule in SQL.
fn csv_fields(text: &str) -> impl Iterator<Item = Cow<'_, str>> {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let text = rest?.trim_start_matches(WHITE);
        let quoted = split_quoted(text);
        let unquoted = quoted.map_or(text, |(_, after)| after);
        let field = unquoted.split_once(',').map_or(unquoted, |(field, _)| field);
        rest = unquoted.get(field.len() + 1..);
        Some(match quoted {
            Some((inside, _)) => inside.trim_matches(WHITE).replace("\"\"", "\"").into(),
            None => field.trim_end_matches(WHITE).into(),
        })
    })
}

/// If `text` starts with a quoted field, returns its inside and the text from the next comma on.
fn split_quoted(text: &str) -> Option<(&str, &str)> {
    let text = text.strip_prefix('"')?;
    let mut end = text.find('"')?;
    while text[end + 1..].starts_with('"') {
        end += 2 + text[end + 2..].find('"')?;
    }
    let after = text[end + 1..].trim_start_matches(WHITE);
    (after.is_empty() || after.starts_with(',')).then_some((&text[..end], after))
}

/// One member of a source.
enum Member<'s> {
    Sound(Element<'s>),
    Flawed(Flaw),
}

impl<'s> Member<'s> {
    fn text(text: Cow<'s, str>) -> Self {
        if text.contains('\0') { Self::Flawed(Flaw::Nul) } else { Self::Sound(Element::Text(text)) }
    }
}

impl<'s> Deserialize<'s> for Member<'s> {
    fn deserialize<D: Deserializer<'s>>(reader: D) -> Result<Self, D::Error> {
        reader.deserialize_any(MemberVisitor)
    }
}

/// Takes any JSON value; copies a text only if it has escapes.
struct MemberVisitor;

impl<'s> Visitor<'s> for MemberVisitor {
    type Value = Member<'s>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or a number")
    }

    fn visit_seq<A: SeqAccess<'s>>(self, inner: A) -> Result<Member<'s>, A::Error> {
        IgnoredAny.visit_seq(inner).map(|_| Member::Flawed(Flaw::Nested))
    }

    fn visit_map<A: MapAccess<'s>>(self, inner: A) -> Result<Member<'s>, A::Error> {
        IgnoredAny.visit_map(inner).map(|_| Member::Flawed(Flaw::Nested))
    }

    fn visit_unit<E>(self) -> Result<Member<'s>, E> {
        Ok(Member::Flawed(Flaw::Null))
    }

    fn visit_bool<E>(self, _: bool) -> Result<Member<'s>, E> {
        Ok(Member::Flawed(Flaw::Boolean))
    }

    fn visit_i64<E>(self, integer: i64) -> Result<Member<'s>, E> {
        Ok(Member::Sound(Element::Integer(integer)))
    }

    #[expect(clippy::cast_precision_loss, reason = "the nearest double, as specified")]
    fn visit_u64<E>(self, integer: u64) -> Result<Member<'s>, E> {
        Ok(Member::Sound(
            integer.try_into().map_or(Element::Real(integer as f64), Element::Integer),
        ))
    }

    fn visit_f64<E>(self, real: f64) -> Result<Member<'s>, E> {
        Ok(Member::Sound(Element::number(real)))
    }

    fn visit_borrowed_str<E>(self, text: &'s str) -> Result<Member<'s>, E> {
        Ok(Member::text(text.into()))
    }

    fn visit_str<E>(self, text: &str) -> Result<Member<'s>, E> {
        Ok(Member::text(text.to_owned().into()))
    }
}

#[cfg(test)]
mod tests;

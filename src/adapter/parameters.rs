//! Writes the values of a statement's parameters into its text, since a SQL file has no parameters.

use std::collections::HashMap;

use rusqlite::Connection;
use serde_json::Value;

use crate::db::{self, Datum};
use crate::text::tokens::Tokens;

/// The statement with literals for its parameters, and a space for each comment. `None` if a value is missing, or no
/// literal means the same.
pub(super) fn inline(
    scratch: &Connection,
    (sql, tokens): (&str, &Tokens<'_>),
    parameters: &Value,
) -> Option<String> {
    let (mut text, mut end) = (String::new(), None);
    let (mut numbers, mut highest) = (HashMap::new(), 0);
    let mut is_sorting = false;
    for at in tokens.all().filter(|at| !tokens.is(*at, ";")) {
        let (place, word) = (tokens.bytes(&(at..at + 1)), tokens.word(at));
        text += &without_comments(&sql[end.unwrap_or(place.start)..place.start]);
        end = Some(place.end);
        is_sorting |= tokens.is(at, "by");
        if !is_parameter(word) {
            let is_text = word.starts_with('\'') && word.contains(['\r', '\0']);
            text += &if is_text { quoted(&tokens.name(at)) } else { word.to_owned() };
            continue;
        }
        let number: usize = match word.strip_prefix('?') {
            Some("") => highest + 1,
            Some(digits) => digits.parse().ok()?,
            None => *numbers.entry(word).or_insert(highest + 1),
        };
        highest = highest.max(number);
        let value = datum(match parameters {
            Value::Object(named) => named.get(&word[1..])?,
            _ => parameters.get(number.checked_sub(1)?)?,
        })?;
        // After ORDER BY or GROUP BY, an integer literal is the number of a column.
        let is_term = is_sorting && tokens.is_any(at.wrapping_sub(1), "by ,");
        if is_term && matches!(value, Datum::Integer(_)) {
            return None;
        }
        let literal = literal(&value)?;
        if matches!(value, Datum::Real(_)) {
            let read = scratch.query_row(&format!("SELECT {literal}"), [], |row| row.get(0));
            read.ok().filter(|read: &Datum| *read == value)?;
        }
        text.extend([" ", literal.as_str(), " "]);
    }
    parameters.as_array().is_none_or(|values| values.len() == highest).then_some(text)
}

pub(super) fn is_parameter(word: &str) -> bool {
    word.starts_with(['?', ':', '@', '$'])
}

/// A value as an expression; `None` for a text that is not UTF-8.
pub(super) fn literal(value: &Datum) -> Option<String> {
    let number = match value {
        Datum::Null => return Some("NULL".to_owned()),
        Datum::Blob(bytes) => return Some(format!("x'{}'", db::hex(bytes))),
        Datum::Text(bytes) => return std::str::from_utf8(bytes).ok().map(quoted),
        Datum::Integer(integer) => integer.to_string(),
        Datum::Real(real) => real_literal(*real),
    };
    Some(if number.starts_with('-') { format!("({number})") } else { number })
}

fn real_literal(real: f64) -> String {
    let text = format!("{real:?}");
    match text
        .split_once('e')
        .and_then(|(digits, power)| Some((digits, power.parse::<i32>().ok()?)))
    {
        Some((digits, power)) => format!("{digits}e{power:+03}"),
        None => text.replace("inf", "9e999"),
    }
}

/// A file cannot hold NUL, and its line ends are normalised.
fn quoted(text: &str) -> String {
    let quoted = db::quote::text(text);
    if !text.contains(['\0', '\r']) {
        return quoted;
    }
    format!("({})", quoted.replace('\0', "' || char(0) || '").replace('\r', "' || char(13) || '"))
}

/// Reads a value. Numbers may also be texts, for languages whose JSON has one kind of number.
fn datum(value: &Value) -> Option<Datum> {
    if let Some(digits) = value["integer"].as_str() {
        return digits.parse().ok().map(Datum::Integer);
    }
    match value["real"].as_str() {
        Some(digits) => digits.parse().ok().filter(|real: &f64| !real.is_nan()).map(Datum::Real),
        None => db::from_json(value),
    }
}

/// What lies between two tokens, with a space for each comment.
fn without_comments(mut gap: &str) -> String {
    let mut text = String::new();
    while let Some(start) = gap.find(['-', '/']) {
        let rest = &gap[start..];
        let length = match rest.strip_prefix("/*") {
            Some(inside) => inside.find("*/").map(|end| end + 4),
            None => rest.find('\n'),
        };
        text.extend([&gap[..start], " "]);
        gap = &rest[length.unwrap_or(rest.len())..];
    }
    text + gap
}

//! The one lexer for `SQLite`'s SQL. It finds where tokens begin and end, and knows no grammar.
//!
//! [`crate::text::tokens`] cuts the statements of a file with it, and `db::sql_tokens` compares stored definitions.

use std::ops::Range;

use crate::text::name::SqlName;
use sqlite3_parser::lexer::Splitter;
use sqlite3_parser::lexer::sql::Tokenizer;

/// Text that is no token.
#[derive(Debug)]
pub struct Malformed {
    /// The byte at which the problem begins.
    pub offset: usize,
    pub problem: String,
}

/// The bytes of each token of `sql`, without white space and comments. Ends after the first error.
pub fn places(sql: &str) -> impl Iterator<Item = Result<Range<usize>, Malformed>> {
    let mut next = 0;
    std::iter::from_fn(move || {
        while next < sql.len() {
            let offset = std::mem::replace(&mut next, sql.len());
            let problem = match Tokenizer::new().split(&sql.as_bytes()[offset..]) {
                Ok((token, length)) if length > 0 && sql.is_char_boundary(offset + length) => {
                    next = offset + length;
                    match token {
                        Some(_) => return Some(Ok(offset..next)),
                        None => continue,
                    }
                }
                Ok(_) => "unrecognized token".to_owned(),
                Err(error) => error.to_string().replace(" at None", ""),
            };
            return Some(Err(Malformed { offset, problem }));
        }
        None
    })
}

/// As [`places`], for any text. Each character that begins no token is one, and so is an open quote with all that follows it.
pub(crate) fn lenient_places(sql: &str) -> Vec<Range<usize>> {
    let (mut found, mut start) = (Vec::new(), 0);
    loop {
        let mut malformed = None;
        for place in places(&sql[start..]) {
            match place {
                Ok(place) => found.push(start + place.start..start + place.end),
                Err(Malformed { offset, .. }) => malformed = Some(start + offset),
            }
        }
        // `SQLite` lets the last comment stay open.
        let Some(at) = malformed.filter(|at| !sql[*at..].starts_with("/*")) else { return found };
        let is_open_quote = sql[at..].starts_with(['\'', '"', '`', '[']);
        start = if is_open_quote { sql.len() } else { sql.ceil_char_boundary(at + 1) };
        found.push(at..start);
    }
}

/// A name without its quotes, in any of the four styles that `SQLite` accepts.
pub fn unquoted(word: &str) -> SqlName {
    let inner = word.get(1..word.len().saturating_sub(1)).unwrap_or_default();
    match word.chars().next() {
        Some('[') => inner.into(),
        Some(quote @ ('"' | '`' | '\'')) => {
            inner.replace(&format!("{quote}{quote}"), &quote.to_string()).into()
        }
        _ => word.into(),
    }
}

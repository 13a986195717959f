//! SQL text as tokens in one spelling, so that two texts can be compared for what they say. Knows
//! how `SQLite` writes tokens and nothing of its grammar.
//!
//! White space, comments, the case of words, the quotes of names that need none, `==` for `=` and
//! `<>` for `!=` make no difference; everything else does. Texts that differ in another way, such
//! as by parentheses that are not needed inside an expression, are told apart although they mean
//! the same: whoever compares errs on that side.

use std::ops::Range;

use super::quote::ident;

/// Words that mean something else in an expression when they stand without quotes.
const WORDS: &str = " and as between case cast collate current_date current_time current_timestamp \
                     distinct else end escape exists false filter from glob in is isnull like match \
                     not notnull null or over raise regexp select then true when ";

/// A token in the spelling that all of its spellings share, and its place in the text.
pub(crate) type Token = (String, Range<usize>);

/// The tokens of `sql`.
pub(crate) fn tokens(sql: &str) -> Vec<Token> {
    let mut at = 0;
    let mut found = Vec::new();
    while let Some(first) = sql[at..].chars().next() {
        let (token, length) = next(&sql[at..], first);
        found.extend(token.map(|token| (token, at..at + length)));
        at += length;
    }
    found
}

/// What `tokens` say, in one spelling.
pub(crate) fn spelling(tokens: &[Token]) -> String {
    tokens.iter().map(|(token, _)| token.as_str()).collect::<Vec<_>>().join(" ")
}

/// The items of the first list in parentheses among `tokens`, and what follows it.
pub(crate) fn items(tokens: &[Token]) -> (Vec<&[Token]>, &[Token]) {
    let open = tokens.iter().position(|(token, _)| token == "(").unwrap_or(tokens.len());
    let (mut found, mut depth, mut start) = (Vec::new(), 0_u32, open + 1);
    for (at, (token, _)) in tokens.iter().enumerate().skip(open) {
        match token.as_str() {
            "(" => depth += 1,
            "," | ")" if depth == 1 => {
                found.push(&tokens[start..at]);
                start = at + 1;
                if token == ")" {
                    return (found, &tokens[start..]);
                }
            }
            ")" => depth -= 1,
            _ => {}
        }
    }
    (found, &[])
}

/// The token at the beginning of `rest`, if it is one, and the bytes that it takes; at least one.
fn next(rest: &str, first: char) -> (Option<String>, usize) {
    const LONG: [&str; 10] = ["->>", "->", "||", "<<", ">>", "<=", ">=", "==", "!=", "<>"];
    let second = rest.chars().nth(1);
    let until = |end: &str| (None, rest[2..].find(end).map_or(rest.len(), |at| 2 + at + end.len()));
    let length = match first {
        _ if first.is_whitespace() => return (None, first.len_utf8()),
        '-' if second == Some('-') => return until("\n"),
        '/' if second == Some('*') => return until("*/"),
        '\'' | '"' | '`' => quoted(rest, first),
        '[' => quoted(rest, ']'),
        'x' | 'X' if second == Some('\'') => quoted(&rest[1..], '\'') + 1,
        '0'..='9' => number(rest),
        '.' if second.is_some_and(|c| c.is_ascii_digit()) => number(rest),
        _ if is_word(first) => rest.find(|c| !is_word(c)).unwrap_or(rest.len()),
        _ => {
            let long = LONG.into_iter().find(|operator| rest.starts_with(operator));
            long.map_or(first.len_utf8(), str::len)
        }
    };
    let token = match &rest[..length] {
        text if first == '\'' => text.to_owned(),
        text if "\"`[".contains(first) => name(text),
        "==" => "=".to_owned(),
        "<>" => "!=".to_owned(),
        text => text.to_ascii_lowercase(),
    };
    (Some(token), length)
}

fn is_word(c: char) -> bool {
    c == '_' || c == '$' || c.is_ascii_alphanumeric() || !c.is_ascii()
}

/// The bytes of a text that begins with a quote and ends with `close`; doubled ones do not end it.
fn quoted(text: &str, close: char) -> usize {
    let mut at = 1;
    while let Some(found) = text[at..].find(close) {
        at += found + 1;
        if close == ']' || !text[at..].starts_with(close) {
            return at;
        }
        at += 1;
    }
    text.len()
}

/// The bytes of a number, which may have a sign in its exponent.
fn number(text: &str) -> usize {
    let is_hex = text.get(..2).is_some_and(|start| start.eq_ignore_ascii_case("0x"));
    let mut before = '0';
    let end = text.find(|c: char| {
        let is_sign = !is_hex && matches!((before, c), ('e' | 'E', '+' | '-'));
        before = c;
        !(is_sign || c == '.' || is_word(c))
    });
    end.unwrap_or(text.len())
}

/// A quoted name: without the quotes if it needs none.
fn name(text: &str) -> String {
    let close = if text.starts_with('[') { "]" } else { &text[..1] };
    let inner = text[1..].strip_suffix(close).unwrap_or(&text[1..]);
    let inner = inner.replace(&close.repeat(2), close).to_ascii_lowercase();
    let is_plain = inner.starts_with(|c: char| is_word(c) && !c.is_ascii_digit())
        && inner.chars().all(is_word)
        && !WORDS.contains(&format!(" {inner} "));
    if is_plain { inner } else { ident(&inner) }
}

/// The statement that creates a table, with the definition of one more column behind those that it
/// has.
pub(crate) fn with_column(create: &str, definition: &str) -> String {
    const CONSTRAINTS: [&str; 5] = ["constraint", "primary", "unique", "check", "foreign"];
    let tokens = tokens(create);
    let is_column =
        |item: &&[Token]| item.first().is_some_and(|(a, _)| !CONSTRAINTS.contains(&&**a));
    let last = items(&tokens).0.into_iter().take_while(is_column).last().and_then(<[_]>::last);
    let (columns, rest) = create.split_at(last.map_or(create.len(), |(_, place)| place.end));
    let broken = if columns.contains('\n') { "\n  " } else { " " };
    format!("{columns},{broken}{definition}{rest}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(sql: &str) -> String {
        spelling(&tokens(sql))
    }

    #[test]
    fn spellings_of_one_thing_are_one() {
        let same = [
            ("lower( \"Owner\" )", "LOWER(owner)"),
            ("a <> 1 -- why\n", "a!=1"),
            ("a == /* x */ 1", "a = 1"),
            ("[a b] || `c`", "\"A B\" || c"),
            ("X'AB'", "x'ab'"),
            ("1.5E-3", "1.5e-3"),
        ];
        for (a, b) in same {
            assert_eq!(one(a), one(b));
        }
    }

    #[test]
    fn a_table_gets_one_more_column_before_its_constraints() {
        for (before, after) in [
            (
                "CREATE TABLE t (a INT, b CHECK (b > 0))",
                "CREATE TABLE t (a INT, b CHECK (b > 0), c TEXT)",
            ),
            (
                "CREATE TABLE t (\n  a INT\n) STRICT",
                "CREATE TABLE t (\n  a INT,\n  c TEXT\n) STRICT",
            ),
            (
                "CREATE TABLE t (a, b DEFAULT ',', PRIMARY KEY (a, b)) WITHOUT ROWID",
                "CREATE TABLE t (a, b DEFAULT ',', c TEXT, PRIMARY KEY (a, b)) WITHOUT ROWID",
            ),
        ] {
            assert_eq!(with_column(before, "c TEXT"), after);
        }
    }

    #[test]
    fn other_things_are_told_apart() {
        let other = [
            ("'A'", "'a'"),
            ("\"null\"", "null"),
            ("'it''s'", "'its'"),
            ("\"a\"\"b\"", "ab"),
            ("a->>'x'", "a->'x'"),
            ("'a'", "\"a\""),
            ("1-3", "1e-3"),
            ("0xe-3", "0xe - 4"),
            ("x 'ab'", "x'ab'"),
        ];
        for (a, b) in other {
            assert_ne!(one(a), one(b));
        }
        assert_eq!(one("'open"), "'open");
        assert_eq!(one("0xe-3"), "0xe - 3");
    }
}

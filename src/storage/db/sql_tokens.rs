//! Turns SQL text into tokens with a normalised spelling, so that two texts can be compared by their meaning. This
//! module knows nothing of the grammar.
//!
//! The comparison ignores white space, comments, the case of words, needless quotes around names, and the choice
//! between `==` and `=` or between `<>` and `!=`. Any other difference counts. So two texts can compare as different
//! although they mean the same, for example if one has needless parentheses.

use std::ops::Range;

use super::quote::ident;
use crate::text::lexer;
use crate::text::table::CreateTable;

/// Keywords that keep their quotes when used as names, because they mean something else in an expression without
/// quotes.
const WORDS: &str = " and as between case cast collate current_date current_time current_timestamp \
                     distinct else end escape exists false filter from glob in is isnull like match \
                     not notnull null or over raise regexp select then true when ";

/// A token in its normalised spelling, and its place in the text.
pub type Token = (String, Range<usize>);

/// The tokens of `sql`. Malformed text is left for `SQLite` to refuse.
pub fn tokens(sql: &str) -> Vec<Token> {
    let token = |place: Range<usize>| {
        let text = &sql[place.clone()];
        let is_open = place.end == sql.len() && lexer::places(text).any(|place| place.is_err());
        (if is_open { text.to_owned() } else { normalised(text) }, place)
    };
    lexer::lenient_places(sql).into_iter().map(token).collect()
}

/// Joins normalised `tokens` into one text.
pub fn spelling(tokens: &[Token]) -> String {
    tokens.iter().map(|(token, _)| token.as_str()).collect::<Vec<_>>().join(" ")
}

/// Returns the normalised token for the identifier `name`. Every spelling of that name gives the same token.
pub fn as_token(name: &str) -> String {
    spelling(&tokens(&ident(name)))
}

/// Splits the first parenthesised list in `tokens` at its commas. Returns the items, and the tokens after the list.
pub fn items(tokens: &[Token]) -> (Vec<&[Token]>, &[Token]) {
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

/// Normalises a token, so that all its spellings give the same text.
fn normalised(token: &str) -> String {
    match token {
        _ if token.starts_with('\'') => token.to_owned(),
        _ if token.starts_with(['"', '`', '[']) => name(token),
        "==" => "=".to_owned(),
        "<>" => "!=".to_owned(),
        _ => token.to_ascii_lowercase(),
    }
}

fn is_word(c: char) -> bool {
    c == '_' || c == '$' || c.is_ascii_alphanumeric() || !c.is_ascii()
}

/// Normalises a quoted name. The result has quotes only if the name needs them.
fn name(text: &str) -> String {
    let inner = lexer::unquoted(text).to_ascii_lowercase();
    let is_plain = inner
        .starts_with(|character: char| is_word(character) && !character.is_ascii_digit())
        && inner.chars().all(is_word)
        && !WORDS.contains(&format!(" {inner} "));
    if is_plain { inner } else { ident(&inner) }
}

/// Adds the definition of one more column to a `CREATE TABLE` statement, after its existing columns.
pub fn with_column(create: &str, definition: &str) -> String {
    let end = CreateTable::parse(create).map_or(create.len(), |table| table.columns_end);
    let (columns, rest) = create.split_at(end);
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
        assert_eq!(one("a ! B /* open"), "a ! b");
        assert_eq!(one("0xe-3"), "0xe - 3");
    }
}

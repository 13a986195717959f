//! Splits SQL of `PostgreSQL` and `CockroachDB` into tokens: enough to find names and parentheses outside
//! of literals and comments. Checks no grammar.

use std::ops::Range;

use crate::db::quote;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// A keyword, number or unquoted name, as written. Servers print keywords in upper case, and quote
    /// every name that has an upper-case letter.
    Word(String),
    /// A quoted name, without its quotes.
    Quoted(String),
    Literal,
    Mark(char),
    /// A literal, quoted name or comment that the end of the text cuts off.
    Unclosed,
}

impl Token {
    pub fn is(&self, keyword: &str) -> bool {
        matches!(self, Self::Word(word) if word == keyword)
    }

    /// Like [`Self::is`], for text that people have written.
    pub fn is_in_any_case(&self, keyword: &str) -> bool {
        matches!(self, Self::Word(word) if word.eq_ignore_ascii_case(keyword))
    }

    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Word(name) | Self::Quoted(name) => Some(name),
            Self::Literal | Self::Mark(_) | Self::Unclosed => None,
        }
    }

    /// The name as the server understands it: in lower case unless it is quoted.
    pub fn folded(&self) -> Option<String> {
        match self {
            Self::Word(name) => Some(name.to_ascii_lowercase()),
            other => other.name().map(str::to_owned),
        }
    }
}

/// A token, and where it is.
pub(super) struct Placed {
    pub token: Token,
    pub bytes: Range<usize>,
    /// How many parentheses enclose it. A parenthesis does not enclose itself.
    pub depth: usize,
}

pub(super) fn tokens(sql: &str) -> Vec<Token> {
    placed(sql).into_iter().map(|one| one.token).collect()
}

pub(super) fn placed(sql: &str) -> Vec<Placed> {
    let (mut all, mut depth) = (Vec::new(), 0_usize);
    for (token, bytes) in pieces(sql) {
        let opens = token == Some(Token::Mark('('));
        depth = depth.saturating_sub(usize::from(token == Some(Token::Mark(')'))));
        all.extend(token.map(|token| Placed { token, bytes, depth }));
        depth += usize::from(opens);
    }
    all
}

/// All of `sql` in pieces: each is a token, or else a comment or one character of white space.
pub(super) fn pieces(sql: &str) -> impl Iterator<Item = (Option<Token>, Range<usize>)> {
    let mut end = 0;
    std::iter::from_fn(move || {
        let (start, rest) = (end, sql.get(end..).filter(|rest| !rest.is_empty())?);
        let (token, length) = first_token(rest).unwrap_or((Some(Token::Unclosed), rest.len()));
        end += length;
        Some((token, start..end))
    })
}

/// `sql` with each name cut to at most `bytes_max`, as `PostgreSQL` reads it. Spaces keep all else in its place.
pub(super) fn with_cut_names(sql: &str, bytes_max: usize) -> String {
    let mut cut = String::with_capacity(sql.len());
    for (token, bytes) in pieces(sql) {
        let kept = |name: &str| name[..name.floor_char_boundary(bytes_max)].to_owned();
        match token {
            Some(Token::Word(name)) if !name.starts_with(|c: char| c.is_ascii_digit()) => {
                cut.push_str(&kept(&name));
            }
            // After `U&`, escapes are longer than their characters.
            Some(Token::Quoted(name)) if !cut.ends_with('&') => {
                cut.push_str(&quote::ident(&kept(&name)));
            }
            _ => cut.push_str(&sql[bytes.clone()]),
        }
        cut.extend(std::iter::repeat_n(' ', bytes.end.saturating_sub(cut.len())));
    }
    cut
}

/// The byte at which `keyword` first occurs outside of parentheses.
pub(super) fn find_keyword(sql: &str, keyword: &str) -> Option<usize> {
    let is_it = |one: &Placed| one.depth == 0 && one.token.is_in_any_case(keyword);
    placed(sql).into_iter().find(is_it).map(|one| one.bytes.start)
}

/// The token that `sql` starts with, unless that is white space or a comment, and its length. `None`
/// if it is not closed.
fn first_token(sql: &str) -> Option<(Option<Token>, usize)> {
    Some(match sql.chars().next()? {
        '"' => {
            let length = quoted_length(sql, false)?;
            (Some(Token::Quoted(sql[1..length - 1].replace("\"\"", "\""))), length)
        }
        '\'' => (Some(Token::Literal), quoted_length(sql, false)?),
        'e' | 'E' if sql[1..].starts_with('\'') => {
            (Some(Token::Literal), 1 + escaped_length(&sql[1..])?)
        }
        '-' if sql.starts_with("--") => (None, sql.find(['\n', '\r']).unwrap_or(sql.len())),
        '/' if sql.starts_with("/*") => (None, comment_length(sql)?),
        '$' => match dollar_tag(sql) {
            Some(tag) => (Some(Token::Literal), sql[tag.len()..].find(tag)? + 2 * tag.len()),
            None => (Some(Token::Mark('$')), 1),
        },
        first if is_in_word(first) => {
            let length = sql.find(|c| !is_in_word(c) && c != '$').unwrap_or(sql.len());
            (Some(Token::Word(sql[..length].to_owned())), length)
        }
        first => ((!first.is_whitespace()).then_some(Token::Mark(first)), 1),
    })
}

/// Whether `sql` stays inside parentheses that are put around it.
pub(super) fn is_enclosed(sql: &str) -> bool {
    let depth = tokens(sql).iter().try_fold(0_usize, |depth, token| match token {
        Token::Mark('(') => Some(depth + 1),
        Token::Mark(')') => depth.checked_sub(1),
        _ => Some(depth),
    });
    depth.is_some()
}

fn is_in_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || !c.is_ascii()
}

/// The length of the quoted text that `sql` starts with; a doubled quote does not end it.
fn quoted_length(sql: &str, has_escapes: bool) -> Option<usize> {
    let (bytes, mut at) = (sql.as_bytes(), 1);
    while let Some(byte) = bytes.get(at) {
        at += match *byte {
            b'\\' if has_escapes => 2,
            byte if byte != bytes[0] => 1,
            _ if bytes.get(at + 1) == Some(&bytes[0]) => 2,
            _ => return Some(at + 1),
        };
    }
    None
}

/// The length of a literal with escapes. They also hold where a quote on a later line continues it.
fn escaped_length(sql: &str) -> Option<usize> {
    let mut length = quoted_length(sql, true)?;
    loop {
        let next = sql[length..].trim_ascii_start();
        let start = sql.len() - next.len();
        if !next.starts_with('\'') || !sql[length..start].contains(['\n', '\r']) {
            return Some(length);
        }
        length = start + quoted_length(next, true)?;
    }
}

/// Block comments nest.
fn comment_length(sql: &str) -> Option<usize> {
    let (mut depth, mut at) = (0, 0);
    while let Some(pair) = sql.as_bytes().get(at..at + 2) {
        (depth, at) = match pair {
            b"/*" => (depth + 1, at + 2),
            b"*/" if depth == 1 => return Some(at + 2),
            b"*/" => (depth - 1, at + 2),
            _ => (depth, at + 1),
        };
    }
    None
}

/// The `$tag$` that `sql` starts with.
fn dollar_tag(sql: &str) -> Option<&str> {
    let end = 1 + sql[1..].find(|c| !is_in_word(c))?;
    sql.get(..=end).filter(|tag| tag.ends_with('$'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parentheses_in_literals_and_comments_do_not_count() {
        for sql in ["a <> ')'", "\")\"\")\" > 0", "a ~ E'\\')'", "$x$)$x$ = a", "a /*/*)*/)*/ -- )"]
        {
            assert!(is_enclosed(sql), "{sql}");
        }
        for sql in ["true), DROP a, ADD CHECK (true", "a <> '\\')", "a$$ ) $$", "'(' )"] {
            assert!(!is_enclosed(sql), "{sql}");
        }
    }

    #[test]
    fn text_may_end_anywhere() {
        let sql = "\"\u{e9}\"\"\" E'\\\u{e9}' $t$ \u{e9} $t$ /* \u{e9} */ x.y -- z";
        assert_eq!(tokens(sql).len(), 6);
        for (end, _) in sql.char_indices() {
            assert!(tokens(&sql[..end]).len() <= 7);
        }
    }
}

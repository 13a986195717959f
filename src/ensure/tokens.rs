//! Splits SQL of `PostgreSQL` and `CockroachDB` into tokens: enough to find names and parentheses outside
//! of literals and comments. Checks no grammar.

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// A keyword, number or unquoted name, as written. Servers print keywords in upper case, and quote
    /// every name that has an upper-case letter.
    Word(String),
    /// A quoted name, without its quotes.
    Quoted(String),
    Literal,
    Mark(char),
}

impl Token {
    pub fn is(&self, keyword: &str) -> bool {
        matches!(self, Self::Word(word) if word == keyword)
    }

    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Word(name) | Self::Quoted(name) => Some(name),
            Self::Literal | Self::Mark(_) => None,
        }
    }
}

pub(super) fn tokens(mut sql: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    while let Some(first) = sql.chars().next() {
        let (token, length) = match first {
            '"' => {
                let length = quoted_length(sql, false);
                let name = sql[1..length].strip_suffix('"').unwrap_or(&sql[1..length]);
                (Some(Token::Quoted(name.replace("\"\"", "\""))), length)
            }
            '\'' => (Some(Token::Literal), quoted_length(sql, false)),
            'e' | 'E' if sql[1..].starts_with('\'') => {
                (Some(Token::Literal), 1 + quoted_length(&sql[1..], true))
            }
            '-' if sql.starts_with("--") => (None, sql.find(['\n', '\r']).unwrap_or(sql.len())),
            '/' if sql.starts_with("/*") => (None, comment_length(sql)),
            '$' => dollar_length(sql)
                .map_or((Some(Token::Mark('$')), 1), |length| (Some(Token::Literal), length)),
            _ if is_in_word(first) => {
                let length = sql.find(|c| !is_in_word(c) && c != '$').unwrap_or(sql.len());
                (Some(Token::Word(sql[..length].to_owned())), length)
            }
            _ => ((!first.is_whitespace()).then_some(Token::Mark(first)), 1),
        };
        tokens.extend(token);
        sql = &sql[length..];
    }
    tokens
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
fn quoted_length(sql: &str, has_escapes: bool) -> usize {
    let (bytes, mut at) = (sql.as_bytes(), 1);
    while let Some(byte) = bytes.get(at) {
        at += match *byte {
            b'\\' if has_escapes => 2,
            byte if byte != bytes[0] => 1,
            _ if bytes.get(at + 1) == Some(&bytes[0]) => 2,
            _ => return at + 1,
        };
    }
    sql.len()
}

/// Block comments nest.
fn comment_length(sql: &str) -> usize {
    let (mut depth, mut at) = (0, 0);
    while let Some(pair) = sql.as_bytes().get(at..at + 2) {
        (depth, at) = match pair {
            b"/*" => (depth + 1, at + 2),
            b"*/" if depth == 1 => return at + 2,
            b"*/" => (depth - 1, at + 2),
            _ => (depth, at + 1),
        };
    }
    sql.len()
}

/// The length of `$tag$ .. $tag$`, if `sql` starts with it.
fn dollar_length(sql: &str) -> Option<usize> {
    let end = 1 + sql[1..].find(|c| !is_in_word(c))?;
    let tag = sql.get(..=end).filter(|tag| tag.ends_with('$'))?;
    Some(sql[tag.len()..].find(tag).map_or(sql.len(), |at| at + 2 * tag.len()))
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

//! Reads keywords, names and lists from the tokens of a statement. Knows no kind of statement.

use super::table::TableName;
use super::tokens::{Placed, Token};

/// A problem, and the byte at which it is.
pub(super) type Problem = (usize, String);

/// The tokens of a statement, or of a part of one, that are still to be read.
#[derive(Clone, Copy)]
pub(super) struct Cursor<'a> {
    pub text: &'a str,
    pub tokens: &'a [Placed],
    /// The byte at which the statement or part begins.
    pub start: usize,
}

impl<'a> Cursor<'a> {
    pub fn new(text: &'a str, tokens: &'a [Placed]) -> Self {
        Self { text, tokens, start: tokens.first().map_or(0, |first| first.bytes.start) }
    }

    /// Reads `[ONLY] schema.table [*]`, and says whether it has `ONLY`.
    pub fn relation(&mut self) -> Result<(TableName, bool), Problem> {
        let is_only = self.skip("only");
        let is_enclosed = is_only && self.skip_mark('(');
        let parts = self.path()?;
        self.skip_mark(if is_enclosed { ')' } else { '*' });
        Ok((TableName::exact(parts), is_only))
    }

    /// Reads a name that may have a schema.
    pub fn path(&mut self) -> Result<Vec<String>, Problem> {
        let mut parts = vec![self.name()?];
        while self.skip_mark('.') {
            parts.push(self.name()?);
        }
        Ok(parts)
    }

    /// Reads all of a list of names.
    pub fn names(mut self) -> Result<Vec<String>, Problem> {
        let mut names = vec![self.name()?];
        while self.skip_mark(',') {
            names.push(self.name()?);
        }
        if self.tokens.is_empty() { Ok(names) } else { Err(self.expected("a list of columns")) }
    }

    pub fn name(&mut self) -> Result<String, Problem> {
        let has_escapes = self.tokens.get(1).is_some_and(|next| next.token == Token::Mark('&'));
        let name = self.tokens.first().and_then(|first| first.token.folded());
        let name = name.filter(|name| !name.is_empty() && !has_escapes);
        let name = name.ok_or_else(|| self.expected("a plain or double-quoted name"))?;
        self.tokens = &self.tokens[1..];
        Ok(name)
    }

    /// Reads a pair of parentheses, and returns what they enclose.
    pub fn parenthesised(&mut self) -> Result<Self, Problem> {
        let depth = self.tokens.first().map(|first| first.depth);
        if !self.skip_mark('(') {
            return Err(self.expected("("));
        }
        let end = self.tokens.iter().position(|one| Some(one.depth) == depth);
        let end = end.ok_or_else(|| Self { tokens: &[], ..*self }.expected(")"))?;
        let inner = Self { tokens: &self.tokens[..end], ..*self };
        self.tokens = &self.tokens[end + 1..];
        Ok(inner)
    }

    /// The parts between commas that no further parentheses enclose.
    pub fn list(self) -> impl Iterator<Item = Self> {
        let depth = self.tokens.first().map_or(0, |first| first.depth);
        let is_comma = move |one: &Placed| one.depth == depth && one.token == Token::Mark(',');
        self.tokens.split(is_comma).map(move |tokens| Self::new(self.text, tokens))
    }

    /// A cursor at each of the remaining tokens.
    pub fn suffixes(self) -> impl Iterator<Item = Self> {
        (0..self.tokens.len()).map(move |n| Self::new(self.text, &self.tokens[n..]))
    }

    /// What lies between this cursor and a `later` state of it.
    pub fn until(self, later: Self) -> Self {
        Self { tokens: &self.tokens[..self.tokens.len() - later.tokens.len()], ..self }
    }

    /// The text from the next token to the last one.
    pub fn rest(self) -> &'a str {
        let ends = self.tokens.first().zip(self.tokens.last());
        ends.map_or("", |(first, last)| &self.text[first.bytes.start..last.bytes.end])
    }

    /// Each token in lower case and without the quotes of a literal, to compare values of settings.
    pub fn values(self) -> Vec<String> {
        let value = |one: &Placed| self.text[one.bytes.clone()].trim_matches('\'').to_lowercase();
        self.tokens.iter().map(value).collect()
    }

    pub fn starts_with(mut self, keywords: &str) -> bool {
        self.skip(keywords)
    }

    pub fn starts_with_any(self, choices: &[&str]) -> bool {
        choices.iter().any(|keywords| self.starts_with(keywords))
    }

    pub fn starts_with_mark(mut self, mark: char) -> bool {
        self.skip_mark(mark)
    }

    pub fn contains(self, keywords: &str) -> bool {
        self.suffixes().any(|suffix| suffix.starts_with(keywords))
    }

    /// Skips all of `keywords`, or none.
    pub fn skip(&mut self, keywords: &str) -> bool {
        let mut tokens = self.tokens.iter();
        let mut is_next = |word| tokens.next().is_some_and(|next| next.token.is_in_any_case(word));
        let is_there = keywords.split(' ').all(&mut is_next);
        if is_there {
            self.tokens = tokens.as_slice();
        }
        is_there
    }

    /// Skips the first of `choices` that is there.
    pub fn skip_any(&mut self, choices: &[&str]) -> bool {
        choices.iter().any(|keywords| self.skip(keywords))
    }

    pub fn skip_mark(&mut self, mark: char) -> bool {
        let is_there = self.tokens.first().is_some_and(|first| first.token == Token::Mark(mark));
        self.tokens = &self.tokens[usize::from(is_there)..];
        is_there
    }

    pub fn require(&mut self, keyword: &str) -> Result<(), Problem> {
        if self.skip(keyword) { Ok(()) } else { Err(self.expected(&keyword.to_uppercase())) }
    }

    pub fn expected(self, what: &str) -> Problem {
        let (byte, found) =
            self.tokens.first().map_or((self.start, "nothing".to_owned()), |first| {
                (first.bytes.start, format!("`{:.60}`", &self.text[first.bytes.clone()]))
            });
        (byte, format!("expected {what}, and found {found}; correct the statement"))
    }

    /// Its beginning on one line, for people. Ends before the first literal, which may be a password.
    pub fn summary(self) -> String {
        let is_shown = |one: &&Placed| !matches!(one.token, Token::Literal | Token::Unclosed);
        let count = self.tokens.iter().take_while(is_shown).count();
        let head = Self { tokens: &self.tokens[..count], ..self }.rest();
        let words = head.split_whitespace().collect::<Vec<_>>().join(" ");
        let cut = words.floor_char_boundary(60);
        let is_whole = cut == words.len() && count == self.tokens.len();
        format!("{}{}", &words[..cut], if is_whole { "" } else { " .." })
    }
}

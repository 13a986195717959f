//! Splits SQL text into tokens with their positions, so that a statement can be cut into clauses in the author's own
//! spelling. It does not check the grammar; `SQLite` does that.
//!
//! A parameter named `at` or `open` is the index of a token, which is also called its *number*. A *span* is a range of
//! such indexes.

use std::borrow::Cow;
use std::ops::Range;

use crate::text::edit::replace_ranges;
use crate::text::lexer::{self, Malformed};
use crate::text::name::SqlName;

/// A range of consecutive tokens, by their indexes.
pub type Span = Range<usize>;

/// The operators and reserved words after which an operand or a name must follow.
const BEFORE_OPERAND: &str = "( , . = == != <> < <= > >= + - * / % || -> ->> & | ~ << >> all and as between case \
    collate distinct else escape from having in is join limit not on or select set then when where";

/// Further words after which an operand follows. Unlike those of `BEFORE_OPERAND`, these words can also be names
/// themselves.
const BEFORE_OPERAND_OR_NAME: &str = "by glob like match over regexp";

/// The keywords after which `SQLite` reads a string in single quotes as a name, as in `UPDATE 'users'`.
const BEFORE_NAME: &str = "abort as exists fail ignore index into join references replace rollback set table to trigger update view";

/// Where a token is in its text.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    bytes: Range<usize>,
    /// For an opening parenthesis, the index of the closing one; for any other token, its own index.
    close: usize,
}

impl Place {
    pub fn find_all(sql: &str) -> Result<Vec<Self>, Malformed> {
        Ok(Self::pair(sql, lexer::places(sql).collect::<Result<_, _>>()?))
    }

    fn pair(sql: &str, tokens: Vec<Range<usize>>) -> Vec<Self> {
        let (mut places, mut open) = (Vec::<Self>::with_capacity(tokens.len()), Vec::new());
        for (number, bytes) in tokens.into_iter().enumerate() {
            match &sql[bytes.clone()] {
                "(" => open.push(number),
                ")" => open.pop().into_iter().for_each(|first| places[first].close = number),
                ";" => open.clear(),
                _ => {}
            }
            places.push(Self { bytes, close: number });
        }
        places
    }
}

/// The tokens of a text, without white space and comments.
#[derive(Debug)]
pub struct Tokens<'t> {
    sql: &'t str,
    places: Cow<'t, [Place]>,
}

impl<'t> Tokens<'t> {
    /// Splits `sql` into tokens. Use this for a text that is read only once; `migration::script::ParsedSql` caches the
    /// tokens of a file's statement.
    pub fn new(sql: &'t str) -> Result<Self, Malformed> {
        Ok(Self { sql, places: Place::find_all(sql)?.into() })
    }

    /// Splits a `CREATE` statement that `SQLite` has accepted into tokens. The definition may end in an unterminated
    /// comment.
    pub(super) fn of_definition(sql: &'t str) -> Self {
        Self { sql, places: Place::pair(sql, lexer::lenient_places(sql)).into() }
    }

    pub(crate) fn with_places(sql: &'t str, places: &'t [Place]) -> Self {
        Self { sql, places: places.into() }
    }

    /// The span of all tokens.
    pub fn all(&self) -> Span {
        0..self.places.len()
    }

    /// The text of the token at `at`; empty if `at` is past the last token.
    pub fn word(&self, at: usize) -> &'t str {
        self.places.get(at).map_or("", |place| &self.sql[place.bytes.clone()])
    }

    /// Whether the token at `at` is the keyword or punctuation `word`, ignoring case.
    pub fn is(&self, at: usize, word: &str) -> bool {
        self.word(at).eq_ignore_ascii_case(word)
    }

    /// Whether the token at `at` is one of `words`, a space-separated list of keywords or punctuation.
    pub fn is_any(&self, at: usize, words: &str) -> bool {
        words.split(' ').any(|word| self.is(at, word))
    }

    /// Whether the token at `at` is a string or number literal. A string beside a dot, or after a keyword such as
    /// `INTO`, is a name instead. A string in a list of names is wrongly taken for a literal.
    pub fn is_literal(&self, at: usize) -> bool {
        let is_name = || {
            let before = at.wrapping_sub(1);
            self.is_beside_dot(at)
                || self.is_any(before, BEFORE_NAME)
                || self.is(before, "from") && !self.is(before.wrapping_sub(1), "distinct")
        };
        let word = self.word(at);
        word.starts_with(|first: char| first.is_ascii_digit())
            || word.starts_with('\'') && !is_name()
    }

    fn is_beside_dot(&self, at: usize) -> bool {
        self.is(at.wrapping_sub(1), ".") || self.is(at + 1, ".")
    }

    /// Whether an operand must begin at `at`. In such a position, a word such as `end`, `desc` or `left` is a name and
    /// not a keyword.
    pub(super) fn expects_operand(&self, at: usize) -> bool {
        let Some(before) = at.checked_sub(1) else { return true };
        let is_name = || {
            before.checked_sub(1).is_none_or(|earlier| {
                self.is_any(earlier, BEFORE_OPERAND) && !self.is(earlier, "not")
            })
        };
        self.is_any(before, BEFORE_OPERAND)
            || self.is_any(before, BEFORE_OPERAND_OR_NAME) && !is_name()
    }

    /// If the space-separated sequence `words` begins at `at`, returns the index of the token after it. Otherwise
    /// returns `at`.
    pub fn skip(&self, at: usize, words: &str) -> usize {
        let matches = words.split(' ').zip(at..).all(|(word, position)| self.is(position, word));
        if matches { at + words.split(' ').count() } else { at }
    }

    /// Returns the token at `at` as a name, without its quotes.
    pub fn name(&self, at: usize) -> SqlName {
        lexer::unquoted(self.word(at))
    }

    /// Returns the name at `at` without any schema prefix, and the number of the token after it.
    pub fn qualified_name(&self, at: usize) -> (SqlName, usize) {
        let at = if self.is(at + 1, ".") { at + 2 } else { at };
        (self.name(at), at + 1)
    }

    /// The name of the column, if `span` is `column`, `table.column` or `schema.table.column`, with or without parentheses.
    pub fn column_name(&self, span: &Span) -> Option<SqlName> {
        let span = self.unwrapped(span.clone());
        let last = span.clone().last()?;
        let is_name = match span.len() {
            1 => self.is_identifier(last),
            3 | 5 => {
                (span.start + 1..last).step_by(2).all(|position| self.is(position, "."))
                    && !self.is(last, "*")
            }
            _ => false,
        };
        is_name.then(|| self.name(last))
    }

    /// Whether the token at `at` is an identifier, given that an operand begins there.
    pub(super) fn is_identifier(&self, at: usize) -> bool {
        let word = self.word(at);
        word.starts_with(|first: char| {
            first.is_alphabetic() || !first.is_ascii() || "_\"`[".contains(first)
        }) && !self.is_any(at, "null current_time current_date current_timestamp")
            && !word.ends_with('\'')
    }

    /// Returns `span` without any parentheses that enclose all of it. The parentheses of a subquery are kept.
    pub fn unwrapped(&self, mut span: Span) -> Span {
        while self.is(span.start, "(")
            && self.close(span.start) + 1 == span.end
            && !self.is_subquery(span.start)
        {
            span = self.inside(span.start);
        }
        span
    }

    /// A term of an index or of `ORDER BY`, without its `ASC` or `DESC`.
    pub(super) fn without_direction(&self, term: Span) -> Span {
        let last = term.end.saturating_sub(1);
        let has_direction = self.is_any(last, "asc desc") && !self.expects_operand(last);
        term.start..term.end - usize::from(has_direction)
    }

    /// The number of the token after the statement, not counting trailing semicolons.
    pub(super) fn statement_end(&self) -> usize {
        self.all().rfind(|position| !self.is(*position, ";")).map_or(0, |last| last + 1)
    }

    /// The range of bytes that `span` covers, including the comments within it.
    pub fn bytes(&self, span: &Span) -> Range<usize> {
        let last =
            span.end.min(self.places.len()).checked_sub(1).filter(|last| *last >= span.start);
        last.map_or(0..0, |last| self.places[span.start].bytes.start..self.places[last].bytes.end)
    }

    /// The source text that `span` covers.
    pub fn text(&self, span: Span) -> &'t str {
        &self.sql[self.bytes(&span)]
    }

    /// The number of the parenthesis that closes the one at `open`.
    pub fn close(&self, open: usize) -> usize {
        self.places.get(open).map_or(open, |place| place.close)
    }

    /// The tokens between the parenthesis at `open` and the one that closes it.
    pub fn inside(&self, open: usize) -> Span {
        open + 1..self.close(open).max(open + 1)
    }

    /// Iterates over the indexes of the tokens in `span` that are outside parentheses. For a parenthesised part, it
    /// yields only the opening parenthesis.
    pub fn outer(&self, span: Span) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(span.start), |position| Some(self.close(*position) + 1))
            .take_while(move |position| *position < span.end)
    }

    /// Finds the first token in `span` that is outside parentheses and is one of the space-separated `words`. It skips
    /// a word that serves as a name, and the `FROM` of `IS DISTINCT FROM`.
    pub fn find(&self, span: Span, words: &str) -> Option<usize> {
        self.outer(span).find(|&position| {
            let is_operator =
                || self.is(position, "from") && self.is(position.wrapping_sub(1), "distinct");
            let is_name = || {
                self.is(position, "window") && !self.is(position + 2, "as")
                    || self.is_beside_dot(position)
            };
            self.is_any(position, words) && !is_operator() && !is_name()
        })
    }

    /// Splits a comma-separated list into its items.
    pub fn items(&self, span: Span) -> Vec<Span> {
        self.separated(span, ",")
    }

    /// The names in a list of columns.
    pub(super) fn listed_names(&self, span: Span) -> Vec<String> {
        self.items(span).iter().map(|item| self.name(item.start).into()).collect()
    }

    /// If the text is a `CREATE` of this `kind`, such as `unique index`, returns the number of the token at which the
    /// object's name begins.
    pub(super) fn created_name(&self, kind: &str) -> Option<usize> {
        let start = self.skip(self.skip(1, "temp"), "temporary");
        let end = self.skip(start, kind);
        (self.is(0, "create") && end > start).then(|| self.skip(end, "if not exists"))
    }

    /// Splits the text into statements at its semicolons. The text must not contain a `CREATE TRIGGER`, whose body has
    /// semicolons of its own.
    pub(crate) fn statements(&self) -> Vec<Span> {
        self.separated(self.all(), ";")
    }

    pub(super) fn separated(&self, span: Span, sign: &str) -> Vec<Span> {
        let signs = self.outer(span.clone()).filter(|position| self.is(*position, sign));
        let mut start = span.start;
        let items = signs.chain([span.end]).map(|end| std::mem::replace(&mut start, end + 1)..end);
        items.filter(|item| !item.is_empty()).collect()
    }

    /// Whether a subquery begins with the parenthesis at `at`.
    pub fn is_subquery(&self, at: usize) -> bool {
        self.is(at, "(") && self.is_any(at + 1, "select with values")
    }

    /// The name, in lower case, of the function that is called at `at`.
    pub fn call(&self, at: usize) -> Option<String> {
        (self.is(at + 1, "(") && !self.names_table(at)).then(|| self.name(at).to_ascii_lowercase())
    }

    /// Whether the token at `at` calls one of the functions in the space-separated list `names`. The function's name
    /// may be quoted.
    pub fn calls_any(&self, at: usize, names: &str) -> bool {
        self.call(at).is_some_and(|called| names.split(' ').any(|name| name == called))
    }

    /// Whether the parenthesis after the name at `at` lists the columns of a table or a view.
    fn names_table(&self, at: usize) -> bool {
        let before = at.wrapping_sub(if self.is(at.wrapping_sub(1), ".") { 3 } else { 1 });
        let is_aliased = self.is(before, "as")
            && (self.is(before.wrapping_sub(2), "into") || self.is(before.wrapping_sub(4), "into"));
        let is_indexed = self.is(before, "on")
            && self.is(0, "create")
            && self.is(self.skip(1, "unique"), "index");
        // The column list of a common table expression is followed by `AS (`, whereas a call is followed by `AS` and an
        // alias.
        let after = self.close(at + 1) + 1;
        let is_defined = self.is(after, "as")
            && self.is(self.skip(self.skip(after + 1, "not"), "materialized"), "(");
        self.is_any(before, "into table view exists references")
            || is_aliased
            || is_indexed
            || is_defined
    }

    /// Returns the text with each range of bytes in `edits` replaced. The ranges must not overlap.
    pub fn replaced(&self, edits: Vec<(Range<usize>, String)>) -> String {
        replace_ranges(self.sql, edits)
    }
}

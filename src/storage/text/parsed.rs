//! The text of one statement together with its tokens and clauses, and the facts that follow from the text alone.
//!
//! What depends on the schema, such as the tables that a statement reads, is in `script::analyse`.

use std::fmt;
use std::ops::{Deref, Range};
use std::sync::{Arc, OnceLock};

use super::clauses::{Assignment, Body, Clauses, upsert_assignments};
use super::index::CreateIndex;
use super::table::CreateVirtualTable;
use super::tokens::{Place, Tokens};
use super::trigger::CreateTrigger;
use crate::text::name::SqlName;

/// One SQL statement. It is parsed when it is first asked about, and all clones share the result.
///
/// Malformed text has no tokens. A statement of a file is never malformed, because such a file is refused when it is
/// read. For other text, ask [`Self::is_malformed`] before relying on the absence of a token.
#[derive(Clone, Default)]
pub struct ParsedSql(Arc<Shared>);

#[derive(Default)]
struct Shared {
    text: String,
    /// `None` if the text is malformed.
    places: OnceLock<Option<Vec<Place>>>,
    clauses: OnceLock<Clauses>,
    calls: OnceLock<Vec<Call>>,
}

/// A word before an opening parenthesis: usually a function, but also a keyword such as `IN`, or a table.
#[derive(Debug)]
pub struct Call {
    /// In lower case, without quotes.
    pub name: String,
    /// The number of its token.
    pub at: usize,
}

impl ParsedSql {
    pub fn new(text: impl Into<String>) -> Self {
        Self(Arc::new(Shared { text: text.into(), ..Shared::default() }))
    }

    /// The result of a rewrite. If that has changed nothing, the text is not parsed again.
    pub fn rewritten(&self, text: String) -> Self {
        if text == self.as_str() { self.clone() } else { Self::new(text) }
    }

    /// The statement with each of these ranges of bytes, which do not overlap, replaced.
    pub fn edited(&self, edits: Vec<(Range<usize>, String)>) -> Self {
        if edits.is_empty() { self.clone() } else { Self::new(self.tokens().replaced(edits)) }
    }

    pub fn as_str(&self) -> &str {
        &self.0.text
    }

    fn places(&self) -> Option<&[Place]> {
        self.0.places.get_or_init(|| Place::find_all(self).ok()).as_deref()
    }

    pub fn is_malformed(&self) -> bool {
        self.places().is_none()
    }

    pub fn tokens(&self) -> Tokens<'_> {
        Tokens::with_places(self, self.places().unwrap_or_default())
    }

    /// The clauses of a statement that writes rows.
    pub fn clauses(&self) -> &Clauses {
        self.0.clauses.get_or_init(|| {
            if self.is_malformed() { Clauses::default() } else { Clauses::cut(&self.tokens()) }
        })
    }

    /// What an `UPDATE` sets, or the upsert of an `INSERT`.
    pub fn assignments(&self) -> Vec<Assignment> {
        match &self.clauses().body {
            Body::Update { sets, .. } => sets.clone(),
            _ => upsert_assignments(&self.tokens()),
        }
    }

    /// Its calls, in the order of the text.
    pub fn calls(&self) -> &[Call] {
        self.0.calls.get_or_init(|| {
            let tokens = self.tokens();
            let calls = tokens.all().filter_map(|at| Some(Call { name: tokens.call(at)?, at }));
            calls.filter(|call| call.name.contains(char::is_alphabetic)).collect()
        })
    }

    /// Whether any token is one of these keywords or signs, which are separated by spaces.
    pub fn has_any(&self, words: &str) -> bool {
        let tokens = self.tokens();
        tokens.all().any(|at| tokens.is_any(at, words))
    }

    /// Whether it has all of these keywords or signs, one directly after another.
    pub fn has_phrase(&self, words: &str) -> bool {
        let tokens = self.tokens();
        tokens.all().any(|at| tokens.skip(at, words) > at)
    }

    /// Whether one of these keywords begins a clause outside of all parentheses.
    pub fn has_clause(&self, words: &str) -> bool {
        let tokens = self.tokens();
        tokens.find(tokens.all(), words).is_some()
    }

    pub fn has_subquery(&self) -> bool {
        let tokens = self.tokens();
        tokens.all().any(|at| tokens.is_subquery(at))
    }

    /// Whether an expression in it may read a table: by `FROM`, or by `IN name`.
    pub fn reads_table(&self) -> bool {
        let tokens = self.tokens();
        self.is_malformed()
            || tokens.all().any(|at| {
                tokens.is(at, "from") && !tokens.is(at.wrapping_sub(1), "distinct")
                    || tokens.is(at, "in") && !tokens.is(at + 1, "(")
            })
    }

    /// Whether it declares a foreign key to `table`.
    pub fn refers_to(&self, table: &str) -> bool {
        let tokens = self.tokens();
        let is_table = |at: usize| tokens.name(at) == table;
        tokens.all().any(|at| tokens.is(at, "references") && is_table(at + 1))
    }

    /// Whether any token is one of these names, with or without quotes.
    pub fn mentions(&self, names: &[&str]) -> bool {
        self.names().any(|name| names.iter().any(|one| *one == name))
    }

    /// How often it has this name, other than as the qualifier of another.
    pub fn count_unqualifying(&self, name: &str) -> usize {
        let tokens = self.tokens();
        let is_named = |at: &usize| tokens.name(*at) == name;
        tokens.all().filter(is_named).filter(|at| !tokens.is(at + 1, ".")).count()
    }

    /// Every token as a name, without its quotes.
    pub fn names(&self) -> impl Iterator<Item = SqlName> {
        let tokens = self.tokens();
        tokens.all().map(move |at| tokens.name(at))
    }

    /// Whether it calls one of `SQLite`'s random functions.
    pub fn is_random(&self) -> bool {
        self.calls().iter().any(|call| matches!(call.name.as_str(), "random" | "randomblob"))
    }

    /// The table of a `CREATE INDEX` or a `CREATE TRIGGER`.
    pub fn owning_table(&self) -> Option<SqlName> {
        let of_index = CreateIndex::parse(self).map(|index| index.table);
        of_index.or_else(|| Some(CreateTrigger::parse(self)?.table))
    }

    pub fn creates_unique_index(&self) -> bool {
        self.tokens().created_name("unique index").is_some()
    }

    pub fn creates_virtual_table(&self) -> bool {
        self.tokens().created_name("virtual table").is_some()
    }

    /// Whether an `ADD COLUMN` makes `SQLite` check the existing rows.
    pub fn checks_rows(&self) -> bool {
        self.has_clause("check as")
    }

    /// Whether it is an `INSERT` or a `REPLACE`, given that it writes rows.
    pub fn is_insert(&self) -> bool {
        matches!(self.clauses().body, Body::Insert { .. } | Body::Values)
    }

    /// Whether it is `INSERT .. VALUES` or `DEFAULT VALUES`, given that it writes rows.
    pub fn inserts_values(&self) -> bool {
        self.clauses().body == Body::Values
    }

    /// Whether it is `INSERT INTO f (f) VALUES ('rebuild')`, or another command that goes through a whole full-text index.
    pub fn is_search_command(&self) -> bool {
        let tokens = self.tokens();
        let Some(values) = tokens.find(tokens.all(), "values") else { return false };
        let command = tokens.name(values + 2).to_ascii_lowercase();
        tokens.name(values.wrapping_sub(2)) == self.clauses().table
            && ["rebuild", "optimize", "integrity-check"].contains(&command.as_str())
    }

    /// The table `f`, if it is exactly `INSERT INTO f (f) VALUES ('optimize')`.
    pub fn optimized_table(&self) -> Option<SqlName> {
        let tokens = self.tokens();
        let name = tokens.skip(tokens.skip(0, "insert into"), "main .");
        let is_command = name > 0
            && tokens.is(name + 1, "(")
            && tokens.name(name + 2) == tokens.name(name)
            && tokens.skip(name + 3, ") values ( 'optimize' )") == tokens.all().end;
        is_command.then(|| tokens.name(name))
    }

    /// Whether it inserts the word `command` into the column that has its table's name, which is
    /// how a full-text index takes commands.
    pub fn is_command(&self, command: &str) -> bool {
        let tokens = self.tokens();
        let Some(into) = tokens.find(tokens.all(), "into") else { return false };
        let (table, open) = tokens.qualified_name(into + 1);
        tokens.is(open, "(")
            && tokens.inside(open).any(|at| tokens.name(at) == table)
            && self.has_any(&format!("'{command}'"))
    }

    /// The table that the `content` option of a `CREATE VIRTUAL TABLE` names.
    pub fn content_table(&self) -> Option<String> {
        CreateVirtualTable::parse(self)?.content().map(str::to_owned)
    }
}

impl Deref for ParsedSql {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl PartialEq for ParsedSql {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for ParsedSql {}

impl fmt::Display for ParsedSql {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

impl fmt::Debug for ParsedSql {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_changed_text_is_parsed_again() {
        let sql = ParsedSql::new("DELETE FROM t");
        for same in [sql.clone(), sql.rewritten(sql.to_string()), sql.edited(Vec::new())] {
            assert!(std::ptr::eq(same.clauses(), sql.clauses()));
        }
        assert_eq!(sql.edited(vec![(12..13, "u".to_owned())]).clauses().table, "u");
        assert_eq!(sql.rewritten("DELETE FROM v".to_owned()).clauses().table, "v");
    }

    #[test]
    fn facts_disregard_comments_and_literals() {
        let sql = ParsedSql::new("UPDATE [t] SET a = Lower('random()') /* (SELECT 1) */ || (b)");
        assert_eq!(sql.calls().iter().map(|call| &call.name).collect::<Vec<_>>(), ["lower"]);
        assert!(sql.mentions(&["T"]) && sql.has_phrase("set a") && sql.has_any("x b"));
        assert!(!sql.is_random() && !sql.has_subquery() && !sql.has_clause("b"));
    }

    #[test]
    fn malformed_text_has_no_tokens() {
        let sql = ParsedSql::new("DELETE FROM t WHERE 'open");
        assert!(sql.is_malformed() && sql.tokens().all().is_empty());
        assert_eq!(sql.clauses(), &Clauses::default());
    }
}

//! A SQL file that `--derive` has translated into changes.
//!
//! # Format 1
//! Databases, deltas and orders store the translation as an ordinary TOML file. Its first line is
//! [`MARKER`] and the digest of the SQL file in hexadecimal. Each change begins with [`CHANGE`] and
//! the line of its statement.

use std::path::Path;

use super::{Migration, MigrationError};
use crate::text::tokens::Tokens;

const MARKER: &str = "# dotfill derived sql 1 ";
const CHANGE: &str = "[[change]] # line ";

/// One change of a translation.
pub struct TranslatedChange {
    /// The line of its statement in the SQL file.
    pub line: usize,
    pub keys: Vec<(&'static str, toml::Value)>,
}

/// The text that is stored of the SQL `file`, whose translation is `changes`.
pub fn render(file: &Migration, changes: &[TranslatedChange]) -> String {
    let section = |change: &TranslatedChange| {
        let keys = change.keys.iter().map(|(key, value)| format!("{key} = {value}\n"));
        format!("\n{CHANGE}{}\n{}", change.line, keys.collect::<String>())
    };
    let sections: String = changes.iter().map(section).collect();
    format!("{MARKER}{}\nid = \"{}\"\n{sections}", blake3::Hash::from(file.digest), file.id)
}

/// The digest of the SQL file from which `text` was translated, if it was.
pub fn source_digest(text: &str) -> Option<[u8; 32]> {
    let hex = text.strip_prefix(MARKER)?.lines().next()?;
    blake3::Hash::from_hex(hex).ok().map(Into::into)
}

/// Reads a translation. Later messages name the lines of the SQL file at `path`.
pub fn parse(text: &str, path: &Path) -> Result<Migration, MigrationError> {
    let mut migration = super::parse::migration(text, path).map_err(|error| MigrationError {
        at: path.display().to_string(),
        problem: format!("the file cannot be derived: {}", error.problem),
    })?;

    let lines = text.lines().filter_map(|line| line.strip_prefix(CHANGE)?.parse::<usize>().ok());
    for (section, line) in migration.said.iter_mut().skip(1).zip(lines) {
        for said in section {
            said.line = line;
        }
    }
    Ok(migration)
}

/// Whether `sql` has only constraints that neither an existing row nor a merge can violate:
/// `DEFAULT` with a literal, `NOT NULL` beside that, and one of `SQLite`'s own collations.
pub fn are_safe_constraints(sql: &str) -> bool {
    let Ok(tokens) = Tokens::new(sql) else { return false };
    let (mut at, mut has_default, mut is_not_null) = (0, false, false);

    while at < tokens.all().end {
        if tokens.is(at, "default") {
            let Some(end) = end_of_literal(&tokens, at + 1) else { return false };
            has_default = !(at..end).any(|one| tokens.is(one, "null"));
            at = end;
        } else if tokens.skip(at, "not null") > at {
            is_not_null = true;
            at += 2;
        } else if tokens.is(at, "collate") && tokens.is_any(at + 1, "binary nocase rtrim") {
            at += 2;
        } else if tokens.is(at, "null") {
            at += 1;
        } else {
            return false;
        }
    }
    (has_default || !is_not_null) && tokens.text(tokens.all()) == sql
}

/// The token after the literal that begins at `start`, which may have a sign and parentheses.
pub fn end_of_literal(tokens: &Tokens<'_>, start: usize) -> Option<usize> {
    let inner = tokens.skip(start, "(");
    let value = inner + usize::from(tokens.is_any(inner, "+ -"));
    let is_literal = tokens.is_literal(value)
        || tokens.is_any(value, "null true false")
        || tokens.word(value).ends_with('\'');

    let is_closed = inner == start || tokens.is(value + 1, ")");
    (is_literal && is_closed).then_some(value + 1 + inner - start)
}

impl Migration {
    /// What follows the type in the definition of the column that change number `change` adds:
    /// nothing, or a space and its constraints.
    #[doc(hidden, alias = "internal")]
    pub fn column_constraints(&self, change: usize) -> String {
        let sql = self.value_of(change, "constraints").filter(|sql| !sql.is_empty());
        sql.map_or_default(|sql| format!(" {sql}"))
    }

    /// Whether the index of change number `change` is to be hidden from a Corrosion agent.
    #[doc(hidden, alias = "internal")]
    pub fn owns_index(&self, change: usize) -> bool {
        self.value_of(change, "owned") == Some("true")
    }

    /// Whether it is a SQL file that says so of its indexes.
    #[doc(hidden, alias = "internal")]
    pub fn is_marked_owning(&self) -> bool {
        self.script().is_some_and(|script| script.owns_indexes)
    }

    fn value_of(&self, change: usize, key: &str) -> Option<&str> {
        self.said.get(change + 1)?.iter().find(|said| said.key == key)?.value.as_deref()
    }
}

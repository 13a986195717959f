//! The application's tables, indexes, views and triggers, as the text that the schema stores.

use std::collections::HashSet;
use std::hash::{Hash, Hasher};
use std::sync::OnceLock;

use rusqlite::Connection;

use crate::db::effects::is_application_trigger;
use crate::db::quote::ident;
use crate::db::sql_tokens::{Token, items, spelling};
use crate::db::{Affinity, DbError, Sql};
use crate::text::name::SqlName;

/// Words that end the type of a column, or begin a constraint of the table.
const CONSTRAINTS: &str =
    "constraint primary not null unique check default collate references generated as foreign";

/// One row of `sqlite_schema`.
#[derive(Clone, Debug, Eq, serde::Serialize, serde::Deserialize)]
pub struct Definition {
    /// `table`, `index`, `view` or `trigger`.
    pub kind: String,
    pub name: SqlName,
    pub table: SqlName,
    pub sql: String,
}

/// Two definitions are equal only if they spell their names alike.
impl PartialEq for Definition {
    fn eq(&self, other: &Self) -> bool {
        self.as_spelled() == other.as_spelled()
    }
}

impl Hash for Definition {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_spelled().hash(state);
    }
}

impl Definition {
    fn as_spelled(&self) -> (&str, &str, &str, &str) {
        (&self.kind, &self.name, &self.table, &self.sql)
    }

    pub fn all(conn: &Connection) -> Result<Vec<Self>, DbError> {
        let sql = "SELECT type, name, tbl_name, sql FROM sqlite_schema WHERE sql IS NOT NULL";
        let mut all = conn.all("read the schema", sql, [], |row| {
            let (kind, name, table, sql) = row.try_into()?;
            Ok(Self { kind, name, table, sql })
        })?;
        all.retain(|one| is_application_trigger(&one.name));
        Ok(all)
    }

    /// The positions in `after` of the definitions that `before` lacks.
    pub fn find_changed(before: &[Self], after: &[Self]) -> Vec<usize> {
        // Most files only append to the schema.
        let same = before.iter().zip(after).take_while(|(old, new)| old == new).count();
        let others: HashSet<&Self> = before[same..].iter().collect();
        (same..after.len()).filter(|at| !others.contains(&after[*at])).collect()
    }

    pub fn is(&self, kind: &str, name: &str) -> bool {
        self.kind == kind && self.name == name
    }

    /// `index "by_price"`.
    pub fn title(&self) -> String {
        format!("{} {}", self.kind, ident(&self.name))
    }
}

/// The definition of one column, or a constraint of its table.
pub(super) struct Column<'t>(pub &'t [Token]);

impl<'t> Column<'t> {
    /// The columns and constraints in the tokens of `CREATE TABLE`.
    pub fn all(create: &'t [Token]) -> Vec<Self> {
        items(create).0.into_iter().filter(|item| !item.is_empty()).map(Self).collect()
    }

    /// Its name as a token; `None` for a constraint.
    pub fn name(&self) -> Option<&'t str> {
        Some(self.0[0].0.as_str()).filter(|word| !is_in(CONSTRAINTS, word))
    }

    pub fn type_name(&self) -> String {
        let words = self.0[1..].iter().take_while(|(word, _)| !is_in(CONSTRAINTS, word)).count();
        spelling(&self.0[1..=words])
    }

    pub fn affinity(&self) -> Affinity {
        Affinity::of(&self.type_name().to_ascii_uppercase(), false)
    }

    pub fn has(&self, word: &str) -> bool {
        self.0.iter().any(|(token, _)| token == word)
    }

    /// The tokens of its default.
    pub fn default(&self) -> Option<&'t [Token]> {
        // `SET DEFAULT` is the action of a foreign key.
        let at = self.0.windows(2).position(|pair| pair[0].0 != "set" && pair[1].0 == "default")?;
        let rest = &self.0[at + 2..];
        match word(rest, 0) {
            "(" => items(rest).0.first().copied(),
            "+" | "-" => rest.get(..2),
            _ => rest.get(..1),
        }
    }

    /// The expression of a generated column, and whether its value is stored.
    pub fn generated(&self) -> Option<(&'t [Token], bool)> {
        self.name()?;
        let at = self.0.windows(2).position(|pair| pair[0].0 == "as" && pair[1].0 == "(")?;
        let (expression, rest) = items(&self.0[at..]);
        Some((expression.first()?, word(rest, 0) == "stored"))
    }
}

/// The token at a position; empty beyond the end.
pub(super) fn word(tokens: &[Token], at: usize) -> &str {
    tokens.get(at).map_or("", |(word, _)| word)
}

/// Whether `word` is among `words`, which are separated by white space.
pub(super) fn is_in(words: &str, word: &str) -> bool {
    words.split_whitespace().any(|one| one == word)
}

/// The functions of `SQLite` itself, and the math functions that most of its builds have.
pub(super) fn built_in_functions(conn: &Connection) -> Result<&'static [String], DbError> {
    static NAMES: OnceLock<Vec<String>> = OnceLock::new();
    if let Some(names) = NAMES.get() {
        return Ok(names);
    }
    let sql = "SELECT DISTINCT name FROM pragma_function_list WHERE builtin";
    let mut names = conn.all("list SQLite's functions", sql, [], |row| row.get(0))?;
    names.extend(crate::db::math::names().map(str::to_owned));
    Ok(NAMES.get_or_init(|| names))
}

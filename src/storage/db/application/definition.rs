//! The application's tables, indexes, views and triggers, as the text that the schema stores.

use std::collections::HashSet;
use std::sync::OnceLock;

use rusqlite::Connection;

use crate::db::effects::is_application_trigger;
use crate::db::quote::ident;
use crate::db::sql_tokens::{Token, items, spelling};
use crate::db::{Affinity, DbError, Sql, each_row};

/// Words that end the type of a column, or begin a constraint of the table.
const CONSTRAINTS: &str =
    "constraint primary not null unique check default collate references generated as foreign";

/// One row of `sqlite_schema`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub struct Definition {
    /// `table`, `index`, `view` or `trigger`.
    pub kind: String,
    pub name: String,
    pub table: String,
    pub sql: String,
}

impl Definition {
    pub fn all(conn: &Connection) -> Result<Vec<Self>, DbError> {
        Ok(SchemaChange::read(conn, Vec::new())?.after)
    }

    /// The positions in `after` of the definitions that `before` lacks.
    pub fn find_changed(before: &[Self], after: &[Self]) -> Vec<usize> {
        let known: HashSet<&Self> = before.iter().collect();
        (0..after.len()).filter(|at| !known.contains(&after[*at])).collect()
    }

    pub fn is(&self, kind: &str, name: &str) -> bool {
        self.kind == kind && self.name.eq_ignore_ascii_case(name)
    }

    /// `index "by_price"`.
    pub fn title(&self) -> String {
        format!("{} {}", self.kind, ident(&self.name))
    }
}

/// The definitions before and after some statements. Most statements only append to the schema, so the common beginning of
/// the two lists is held once.
pub struct SchemaChange {
    pub after: Vec<Definition>,
    /// The length of the common beginning.
    common: usize,
    /// What followed it before.
    former: Vec<Definition>,
}

impl SchemaChange {
    /// Compares the present schema of `conn` with the one `before`.
    pub fn read(conn: &Connection, mut before: Vec<Definition>) -> Result<Self, DbError> {
        let sql = "SELECT type, name, tbl_name, sql FROM sqlite_schema WHERE sql IS NOT NULL";
        let (mut common, mut others) = (0, Vec::new());
        each_row(conn, ("read the schema", sql), [], &mut |row| {
            // The text names the kind, the object and its table.
            let text = row.get_ref(3)?;
            let is_same =
                |known: &Definition| text.as_bytes().is_ok_and(|text| text == known.sql.as_bytes());
            if others.is_empty() && before.get(common).is_some_and(is_same) {
                common += 1;
            } else {
                let (kind, name, table, sql) = row.try_into()?;
                let definition = Definition { kind, name, table, sql };
                others.extend(is_application_trigger(&definition.name).then_some(definition));
            }
            Ok(true)
        })?;
        let former = before.split_off(common);
        before.append(&mut others);
        Ok(Self { after: before, common, former })
    }

    pub fn before(&self) -> impl Iterator<Item = &Definition> {
        self.after[..self.common].iter().chain(&self.former)
    }

    /// The definitions before and after, without their common beginning.
    pub fn ends(&self) -> (&[Definition], &[Definition]) {
        (&self.former, &self.after[self.common..])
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

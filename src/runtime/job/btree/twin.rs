//! Describes an index so that a twin of its table can have the same one, and exchanges the b-trees of two objects.

use std::ops::Range;

use rusqlite::Connection;

use super::NewIndex;
use super::schema::Object;
use crate::db::quote::{ident, list};
use crate::db::{DbError, Sql};
use crate::text::index::CreateIndex;
use crate::text::select::find_qualifiers;
use crate::text::tokens::Tokens;

const WHAT: &str = "read the definition of an index";

/// An index of a table, as a twin needs it.
#[derive(Clone, Debug)]
pub struct Index {
    pub name: String,
    pub is_unique: bool,
    /// Its terms with their collations, and whether each descends.
    pub terms: Vec<(String, bool)>,
    /// The condition of a partial index.
    pub condition: Option<String>,
}

impl Index {
    /// Reads all indexes of `table`.
    pub fn of_table(conn: &Connection, table: &str) -> Result<Vec<Self>, DbError> {
        let all = Object::of_table(conn, table)?.into_iter().filter(|one| one.kind == "index");
        all.map(|index| Self::read(conn, table, &index)).collect()
    }

    /// Reads an index of the table `table`.
    pub fn read(conn: &Connection, table: &str, index: &Object) -> Result<Self, DbError> {
        let sql = "SELECT name, coll, \"desc\" FROM pragma_index_xinfo(?1) WHERE key";
        let columns = conn
            .all(WHAT, sql, [&index.name], |row| <(Option<String>, String, bool)>::try_from(row))?;
        let text = unqualified(index.sql.as_deref().unwrap_or_default(), table);
        // An automatic index has no text.
        let form = CreateIndex::parse(&text);
        if form.is_none() && index.sql.is_some() {
            return Err(unsound(conn, table, "an index is not understood"));
        }
        let term = |(at, (name, collation, descends)): (usize, (Option<String>, String, bool))| {
            let expression = || {
                let term = form.as_ref().and_then(|form| form.terms.get(at));
                format!("({})", term.map_or("", |term| term.expression))
            };
            (
                format!(
                    "{} COLLATE {}",
                    name.map_or_else(expression, |name| ident(&name)),
                    ident(&collation)
                ),
                descends,
            )
        };
        Ok(Self {
            name: index.name.to_string(),
            is_unique: form.as_ref().is_none_or(|form| form.is_unique),
            terms: columns.into_iter().enumerate().map(term).collect(),
            condition: form.as_ref().and_then(|form| form.condition).map(str::to_owned),
        })
    }

    /// Whether it computes something, which may fail for a row.
    pub fn has_expression(&self) -> bool {
        self.condition.is_some() || self.terms.iter().any(|(sql, _)| sql.starts_with('('))
    }

    /// Whether it uses no function and no collation that an application could have replaced.
    pub fn is_same_everywhere(&self, conn: &Connection) -> Result<bool, DbError> {
        let collated = "SELECT 1 FROM pragma_index_xinfo(?1) WHERE upper(coll) <> 'BINARY'";
        Ok(!self.has_expression() && !conn.has(WHAT, collated, [&self.name])?)
    }

    /// An index with the same entries, which is not unique.
    pub fn twin(&self, name: &str, table: &str) -> NewIndex {
        let term = |(sql, descends): &(String, bool)| {
            format!("{sql}{}", if *descends { " DESC" } else { "" })
        };
        let condition =
            self.condition.as_ref().map_or(String::new(), |sql| format!(" WHERE {sql}"));
        let (quoted, terms) = ((ident(name), ident(table)), list(self.terms.iter().map(term)));
        let sql = format!("CREATE INDEX {} ON {} ({terms}){condition}", quoted.0, quoted.1);
        NewIndex { name: name.into(), table: table.into(), sql }
    }
}

/// `sql` without the name of `table` before its columns.
pub fn unqualified(sql: &str, table: &str) -> String {
    let Ok(tokens) = Tokens::new(sql) else { return sql.to_owned() };
    let removal = |bytes: Range<usize>| {
        // In `AND"t".a`, only the quote separates two words.
        let follows_word = sql[..bytes.start].ends_with(char::is_alphanumeric);
        (bytes, if follows_word { " " } else { "" }.to_owned())
    };
    tokens.replaced(find_qualifiers(&tokens, table).map(removal).collect())
}

/// The rows of two tables or indexes, each with the b-tree of the other.
pub fn swapped(conn: &Connection, left: &str, right: &str) -> Result<[Object; 2], DbError> {
    let (Some(mut one), Some(mut other)) =
        (Object::named(conn, left)?, Object::named(conn, right)?)
    else {
        return Err(unsound(conn, left, "one of them is missing"));
    };
    std::mem::swap(&mut one.root_page, &mut other.root_page);
    Ok([one, other])
}

/// The error of an exchange that cannot be made.
pub fn unsound(conn: &Connection, table: &str, problem: &str) -> DbError {
    let problem = format!(
        "table {} cannot be exchanged with its copy: {problem}; nothing has changed",
        ident(table)
    );
    DbError::unusable(
        conn.path().unwrap_or_default(),
        problem,
        "run the file with --in-place, and report this",
    )
}

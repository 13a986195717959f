//! Describes an index so that a twin of its table can have the same one, and exchanges the b-trees of two objects.

use rusqlite::Connection;

use super::NewIndex;
use super::schema::Object;
use crate::db::quote::{ident, list};
use crate::db::{DbError, Sql};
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
        let tokens =
            Tokens::new(&text).map_err(|_| unsound(conn, table, "an index is not understood"))?;
        let open = tokens.find(tokens.all(), "(").unwrap_or(0);
        let items = tokens.items(tokens.inside(open));
        let term = |(at, (name, collation, descends)): (usize, (Option<String>, String, bool))| {
            let expression = || {
                let item = items.get(at).cloned().unwrap_or_default();
                let end =
                    item.end - usize::from(tokens.is_any(item.end.wrapping_sub(1), "asc desc"));
                format!("({})", tokens.text(item.start..end))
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
        let condition = tokens.close(open) + 2..tokens.all().end;
        Ok(Self {
            name: index.name.clone(),
            is_unique: index.sql.is_none() || tokens.is(1, "unique"),
            terms: columns.into_iter().enumerate().map(term).collect(),
            condition: (!condition.is_empty()).then(|| tokens.text(condition).to_owned()),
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
        NewIndex { name: name.to_owned(), table: table.to_owned(), sql }
    }
}

/// `sql` without the name of `table` before its columns.
pub fn unqualified(sql: &str, table: &str) -> String {
    let Ok(tokens) = Tokens::new(sql) else { return sql.to_owned() };
    let is_qualifier = |at: &usize| {
        let name = tokens.name(*at);
        tokens.is(at + 1, ".")
            && (name.eq_ignore_ascii_case(table) || name.eq_ignore_ascii_case("main"))
    };
    tokens.replaced(
        tokens
            .all()
            .filter(is_qualifier)
            .map(|at| (tokens.bytes(&(at..at + 2)), String::new()))
            .collect(),
    )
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

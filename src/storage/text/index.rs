//! `SQLite`'s `CREATE INDEX` cut into its parts, each in the author's own text.

use super::tokens::{Span, Tokens};
use crate::text::name::SqlName;

/// The definition of an index.
#[derive(Debug)]
pub struct CreateIndex<'t> {
    pub name: SqlName,
    pub table: SqlName,
    pub is_unique: bool,
    pub terms: Vec<IndexedTerm<'t>>,
    /// What follows `WHERE`.
    pub condition: Option<&'t str>,
    /// The terms in their parentheses, and the `WHERE` clause.
    pub body: &'t str,
    /// The text from its name on, and from `ON` on.
    from_name: &'t str,
    from_on: &'t str,
}

/// What an index sorts by.
#[derive(Debug)]
pub struct IndexedTerm<'t> {
    pub text: &'t str,
    /// The same without `ASC` or `DESC`.
    pub expression: &'t str,
    /// That without its collation and its outer parentheses.
    pub bare: &'t str,
    /// Its name, if it is a column with at most a collation.
    pub column: Option<SqlName>,
}

impl<'t> CreateIndex<'t> {
    /// Returns `None` for any other text.
    pub fn parse(sql: &'t str) -> Option<Self> {
        let tokens = Tokens::of_definition(sql);
        let unique = tokens.created_name("unique index");
        let (name, on) = tokens.qualified_name(unique.or_else(|| tokens.created_name("index"))?);
        let (open, end) = (on + 2, tokens.statement_end());
        if !tokens.is(on, "on") || !tokens.is(open, "(") {
            return None;
        }

        let (terms, after) = (tokens.items(tokens.inside(open)), tokens.close(open) + 1);
        Some(Self {
            name,
            table: tokens.name(on + 1),
            is_unique: unique.is_some(),
            terms: terms.into_iter().map(|term| IndexedTerm::cut(&tokens, term)).collect(),
            condition: tokens.is(after, "where").then(|| tokens.text(after + 1..end)),
            body: tokens.text(open..end),
            from_name: tokens.text(on - 1..end),
            from_on: tokens.text(on..end),
        })
    }

    /// The column with which it begins, unless that is an expression.
    pub fn first_column(&self) -> Option<&SqlName> {
        self.terms.first()?.column.as_ref()
    }

    /// The text that `SQLite` stores for it, with `name` in place of its own if one is given.
    pub fn stored_sql(&self, name: Option<&str>) -> String {
        let unique = if self.is_unique { "UNIQUE " } else { "" };
        match name {
            Some(name) => format!("CREATE {unique}INDEX {name} {}", self.from_on),
            None => format!("CREATE {unique}INDEX {}", self.from_name),
        }
    }
}

impl<'t> IndexedTerm<'t> {
    fn cut(tokens: &Tokens<'t>, term: Span) -> Self {
        let expression = tokens.without_direction(term.clone());
        let mut bare = tokens.unwrapped(expression.clone());
        while bare.len() > 2 && tokens.is(bare.end - 2, "collate") {
            bare = tokens.unwrapped(bare.start..bare.end - 2);
        }
        // Here `SQLite` takes a string for a name.
        let is_string = bare.len() == 1 && tokens.word(bare.start).starts_with('\'');
        Self {
            text: tokens.text(term),
            expression: tokens.text(expression),
            bare: tokens.text(bare.clone()),
            column: tokens.column_name(&bare).or(is_string.then(|| tokens.name(bare.start))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_agree_with_sqlite() {
        let sql = "create unique index if not exists main.[i] on 't' \
                   ((a), 'b' collate nocase desc, desc, a || desc, (lower(b)) asc) where a > 0;";
        let conn = rusqlite::Connection::open_in_memory().expect("memory");
        conn.execute_batch(&format!("CREATE TABLE t (a, b, desc); {sql}")).expect(sql);
        let index = CreateIndex::parse(sql).expect("an index");

        let mut select = conn.prepare("SELECT name FROM pragma_index_info('i')").expect("a query");
        let names = select.query_map([], |row| row.get::<_, Option<String>>(0)).expect("rows");
        assert!(
            names
                .map(|name| name.expect("a row"))
                .eq(index.terms.iter().map(|it| it.column.clone().map(String::from)))
        );
        let stored = "SELECT sql FROM sqlite_schema WHERE name = 'i'";
        assert_eq!(conn.query_row(stored, [], |row| row.get(0)), Ok(index.stored_sql(None)));

        let expressions: Vec<&str> = index.terms.iter().map(|term| term.expression).collect();
        assert_eq!(expressions, ["(a)", "'b' collate nocase", "desc", "a || desc", "(lower(b))"]);
        let bare: Vec<&str> = index.terms.iter().map(|term| term.bare).collect();
        assert_eq!(bare, ["a", "'b'", "desc", "a || desc", "lower(b)"]);
        assert_eq!((index.is_unique, index.condition), (true, Some("a > 0")));
    }
}

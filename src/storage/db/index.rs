//! What an index is, as the schema describes it: compared by definition, never by name alone. Reads
//! the schema only.
//!
//! Terms that are columns are compared by column, collation and direction; expressions and the
//! condition by their tokens, whatever their spelling (see `sql_tokens`).

use rusqlite::Connection;

use super::quote::ident;
use super::sql_tokens::{spelling, tokens};
use super::{DbError, Sql};
use crate::text::index::CreateIndex;
use crate::text::select::unwrap_parentheses;
use crate::text::term::Term;

/// The definition of an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexShape {
    /// In lower case.
    pub table: String,
    pub unique: bool,
    pub terms: Vec<IndexTerm>,
    /// The condition of a partial index, in one spelling.
    pub filter: Option<String>,
}

/// One term of an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexTerm {
    /// A column in lower case, or an expression in one spelling.
    pub what: String,
    pub expression: bool,
    /// Upper case.
    pub collation: String,
    pub descending: bool,
}

impl std::fmt::Display for IndexTerm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.what)?;
        if self.collation != "BINARY" {
            write!(f, " collate {}", self.collation)?;
        }
        f.write_str(if self.descending { " desc" } else { "" })
    }
}

/// What a term of a migration file indexes, as SQL: a quoted column, or an expression in
/// parentheses.
pub fn value_of(term: &Term<'_>) -> String {
    let expression = term.expression.unwrap_or_default();
    // A line break ends a comment that the text may end with.
    match &term.column {
        Some(column) if expression.is_empty() => ident(column),
        Some(column) => format!("(\n{} COLLATE {expression}\n)", ident(column)),
        None => format!("(\n{expression}\n)"),
    }
}

/// The whole term, as `CREATE INDEX` wants it.
pub fn term_of(term: &Term<'_>) -> String {
    format!("{} {}", value_of(term), term.how).trim_end().to_owned()
}

/// What stands in the schema under a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Named {
    Nothing,
    Index(IndexShape),
    /// A table or a view.
    Other(String),
}

impl IndexShape {
    /// What `other` has otherwise, in words: `unique: no instead of yes`; empty where the two are
    /// the same.
    pub fn differences(&self, other: &Self) -> Vec<String> {
        let yes = |flag: bool| if flag { "yes" } else { "no" }.to_owned();
        let list = |terms: &[IndexTerm]| {
            let terms: Vec<String> = terms.iter().map(ToString::to_string).collect();
            format!("({})", terms.join(", "))
        };
        let filter = |filter: &Option<String>| filter.clone().unwrap_or_else(|| "none".to_owned());
        [
            ("table", self.table.clone(), other.table.clone()),
            ("terms", list(&self.terms), list(&other.terms)),
            ("where", filter(&self.filter), filter(&other.filter)),
            ("unique", yes(self.unique), yes(other.unique)),
        ]
        .into_iter()
        .filter(|(_, want, got)| want != got)
        .map(|(what, want, got)| format!("{what}: {got} instead of {want}"))
        .collect()
    }
}

/// Reads what is called `name`, whatever its case.
pub fn named(conn: &Connection, name: &str) -> Result<Named, DbError> {
    let what = format!("read the definition of {name}");
    let sql = "SELECT type, name, tbl_name, coalesce(sql, ''), (SELECT l.\"unique\" \
               FROM pragma_index_list(s.tbl_name) AS l WHERE l.name = s.name) FROM sqlite_schema AS s \
               WHERE name = ?1 COLLATE NOCASE AND type IN ('table', 'index', 'view')";
    let found = conn.first(&what, sql, [name], |row| {
        let texts: (String, String, String, String) =
            (row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?);
        Ok((texts, row.get::<_, Option<bool>>(4)?.unwrap_or_default()))
    })?;
    let Some(((kind, name, table, create), unique)) = found else { return Ok(Named::Nothing) };
    if kind != "index" {
        return Ok(Named::Other(kind));
    }
    // An automatic index has no text.
    let (written, condition) =
        CreateIndex::parse(&create).map_or_default(|it| (it.terms, it.condition));
    let sql = "SELECT cid = -2, coalesce(name, 'rowid'), coalesce(upper(coll), ''), \"desc\", seqno \
               FROM pragma_index_xinfo(?1) WHERE key ORDER BY seqno";
    let terms = conn.all(&what, sql, [name], |row| {
        let (expression, column, at) = (row.get(0)?, row.get::<_, String>(1)?, row.get(4)?);
        let written = || written.get::<usize>(at).map(|term| spelling(&tokens(term.bare)));
        Ok(IndexTerm {
            what: if expression {
                written().unwrap_or_default()
            } else {
                column.to_ascii_lowercase()
            },
            expression,
            collation: row.get(2)?,
            descending: row.get(3)?,
        })
    })?;
    let filter = condition.map(|sql| spelling(&tokens(unwrap_parentheses(sql))));
    Ok(Named::Index(IndexShape { table: table.to_ascii_lowercase(), unique, terms, filter }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str =
        "CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT, b TEXT COLLATE NOCASE, \"null\" INT)";

    fn shape(create: &str) -> IndexShape {
        let conn = Connection::open_in_memory().expect("memory");
        conn.execute_batch(TABLE).and_then(|()| conn.execute_batch(create)).expect(create);
        match named(&conn, "I").expect("a name") {
            Named::Index(shape) => shape,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn one_definition_in_several_spellings() {
        let same = [
            ("CREATE INDEX i ON t(a)", "create index if not exists \"I\" on \"T\" ([A] ASC)"),
            ("CREATE INDEX i ON t(b)", "CREATE INDEX i ON t(b COLLATE nocase)"),
            (
                "CREATE INDEX i ON t(lower(a), length(b)) WHERE a IS NOT NULL",
                "CREATE INDEX \"i\" ON t((\nLOWER( \"a\" )\n), ((length(b)))) -- x\n WHERE (\n\"a\" is not null\n)",
            ),
            ("CREATE INDEX i ON t((a COLLATE NOCASE))", "CREATE INDEX i ON t(a COLLATE NOCASE)"),
            ("CREATE INDEX i ON t(id)", "CREATE INDEX i ON t((\"id\"))"),
            (
                "CREATE INDEX i ON t((lower(a) COLLATE NOCASE))",
                "CREATE INDEX i ON t(lower(a) COLLATE NOCASE)",
            ),
        ];
        for (a, b) in same {
            assert_eq!(shape(a).differences(&shape(b)), Vec::<String>::new(), "{a}\n{b}");
        }
    }

    #[test]
    fn another_definition_is_told_apart_in_words() {
        let base = shape("CREATE INDEX i ON t(a, b)");
        let other = [
            ("CREATE INDEX i ON t(b, a)", "terms: (b collate NOCASE, a) instead of (a, b collate"),
            ("CREATE INDEX i ON t(a, b DESC)", "terms: (a, b collate NOCASE desc) instead of"),
            ("CREATE INDEX i ON t(a COLLATE RTRIM, b)", "terms: (a collate RTRIM, b"),
            ("CREATE INDEX i ON t(a)", "terms: (a) instead of (a, b collate NOCASE)"),
            ("CREATE UNIQUE INDEX i ON t(a, b)", "unique: yes instead of no"),
            ("CREATE INDEX i ON t(a, b) WHERE a > 'x'", "where: a > 'x' instead of none"),
            ("CREATE INDEX i ON t(lower(a), b)", "terms: (lower ( a ), b"),
            ("CREATE INDEX i ON t(a, \"null\")", "terms: (a, null) instead of"),
            ("CREATE TABLE u (a, b); CREATE INDEX i ON u(a, b)", "table: u instead of t"),
        ];
        for (sql, says) in other {
            let differences = base.differences(&shape(sql)).join("; ");
            assert!(differences.starts_with(says), "{sql}: {differences}");
        }
        let a = shape("CREATE INDEX i ON t(a) WHERE a = 'X'");
        let b = shape("CREATE INDEX i ON t(a) WHERE a = 'x'");
        assert_eq!(a.differences(&b), ["where: a = 'x' instead of a = 'X'"]);
    }

    #[test]
    fn a_name_may_be_of_something_else() {
        let conn = Connection::open_in_memory().expect("memory");
        conn.execute_batch(TABLE).expect("a table");
        assert_eq!(named(&conn, "T").expect("a name"), Named::Other("table".to_owned()));
        assert_eq!(named(&conn, "x").expect("a name"), Named::Nothing);
    }
}

//! Whether a loop's query returns the same rows, in the same order, if it runs once for each batch.
//!
//! Batches are right with no order or that of the key, and with `DISTINCT` or groups that include
//! the key. A model's default order gives way to the key, with a warning. Another order, a limit,
//! other groups, a union, a window function, and a subquery that aggregates or limits the same
//! table need a plain loop.

use rusqlite::Connection;

use crate::adapter::cause::{Cause, Remedy};
use crate::adapter::protocol::Each;
use crate::db::{DbError, Sql, Table};
use crate::text::clauses::aggregates;
use crate::text::tokens::{Span, Tokens};

const COMBINING: &str = "limit union except intersect right full";

/// Why batches would change the result, if they would. `conn` has the schema.
pub(super) fn obstacle(conn: &Connection, request: &Each) -> Result<Option<Cause>, DbError> {
    let Some(sql) = &request.sql else { return Ok(None) };
    let combines =
        Remedy::EachFilter.because("the query of `each` limits, groups or combines rows");
    let Ok(tokens) = Tokens::new(sql) else {
        return Ok(Some(Remedy::EachFilter.because("dotfill cannot read the query of `each`")));
    };
    let from = tokens.find(tokens.all(), "from").unwrap_or_default();
    if !tokens.qualified_name(from + 1).0.eq_ignore_ascii_case(&request.table) {
        let why = "the query of `each` does not select from its table directly";
        return Ok(Some(Remedy::EachFilter.because(why)));
    }

    let alias = request.alias.as_ref().unwrap_or(&request.table);
    let query = Query { conn, tokens, alias, table: Table::read(conn, &request.table)? };
    if query.combines_rows() || query.tokens.all().any(|at| query.summarises_table(at)) {
        return Ok(Some(combines));
    }
    let why = "the query of `each` has another order than the primary key, which batches follow";
    Ok((!query.follows_key()).then(|| Remedy::EachOrder.because(why)))
}

struct Query<'q> {
    conn: &'q Connection,
    tokens: Tokens<'q>,
    table: Table,
    alias: &'q str,
}

impl Query<'_> {
    /// Whether a row of the result can depend on several rows of the table.
    fn combines_rows(&self) -> bool {
        let tokens = &self.tokens;
        let (groups, results) = (self.clause("group"), self.clause("select"));
        let is_distinct =
            tokens.outer(tokens.all()).any(|at| tokens.skip(at, "select distinct") > at);
        let has_key = |terms: &[Span]| {
            self.table.key.iter().all(|key| terms.iter().any(|term| self.names(term, &key.name)))
        };
        let has_window = tokens.all().any(|at| tokens.skip(at, ") over") > at);

        tokens.find(tokens.all(), COMBINING).is_some()
            || has_window
            || is_distinct && !has_key(&results)
            || if groups.is_empty() { self.aggregates(tokens.all()) } else { !has_key(&groups) }
    }

    /// Whether a subquery begins at `at` that a plain loop would evaluate once, such as an average of
    /// the table. One that refers to the outer row does not compile by itself.
    fn summarises_table(&self, at: usize) -> bool {
        let (tokens, inside) = (&self.tokens, self.tokens.inside(at));
        tokens.is_subquery(at)
            && inside.clone().any(|at| tokens.name(at).eq_ignore_ascii_case(&self.table.name))
            && (tokens.find(inside.clone(), "limit").is_some() || self.aggregates(inside.clone()))
            && self.conn.prepare(tokens.text(inside)).is_ok()
    }

    fn aggregates(&self, span: Span) -> bool {
        let sql =
            "SELECT 1 FROM pragma_function_list WHERE name = ?1 AND type <> 's' AND narg = ?2";
        aggregates(&self.tokens, span, &|name, arguments| {
            self.conn.has("list functions", sql, (name, arguments)).unwrap_or(true)
        })
    }

    fn follows_key(&self) -> bool {
        self.clause("order").into_iter().zip(&self.table.key).all(|(term, key)| {
            let end = self.tokens.find(term.clone(), "asc nulls").unwrap_or(term.end);
            self.names(&(term.start..end), &key.name)
        })
    }

    /// The terms of the clause that begins with `keyword`.
    fn clause(&self, keyword: &str) -> Vec<Span> {
        let (tokens, all) = (&self.tokens, self.tokens.all());
        let Some(at) = tokens.find(all.clone(), keyword) else { return Vec::new() };
        let start = at + 1 + usize::from(tokens.is_any(at + 1, "by distinct all"));
        tokens.items(start..tokens.find(start..all.end, "from having order").unwrap_or(all.end))
    }

    /// Whether a term is or includes this column of the table. It may refer to a result column.
    fn names(&self, term: &Span, column: &str) -> bool {
        let tokens = &self.tokens;
        let is_meant = |(result, number): &(Span, usize)| {
            let is_label = tokens.is(result.end.saturating_sub(2), "as")
                && tokens.name(result.end - 1).eq_ignore_ascii_case(&tokens.name(term.start));
            term.len() == 1 && (is_label || tokens.word(term.start).parse() == Ok(*number))
        };
        let meant = self.clause("select").into_iter().zip(1..).find(is_meant);
        let term = meant.map_or(term.clone(), |(result, _)| result);

        let (name, end) = tokens.qualified_name(term.start);
        (end == term.end || tokens.is(end, "as"))
            && (name == "*" || name.eq_ignore_ascii_case(column))
            && (end == term.start + 1 || tokens.name(term.start).eq_ignore_ascii_case(self.alias))
    }
}

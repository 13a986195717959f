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
use crate::text::parsed::ParsedSql;
use crate::text::select::{ColumnName, Output, Select};
use crate::text::tokens::{Span, Tokens};

/// Why batches would change the result, if they would. `conn` has the schema.
pub(super) fn obstacle(conn: &Connection, request: &Each) -> Result<Option<Cause>, DbError> {
    let Some(sql) = &request.sql else { return Ok(None) };
    let combines =
        Remedy::EachFilter.because("the query of `each` limits, groups or combines rows");
    let sql = ParsedSql::new(sql);
    if sql.is_malformed() {
        return Ok(Some(Remedy::EachFilter.because("dotfill cannot read the query of `each`")));
    }
    let is_direct =
        |select: &Select| select.sources.first().is_some_and(|first| first.name == request.table);
    let Some(select) = Select::parse_first(&sql).filter(is_direct) else {
        let why = "the query of `each` does not select from its table directly";
        return Ok(Some(Remedy::EachFilter.because(why)));
    };

    let (tokens, outputs) = (sql.tokens(), select.outputs());
    let alias = request.alias.as_ref().unwrap_or(&request.table);
    let table = Table::read(conn, &request.table)?;
    let query = Query { conn, tokens, select, outputs, table, alias };
    if query.combines_rows() || query.tokens.all().any(|at| query.summarises_table(at)) {
        return Ok(Some(combines));
    }
    let why = "the query of `each` has another order than the primary key, which batches follow";
    Ok((!query.follows_key()).then(|| Remedy::EachOrder.because(why)))
}

struct Query<'q> {
    conn: &'q Connection,
    tokens: Tokens<'q>,
    select: Select,
    outputs: Vec<Output>,
    table: Table,
    alias: &'q str,
}

impl Query<'_> {
    /// Whether a row of the result can depend on several rows of the table.
    fn combines_rows(&self) -> bool {
        let (tokens, select) = (&self.tokens, &self.select);
        let has_key = |has: &dyn Fn(&str) -> bool| self.table.key.iter().all(|key| has(&key.name));
        let is_selected = |column: &str| {
            let is_all = |one: &Output| one.star().is_some_and(|star| star.fits(self.alias));
            self.outputs.iter().any(|one| is_all(one) || self.is_column(&one.expression, column))
        };
        let is_grouped = |column: &str| select.group.iter().any(|term| self.names(term, column));
        let has_window = tokens.all().any(|at| tokens.skip(at, ") over") > at);

        tokens.find(tokens.all(), "limit union except intersect").is_some()
            || select.keeps_unmatched
            || has_window
            || select.is_distinct && !has_key(&is_selected)
            || if select.group.is_empty() {
                let rows = format!("SELECT {} FROM {}", select.columns, select.from);
                self.aggregates(tokens.all())
                    || crate::db::explain::combines_rows(self.conn, &rows) == Some(true)
            } else {
                !has_key(&is_grouped)
            }
    }

    /// Whether a subquery begins at `at` that a plain loop would evaluate once, such as an average of
    /// the table. One that refers to the outer row does not compile by itself.
    fn summarises_table(&self, at: usize) -> bool {
        let (tokens, inside) = (&self.tokens, self.tokens.inside(at));
        tokens.is_subquery(at)
            && inside.clone().any(|at| tokens.name(at) == self.table.name)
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
        let mut terms = self.select.sort_terms().into_iter().zip(&self.table.key);
        terms.all(|((term, descends), key)| !descends && self.names(&term, &key.name))
    }

    /// Whether a term of `GROUP BY` or `ORDER BY` is this column of the table. It may refer to a result column.
    fn names(&self, term: &str, column: &str) -> bool {
        if let Ok(number) = term.parse::<usize>() {
            let Some([before @ .., meant]) = self.outputs.get(..number) else { return false };
            let is_first = |star: ColumnName| {
                star.fits(self.alias) && self.table.columns[0].name.as_str() == column
            };
            return before.iter().all(|one| one.star().is_none())
                && (meant.star().is_some_and(is_first)
                    || self.is_column(&meant.expression, column));
        }
        let label = ColumnName::parse(term).filter(|name| name.qualifier.is_none());
        let meant = label
            .and_then(|it| self.outputs.iter().find(|one| one.has_alias && one.name == it.name));
        self.is_column(meant.map_or(term, |one| &one.expression), column)
    }

    fn is_column(&self, expression: &str, column: &str) -> bool {
        ColumnName::parse(expression).is_some_and(|it| it.fits(self.alias) && it.name == column)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_follows_the_key_if_sqlite_returns_its_rows_in_that_order() {
        let conn = Connection::open_in_memory().expect("memory");
        let schema = "CREATE TABLE t (rank INT, id INTEGER PRIMARY KEY); INSERT INTO t VALUES (2, 1), (1, 2)";
        conn.execute_batch(schema).expect("rows");
        for (columns, order) in [
            ("id", "(main.t.[ID]) ASC NULLS LAST"),
            ("id", "id DESC"),
            ("id", "1"),
            ("*", "1"),
            ("*, id", "(1)"),
            ("rank id", "id"),
            ("rank AS id", "t.id"),
            ("id rank", "rank"),
        ] {
            let sql =
                ParsedSql::new(format!("SELECT {columns}, t.id AS own FROM t ORDER BY {order}"));
            let first = conn.query_row(&sql, [], |row| row.get::<_, i64>("own")).expect(&sql);
            let (select, table) =
                (Select::parse(&sql).expect(&sql), Table::read(&conn, "t").expect("t"));
            let (tokens, outputs) = (sql.tokens(), select.outputs());
            let query = Query { conn: &conn, tokens, select, outputs, table, alias: "t" };
            assert_eq!(query.follows_key(), first == 1, "{sql}");
        }
    }
}

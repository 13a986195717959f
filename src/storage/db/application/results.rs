//! Evaluates an expression on the stored rows twice: as our `SQLite` does, and as an older one would.
//!
//! A difference in a call is harmless if any expression around it has equal results. One that fails,
//! or that reads a column whose values the migration may change, shows nothing.

use super::definition::{is_in, word};
use super::origins::{Names, take_after, take_before};
use super::values::Values;
use crate::db::quote::{ident, list};
use crate::db::sql_tokens::{Token, as_token};
use crate::db::{DbError, Sql};

const WHAT: &str = "compare the results of two versions of SQLite";
const EXPRESSION_ENDS: &str = ", ; set where when then else";

/// A `call` has its older result if the value `v` of a `part` of it is replaced by `older`.
pub(super) struct Imitation<'s> {
    pub call: &'s [Token],
    pub part: &'s [Token],
    pub older: &'static str,
}

/// The stored values that versions may read differently.
pub(super) struct Source<'s> {
    pub table: &'s str,
    pub column: &'s str,
    pub condition: &'s str,
    /// Whether all such values have the same effect, so that it does not matter how one is assigned.
    pub are_alike: bool,
}

#[derive(Debug)]
pub(super) struct Comparison<'s> {
    table: &'s str,
    /// For a call and each expression around it, the condition that its results differ.
    differences: Vec<String>,
}

impl<'s> Comparison<'s> {
    /// Compares the call number `at` among `all` that may differ in `sql`, which belongs to `table`.
    pub fn new(sql: &[Token], table: &'s str, all: &[Imitation<'_>], at: usize) -> Self {
        let mut scopes = vec![all[at].call];
        let mut start = sql.iter().position(|token| Some(token) == all[at].call.first());
        while let Some(inner) = start {
            let first = inner - take_before(sql, inner, EXPRESSION_ENDS).len();
            let scope = first.checked_sub(1).map_or(sql, |at| take_after(sql, at, EXPRESSION_ENDS));
            let is_assignment =
                is_in("set ,", word(sql, first.wrapping_sub(1))) && word(scope, 1) == "=";
            scopes.extend((!is_assignment).then_some(scope));
            start = (inner - take_before(sql, inner, "").len()).checked_sub(1);
        }
        scopes.retain(|scope| scope.iter().all(|(token, _)| token != "select"));
        scopes.dedup();
        let difference = |scope: &&[Token]| {
            format!("({}) COLLATE BINARY IS NOT ({})", to_sql(scope, &[]), to_sql(scope, all))
        };
        Self { table, differences: scopes.iter().map(difference).collect() }
    }

    /// Whether a result may differ in the rows of `source`, or else in any row of the table.
    pub fn may_differ(
        &self,
        values: &Values<'_>,
        source: Option<&Source<'_>>,
    ) -> Result<bool, DbError> {
        let table = source.map_or(self.table, |source| source.table);
        let sql = "SELECT name FROM pragma_table_info(?1, 'main')";
        let mut columns: Vec<String> = values.live.all(WHAT, sql, [table], |row| row.get(0))?;
        columns.retain(|name| {
            source.is_some_and(|source| source.column == name)
                || table.eq_ignore_ascii_case(self.table) && !values.may_change(&as_token(name))
        });
        let columns = list(columns.iter().map(|name| ident(name)));
        let condition = source.map_or("true", |source| source.condition);
        let mut rows =
            format!("SELECT {columns} FROM {} WHERE {condition}", values.rows_sql(table));
        if let Some(source) = source.filter(|source| !source.are_alike) {
            let name = as_token(source.column);
            let tables = [table, self.table].map(as_token);
            let related = values
                .origins()
                .find_related(tables.iter().map(String::as_str).collect::<Names<'_>>());
            let mut assigned = values.origins().find_assigned(&name, &related);
            assigned.retain(|value| value.len() > 1 && value.iter().any(|(it, _)| *it == name));
            match assigned[..] {
                [] => {}
                // Of two columns with one name, an expression reads the first.
                [value] => {
                    let later = format!("SELECT {}, * FROM ({rows})", to_sql(value, &[]));
                    rows = format!(
                        "SELECT {}, * FROM ({rows}) UNION ALL {later}",
                        ident(source.column)
                    );
                }
                _ => return Ok(true),
            }
        }
        for difference in &self.differences {
            // The limit keeps `SQLite` from evaluating the expression for other rows.
            let sql = format!("SELECT 1 FROM ({rows} LIMIT -1) WHERE {difference}");
            if !values.search_once(&sql, || values.live.has(WHAT, &sql, []))? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Returns `expression` with these `imitations`, and without the names of tables.
fn to_sql(expression: &[Token], imitations: &[Imitation<'_>]) -> String {
    let mut outer_first: Vec<_> = imitations.iter().collect();
    outer_first.retain(|one| one.part.iter().all(|token| expression.contains(token)));
    outer_first.sort_by_key(|one| std::cmp::Reverse(one.part.len()));
    let mut sql = Vec::new();
    for (at, token) in expression.iter().enumerate() {
        for one in outer_first.iter().filter(|one| one.part.first() == Some(token)) {
            sql.extend(["(SELECT", one.older, "FROM (SELECT ("]);
        }
        if token.0 != "." && word(expression, at + 1) != "." {
            sql.push(&token.0);
        }
        let ending = outer_first.iter().filter(|one| one.part.last() == Some(token));
        sql.extend(ending.map(|_| ") AS v))"));
    }
    sql.join(" ")
}

//! The columns that `USING` and `NATURAL` compare. `SQLite`'s authorizer reports no read of them, and none at all of a table
//! that is only joined that way.

use std::collections::BTreeSet;

use rusqlite::Connection;

use crate::db::schema::Objects;
use crate::db::{DbError, Sql};
use crate::text::tokens::Tokens;

const WHAT: &str = "find the joined columns";

/// What a statement may read by such joins.
#[derive(Default)]
pub(crate) struct Joined {
    /// Tables, as the SQL spells them, each with a column.
    pub reads: Vec<(String, String)>,
    /// The views and triggers that have the joins.
    pub through: Vec<String>,
}

impl Joined {
    /// `through` has the views and triggers that the authorizer has named for `sql`.
    pub fn of(
        scratch: &Connection,
        sql: &str,
        through: &BTreeSet<String>,
    ) -> Result<Self, DbError> {
        let (mut joined, lower) = (Self::default(), sql.to_ascii_lowercase());
        if through.is_empty() && !lower.contains("from") {
            return Ok(joined);
        }
        joined.add(scratch, sql);
        let code = |database| {
            Objects::in_database(scratch, database).kinds(&["view", "trigger"]).named_definitions()
        };
        let mut stored = [code("main")?, code("temp")?].concat();
        stored.retain(|(_, sql)| {
            let sql = sql.to_ascii_lowercase();
            sql.contains("using") || sql.contains("natural")
        });
        for (name, sql) in stored {
            let is_named = through.iter().any(|one| one.eq_ignore_ascii_case(&name));
            if is_named || lower.contains(&name.to_ascii_lowercase()) {
                joined.add(scratch, &sql);
                joined.through.push(name);
            }
        }
        Ok(joined)
    }

    fn add(&mut self, scratch: &Connection, sql: &str) {
        let Ok(tokens) = Tokens::new(sql) else { return };
        for at in tokens.all() {
            let (end, listed) = if tokens.is(at, "using") && tokens.is(at + 1, "(") {
                (at, Some(tokens.inside(at + 1)))
            } else if tokens.is(at, "natural") {
                let join = (at..tokens.all().end).find(|at| tokens.is(*at, "join")).unwrap_or(at);
                let is_group = tokens.is(join + 1, "(");
                (
                    if is_group {
                        tokens.close(join + 1)
                    } else {
                        tokens.qualified_name(join + 1).1
                    },
                    None,
                )
            } else {
                continue;
            };
            let is_compared = |column: &String| {
                listed.clone().is_none_or(|mut all| all.any(|at| tokens.name(at) == column))
            };
            let first = start_of_from(&tokens, at);
            for at in (first + 1..end).filter(|at| tokens.is_any(at - 1, "from join , ( .")) {
                let (table, sql) = (tokens.name(at), "SELECT name FROM pragma_table_xinfo(?1)");
                // A word that names no table has no columns. What cannot be described cannot be joined either.
                let columns =
                    scratch.all(WHAT, sql, [&table], |row| row.get(0)).unwrap_or_default();
                self.reads.extend(
                    columns.into_iter().filter(is_compared).map(|one| (table.to_string(), one)),
                );
            }
        }
    }
}

/// The `FROM`, or the opening bracket, of the join that has token number `at`.
fn start_of_from(tokens: &Tokens<'_>, at: usize) -> usize {
    let mut depth = 0;
    let is_start = |at: &usize| {
        depth += i32::from(tokens.is(*at, ")")) - i32::from(tokens.is(*at, "("));
        // IS DISTINCT FROM begins no clause.
        depth < 0
            || depth == 0 && tokens.is(*at, "from") && !tokens.is(at.wrapping_sub(1), "distinct")
    };
    (0..at).rev().find(is_start).unwrap_or(0)
}

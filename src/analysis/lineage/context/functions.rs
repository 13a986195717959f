//! Which SQL functions are aggregates, and which give another value each time.

use rusqlite::Connection;

use crate::db::{self, DbError, Sql};
use crate::migration::script::ParsedSql;
use crate::text::name::SqlName;

pub(crate) struct Functions {
    known: Vec<Overload>,
    /// The user's functions whose answers to the current statement are not remembered.
    pub volatile_calls: Vec<SqlName>,
}

/// A row of `pragma_function_list`.
struct Overload {
    name: SqlName,
    /// `None` for any number.
    arguments: Option<usize>,
    is_aggregate: bool,
    is_deterministic: bool,
}

/// The functions that `conn` has.
pub(crate) fn list_functions(conn: &Connection) -> Result<Functions, DbError> {
    let sql = "SELECT name, iif(narg < 0, NULL, narg), type <> 's', flags & 0x800 FROM pragma_function_list";
    let known = conn.all("list functions", sql, [], |row| {
        let (name, arguments, is_aggregate, is_deterministic) = row.try_into()?;
        Ok(Overload { name, arguments, is_aggregate, is_deterministic })
    })?;
    Ok(Functions { known, volatile_calls: Vec::new() })
}

impl Functions {
    fn overloads(&self, name: &str) -> impl Iterator<Item = &Overload> {
        self.known.iter().filter(move |one| one.name == name)
    }

    pub fn is_aggregate(&self, name: &str, arguments: usize) -> bool {
        let taking = |count| self.overloads(name).find(|one| one.arguments == count);
        taking(Some(arguments)).or_else(|| taking(None)).is_some_and(|one| one.is_aggregate)
    }

    /// Whether the function `name` may give another value for the same arguments, whatever the time is.
    pub fn is_random(&self, name: &str) -> bool {
        let is_clock =
            |one: &Overload| db::clock::CLOCKS.iter().any(|(clock, ..)| one.name == *clock);
        let mut all = self.overloads(name).peekable();
        self.volatile_calls.iter().any(|other| other == name)
            || all.peek().is_some()
                && all.all(|one| !one.is_aggregate && !one.is_deterministic && !is_clock(one))
    }

    pub fn count_random_calls(&self, sql: &ParsedSql) -> usize {
        if sql.is_malformed() {
            return usize::MAX;
        }
        let tokens = sql.tokens();
        tokens.all().filter_map(|at| tokens.call(at)).filter(|name| self.is_random(name)).count()
    }

    /// Whether `sql` calls a function that may give another value for the same arguments.
    pub fn calls_random(&self, sql: &ParsedSql) -> bool {
        self.count_random_calls(sql) > 0
    }

    /// Whether a view, a trigger or a default with this text may give another value each time. Unlike the file's own statements,
    /// these read the real clock.
    pub fn calls_random_or_clock(&self, sql: &ParsedSql) -> bool {
        let tokens = sql.tokens();
        let is_now = |at: usize| {
            let name = tokens.call(at).unwrap_or_default();
            let clock = db::clock::CLOCKS.iter().find(|(clock, ..)| *clock == name);
            clock.is_some_and(|(_, time, _)| tokens.items(tokens.inside(at + 1)).len() == *time)
                || tokens.is_any(at, "'now' 'subsec' \"now\"")
        };
        self.calls_random(sql) || tokens.all().any(is_now)
    }
}

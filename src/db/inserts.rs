//! Inserts several rows with each statement, because `SQLite` then appends each without a search.

use rusqlite::Connection;
use rusqlite::types::{ToSqlOutput, ValueRef};

use super::quote::list;

/// The most parameters of one statement.
const PARAMETERS_MAX: usize = 2048;

/// The statements for one table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inserts {
    /// Each with the number of its rows: many, and one.
    statements: [(String, usize); 2],
}

impl Inserts {
    /// `insert` is the text before `VALUES`. A statement takes up to `rows_max` rows of `columns` values, and `value` gives
    /// the SQL for the parameter with a number.
    pub fn new(
        insert: &str,
        (rows_max, columns): (usize, usize),
        value: &dyn Fn(usize) -> String,
    ) -> Self {
        let row = |at: usize| format!("({})", list((1..=columns).map(|n| value(at * columns + n))));
        let many = (PARAMETERS_MAX / columns).clamp(1, rows_max);
        Self {
            statements: [many, 1]
                .map(|rows| (format!("{insert} VALUES {}", list((0..rows).map(row))), rows)),
        }
    }

    /// Inserts `rows` rows, whose values follow one another.
    pub fn run<'v>(
        &self,
        conn: &Connection,
        mut rows: usize,
        mut values: impl Iterator<Item = ValueRef<'v>>,
    ) -> rusqlite::Result<()> {
        for (sql, count) in &self.statements {
            if rows < *count {
                continue;
            }
            let mut statement = conn.prepare_cached(sql)?;
            while rows >= *count {
                for (at, value) in (1..=statement.parameter_count()).zip(&mut values) {
                    statement.raw_bind_parameter(at, ToSqlOutput::Borrowed(value))?;
                }
                statement.raw_execute()?;
                rows -= count;
            }
        }
        Ok(())
    }
}

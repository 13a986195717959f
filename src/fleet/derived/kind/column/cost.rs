//! Measures what a column's expression costs, on the first rows of its table.
//!
//! The rows are timed in short slices, twice, and each slice counts with its shorter time. A pause of the process
//! then spoils one measurement of one slice, and not the result.

use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::Target;
use crate::db::absent::has_compared;
use crate::db::quote::{ident, list};
use crate::db::{DbError, Doing, Pick, Range};
use crate::derived::kind::deltas::size;

/// At most this many rows are evaluated.
const ROWS_MAX: u32 = 1024;
/// Rows that are timed together, after the first ones, which are timed one by one.
const SLICE_ROWS: u32 = 16;
/// A pass ends at the first slice after this long.
const PASS: Duration = Duration::from_millis(5);

/// What one row costs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// The time of the expression, without that of loading the row.
    pub time: Duration,
    /// The size of its value.
    pub value_bytes: u64,
}

/// One pass over the rows.
#[derive(Default)]
struct Pass {
    /// The rows and the time of each slice.
    slices: Vec<(u32, Duration)>,
    /// The mean size of the last column.
    bytes: u64,
}

impl Target {
    /// Measures the cost of a row.
    pub fn cost(&self, conn: &Connection) -> Result<Cost, DbError> {
        let sources = list(self.sources.iter().map(|name| ident(name)).chain(["0".to_owned()]));
        let loading = self.time_twice(conn, &sources)?;
        let evaluating = self.time_twice(conn, &format!("{sources}, {}", self.derived()))?;
        Ok(Cost { time: evaluating.time.saturating_sub(loading.time), ..evaluating })
    }

    fn time_twice(&self, conn: &Connection, columns: &str) -> Result<Cost, DbError> {
        let (first, second) = (self.pass(conn, columns)?, self.pass(conn, columns)?);
        let (mut rows, mut time) = (0, Duration::ZERO);
        for (one, other) in first.slices.iter().zip(&second.slices) {
            (rows, time) = (rows + one.0, time + one.1.min(other.1));
        }
        let value_bytes = first.bytes.max(second.bytes);
        Ok(Cost { time: time.checked_div(rows).unwrap_or_default(), value_bytes })
    }

    fn pass(&self, conn: &Connection, columns: &str) -> Result<Pass, DbError> {
        let what = format!("time the expression on rows of {}", self.table.sql());
        let all = self.table.select(columns, Pick::Range(&Range::beyond(None)));
        let mut statement = conn.prepare_cached(&format!("{all} LIMIT {ROWS_MAX}")).doing(&what)?;
        let last = statement.column_count() - 1;
        let mut rows = statement.query([]).doing(&what)?;
        let (mut slices, mut seen, mut bytes) = (Vec::new(), 0_u32, 0);
        // The time of all slices but the slowest, so that one pause does not end the pass.
        let (mut spent, mut slowest) = (Duration::ZERO, Duration::ZERO);
        let mut began = Instant::now();
        while spent < PASS {
            match rows.next().doing(&what) {
                Ok(Some(row)) => bytes += size(row.get_ref(last).doing(&what)?) as u64,
                Ok(None) => break,
                // The run will reach that row and report it.
                Err(error) if error.is_row_error() || has_compared() => break,
                Err(error) => return Err(error),
            }
            seen += 1;
            if seen <= SLICE_ROWS || seen.is_multiple_of(SLICE_ROWS) {
                let time = std::mem::replace(&mut began, Instant::now()).elapsed();
                slices.push((if seen <= SLICE_ROWS { 1 } else { SLICE_ROWS }, time));
                (spent, slowest) = (spent + time.min(slowest), time.max(slowest));
            }
        }
        // The first row also pays for the start of the statement.
        if slices.len() > 1 {
            slices.remove(0);
        }
        Ok(Pass { slices, bytes: bytes / u64::from(seen.max(1)) })
    }
}

#[cfg(test)]
mod tests {

    use std::path::Path;

    use super::*;
    use crate::derived::kind::resolve::{At, Origin};
    use crate::migration::Migration;

    fn cost(value: &str) -> Duration {
        let mut conn = Connection::open_in_memory().expect("memory");
        conn.execute_batch(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT); \
             WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000) \
             INSERT INTO t SELECT i, 'app-' || i FROM n;",
        )
        .expect("rows");
        let text = format!(
            "id = \"m\"\n[[change]]\nkind = \"column\"\ntable = \"t\"\ncolumn = \"o\"\n\
             type = \"TEXT\"\nvalue = \"{value}\"\n"
        );
        let migration = Migration::parse(&text, Path::new("m.toml")).expect("a migration");
        let resolved = At(&migration, 0).resolve(&mut conn, Origin::Rows).expect("resolved");
        let column = resolved.values().and_then(|subject| subject.as_column());
        column.expect("a column").cost(&conn).expect("rows").time
    }

    #[test]
    fn an_expression_that_does_much_costs_more() {
        let much = "length(hex(zeroblob(20000)) || a) || hex(replace(hex(zeroblob(3000)), '0', a))";
        assert!(cost(much) > cost("'o-' || a"));
    }
}

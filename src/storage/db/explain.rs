//! Reads the query plan and the bytecode of a statement. The proof has separate code for this.
//!
//! The `EXPLAIN` statements are not cached, because a cached one does not notice a new index.

use rusqlite::{Connection, Params};

/// A line of `EXPLAIN QUERY PLAN`.
pub struct PlanLine {
    pub id: i64,
    /// The id of the line that this one belongs to, or 0.
    pub parent: i64,
    pub text: String,
}

impl PlanLine {
    pub fn is_scan(&self) -> bool {
        self.text.starts_with("SCAN")
    }

    pub fn is_search(&self) -> bool {
        self.text.starts_with("SEARCH")
    }
}

pub fn query_plan(
    conn: &Connection,
    sql: &str,
    values: impl Params,
) -> rusqlite::Result<Vec<PlanLine>> {
    let mut explain = conn.prepare(&format!("EXPLAIN QUERY PLAN {sql}"))?;
    let lines = explain.query_map(values, |row| {
        Ok(PlanLine { id: row.get(0)?, parent: row.get(1)?, text: row.get(3)? })
    })?;
    lines.collect()
}

/// Whether any result column of `select` is an aggregate or a window function over its rows. `select` must end before
/// any `GROUP BY`. Returns `None` if it does not compile.
///
/// The test is whether `SQLite` refuses to group by that column. It does so however the column is spelled, and even if
/// the call is in a subquery. The opcodes would not tell which query an aggregate belongs to.
pub fn combines_rows(conn: &Connection, select: &str) -> Option<bool> {
    let columns = conn.prepare(select).ok()?.column_count();
    let numbers = super::quote::list((1..=columns).map(|number| number.to_string()));
    Some(conn.prepare(&format!("{select}\nGROUP BY {numbers}")).is_err())
}

/// A row of `EXPLAIN`, with `SQLite`'s names for the operands.
pub struct Instruction {
    pub address: u32,
    pub opcode: String,
    pub p1: i64,
    pub p2: i64,
    pub p3: i64,
    /// The operand as text. It is empty if the operand is missing, or is not UTF-8.
    pub p4: String,
}

/// Returns the instructions of `sql`, followed by those of its triggers.
pub fn bytecode(conn: &Connection, sql: &str) -> rusqlite::Result<Vec<Instruction>> {
    let mut explain = conn.prepare(&format!("EXPLAIN {sql}"))?;
    let instructions = explain.raw_query().mapped(|row| {
        Ok(Instruction {
            address: row.get(0)?,
            opcode: row.get(1)?,
            p1: row.get(2)?,
            p2: row.get(3)?,
            p3: row.get(4)?,
            p4: row.get_ref(5)?.as_str().unwrap_or_default().to_owned(),
        })
    });
    instructions.collect()
}

//! Finds a table expression that a correlated subquery looks rows up in, such as one with a window.
//!
//! `SQLite` computes it once for a statement, from a whole table. So each range would compute it again.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::Reads;
use crate::db::Sql;
use crate::db::explain::PlanLine;
use crate::db::quote::ident;

/// A smaller table costs a range little. The sample of `plan` has more rows, so that it decides as a run does.
const LARGE_ROWS: u64 = 2000;

/// Whether the query `plan` has such an expression among the lines that run `per_row`.
pub(super) fn exists(plan: &[PlanLine], per_row: &BTreeSet<i64>) -> bool {
    let lines = || plan.iter().filter(|line| per_row.contains(&line.id));
    let is_indexed = lines().any(|line| line.text.contains("AUTOMATIC"));
    let is_kept = |line: &&PlanLine| {
        line.text.starts_with("MATERIALIZE") || is_indexed && line.text.starts_with("CO-ROUTINE")
    };
    lines().filter(is_kept).any(|line| scans_table(plan, line.id))
}

/// Whether a line below number `parent` goes through a whole table. A recursion only scans its own rows.
fn scans_table(plan: &[PlanLine], parent: i64) -> bool {
    let is_of_table = |line: &PlanLine| {
        let is_computed = |name: &str| {
            let names = plan.iter().filter_map(|other| {
                other.text.strip_prefix("CO-ROUTINE ").or(other.text.strip_prefix("MATERIALIZE "))
            });
            names.chain(["CONSTANT ROW"]).any(|other| other == name)
        };
        let name = line.text.strip_prefix("SCAN ");
        name.is_some_and(|name| !is_computed(name) && !name.contains("VIRTUAL TABLE"))
    };
    let mut lines = plan.iter().filter(|line| line.parent == parent && line.id != parent);
    lines.any(|line| {
        line.text != "RECURSIVE STEP" && (is_of_table(line) || scans_table(plan, line.id))
    })
}

pub(super) fn reads_large_table(conn: &Connection, reads: &Reads) -> bool {
    reads.keys().any(|table| {
        let sql = format!("SELECT 1 FROM {} LIMIT 1 OFFSET {LARGE_ROWS}", ident(table));
        // The file itself may create the table.
        conn.has("count rows", &sql, []).unwrap_or(false)
    })
}

//! Fills several columns of one table with one statement, so that each row is rewritten once.
//!
//! ```sql
//! UPDATE t SET a = CASE WHEN <a is open> THEN <value of a> WHEN dotfill_count(0) THEN NULL ELSE a END, b = ..
//! WHERE <range> AND (<a is open> OR <b is open>)
//! ```
//! Ownership, counters and clock rows stay per column. `dotfill_count` counts the cells that are left as they are.

use rusqlite::Connection;

use super::Target;
use super::owner::Filter;
use super::sql::FillSql;
use super::write::Batch;
use crate::db::feed::count_calls;
use crate::db::quote::list;
use crate::db::{DbError, Range};
use crate::job::state::{ChangeRow, Counters, Strategy};

impl Target {
    /// Whether this column may be filled by a statement that sets other columns too. `SET a = a` would fire the
    /// application's triggers on `a`, and published records are written per column.
    pub fn may_share_a_pass(&self) -> bool {
        self.strategy == Strategy::Derive && !self.fires_triggers()
    }

    /// Whether the two are columns of the same table, and neither reads the other.
    pub fn is_independent_of(&self, other: &Self) -> bool {
        let reads = |one: &Self, other: &Self| {
            // A source that another change has yet to add is not among the bases.
            let bases = one.table.with_bases(&one.sources);
            bases
                .iter()
                .chain(&one.sources)
                .any(|source| source.eq_ignore_ascii_case(&other.column))
        };
        self.table.name == other.table.name && !reads(self, other) && !reads(other, self)
    }
}

/// Fills a range of all `targets`, whose states are `changes`. Returns what was done for each.
pub(crate) fn fill(
    conn: &Connection,
    targets: &[&Target],
    changes: &[ChangeRow],
    range: &Range,
) -> Result<Vec<Counters>, DbError> {
    let Some(table) = targets.first().map(|target| &target.table) else { return Ok(Vec::new()) };
    let (mut filters, mut sets, mut any_open) = (Vec::new(), Vec::new(), Vec::new());
    for (i, target) in targets.iter().enumerate() {
        let (filter, sql) = (Filter::now(conn, target)?, FillSql::new(target, range));
        let (column, open, value) = (target.column_sql(), sql.open_cell(filter), sql.value());
        let kept = format!("WHEN dotfill_count({i}) THEN NULL ELSE {column}");
        sets.push(format!("{column} = CASE WHEN {open} THEN {value} {kept} END"));
        any_open.push(format!("({open})"));
        filters.push(filter);
    }
    let (within, any_open) = (table.scan.within(range), any_open.join(" OR "));
    // The plus keeps SQLite from answering the OR with indexes on the columns.
    let sql = format!("{} SET {} WHERE {within} AND +({any_open})", table.update(), list(sets));
    let what = format!("fill rows up to {}", range.through);
    let (rows, kept) = count_calls(targets.len(), || range.run(conn, &what, &sql));
    let rows = rows?;
    for ((target, change), filter) in targets.iter().zip(changes).zip(filters) {
        Batch { conn, target, change }.keep_managed(range, filter)?;
    }
    let written =
        |kept| Counters { rows_written: rows.saturating_sub(kept), ..Counters::default() };
    Ok(kept.into_iter().map(written).collect())
}

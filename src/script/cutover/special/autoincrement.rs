//! The `AUTOINCREMENT` counters in `sqlite_sequence`.
//!
//! The switch does not run the inserts that copies stand for, so it raises their counters itself. As in `SQLite`, a counter
//! also counts the rows that the file leaves out or deletes.
//!
//! A counter covers only the rows that existed when the copy was computed, and not a file that
//! writes `sqlite_sequence` itself. A counter is never below an id in its table.

use std::collections::BTreeSet;

use rusqlite::Connection;

use crate::cutover::analyse::plan::{CopyPlan, Plan};
use crate::cutover::tables::CutoverTables;
use crate::cutover::tables::copy_table::CopyTable;
use crate::db::quote::ident;
use crate::db::{self, DbError, Sql, Table};
use crate::lineage::index_types::ObjectId;
use crate::lineage::{Counter, Operation, Role, RowAccess};
use crate::locked::statement;
use crate::statement::ledger::Ledger;

const WHAT: &str = "keep the counter of an AUTOINCREMENT table";

/// Why operation number `at`, which is `rows`, would find or leave other counters in a cut-over than in one go.
pub(crate) fn obstacle(plan: &Plan, at: usize, rows: &RowAccess) -> Option<&'static str> {
    let operation = &plan.operations[at];
    let takes_ids = |later: usize| {
        let one = &plan.operations[later];
        let Role::Rows(other) = &one.role else { return false };
        other.counters.iter().any(|counter| counter.assigns)
            && (plan.is_late(operation) || plan.is_computed(one) || plan.is_needed(later))
    };
    if computes_counter(plan, operation) && (at + 1..plan.operations.len()).any(takes_ids) {
        return Some("it computes a counter from which a later statement takes ids");
    }
    reads_counter_early(plan, at, rows)
        .then_some("it reads a counter between two statements that raise it")
}

/// Whether a statement writes the `AUTOINCREMENT` counters itself.
pub(super) fn sets_counter(plan: &Plan, rows: &RowAccess) -> bool {
    rows.writes.iter().any(|at| holds_counters(plan, *at))
}

fn holds_counters(plan: &Plan, object: ObjectId) -> bool {
    plan.objects[object].name == "sqlite_sequence"
}

/// Whether an operation sets a counter by a query, whose rows a slice may lack.
fn computes_counter(plan: &Plan, operation: &Operation) -> bool {
    matches!(&operation.role, Role::Rows(rows) if sets_counter(plan, rows)
        && (!rows.reads.is_subset(&rows.writes) || operation.sql.mentions( &["select"])))
}

/// Whether operation number `at` reads the counters between two inserts into the same copy. The switch knows only the
/// highest id of both, and counts that at the first one.
fn reads_counter_early(plan: &Plan, at: usize, rows: &RowAccess) -> bool {
    let counted = |operations: &[Operation]| -> BTreeSet<ObjectId> {
        let computed = operations.iter().filter(|one| plan.is_computed(one));
        let counters = computed.flat_map(|one| match &one.role {
            Role::Rows(rows) => &rows.counters[..],
            _ => &[],
        });
        counters.map(|counter| counter.object).collect()
    };
    let only_overwrites = || {
        let tokens = plan.operations[at].sql.tokens();
        let is_read = |at: usize| tokens.name(at) == "seq" && !tokens.is(at.wrapping_sub(1), "set");
        plan.is_internal(rows) && !tokens.all().any(|at| tokens.is(at, "select") || is_read(at))
    };
    rows.reads.union(&rows.writes).any(|object| holds_counters(plan, *object))
        && !only_overwrites()
        && !counted(&plan.operations[..at]).is_disjoint(&counted(&plan.operations[at + 1..]))
}

/// Whether a slice runs a statement that only writes `SQLite`'s own tables. It does if the statement sets a counter, which
/// decides the ids of later rows. A slice has `sqlite_sequence` only if one of its tables needs it.
pub(crate) fn runs_in_slice(
    plan: &Plan,
    rows: &RowAccess,
    slice: &Connection,
) -> Result<bool, DbError> {
    for object in &rows.writes {
        if !db::has_table(slice, &plan.objects[*object].name)? {
            return Ok(false);
        }
    }
    Ok(rows.reads.union(&rows.writes).all(|object| holds_counters(plan, *object)))
}

/// The `AUTOINCREMENT` counter of `table`, which also counts the rows that a conflict clause has left out.
pub(super) fn counter(conn: &Connection, table: &str) -> Result<i64, DbError> {
    let sql =
        "SELECT coalesce(max(CAST(seq AS INTEGER)), 0) FROM main.sqlite_sequence WHERE name = ?1";
    if db::has_table(conn, "sqlite_sequence")? { conn.value(WHAT, sql, [table]) } else { Ok(0) }
}

/// The `AUTOINCREMENT` counter of `copy` in a slice, if the file has left out or deleted the row that it has counted last.
pub(super) fn lost_id(
    plan: &Plan,
    copy: &CopyPlan,
    slice: &Connection,
) -> Result<Option<i64>, DbError> {
    let statements = || {
        plan.operations
            .iter()
            .filter_map(|one| if let Role::Rows(rows) = &one.role { Some(rows) } else { None })
    };
    let counts = statements()
        .flat_map(|rows| &rows.counters)
        .any(|one| one.object == copy.object && one.source.is_none());
    // Slices do not run every statement that sets a counter.
    if !counts || statements().any(|rows| plan.is_internal(rows) && sets_counter(plan, rows)) {
        return Ok(None);
    }
    let highest = highest_id(slice, &ident(&copy.name), &copy.shape.table)?;
    Ok(Some(counter(slice, &copy.name)?).filter(|counted| *counted > highest))
}

/// The highest id in the table with the quoted `name`, which has the key of `table`; 0 if it is empty.
pub(super) fn highest_id(conn: &Connection, name: &str, table: &Table) -> Result<i64, DbError> {
    let sql = format!("SELECT coalesce(max({}), 0) FROM main.{name}", table.scan.columns());
    conn.value(WHAT, &sql, [])
}

/// The id for a row without a `key`, if the table's `AUTOINCREMENT` counter has passed all ids of the copy.
pub(crate) fn next_id(
    copy_table: &CopyTable<'_>,
    conn: &Connection,
    key: &[u8],
) -> Result<Option<Vec<u8>>, DbError> {
    let is_missing = key == db::encoded(&[db::Datum::Null]);
    let Some(table) = copy_table.copy.former_name.as_ref().filter(|_| is_missing) else {
        return Ok(None);
    };
    let counted = counter(conn, table)?;
    let is_ahead =
        counted > 0 && counted > highest_id(conn, &copy_table.name, &copy_table.copy.shape.table)?;
    Ok(counted.checked_add(1).filter(|_| is_ahead).map(|id| db::encoded(&[db::Datum::Integer(id)])))
}

/// For each counter of each operation, the highest id that its `INSERT` has counted.
pub(crate) fn highest_ids(
    conn: &Connection,
    plan: &Plan,
    tables: &CutoverTables<'_>,
    ledger: &Ledger,
) -> Result<Vec<Vec<i64>>, DbError> {
    let highest = |counter: &Counter| {
        let copy = tables.copies.iter().find(|copy_table| copy_table.copy.object == counter.object);
        let copy = copy.map(|CopyTable { copy, name, .. }| {
            (ident(plan.kept_table(copy).unwrap_or(name)), &copy.shape.table)
        });
        let source =
            counter.source.map(|at| &plan.sources[at].table).map(|table| (table.sql(), table));
        let both = copy.into_iter().chain(source);
        let ids = both.map(|(name, table)| highest_id(conn, &name, table));
        let kept = tables.kept_ids.highest(plan, counter.object).unwrap_or(0);
        let copies =
            ledger.cutover().into_iter().flat_map(|state| plan.copies.iter().zip(&state.copies));
        let lost = copies
            .filter(|(copy, _)| copy.object == counter.object)
            .filter_map(|(_, one)| one.lost_id);
        let kept = lost.fold(kept, i64::max);
        ids.collect::<Result<Vec<i64>, _>>().map(|ids| ids.into_iter().fold(kept, i64::max))
    };
    let of = |operation: &Operation| match &operation.role {
        Role::Rows(rows) => rows.counters.iter().map(highest).collect(),
        _ => Ok(Vec::new()),
    };
    plan.operations.iter().map(of).collect()
}

/// Does to `sqlite_sequence` what an `INSERT` of ids up to `highest` does.
pub(crate) fn raise(
    conn: &Connection,
    plan: &Plan,
    counter: &Counter,
    highest: i64,
) -> Result<(), DbError> {
    if plan.objects[counter.object].is_temporary {
        return Ok(());
    }
    statement::start_counter(conn, &counter.name)?;
    conn.run(
        WHAT,
        "UPDATE main.sqlite_sequence SET seq = ?2 WHERE name = ?1 AND seq < ?2",
        (&counter.name, highest),
    )
    .map(drop)
}

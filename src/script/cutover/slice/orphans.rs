//! Finds the row that violates a deferred foreign key when the file ends.
//!
//! `SQLite` only counts such violations. Slices cannot narrow them down either: a row that a slice has merely looked up
//! may lack its own parent there.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::failure::RowFailure;
use super::input::{SliceInput, SliceLimit};
use super::{SliceRunner, Statements, execute, load};
use crate::cutover::analyse::plan::CopyPlan;
use crate::cutover::special::inherited_indexes::SliceCheck;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{all, ident, list, shown};
use crate::db::{self, DbError, Doing, Position, Sql, Table};
use crate::job::error::Result;
use crate::lineage::{Object, Use};

const WHAT: &str = "look for a row without its parent";
/// The references that had no parent before the file.
const FORMER: &str = "temp._dotfill_orphans";

/// `failure` with its row, if computing `copies` fails only at the end of the file. `None` if a statement fails.
pub(crate) fn blame_orphan(
    slices: &SliceRunner<'_>,
    copies: &[&CopyPlan],
    failure: &RowFailure,
    limit: &SliceLimit,
) -> Result<Option<RowFailure>> {
    let slices = SliceRunner { index_check: SliceCheck::NONE, ..slices.loading_all_columns() };
    let (mut slice, uses) =
        load::prepare(&slices, SliceInput::All(copies), Statements::All, limit)?;
    note_former(&slice.conn)?;
    match execute::run_file(&slices, &mut slice, &uses, &[]) {
        Ok(Some(_)) => {}
        Ok(None) => return Ok(None),
        Err(error) if error.is_of_statement() => return Ok(None),
        Err(error) => return Err(error),
    }
    let is_complete = |name: &str| {
        let is_named = |one: &&Object| !one.is_dropped && one.name == name;
        slices.plan.objects.iter().find(is_named).is_some_and(|one| has_rows(one, copies, &uses))
    };
    for key in ForeignKey::all(&slice.conn)? {
        if is_complete(&key.child)
            && is_complete(&key.parent)
            && let Some((row, reference)) = first_new(&slice.conn, &key)?
        {
            let message = format!(
                "{}: when the file ends, this row refers to ({}) in table {}, which has no such row",
                failure.message,
                shown(&reference),
                ident(&key.parent)
            );
            let (at, table) = (failure.at.clone(), key.child);
            return Ok(Some(RowFailure { at, table: table.into(), key: Some(row), message }));
        }
    }
    Ok(Some(failure.clone()))
}

/// Whether a private database that computes `copies` by `uses` has all rows of `object`.
fn has_rows(object: &Object, copies: &[&CopyPlan], uses: &BTreeSet<&Use>) -> bool {
    let is_loaded =
        |source| copies.iter().flat_map(|copy| &copy.flow.nodes).any(|node| node.source == source);
    object.source.is_none_or(is_loaded) && object.uses.iter().all(|used| uses.contains(used))
}

/// What follows `FROM` for the rows `child` without a parent, and the expression for their reference as text.
fn orphans(key: &ForeignKey) -> (String, String) {
    let pairs = || key.columns.iter().map(|(from, to)| (ident(from), ident(to)));
    // The parent's collation and affinity decide.
    let on = all(pairs().map(|(from, to)| format!("parent.{to} = +child.{from}")));
    let lacks =
        all(pairs().map(|(from, to)| format!("child.{from} NOT NULL AND parent.{to} IS NULL")));
    let (child, parent) = (ident(&key.child), ident(&key.parent));
    let values: Vec<String> = pairs().map(|(from, _)| format!("quote(child.{from})")).collect();
    (
        format!("main.{child} AS child LEFT JOIN main.{parent} AS parent ON {on} WHERE {lacks}"),
        values.join(" || ', ' || "),
    )
}

/// Fills [`FORMER`]. `SQLite` does not hold those rows against the file.
fn note_former(slice: &Connection) -> Result<(), DbError> {
    let columns = "parent COLLATE NOCASE, reference, PRIMARY KEY (parent, reference)";
    slice.execute_batch(&format!("CREATE TABLE {FORMER} ({columns}) WITHOUT ROWID")).doing(WHAT)?;
    for key in ForeignKey::all(slice)? {
        let (rows, reference) = orphans(&key);
        let sql = format!("INSERT OR IGNORE INTO {FORMER} SELECT ?1, {reference} FROM {rows}");
        // A key may name a table or a column that does not exist.
        if slice.prepare(&sql).is_ok() {
            slice.run(WHAT, &sql, [&key.parent])?;
        }
    }
    Ok(())
}

/// The key and the reference of the first row that violates `key` by a reference that was sound before the file.
fn first_new(slice: &Connection, key: &ForeignKey) -> Result<Option<(String, String)>, DbError> {
    let Ok(table) = Table::read_to_index(slice, &key.child) else { return Ok(None) };
    let (rows, reference) = orphans(key);
    let position = list(table.scan.terms.iter().map(|term| format!("child.{}", term.sql)));
    let sql = format!(
        "SELECT {reference}, {position} FROM {rows} \
         AND NOT EXISTS (SELECT 1 FROM {FORMER} AS former WHERE former.parent = ?1 AND former.reference = {reference}) LIMIT 1"
    );
    if slice.prepare(&sql).is_err() {
        return Ok(None);
    }
    let read = |row: &rusqlite::Row<'_>| Ok((row.get(0)?, Position(db::cells(row)?.split_off(1))));
    let Some((reference, position)) = slice.first(WHAT, &sql, [&key.parent], read)? else {
        return Ok(None);
    };
    Ok(Some((position.key(slice, &table)?.to_string(), reference)))
}

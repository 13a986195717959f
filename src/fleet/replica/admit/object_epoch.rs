//! What only the database knows of an operation's object: its epoch during a partial rollout, and its life.

use rusqlite::Connection;

use super::decide::add_operation;
use super::registry::OLD_VERSION;
use super::{Operation, Registry, SetEntry};
use crate::db::crdt::crsqlite::CrTable;
use crate::db::{Datum, DbError, Sql, Table, from_json, has_table};
use crate::derived::kind::set::clocks::is_copy_complete;
use crate::derived::kind::set::earlier::is_earlier_view;
use crate::derived::kind::set::lives::{Lives, OtherAdds};
use crate::exchange::digest::dot::{Dot, DotDeriver};
use crate::job::state::{CohortRule, Mode, SetRow, side_table};
use crate::replica::epoch::Cohort;

/// Whether an old operation is about an object of the cohort. A cohort that is only a share counts
/// with `counts_share`, because earlier releases applied its old operations.
pub(super) fn is_ahead(
    conn: &Connection,
    registry: &Registry,
    operation: &Operation,
    counts_share: bool,
) -> Result<bool, DbError> {
    let Some((set, _)) = registry.set(operation) else { return Ok(false) };
    let key = &operation.object.key;
    let may_be_ahead = set.mode.mode == Mode::ReadNewWriteBoth
        && operation.schema_version == OLD_VERSION
        && key.len() == set.key.len();
    if !(may_be_ahead && (counts_share || CohortRule::exists(conn, &set.migration)?)) {
        return Ok(false);
    }

    let Some(n) = find_change(conn, set)? else { return Ok(false) };
    Ok(has_table(conn, &side_table("cohort", n))?
        && Cohort::new(n, key.len()).contains(conn, key)?)
}

/// On cr-sqlite, gives translated adds the dots of their object's present life, and drops those whose element the
/// application has added and removed. In a plain database every replica decides for itself, so the decision must not
/// depend on the adds that have arrived.
pub(super) fn move_to_present_life(
    conn: &Connection,
    registry: &Registry,
    adds: &mut Vec<Operation>,
) -> Result<(), DbError> {
    let Some(first) = adds.first().cloned() else { return Ok(()) };
    let Some((set, _)) = registry.set(&first) else { return Ok(()) };
    let Some(n) = find_change(conn, set)? else { return Ok(()) };
    let Some(SetRow { adds: adds_table, removes, view, .. }) = &SetRow::read(conn, n)? else {
        return Ok(());
    };
    let is_replicated = CrTable::exists(conn, &set.table)?;
    let copy_of = is_copy_complete(conn, view, is_replicated)?.then_some(view.as_str());
    if !is_replicated && copy_of.is_none() {
        return Ok(());
    }
    let (objects, key) = (&Table::read(conn, &set.table)?, &first.object.key);
    let are_counted = !is_earlier_view(conn, view)?;
    let lives = Lives { objects, adds: adds_table, removes, are_counted, copy_of };
    let life = lives.read_one(conn, key)?;
    let mut dots = DotDeriver::new(&set.migration, &set.table, &set.source);
    dots.object(key.iter().map(Datum::as_ref));

    for Operation { effect, .. } in std::mem::take(adds) {
        let dot = effect["dot"].as_str().and_then(Dot::from_hex);
        let Some((element, dot)) = from_json(&effect["element"]).zip(dot) else { continue };
        let derived = lives.dot_in(conn, life, dots.element(element.as_ref()))?;
        if lives.find_others(conn, key, &element, derived)? != OtherAdds::Removed {
            adds.push(add_operation(set, key, &element, lives.dot_in(conn, life, dot)?));
        }
    }
    Ok(())
}

/// Returns the number of a set's change.
fn find_change(conn: &Connection, set: &SetEntry) -> Result<Option<i64>, DbError> {
    let sql = "SELECT n FROM _dotfill_changes JOIN _dotfill_sets USING (n) WHERE migration = ?1 \
               AND table_name = ?2 COLLATE NOCASE AND column_name = ?3 COLLATE NOCASE";
    conn.first("look for a set", sql, [&set.migration, &set.table, &set.source], |row| row.get(0))
}

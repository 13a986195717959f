//! Decides whether a log of values explains every change of a row; see [`super::Log::Values`].
//!
//! The hash of a row is the sum of those of its cells. So each entry tells by how much its write has changed that hash,
//! whatever the order of the entries, and the entries of a row must add up to its change since the baseline.

use std::collections::{BTreeMap, BTreeSet};
use std::num::Wrapping;

use rusqlite::types::ValueRef;

use super::WHAT;
use super::cells::key_in_image;
use super::notes::ChangedRows;
use super::states::State;
use crate::db::{self, DbError};

/// Finds the rows whose changes differ from those that the query `entries` returns after the end of the log.
pub(super) fn find_unexplained(changed: &ChangedRows<'_>, entries: &str) -> Result<(), DbError> {
    let (conn, logged) = (changed.conn, changed.table.1);
    let hash = |state: Option<State>| Wrapping(state.map_or(0, |state| state.hash));
    let mut rests = BTreeMap::new();
    changed.visit(&mut |key, [former, present]| {
        rests.insert(key.to_vec(), hash(present) - hash(former));
        Ok(())
    })?;
    let mut moved = BTreeSet::new();
    db::each_row(conn, (WHAT, entries), [changed.log_end()], &mut |row| {
        let mut keys = Vec::new();
        for (first, sign) in [(0, 1), (logged.image_width(), -1)] {
            if row.get_ref(first)? != ValueRef::Null {
                let key = key_in_image(logged, row, first)?;
                *rests.entry(key.clone()).or_default() +=
                    Wrapping(sign) * Wrapping(logged.add_up_image(row, first)?);
                keys.push(key);
            }
        }
        if keys.first() != keys.last() {
            moved.extend(keys);
        }
        Ok(true)
    })?;
    // An entry lacks the cells that a row takes to its new key, so such rows only add up together.
    if moved.iter().map(|key| rests[key]).sum::<Wrapping<i64>>().0 == 0 {
        rests.retain(|key, _| !moved.contains(key));
    }
    rests.iter().filter(|(_, rest)| rest.0 != 0).try_for_each(|(key, _)| changed.add_found(key))
}

//! Decides whether a log of values explains every change of a row; see [`super::Log::Values`].
//!
//! The hash of a row is the sum of those of its cells. So each entry tells by how much its write has changed that hash,
//! whatever the order of the entries, and the entries of a row must add up to its change since the baseline.

use std::collections::{BTreeMap, BTreeSet};
use std::num::Wrapping;

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::cells::key_in_image;
use super::notes::{Formers, decode};
use super::states::State;
use super::{Log, LoggedTable, WHAT};
use crate::db::{self, Datum, DbError, Sql};

/// The rowid of the last entry in the log of `logged`; 0 if it has none, or another kind of log.
pub(super) fn read_end(conn: &Connection, logged: &LoggedTable) -> Result<i64, DbError> {
    let Log::Values { name, .. } = &logged.log else { return Ok(0) };
    conn.value(WHAT, &format!("SELECT coalesce(max(rowid), 0) FROM main.{name}"), [])
}

/// The keys of the rows whose changes differ from the `entries` after the rowid `end`. `conn` sees the present rows.
pub(super) fn find_unexplained(
    conn: &Connection,
    logged: &LoggedTable,
    (entries, end): (&str, i64),
    formers: &Formers,
) -> Result<Vec<Vec<Datum>>, DbError> {
    let hash = |state: Option<&State>| Wrapping(state.map_or(0, |state| state.hash));
    let mut rests = BTreeMap::new();
    for (key, former) in formers {
        let present = logged.read_state(conn, key)?;
        rests.insert(key.clone(), hash(present.as_ref()) - hash(former.as_ref()));
    }
    let mut moved = BTreeSet::new();
    db::each_row(conn, (WHAT, entries), [end], &mut |row| {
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
    Ok(rests.iter().filter(|(_, rest)| rest.0 != 0).map(|(key, _)| decode(key)).collect())
}

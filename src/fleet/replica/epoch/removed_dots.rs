//! Finds the objects of noted removes without the write lock.
//!
//! The note of a remove has only its dot, and the adds have no index by dot. A note that is done
//! here gets the key of its object instead, or no key if no add has that dot.

use std::collections::HashMap;

use rusqlite::{Connection, params_from_iter};

use crate::db::keys::{parameters, same};
use crate::db::quote::{ident, list};
use crate::db::{Datum, DbError, Sql, cells, encoded, has_table};
use crate::derived::kind::set::lives::IS_MARK;
use crate::derived::kind::set::mode::EpochSet;
use crate::derived::kind::trigger::of;
use crate::derived::pipeline::paced::write_each;
use crate::job::Job;
use crate::job::error::Result;

const WHAT: &str = "find the objects of removes";
/// The dots that one search keeps in memory.
const DOTS_MAX: u64 = 100_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Search {
    /// The adds of the objects that are noted too, as they are when a client writes both forms.
    NotedObjects,
    AllAdds,
}

/// Returns what follows FROM for the adds `a` of the objects of the notes `n`.
fn noted_adds_sql(set: &EpochSet) -> String {
    let is_key = same(&set.target.keys_of("a"), &of("+n", &set.target.side_keys()));
    format!("{} AS n CROSS JOIN {} AS a ON {is_key}", set.side("touched"), ident(&set.target.adds))
}

/// Handles the notes that exist now, and returns the last of them.
pub(super) fn find_objects(job: &mut Job<'_>, set: &EpochSet, search: Search) -> Result<i64> {
    let touched = set.side("touched");
    if !has_table(job.conn(), &touched)? {
        return Ok(0);
    }
    let newest = format!("SELECT coalesce(max(rowid), 0) FROM {touched}");
    let last: i64 = job.conn().value(WHAT, &newest, [])?;
    let page = format!(
        "FROM {touched} WHERE rowid > ?1 AND rowid <= ?2 AND NOT {IS_MARK} \
         ORDER BY rowid LIMIT {DOTS_MAX}"
    );
    let adds = match search {
        Search::NotedObjects => noted_adds_sql(set),
        Search::AllAdds => format!("{} AS a", ident(&set.target.adds)),
    };
    let keys = list(set.target.keys_of("a"));
    let find =
        format!("SELECT DISTINCT a.dot, {keys} FROM {adds} WHERE +a.dot IN (SELECT dot {page})");
    let store = format!(
        "REPLACE INTO {touched} (rowid, {}) VALUES ({})",
        list(set.target.side_keys()),
        parameters(1 + set.target.table.key.len())
    );
    let mut after = 0;
    loop {
        let notes =
            job.conn().all(WHAT, &format!("SELECT rowid, dot {page}"), (after, last), cells)?;
        let Some(&[Datum::Integer(end), _]) = notes.last().map(Vec::as_slice) else {
            return Ok(last);
        };
        let mut objects: HashMap<Vec<u8>, Vec<Vec<Datum>>> = HashMap::new();
        for add in job.conn().all(WHAT, &find, (after, last), cells)? {
            objects.entry(encoded(&add[..1])).or_default().push(add[1..].to_vec());
        }
        let no_object = vec![vec![Datum::Null; set.target.table.key.len()]];
        let mut rows = Vec::new();
        for note in notes {
            let found = objects.get(&encoded(&note[1..]));
            let keys = found.or((search == Search::AllAdds).then_some(&no_object));
            // Further objects with that dot get new notes, before the dot's own is replaced.
            for (at, key) in keys.into_iter().flat_map(|keys| keys.iter().enumerate().rev()) {
                let id = if at == 0 { note[0].clone() } else { Datum::Null };
                rows.push([&[id][..], key].concat());
            }
        }
        write_each(job, &rows, &mut 0, |conn, row| conn.run(WHAT, &store, params_from_iter(row)))?;
        after = end;
    }
}

/// Among the last `notes`, clears the dots whose objects are noted too. The caller holds a write
/// transaction, and has not derived those objects yet, which would delete their removed adds.
pub(super) fn skip_noted(conn: &Connection, set: &EpochSet, notes: u64) -> Result<(), DbError> {
    let touched = set.side("touched");
    if !has_table(conn, &touched)? {
        return Ok(());
    }
    let is_recent = format!("rowid > (SELECT max(rowid) FROM {touched}) - ?1");
    let sql = format!(
        "UPDATE {touched} SET dot = NULL WHERE {is_recent} \
         AND dot IN (SELECT a.dot FROM {} WHERE n.{is_recent})",
        noted_adds_sql(set)
    );
    conn.run(WHAT, &sql, [notes]).map(drop)
}

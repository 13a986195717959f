//! Finds the objects of noted removes without the write lock.
//!
//! The note of a remove has only its dot, and the adds have no index by dot. A note that is done
//! here gets the key of its object instead, or no key if no add has that dot.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use rusqlite::{Connection, params_from_iter};

use crate::db::keys::{parameters, same};
use crate::db::quote::{ident, list};
use crate::db::{
    Datum, DbError, Pick, Splitter, Sql, Table, decode_all, encoded, has_table, scan_values,
};
use crate::derived::kind::set::lives::IS_MARK;
use crate::derived::kind::set::mode::EpochSet;
use crate::derived::kind::trigger::of;
use crate::derived::pipeline::paced::write_each;
use crate::job::Job;
use crate::job::error::Result;
use crate::job::read_gaps::ReadGaps;

const WHAT: &str = "find the objects of removes";
/// The dots that one search keeps in memory.
const DOTS_MAX: u64 = 100_000;
/// The adds that are read in one snapshot.
const RANGE_ADDS: u64 = 65_536;
/// The newest notes, among which [`Search::NotedObjects`] looks.
const RECENT_NOTES: i64 = 10_000;
/// After a search of all adds, so many times its duration passes before a follower's next one.
const SEARCH_PAUSE: u32 = 10;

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

/// Keeps a follower from reading all adds for each remove, which would leave it no time to derive.
#[derive(Default)]
pub(super) struct Schedule {
    /// When the next search of all adds may begin, by the number of the set.
    next: HashMap<i64, Instant>,
}

impl Schedule {
    /// Searches if that is due. Returns the last note that existed before.
    pub fn find_objects(&mut self, job: &mut Job<'_>, set: &EpochSet) -> Result<i64> {
        let last = last_note(job.conn(), set)?;
        if self.next.get(&set.target.n).is_none_or(|next| *next <= Instant::now()) {
            let reading = find_objects(job, set, Search::AllAdds)?;
            self.next.insert(set.target.n, Instant::now() + reading * SEARCH_PAUSE);
        }
        Ok(last)
    }
}

fn last_note(conn: &Connection, set: &EpochSet) -> Result<i64, DbError> {
    let touched = set.side("touched");
    if !has_table(conn, &touched)? {
        return Ok(0);
    }
    conn.value(WHAT, &format!("SELECT coalesce(max(rowid), 0) FROM {touched}"), [])
}

/// The encoded keys of the objects that have an add with each encoded dot.
struct ObjectsByDot(HashMap<Vec<u8>, Vec<Vec<u8>>>);

impl ObjectsByDot {
    /// Reads a query for the dot and the key of adds.
    fn read(
        &mut self,
        conn: &Connection,
        set: &EpochSet,
        sql: &str,
        values: impl rusqlite::Params,
    ) -> Result<(), DbError> {
        let columns = 1 + set.target.table.key.len();
        let mut dot = Vec::new();
        scan_values(conn, (WHAT, sql), values, &mut |add| {
            dot.clear();
            add.encode(0..1, &mut dot)?;
            if let Some(keys) = self.0.get_mut(&dot) {
                let mut key = Vec::new();
                add.encode(1..columns, &mut key)?;
                keys.push(key);
            }
            Ok(true)
        })
    }

    /// Reads all adds, and returns how long that took without pauses.
    fn read_all(&mut self, job: &mut Job<'_>, set: &EpochSet) -> Result<Duration> {
        let adds = Table::read(job.conn(), &set.target.adds)?;
        let columns = format!("dot, {}", list(set.target.keys()));
        let mut splitter = Splitter::new(&adds, RANGE_ADDS, None);
        let mut reading = Duration::ZERO;
        let gaps = ReadGaps::new(&job.db);
        while let Some(range) = splitter.next_range(job.conn())? {
            job.turn()?;
            let _snapshot = gaps.begin_read();
            let began = Instant::now();
            let sql = adds.select(&columns, Pick::Range(&range));
            self.read(job.conn(), set, &sql, params_from_iter(range.parameters()))?;
            reading += began.elapsed();
        }
        Ok(reading)
    }
}

/// Handles the notes that exist now. Returns the time that it has spent reading all adds.
pub(super) fn find_objects(job: &mut Job<'_>, set: &EpochSet, search: Search) -> Result<Duration> {
    let last = last_note(job.conn(), set)?;
    let touched = set.side("touched");
    let page = format!(
        "SELECT rowid, dot FROM {touched} WHERE rowid > ?1 AND rowid <= ?2 AND NOT {IS_MARK} \
         ORDER BY rowid LIMIT {DOTS_MAX}"
    );
    let noted_adds = format!(
        "SELECT DISTINCT a.dot, {} FROM {} WHERE n.rowid > ?1",
        list(set.target.keys_of("a")),
        noted_adds_sql(set)
    );
    let store = format!(
        "REPLACE INTO {touched} (rowid, {}) VALUES ({})",
        list(set.target.side_keys()),
        parameters(1 + set.target.table.key.len())
    );
    let no_object = encoded(&vec![Datum::Null; set.target.table.key.len()]);
    let mut reading = Duration::ZERO;
    let mut after = if search == Search::AllAdds { 0 } else { (last - RECENT_NOTES).max(0) };
    while after < last {
        let notes: Vec<(i64, Vec<u8>)> = job.conn().all(WHAT, &page, (after, last), |row| {
            Ok((row.get(0)?, encoded(&[row.get::<_, Datum>(1)?])))
        })?;
        let Some(&(end, _)) = notes.last() else { break };
        let mut objects =
            ObjectsByDot(notes.iter().map(|(_, dot)| (dot.clone(), Vec::new())).collect());
        match search {
            Search::NotedObjects => objects.read(job.conn(), set, &noted_adds, [after])?,
            Search::AllAdds => reading += objects.read_all(job, set)?,
        }
        let mut rows = Vec::new();
        for (id, dot) in &notes {
            let mut keys = objects.0.get(dot).into_iter().flatten();
            let first = keys.next().or((search == Search::AllAdds).then_some(&no_object));
            // Further objects with that dot get new notes, before the dot's own is replaced.
            rows.extend(keys.map(|key| (Datum::Null, key)));
            rows.extend(first.map(|key| (Datum::Integer(*id), key)));
        }
        write_each(job, &rows, &mut 0, |conn, (id, key)| {
            let row = std::iter::once(id.clone()).chain(decode_all(key).map(Datum::from));
            conn.run(WHAT, &store, params_from_iter(row))
        })?;
        after = end;
    }
    Ok(reading)
}

/// Selects those of the first `?1` notes that are removes without an object.
fn unknown_sql(set: &EpochSet) -> String {
    format!(
        "SELECT id FROM (SELECT rowid AS id, dot FROM {} ORDER BY rowid LIMIT ?1) \
         WHERE NOT {IS_MARK} ORDER BY id",
        set.side("touched")
    )
}

/// Among the first `notes`, finds a remove whose object is unknown.
pub(super) fn first_unknown(
    conn: &Connection,
    set: &EpochSet,
    notes: u64,
) -> Result<Option<i64>, DbError> {
    conn.first(WHAT, &unknown_sql(set), [notes], |row| row.get(0))
}

/// Among the first `notes`, clears the dots of all removes. The caller holds a write transaction.
pub(super) fn skip_unknown(conn: &Connection, set: &EpochSet, notes: u64) -> Result<(), DbError> {
    let touched = set.side("touched");
    let sql = format!("UPDATE {touched} SET dot = NULL WHERE rowid IN ({})", unknown_sql(set));
    conn.run(WHAT, &sql, [notes]).map(drop)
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

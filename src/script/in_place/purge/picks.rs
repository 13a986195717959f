//! Picks the keys of a sweep in one snapshot, and stores them, so that neither its deletes nor a restart change them.
//!
//! They are stored as the proposals of [`super::super::staged`]. A key that must share its batch with the one before it has
//! one byte in the place of its new values. Since version 11 of the ledger, the last key of a group has the
//! [name](super::groups::Groups::name_sql) of that group in the place of its old values.
//!
//! The snapshot applies `LIMIT`, and draws `random()` once for each row. A row stays if its cells
//! in the `ORDER BY` of that `LIMIT` have changed since. A write without triggers leaves no mark, so since version 13 each
//! key has the fingerprint of those cells in the place of its guards.

use std::path::Path;

use rusqlite::Connection;

use super::order::Sorter;
use super::plan::Sweep;
use crate::db::quote::list;
use crate::db::{self, DbError, Doing};
use crate::function;
use crate::in_place::proposal::{Proposal, Proposals};
use crate::in_place::staged::{self, FRAME_ROWS, Spill};
use crate::job::error::Result;
use crate::runner::Runner;
use crate::runner::log::block::{Fingerprint, fingerprint};
use crate::statement::key::Key;
use crate::text::select::join_terms;

const WHAT: &str = "pick the rows to delete";

/// The rows after which a group is divided, if it may be.
const PART_ROWS: u64 = 32;
/// The rows of each later part, if the parts are [interleaved](super::order).
const INTERLEAVED_ROWS: u64 = 4;

pub(super) struct Picked {
    pub key: Key,
    pub continues_group: bool,
    /// The name of the group whose last key it is.
    pub ended_group: Option<Vec<u8>>,
    /// The fingerprint of the cells of [`Sweep::place`] in the snapshot.
    pub place: Option<Fingerprint>,
}

impl Picked {
    pub fn alone(key: Key) -> Self {
        Self { key, continues_group: false, ended_group: None, place: None }
    }

    /// Whether its row is gone, or has other cells than those that have given it its place under a `LIMIT`.
    pub fn has_left_its_place(&self, conn: &Connection, sweep: &Sweep) -> Result<bool, DbError> {
        Ok(self.place.is_some() && read_place(conn, sweep, &self.key).doing(WHAT)? != self.place)
    }

    fn append_to(self, frame: &mut Proposals) {
        let start = frame.bytes.len();
        frame.bytes.extend(self.ended_group.into_iter().flatten());
        let end = frame.bytes.len();
        frame.bytes.extend(self.place.into_iter().flatten());
        let end_of_place = frame.bytes.len();
        frame.bytes.extend(self.continues_group.then_some(1));
        let bounds = [start, end, end_of_place, frame.bytes.len()];
        frame.rows.push(Proposal { key: self.key, bounds });
    }
}

fn read_place(
    conn: &Connection,
    sweep: &Sweep,
    key: &Key,
) -> rusqlite::Result<Option<Fingerprint>> {
    let Some(query) = &sweep.place else { return Ok(None) };
    Ok(query.read(conn, key)?.as_deref().map(fingerprint))
}

/// The query for the keys. With groups, they follow the number of the group, whether a part may begin there, and
/// the group's name, unless they are ranked.
fn pick_sql(sweep: &Sweep, with: &str) -> String {
    let selection = &sweep.selection;
    let (key, keys) = (selection.key(), selection.keys_sql());
    let condition = match selection.limit.as_str() {
        "" => join_terms(&selection.conditions),
        _ if sweep.groups.is_none() && sweep.rank.is_none() => return format!("{with} {keys}"),
        _ => format!("({key}) IN ({keys})"),
    };
    let rows = format!("FROM {} WHERE {condition}", selection.source());
    // The plus signs keep SQLite from scanning the table to save the sort.
    let rank = list(sweep.rank.iter().cloned().chain([selection.table.scan.sorted("+", false)]));
    let Some(groups) = &sweep.groups else {
        return format!("{with} SELECT {key} {rows} ORDER BY {rank}");
    };
    let order = format!("ORDER BY +({})", groups.terms.join("), +("));
    let may_begin = groups.divisible_at.as_deref().map_or_else(|| "0".to_owned(), join_terms);
    let group = format!("dense_rank() OVER ({order})");
    if !sweep.ranks_groups {
        let within = sweep.rank.as_ref().map_or_default(|_| format!(", {rank}"));
        let name = groups.name_sql();
        return format!("{with} SELECT {group}, {may_begin}, {name}, {key} {rows} {order}{within}");
    }
    // A group takes the place of its last row, unless each of its rows can go by itself.
    let columns = selection.table.scan.over('k').columns();
    format!(
        "{with} SELECT iif(min(may_begin) OVER peers, place, max(place) OVER peers), may_begin, {columns} \
         FROM (WITH _dotfill_ranked(place, number, may_begin, {columns}) AS \
           (SELECT row_number() OVER (ORDER BY {rank}), {group}, {may_begin}, {key} {rows}) SELECT * FROM _dotfill_ranked) \
         WINDOW peers AS (PARTITION BY number) ORDER BY 1, place"
    )
}

/// Writes the keys of `sweep` to a temporary file beside `db`. `with` is the `WITH` clause of its condition.
pub(super) fn pick(
    conn: &Connection,
    sweep: &Sweep,
    with: &str,
    (db, interleaves): (&Path, bool),
) -> Result<Spill, DbError> {
    let sql = sweep.ordered_sql.clone().unwrap_or_else(|| pick_sql(sweep, with));
    let (mut spill, mut frame) = (Spill::beside(db)?, Proposals::default());
    let mut store = |row: Picked| {
        row.append_to(&mut frame);
        if frame.rows.len() >= FRAME_ROWS { spill.push(&mut frame) } else { Ok(()) }
    };
    let has_free_order = sweep.groups.is_some()
        && !sweep.ranks_groups
        && !sweep.tied.iter().any(|tied| tied.needs_group_order);
    let mut sorter = has_free_order.then(|| Sorter::new(interleaves)).transpose()?;
    let mut pass_on = |row: Picked| match &mut sorter {
        Some(sorter) => sorter.push(&row),
        None => store(row),
    };
    let later_rows = if interleaves && has_free_order { INTERLEAVED_ROWS } else { PART_ROWS };
    let (mut group, mut part_rows, mut rows_max, mut stored) = (None, 0, PART_ROWS, Ok(()));
    // Only the next row shows whether this one ends its group.
    let mut last: Option<Picked> = None;
    let width = sweep.selection.table.scan.terms.len();
    function::begin_query(conn, &sql).doing(WHAT)?;
    db::scan(conn, (WHAT, &sql), [], &mut |row| {
        let (mut continues_group, mut ended_group) = (false, None);
        if sweep.groups.is_some() {
            let (number, may_begin) =
                (row.value(0).as_i64().ok(), row.value(1).as_i64().is_ok_and(|n| n == 1));
            continues_group = number == group && !(may_begin && part_rows >= rows_max);
            if !continues_group {
                rows_max = if number == group { later_rows } else { PART_ROWS };
            }
            part_rows = if continues_group { part_rows } else { 0 } + u64::from(may_begin);
            if !sweep.ranks_groups {
                ended_group = row.value(2).as_bytes().ok().map(<[u8]>::to_vec);
            }
            if let Some(last) = last.as_mut().filter(|_| number == group) {
                last.ended_group = None;
            }
            group = number;
        }
        let key = Key::of((row.len() - width..row.len()).map(|at| row.value(at)));
        let place = read_place(conn, sweep, &key)?;
        if let Some(row) = last.replace(Picked { key, continues_group, ended_group, place }) {
            stored = pass_on(row);
        }
        Ok(stored.is_ok())
    })?;
    stored?;
    last.map_or(Ok(()), pass_on)?;
    super::verdicts::check_collations()?;
    sorter.map_or(Ok(()), |sorter| sorter.finish(&mut store))?;
    spill.push(&mut frame).map(|()| spill)
}

/// The stored keys after the checkpoint, as far as they have been read.
pub(super) struct Queue {
    pub rows: Vec<Picked>,
    /// The number of the first of `rows`, and of all keys.
    pub done: u64,
    pub total: u64,
}

impl Queue {
    /// The checkpoint after so many more `keys`. Those that follow the stored ones do not count.
    pub fn done_after(&self, keys: usize) -> u64 {
        (self.done + keys as u64).min(self.total)
    }

    /// Reads until it has `wanted` keys and the rest of their last group, or all keys. Returns how many those are.
    pub fn fill(&mut self, runner: &Runner<'_, '_>, wanted: usize) -> Result<usize> {
        loop {
            let (end, next) =
                (end_of_group(&self.rows, wanted), self.done + self.rows.len() as u64);
            if end < self.rows.len() || next >= self.total {
                return Ok(end);
            }
            let table = runner.ledger.table("staged");
            let (skipped, frame) =
                staged::read_frame(runner.job.conn(), runner.job.id(), &table, next)?;
            self.rows.extend(frame.rows.iter().skip(skipped).map(|row| Picked {
                key: row.key.clone(),
                continues_group: !frame.new_values(row).is_empty(),
                ended_group: Some(frame.old(row).to_vec()).filter(|name| !name.is_empty()),
                place: frame.bytes[row.bounds[1]..row.bounds[2]].try_into().ok(),
            }));
        }
    }
}

/// The number of the first `wanted` of `rows`, at least one, with the rest of their last group.
pub(super) fn end_of_group(rows: &[Picked], wanted: usize) -> usize {
    (wanted.max(1)..rows.len()).find(|at| !rows[*at].continues_group).unwrap_or(rows.len())
}

//! Picks the keys of a sweep in one snapshot, and stores them, so that neither its deletes nor a restart change them.
//!
//! They are stored as the proposals of [`super::super::staged`]. A key that must share its batch with the one before it has
//! one byte in the place of its new values.
//!
//! The snapshot applies `LIMIT`, and draws `random()` once for each row. A row stays if its cells
//! in the `ORDER BY` of that `LIMIT` have changed since.

use std::path::Path;

use rusqlite::Connection;

use super::plan::Sweep;
use crate::db::quote::list;
use crate::db::{self, DbError, Doing};
use crate::function;
use crate::in_place::proposal::{Proposal, Proposals};
use crate::in_place::staged::{self, FRAME_ROWS, Spill};
use crate::job::error::Result;
use crate::runner::Runner;
use crate::statement::key::Key;
use crate::text::select::join_terms;

/// The rows after which a group is divided, if it may be.
const PART_ROWS: u64 = 32;

pub(super) struct Picked {
    pub key: Key,
    pub continues_group: bool,
}

/// The query for the keys. With groups, they follow the number of the group, and whether a part may begin there.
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
        let within = sweep.rank.as_ref().map(|_| format!(", {rank}")).unwrap_or_default();
        return format!("{with} SELECT {group}, {may_begin}, {key} {rows} {order}{within}");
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
    db: &Path,
) -> Result<Spill, DbError> {
    let sql = sweep.ordered_sql.clone().unwrap_or_else(|| pick_sql(sweep, with));
    let (mut spill, mut frame) = (Spill::beside(db)?, Proposals::default());
    let (mut group, mut part_rows, mut stored) = (None, 0, Ok(()));
    let width = sweep.selection.table.scan.terms.len();
    let what = "pick the rows to delete";
    function::begin_query(conn, &sql).doing(what)?;
    db::scan(conn, (what, &sql), [], &mut |row| {
        let mut continues_group = false;
        if sweep.groups.is_some() {
            let (number, may_begin) =
                (row.value(0).as_i64().ok(), row.value(1).as_i64().is_ok_and(|n| n == 1));
            continues_group = number == group && !(may_begin && part_rows >= PART_ROWS);
            part_rows = if continues_group { part_rows } else { 0 } + u64::from(may_begin);
            group = number;
        }
        let key = Key::of((row.len() - width..row.len()).map(|at| row.value(at)));
        let start = frame.bytes.len();
        frame.bytes.extend(continues_group.then_some(1));
        frame.rows.push(Proposal { key, bounds: [start, start, start, frame.bytes.len()] });
        if frame.rows.len() >= FRAME_ROWS {
            stored = spill.push(&mut frame);
        }
        Ok(stored.is_ok())
    })?;
    stored?;
    super::verdicts::check_collations()?;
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
            self.rows.extend(frame.rows.into_iter().skip(skipped).map(
                |Proposal { key, bounds }| Picked { key, continues_group: bounds[3] > bounds[2] },
            ));
        }
    }
}

/// The number of the first `wanted` of `rows`, at least one, with the rest of their last group.
pub(super) fn end_of_group(rows: &[Picked], wanted: usize) -> usize {
    (wanted.max(1)..rows.len()).find(|at| !rows[*at].continues_group).unwrap_or(rows.len())
}

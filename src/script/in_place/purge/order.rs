//! Puts the groups of a sweep into the order of their table, so that a batch deletes rows of few pages.
//!
//! A group takes the place of its last row. Large groups whose rows alternate, such as the series of several sensors,
//! would still write every page once for each group. If they may be divided, their parts are *interleaved*: each takes
//! its own place, as far as the order within its group allows.

use std::cmp::Ordering;

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::newest::keeps_one_list;
use super::picks::Picked;
use super::plan::{Purge, Sweep};
use crate::db::{self, Datum, DbError, Doing, Sql};
use crate::migration::script::ParsedSql;
use crate::runner::Runner;
use crate::runner::replicated::Route;
use crate::statement::key::{Key, take};
use crate::text::select::join_terms;

const WHAT: &str = "sort the rows to delete";

/// Whether the parts of a sweep's groups are interleaved.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Interleaving {
    Never,
    /// The condition costs the same for any rows.
    Always,
    /// The condition reads the whole group of each row. If batches must often evaluate it, the sweep picks the rows that
    /// are left again, group by group.
    WhileSnapshotsHold,
}

impl Interleaving {
    pub fn of(runner: &Runner<'_, '_>, purge: &Purge<'_>, sweep: &Sweep) -> Self {
        let is_divisible =
            sweep.groups.as_ref().is_some_and(|groups| groups.divisible_at.is_some());
        if !is_divisible || sweep.tied.iter().any(|tied| tied.groups.is_some()) {
            return Self::Never;
        }
        let condition = ParsedSql::new(join_terms(&sweep.selection.conditions));
        let tokens = condition.tokens();
        let is_list = |at: usize| tokens.is(at + 1, "(") && !tokens.is_subquery(at + 1);
        let looks_in_query = tokens.all().any(|at| tokens.is(at, "in") && !is_list(at));
        if !looks_in_query && sweep.selection.limit.is_empty() {
            return Self::Always;
        }
        // A second snapshot must find no row that the first has kept, and none that is already listed.
        let statement = purge.statements[sweep.selecting];
        let may_pick_again = sweep.is_cap
            && keeps_one_list(purge.catalog(runner.job.conn(), sweep.selecting), &sweep.selection)
            && statement.is_repeatable
            && statement.query.calls.is_empty()
            && sweep.selection.limit.is_empty()
            && !sweep.has_limit
            && purge.sweeps.len() == 1
            && runner.ledger.is_exact_purge
            && !runner.job.options.sql.skip_errors
            && matches!(runner.route, Route::Local);
        if may_pick_again { Self::WhileSnapshotsHold } else { Self::Never }
    }
}

/// Takes the keys group by group, and returns them in the order of their places.
pub(super) struct Sorter {
    /// A private database with the finished parts.
    conn: Connection,
    interleaves: bool,
    /// The keys of the present part.
    part: Vec<u8>,
    previous_key: i64,
    /// The lowest and the highest place in its group so far.
    places: Option<(Datum, Datum)>,
    /// How many more keys have raised the highest place of their group than have lowered its lowest.
    ascents: i64,
}

impl Sorter {
    pub fn new(interleaves: bool) -> Result<Self, DbError> {
        let conn = db::open_private("").doing(WHAT)?;
        let sql = "PRAGMA journal_mode = OFF; PRAGMA cache_size = -8192; BEGIN; \
                   CREATE TABLE parts (lowest, highest, keys)";
        conn.execute_batch(sql).doing(WHAT)?;
        Ok(Self { conn, interleaves, part: Vec::new(), previous_key: 0, places: None, ascents: 0 })
    }

    pub fn push(&mut self, row: &Picked) -> Result<(), DbError> {
        if self.interleaves && !row.continues_group {
            self.end_part()?;
        }
        let place = row.key.values().next().unwrap_or(ValueRef::Null);
        let (lowest, highest) = self.places.get_or_insert_with(|| (place.into(), place.into()));
        if db::order(place, highest.as_ref()) == Ordering::Greater {
            (*highest, self.ascents) = (place.into(), self.ascents + 1);
        } else if db::order(place, lowest.as_ref()) == Ordering::Less {
            (*lowest, self.ascents) = (place.into(), self.ascents - 1);
        }

        row.key.write(&mut self.previous_key, &mut self.part);
        self.part.push(row.continues_group.into());
        let name = row.ended_group.as_deref().map_or(ValueRef::Null, ValueRef::Blob);
        db::encode(name, &mut self.part);
        let cells = row.place.as_ref().map_or(ValueRef::Null, |cells| ValueRef::Blob(cells));
        db::encode(cells, &mut self.part);
        if row.ended_group.is_some() {
            self.end_part()?;
            self.places = None;
        }
        Ok(())
    }

    fn end_part(&mut self) -> Result<(), DbError> {
        if let Some((lowest, highest)) = self.places.as_ref().filter(|_| !self.part.is_empty()) {
            let sql = "INSERT INTO parts VALUES (?1, ?2, ?3)";
            self.conn.run(WHAT, sql, (lowest, highest, &self.part))?;
        }
        self.part.clear();
        self.previous_key = 0;
        Ok(())
    }

    /// Shows all keys to `visit`. The parts of each group keep their order, so the sweep follows most of them through the
    /// table, forwards or backwards.
    pub fn finish(
        mut self,
        visit: &mut dyn FnMut(Picked) -> Result<(), DbError>,
    ) -> Result<(), DbError> {
        self.end_part()?;
        let order = if self.interleaves && self.ascents < 0 { "lowest DESC" } else { "highest" };
        let sql = format!("SELECT keys FROM parts ORDER BY {order}, rowid");
        let mut query = self.conn.prepare(&sql).doing(WHAT)?;
        let mut parts = query.raw_query();
        while let Some(part) = parts.next().doing(WHAT)? {
            let keys: Vec<u8> = part.get(0).doing(WHAT)?;
            let (mut rest, mut previous_key) = (&keys[..], 0);
            while !rest.is_empty() {
                let row = read_key(&mut previous_key, &mut rest);
                visit(row.ok_or(rusqlite::Error::InvalidQuery).doing(WHAT)?)?;
            }
        }
        Ok(())
    }
}

/// Takes what [`Sorter::push`] has written for one key.
fn read_key(previous_key: &mut i64, bytes: &mut &[u8]) -> Option<Picked> {
    let key = Key::read(previous_key, bytes)?;
    let continues_group = *bytes.split_off_first()? == 1;
    let ended_group = take(bytes)?.as_blob().ok().map(<[u8]>::to_vec);
    let place = take(bytes)?.as_blob().ok().and_then(|cells| cells.try_into().ok());
    Some(Picked { key, continues_group, ended_group, place })
}

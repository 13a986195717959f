//! Finding the cells that are users' already, if the column is older than the migration or our triggers were
//! gone for a while. The triggers stand before this begins, so that no write falls between.

use rusqlite::{Connection, params_from_iter};

use super::Target;
use super::drain::{Cells, on_key};
use super::notes::add_key;
use crate::db::crdt::crsqlite::{CrTable, Publisher};
use crate::db::keys::{has_row_key, row_keys, side_keys};
use crate::db::quote::{list, text};
use crate::db::{self, Datum, DbError, Range, Sql};
use crate::derived::kind::Kind;
use crate::derived::kind::rows::Then;
use crate::job::error::Result;
use crate::job::state::ChangeRow;

const WHAT: &str = "read which cells users own";

/// Seeds the table of users' keys of one target.
#[derive(Debug)]
pub struct Seeder<'a> {
    target: &'a Target,
    /// Whether cells of ours hold values already.
    again: bool,
}

impl<'a> Seeder<'a> {
    /// Seeds `target`, whose state is `change`.
    pub fn new(target: &'a Target, change: &ChangeRow) -> Self {
        // If values are to be overwritten, those that stand there are nobody's until all are.
        let begun = change.checkpoint.is_some() && !(target.overwrite && target.layout.is_plain());
        Self { target, again: change.filled || begun }
    }

    /// The tables of cr-sqlite, if their clock rows are to be read instead of the rows.
    pub fn clocks(&self) -> Option<&'a CrTable> {
        self.target.layout.crsqlite()
    }

    /// Takes at most `limit` of the notes that were made in a plain table while it was read; how many. If
    /// cells of ours hold derived values already, notes are about them too, and are left to the drain.
    pub fn settle(&self, conn: &Connection, migration: &str, limit: u64) -> Result<u64> {
        let derives = !self.target.sources.is_empty() || self.target.constant.is_some();
        if self.again && derives || self.target.is_replicated() {
            return Ok(0);
        }
        Cells::new(self.target, migration, Then::Derive).settle_in(conn, limit)
    }

    /// Notes the users' cells of a range of a plain table, inside the caller's transaction.
    pub fn note(&self, conn: &Connection, range: &Range) -> Result<u64, DbError> {
        self.search(conn, range, |range, again| range.run(conn, WHAT, &self.of_range(range, again)))
    }

    /// Whether a write that is noted during the scan can hide a user's value from [`Self::note`].
    pub fn needs_snapshot(&self) -> bool {
        self.again && !self.target.is_replicated()
    }

    /// Appends the keys that [`Self::note`] would note to `keys`.
    pub fn find(
        &self,
        conn: &Connection,
        range: &Range,
        keys: &mut Vec<Vec<Datum>>,
    ) -> Result<u64, DbError> {
        self.search(conn, range, |range, again| {
            let bounds = params_from_iter(range.parameters());
            let found = conn.all(WHAT, &self.select_keys(range, again), bounds, db::cells)?;
            let count = found.len() as u64;
            keys.extend(found);
            Ok(count)
        })
    }

    /// Notes keys that [`Self::find`] has returned, inside the caller's transaction.
    pub fn note_keys(&self, conn: &Connection, keys: &[Vec<Datum>]) -> Result<(), DbError> {
        let sql = add_key(self.target, &self.target.user_table());
        keys.iter().try_for_each(|key| on_key(conn, &sql, key))
    }

    /// Calls `note` for a range, or for each of its rows if an expression fails.
    fn search(
        &self,
        conn: &Connection,
        range: &Range,
        mut note: impl FnMut(&Range, bool) -> Result<u64, DbError>,
    ) -> Result<u64, DbError> {
        match note(range, self.again) {
            Err(error) if error.is_row_error() => {}
            other => return other,
        }
        // The condition of some row fails: the fill tells which. If the derived value does, what stands there is a user's.
        let mut noted = 0;
        for row in range.one_by_one(conn, &self.target.table)? {
            let done = match note(&row, self.again) {
                Err(error) if self.again && error.is_row_error() => note(&row, false),
                other => other,
            };
            match done {
                Err(error) if error.is_row_error() => {}
                other => noted += other?,
            }
        }
        Ok(noted)
    }

    /// `result` over the clock rows of the column in a slice.
    fn of_slice(&self, cr: &CrTable, result: &str) -> String {
        format!(
            "SELECT {result} FROM {} WHERE key > ?1 AND key <= ?2 AND col_name = {}",
            cr.clock,
            text(&self.target.column)
        )
    }

    fn of_range(&self, range: &Range, again: bool) -> String {
        let keys = list(side_keys(&self.target.table));
        format!(
            "INSERT INTO {} ({keys}) {}",
            self.target.user_table(),
            self.select_keys(range, again)
        )
    }

    fn select_keys(&self, range: &Range, again: bool) -> String {
        let (target, table) = (self.target, &self.target.table);
        let user = target.user_table();
        let theirs = if again { target.was_written_unnoticed() } else { target.is_users() };
        format!(
            "SELECT {} FROM {} AND {theirs} AND NOT EXISTS (SELECT 1 FROM {user} WHERE {})",
            list(row_keys(table)),
            table.rows(range),
            has_row_key(&user, table)
        )
    }

    /// The highest key number of the clock table.
    pub fn clock_end(conn: &Connection, cr: &CrTable) -> Result<i64, DbError> {
        let sql = format!("SELECT coalesce(max(key), 0) FROM {}", cr.clock);
        conn.value("read the clock table", &sql, [])
    }

    /// Whether a slice of the clock table has rows of the column: a read, without the lock.
    pub fn slice_has_rows(
        &self,
        conn: &Connection,
        cr: &CrTable,
        slice: (i64, i64),
    ) -> Result<bool, DbError> {
        conn.has("read the clock table", &self.of_slice(cr, "1"), slice)
    }

    /// Notes the users' cells of a slice of the clock table (after, up to and including); sets `change.null_clocks` if
    /// NULLs with a clock row are left for the fill.
    pub fn seed_slice(
        &self,
        conn: &Connection,
        cr: &CrTable,
        slice: (i64, i64),
        change: &mut ChangeRow,
    ) -> Result<u64> {
        let publishers = Publisher::ordinals(conn, &change.migration)?;
        let noted = conn.run(WHAT, &self.target.seed_from_clocks_sql(cr, &publishers), slice)?;
        let rows: u64 = conn.value(WHAT, &self.of_slice(cr, "count(*)"), slice)?;
        change.null_clocks |= rows > noted;
        Ok(noted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::derived::kind::column::plans::places;

    #[test]
    fn seeding_a_range_or_a_slice_seeks() {
        for place in places() {
            let seeder = Seeder { target: &place.target, again: false };
            for (bounded, again) in [(false, false), (true, false), (false, true), (true, true)] {
                place.assert_seeks(
                    &seeder.of_range(&Range::example(&place.target.table.scan, bounded), again),
                );
            }
            if let Some(cr) = place.target.layout.crsqlite() {
                place.assert_seeks(&seeder.of_slice(cr, "count(*)"));
            }
        }
    }
}

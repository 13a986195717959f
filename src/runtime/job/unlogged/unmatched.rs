//! Keeps the rows for which a comparison with [digests](super::digests) has found no match yet. They may be all rows of a
//! table, so they are in a private database.

use rusqlite::Connection;

use super::WHAT;
use super::digests::Row;
use super::states::State;
use crate::db::{self, DbError, Doing, Sql};

/// The side of a comparison that has a row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Former,
    Present,
}

pub(super) struct Unmatched(Connection);

impl Unmatched {
    pub fn new() -> Result<Self, DbError> {
        let conn = db::open_private("").doing(WHAT)?;
        conn.execute_batch(
            "PRAGMA cache_size = -8192; PRAGMA journal_mode = OFF; BEGIN;
             CREATE TABLE rows (is_former, id, key, hash INTEGER PRIMARY KEY, read_hash, linking)",
        )
        .doing(WHAT)?;
        Ok(Self(conn))
    }

    /// Adds a row of one side, unless the other side has it. It then removes that one, and returns false.
    pub fn add(&self, side: Side, Row { rowid, key, state }: &Row) -> Result<bool, DbError> {
        let other = if side == Side::Former { Side::Present } else { Side::Former };
        if self.remove(other, state.hash)? {
            return Ok(false);
        }
        let values =
            (side == Side::Former, rowid, key, state.hash, state.read_hash, &state.linking);
        self.0.run(WHAT, "INSERT INTO rows VALUES (?1, ?2, ?3, ?4, ?5, ?6)", values).map(|_| true)
    }

    /// Removes the row with `hash`, and returns whether this side has had it.
    pub fn remove(&self, side: Side, hash: i64) -> Result<bool, DbError> {
        let sql = "DELETE FROM rows WHERE hash = ?1 AND is_former = ?2";
        Ok(self.0.run(WHAT, sql, (hash, side == Side::Former))? > 0)
    }

    /// Visits the rows that are left.
    pub fn finish(
        self,
        visit: &mut dyn FnMut(Side, Row) -> Result<(), DbError>,
    ) -> Result<(), DbError> {
        let mut visited = Ok(());
        db::each_row(&self.0, (WHAT, "SELECT * FROM rows"), [], &mut |row| {
            let side = if row.get(0)? { Side::Former } else { Side::Present };
            let state = State::read(row, 3)?.unwrap_or_default();
            visited = visit(side, Row { rowid: row.get(1)?, key: row.get(2)?, state });
            Ok(visited.is_ok())
        })?;
        visited
    }
}

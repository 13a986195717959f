//! Follows the rows that a rollback has returned under other hidden rowids, because their own were taken.
//!
//! The undo logs of earlier files still name the former rowids. So the rollback leaves two notes for each such row, in the
//! [list](crate::runner::conflicts::left) of its own file and of each earlier one that has written the table.

use rusqlite::Connection;

use crate::db::{self, DbError, Sql};
use crate::job::state::Phase;
use crate::migration::script::Rename;
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;

/// The positions of the notes. The first has the rowid in the file's log as its key, and the present one as its reason.
/// The second has them the other way round.
pub(crate) const NEW_ROWIDS: i64 = -4;
const FORMER_ROWIDS: i64 = -7;

const WHAT: &str = "follow a row to its new rowid";

impl Ledger {
    /// The table that has its notes, the condition for its own, and what precedes the values of a new one.
    fn locate_notes(&self) -> (String, String, String) {
        if self.is_packed() {
            let n = self.n;
            return ("_dotfill_packed_left".to_owned(), format!("n = {n}"), format!("{n}, "));
        }
        (self.table("left"), "1".to_owned(), String::new())
    }

    pub(super) fn read_note(
        &self,
        conn: &Connection,
        position: i64,
        table: &str,
        key: i64,
    ) -> Result<Option<i64>, DbError> {
        let sql = format!(
            "SELECT CAST(reason AS INTEGER) FROM {} WHERE position = ?1 AND table_name = lower(?2) AND key = ?3",
            self.table("left")
        );
        conn.first(WHAT, &sql, (position, table, key.to_string()), |row| row.get(0))
    }

    pub(super) fn write_note(
        &self,
        conn: &Connection,
        position: i64,
        table: &str,
        [key, value]: [i64; 2],
    ) -> Result<(), DbError> {
        let (notes, _, first) = self.locate_notes();
        let sql = format!("REPLACE INTO {notes} VALUES ({first}?1, 0, lower(?2), ?3, ?4, NULL)");
        conn.run(WHAT, &sql, (position, table, key, value)).map(drop)
    }

    /// The files before this one that can still be rolled back.
    pub fn list_earlier(&self, conn: &Connection) -> Result<Vec<Self>, DbError> {
        let mut earlier = Vec::new();
        for (id, other) in Self::all(conn)? {
            if other.n < self.n
                && !other.is_bare()
                && (other.can_roll_back() || other.undo.way_back.is_some())
                && Phase::of(conn, &id)? != Some(Phase::Closed)
                && (other.is_packed() || other.missing_table(conn)?.is_none())
            {
                earlier.push(other);
            }
        }
        Ok(earlier)
    }

    /// Those of them that may name rows of `table` by their rowids.
    pub fn list_readers(&self, conn: &Connection, table: &str) -> Result<Vec<Self>, DbError> {
        let mut readers = Vec::new();
        for other in self.list_earlier(conn)? {
            let mut is_reader = other.undo.way_back.is_some();
            for shape in other.written_shapes(conn)? {
                // A later file may have renamed a table that is missing.
                is_reader = is_reader
                    || shape.table.eq_ignore_ascii_case(table)
                    || !db::has_table(conn, &shape.table)?;
            }
            readers.extend(is_reader.then_some(other));
        }
        Ok(readers)
    }

    /// The key of the row that its log names by `key`, if a rollback has moved that.
    pub fn find_moved(
        &self,
        conn: &Connection,
        table: &str,
        key: &Key,
    ) -> Result<Option<Key>, DbError> {
        let Key::Integer(rowid) = key else { return Ok(None) };
        Ok(self.read_note(conn, NEW_ROWIDS, table, *rowid)?.map(Key::Integer))
    }

    /// The rowids that its log has for the moved rows of `table`, each with the present one. Returns at most `limit`.
    pub fn list_moved(
        &self,
        conn: &Connection,
        table: &str,
        limit: i64,
    ) -> Result<Vec<(i64, i64)>, DbError> {
        let sql = format!(
            "SELECT CAST(key AS INTEGER), CAST(reason AS INTEGER) FROM {} \
             WHERE position = {NEW_ROWIDS} AND table_name = lower(?1) LIMIT ?2",
            self.table("left")
        );
        conn.all(WHAT, &sql, (table, limit), |row| row.try_into())
    }

    /// The rowid that its log has for the row that a rollback has moved to `rowid`.
    fn find_origin(
        &self,
        conn: &Connection,
        table: &str,
        rowid: i64,
    ) -> Result<Option<i64>, DbError> {
        let Some(origin) = self.read_note(conn, FORMER_ROWIDS, table, rowid)? else {
            return Ok(None);
        };
        Ok((self.read_note(conn, NEW_ROWIDS, table, origin)? == Some(rowid)).then_some(origin))
    }

    /// Notes that the row which this file has deleted at the rowid `former` is at `new` now.
    pub fn note_move(
        &self,
        conn: &Connection,
        readers: &[Self],
        table: &str,
        [former, new]: [i64; 2],
    ) -> Result<(), DbError> {
        // This file has notes only of the moves since it began, and those have concerned other rows.
        let has_later_arrival = self.find_origin(conn, table, former)?.is_some();
        let has_later_departure = self.read_note(conn, NEW_ROWIDS, table, former)?.is_some();
        let note = |ledger: &Self, origin: i64| {
            ledger.write_note(conn, NEW_ROWIDS, table, [origin, new])?;
            ledger.write_note(conn, FORMER_ROWIDS, table, [new, origin])
        };
        for reader in readers {
            if let Some(origin) =
                reader.find_origin(conn, table, former)?.filter(|_| !has_later_arrival)
            {
                note(reader, origin)?;
            } else if has_later_departure
                || reader.read_note(conn, NEW_ROWIDS, table, former)?.is_none()
            {
                note(reader, former)?;
            }
        }
        note(self, former)
    }

    /// Forgets the moved rows of `table`, because all of its rows were renumbered.
    pub fn forget_moves(&self, conn: &Connection, table: &str) -> Result<(), DbError> {
        let sql = format!(
            "DELETE FROM {} WHERE position IN ({NEW_ROWIDS}, {FORMER_ROWIDS}) AND table_name = lower(?1)",
            self.table("left")
        );
        conn.run(WHAT, &sql, [table]).map(drop)
    }

    /// Has the notes at `highest` and below follow a table that its rollback has renamed, also those of earlier files.
    pub fn rename_notes(
        &self,
        conn: &Connection,
        highest: i64,
        rename: &Rename,
    ) -> Result<(), DbError> {
        if rename.table.is_some() {
            return Ok(());
        }
        let earlier = self.list_earlier(conn)?;
        let others =
            earlier.iter().map(|other| (other, format!("IN ({NEW_ROWIDS}, {FORMER_ROWIDS})")));
        for (ledger, positions) in others.chain([(self, format!("<= {highest}"))]) {
            let (notes, is_own, _) = ledger.locate_notes();
            let sql = format!(
                "UPDATE OR REPLACE {notes} SET table_name = lower(?2) \
                 WHERE {is_own} AND position {positions} AND table_name = lower(?1)"
            );
            conn.run(WHAT, &sql, (&rename.from, &rename.to))?;
        }
        Ok(())
    }
}

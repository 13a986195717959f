//! Follows the rows that a rollback has returned under other hidden rowids, because their own were taken.
//!
//! The undo logs of earlier files still name the former rowids. So the rollback leaves two notes for each such row
//! ([`Note::MOVES`]), in its own file and in each earlier one that has written the table.

use rusqlite::Connection;

use crate::db::{self, DbError};
use crate::job::state::Phase;
use crate::migration::script::Rename;
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::note::Note;

impl Ledger {
    /// The rowid that a note of a move has for `rowid`.
    fn read_move(
        &self,
        conn: &Connection,
        note: Note,
        table: &str,
        rowid: i64,
    ) -> Result<Option<i64>, DbError> {
        let value = self.read_note(conn, note, (table, &rowid.to_string()))?;
        Ok(value.and_then(|value| value.parse().ok()))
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
                is_reader =
                    is_reader || shape.table == table || !db::has_table(conn, &shape.table)?;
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
        Ok(self.read_move(conn, Note::NewRowid, table, *rowid)?.map(Key::Integer))
    }

    /// The rowids that its log has for the moved rows of `table`, each with the present one. Returns at most `limit`.
    pub fn list_moved(
        &self,
        conn: &Connection,
        table: &str,
        limit: i64,
    ) -> Result<Vec<(i64, i64)>, DbError> {
        self.list_notes(conn, (Note::NewRowid, table), limit, |row| row.try_into())
    }

    /// The rowid that its log has for the row that a rollback has moved to `rowid`.
    fn find_origin(
        &self,
        conn: &Connection,
        table: &str,
        rowid: i64,
    ) -> Result<Option<i64>, DbError> {
        let Some(origin) = self.read_move(conn, Note::FormerRowid, table, rowid)? else {
            return Ok(None);
        };
        Ok((self.read_move(conn, Note::NewRowid, table, origin)? == Some(rowid)).then_some(origin))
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
        let has_later_departure = self.read_move(conn, Note::NewRowid, table, former)?.is_some();
        let note = |ledger: &Self, origin: i64| {
            let (origin, new) = (origin.to_string(), new.to_string());
            ledger.write_note(conn, Note::NewRowid, (table, &origin), &new)?;
            ledger.write_note(conn, Note::FormerRowid, (table, &new), &origin)
        };
        for reader in readers {
            if let Some(origin) =
                reader.find_origin(conn, table, former)?.filter(|_| !has_later_arrival)
            {
                note(reader, origin)?;
            } else if has_later_departure
                || reader.read_move(conn, Note::NewRowid, table, former)?.is_none()
            {
                note(reader, former)?;
            }
        }
        note(self, former)
    }

    /// Has its notes follow a table that its rollback has renamed, also those of earlier files.
    pub fn rename_notes(&self, conn: &Connection, rename: &Rename) -> Result<(), DbError> {
        if rename.table.is_some() {
            return Ok(());
        }
        let names = (rename.from.as_str(), rename.to.as_str());
        for earlier in self.list_earlier(conn)? {
            earlier.move_notes(conn, &Note::MOVES, names)?;
        }
        self.move_notes(conn, &Note::RENAMED, names)
    }
}

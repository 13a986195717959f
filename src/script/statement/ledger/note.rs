//! What a file stores for and about its rollback. Only this file knows where: in `_dotfill_left_<n>`, under negative
//! positions, which no statement has.
//!
//! A note has a table, a key and a value; the value is in the column `reason`.

use std::fmt;

use rusqlite::types::ToSqlOutput;
use rusqlite::{Connection, ToSql, params_from_iter};

use super::{Ledger, Stage};
use crate::db::quote::list;
use crate::db::{DbError, Sql};

const READ: &str = "read the notes of a rollback";
const WRITE: &str = "write the notes of a rollback";

/// The kinds of notes, with their stored positions. Users see the first two among the rows that were left alone. The others
/// have their table in lower case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Note {
    /// A row or an object that the rollback has left as it was.
    Stays = -1,
    /// A row that the application has inserted since the switch.
    Inserted = -5,
    /// A parent that the rollback has not restored.
    LostParent = -2,
    /// A key that may belong to another row now.
    DoubtfulKey = -3,
    /// For a rowid in the file's log, the one under which a rollback has returned that row.
    NewRowid = -4,
    /// The same the other way round.
    FormerRowid = -7,
    /// A JSON array with hashes of parents that were missing before the file, and are too many for its ledger. It has no table.
    MissingParents = -6,
    /// A table that was rebuilt, for when its place in the schema no longer shows that.
    Rebuilt = -8,
}

impl Note {
    /// Those that follow a row to another rowid.
    pub const MOVES: [Self; 2] = [Self::NewRowid, Self::FormerRowid];
    /// Those that an attempt to roll back makes, and the next one forgets.
    pub const OF_ATTEMPT: [Self; 3] = [Self::Stays, Self::LostParent, Self::DoubtfulKey];
    /// Those that follow a table when the rollback renames it.
    pub const RENAMED: [Self; 5] =
        [Self::Inserted, Self::DoubtfulKey, Self::NewRowid, Self::FormerRowid, Self::Rebuilt];

    /// The condition for the rows that statements or a rollback have left alone.
    pub fn left_alone_sql() -> String {
        format!("position >= {}", Self::Stays)
    }

    /// The condition for `notes`; with `has_table`, for those of the table `?1`.
    fn condition(notes: &[Self], has_table: bool) -> String {
        let table = match notes {
            _ if !has_table => "",
            [Self::Stays | Self::Inserted] => " AND table_name = ?1",
            _ => " AND table_name = lower(?1)",
        };
        format!("position IN ({}){table}", list(notes.iter().map(Self::to_string)))
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (*self as i64).fmt(f)
    }
}

impl ToSql for Note {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        Ok((*self as i64).into())
    }
}

impl Ledger {
    /// The table that has its notes, the condition for its own, and what precedes the values of a new one. A later file's
    /// rollback writes those of a packed file without unpacking it.
    fn locate_notes(&self) -> (String, String, String) {
        let n = self.n;
        match self.stage {
            Stage::Finished(_) => {
                ("_dotfill_packed_left".to_owned(), format!("n = {n}"), format!("{n}, "))
            }
            _ => (self.table("left"), "1".to_owned(), String::new()),
        }
    }

    /// Writes a note that users do not see.
    pub fn write_note(
        &self,
        conn: &Connection,
        note: Note,
        (table, key): (&str, &str),
        value: &str,
    ) -> Result<(), DbError> {
        let (notes, _, first) = self.locate_notes();
        let sql = format!("REPLACE INTO {notes} VALUES ({first}?1, 0, lower(?2), ?3, ?4, NULL)");
        conn.run(WRITE, &sql, (note, table, key, value)).map(drop)
    }

    pub fn read_note(
        &self,
        conn: &Connection,
        note: Note,
        (table, key): (&str, &str),
    ) -> Result<Option<String>, DbError> {
        let (left, condition) = (self.table("left"), Note::condition(&[note], true));
        let sql = format!("SELECT reason FROM {left} WHERE {condition} AND key = ?2");
        conn.first(READ, &sql, (table, key), |row| row.get(0))
    }

    /// The keys and the values of at most `limit` notes about `table`, or of all if that is negative.
    pub fn list_notes<T>(
        &self,
        conn: &Connection,
        (note, table): (Note, &str),
        limit: i64,
        read: impl FnMut(&rusqlite::Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>, DbError> {
        let (left, condition) = (self.table("left"), Note::condition(&[note], true));
        let columns = match note {
            Note::NewRowid | Note::FormerRowid => "CAST(key AS INTEGER), CAST(reason AS INTEGER)",
            _ => "key, reason",
        };
        let sql = format!("SELECT {columns} FROM {left} WHERE {condition} LIMIT ?2");
        conn.all(READ, &sql, (table, limit), read)
    }

    /// Whether it has a note of any kind but [`Note::Stays`].
    pub fn has_notes(&self, conn: &Connection) -> Result<bool, DbError> {
        let sql = format!("SELECT 1 FROM {} WHERE position < {}", self.table("left"), Note::Stays);
        conn.has(READ, &sql, [])
    }

    pub fn has_notes_about(
        &self,
        conn: &Connection,
        notes: &[Note],
        table: &str,
    ) -> Result<bool, DbError> {
        let (left, condition) = (self.table("left"), Note::condition(notes, true));
        conn.has(READ, &format!("SELECT 1 FROM {left} WHERE {condition}"), [table])
    }

    /// Deletes all `notes`, or those about one `table`.
    pub fn forget_notes(
        &self,
        conn: &Connection,
        notes: &[Note],
        table: Option<&str>,
    ) -> Result<(), DbError> {
        let (left, condition) = (self.table("left"), Note::condition(notes, table.is_some()));
        let sql = format!("DELETE FROM {left} WHERE {condition}");
        conn.run(WRITE, &sql, params_from_iter(table)).map(drop)
    }

    /// Deletes up to `rows` of the `notes`, and returns how many.
    pub fn forget_some_notes(
        &self,
        conn: &Connection,
        notes: &[Note],
        rows: u64,
    ) -> Result<u64, DbError> {
        let (left, condition) = (self.table("left"), Note::condition(notes, false));
        let sql = format!(
            "DELETE FROM {left} WHERE (position, table_name, key) IN \
             (SELECT position, table_name, key FROM {left} WHERE {condition} LIMIT ?1)"
        );
        conn.run(WRITE, &sql, [i64::try_from(rows).unwrap_or(i64::MAX)])
    }

    /// Has the `notes` about the table `from` be about `to`.
    pub fn move_notes(
        &self,
        conn: &Connection,
        notes: &[Note],
        (from, to): (&str, &str),
    ) -> Result<(), DbError> {
        let ((left, is_own, _), condition) = (self.locate_notes(), Note::condition(notes, true));
        let sql = format!(
            "UPDATE OR REPLACE {left} SET table_name = lower(?2) WHERE {is_own} AND {condition}"
        );
        conn.run(WRITE, &sql, (from, to)).map(drop)
    }
}

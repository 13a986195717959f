//! The *notes* that a file stores to prepare its rollback, and to report on it. Each is a fact about one row or table,
//! such as "this row now has another rowid".
//!
//! # Table (version 12 of the ledger)
//! `_dotfill_rollback_notes_<n>(kind, table_name, key, value, matches)`: `kind` names a [`Note`]. Only the two kinds
//! that users see (`Stays` and `Inserted`) set `matches`, which has the same meaning as in `_dotfill_left_<n>`, the
//! list of rows that a run has skipped.
//!
//! Most files never have a note, so the first note creates the table. A finished file whose undo log has moved into the
//! tables that all files share keeps its notes table, because the rollback of a later file writes to it too. A closed
//! file has no such table.

pub(crate) mod earlier;

use std::fmt;

use rusqlite::{Connection, params_from_iter};

use super::{Ledger, stored};
use crate::db::quote::list;
use crate::db::{self, DbError, Doing, Sql};

const READ: &str = "read the notes of a rollback";
const WRITE: &str = "write the notes of a rollback";

/// The kinds of notes. Users see the first two in the list of rows that were left alone. The other kinds store their
/// table's name in lower case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Note {
    /// A row or an object that the rollback has left as it was.
    Stays,
    /// A row that the application has inserted since the file's cut-over took effect.
    Inserted,
    /// A row that a foreign key refers to, and that the rollback has not restored.
    LostParent,
    /// A key that may now belong to another row than the one that the undo log recorded under it.
    DoubtfulKey,
    /// A row that the application has inserted, under a key that an entry of the undo log also has, or refers to.
    NewRow,
    /// Maps a rowid in the file's undo log to the rowid under which a rollback has restored that row.
    NewRowid,
    /// The inverse of [`Self::NewRowid`]: it maps the restored row's rowid to the one in the undo log.
    FormerRowid,
    /// A JSON array with the hashes of parent rows that were already missing before the file ran. It is used if there
    /// are too many of them to store in the ledger. This note names no table.
    MissingParents,
    /// A table that was replaced by a new one of the same name since the file ran. Usually the table's position in
    /// `sqlite_schema` shows that, but the rollback of a reversible file can change that position.
    Rebuilt,
}

impl Note {
    /// The kinds that record a row's move to another rowid.
    pub const MOVES: [Self; 2] = [Self::NewRowid, Self::FormerRowid];
    /// The kinds that one attempt to roll back writes, and the next attempt deletes.
    pub const OF_ATTEMPT: [Self; 3] = [Self::Stays, Self::LostParent, Self::DoubtfulKey];
    /// The kinds that move to a table's new name when the rollback renames it.
    pub const RENAMED: [Self; 5] =
        [Self::Inserted, Self::DoubtfulKey, Self::NewRowid, Self::FormerRowid, Self::Rebuilt];

    /// The SQL condition that selects the notes of the kinds in `notes`. With `has_table`, it selects only notes about
    /// the table whose name is bound to `?1`.
    fn condition(notes: &[Self], has_table: bool) -> String {
        let table = match notes {
            _ if !has_table => "",
            [Self::Stays | Self::Inserted] => " AND table_name = ?1",
            _ => " AND table_name = lower(?1)",
        };
        format!("kind IN ({}){table}", list(notes.iter().map(Self::to_string)))
    }
}

/// Writes the stored name of the kind, as a SQL literal.
impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stays => "'stays'",
            Self::Inserted => "'inserted'",
            Self::LostParent => "'lost-parent'",
            Self::DoubtfulKey => "'doubtful-key'",
            Self::NewRow => "'new-row'",
            Self::NewRowid => "'new-rowid'",
            Self::FormerRowid => "'former-rowid'",
            Self::MissingParents => "'missing-parents'",
            Self::Rebuilt => "'rebuilt'",
        })
    }
}

fn table_name(n: i64) -> String {
    format!("_dotfill_rollback_notes_{n}")
}

/// Creates the notes table of file `n` unless it exists, and returns its name.
fn create_table(conn: &Connection, n: i64) -> Result<String, DbError> {
    let notes = table_name(n);
    if !db::has_table(conn, &notes)? {
        conn.execute_batch(&format!(
            "CREATE TABLE {notes} (kind TEXT, table_name TEXT, key TEXT, value TEXT, \
             matches INTEGER, PRIMARY KEY (kind, table_name, key)) WITHOUT ROWID"
        ))
        .doing(WRITE)?;
        stored::raise_version(conn, n)?;
    }
    Ok(notes)
}

/// The methods that read notes. They also look where an [`earlier`] release has stored them.
impl Ledger {
    /// A subquery with the columns `table_name`, `key`, `value` and `matches`, for the file's notes of one kind.
    pub fn notes_sql(&self, conn: &Connection, note: Note) -> Result<String, DbError> {
        let earlier = earlier::select_sql(self, note);
        Ok(match self.find_notes_table(conn)? {
            Some(notes) => format!(
                "(SELECT table_name, key, value, matches FROM {notes} WHERE kind = {note} \
                 UNION ALL {earlier})"
            ),
            None => format!("({earlier})"),
        })
    }

    pub fn read_note(
        &self,
        conn: &Connection,
        note: Note,
        (table, key): (&str, &str),
    ) -> Result<Option<String>, DbError> {
        let notes = self.notes_sql(conn, note)?;
        let sql = format!("SELECT value FROM {notes} WHERE table_name = lower(?1) AND key = ?2");
        conn.first(READ, &sql, (table, key), |row| row.get(0))
    }

    /// The keys and the values of at most `limit` notes about `table`. A negative `limit` returns all of them.
    pub fn list_notes<T>(
        &self,
        conn: &Connection,
        (note, table): (Note, &str),
        limit: i64,
        read: impl FnMut(&rusqlite::Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>, DbError> {
        let notes = self.notes_sql(conn, note)?;
        let columns = match note {
            Note::NewRowid | Note::FormerRowid => "CAST(key AS INTEGER), CAST(value AS INTEGER)",
            _ => "key, value",
        };
        let sql = format!("SELECT {columns} FROM {notes} WHERE table_name = lower(?1) LIMIT ?2");
        conn.all(READ, &sql, (table, limit), read)
    }

    /// How many of the file's notes of one kind are about a row, and not about an object of the schema.
    pub fn count_noted_rows(&self, conn: &Connection, note: Note) -> Result<u64, DbError> {
        conn.value(READ, &format!("SELECT count(matches) FROM {}", self.notes_sql(conn, note)?), [])
    }

    pub fn find_notes_table(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        let notes = table_name(self.n);
        Ok(db::has_table(conn, &notes)?.then_some(notes))
    }
}

/// The methods that are called only while a job holds the file's lease. They ignore the formats of earlier releases,
/// because a job has already [moved](earlier::upgrade) those notes.
impl Ledger {
    /// Creates the file's notes table unless it exists, and returns its name.
    pub fn create_notes_table(&self, conn: &Connection) -> Result<String, DbError> {
        create_table(conn, self.n)
    }

    /// Writes a note that users do not see.
    pub fn write_note(
        &self,
        conn: &Connection,
        note: Note,
        (table, key): (&str, &str),
        value: &str,
    ) -> Result<(), DbError> {
        let notes = self.create_notes_table(conn)?;
        let sql = format!("REPLACE INTO {notes} VALUES ({note}, lower(?1), ?2, ?3, NULL)");
        conn.run(WRITE, &sql, (table, key, value)).map(drop)
    }

    /// Whether the file has a note of any kind but [`Note::Stays`].
    pub fn has_notes(&self, conn: &Connection) -> Result<bool, DbError> {
        let Some(notes) = self.find_notes_table(conn)? else { return Ok(false) };
        // Unlike `<>`, two ranges let `SQLite` skip the `Stays` notes without reading them.
        let sql = format!("SELECT 1 FROM {notes} WHERE kind < {0} OR kind > {0}", Note::Stays);
        conn.has(READ, &sql, [])
    }

    pub fn has_notes_about(
        &self,
        conn: &Connection,
        kinds: &[Note],
        table: &str,
    ) -> Result<bool, DbError> {
        let Some(notes) = self.find_notes_table(conn)? else { return Ok(false) };
        let condition = Note::condition(kinds, true);
        conn.has(READ, &format!("SELECT 1 FROM {notes} WHERE {condition}"), [table])
    }

    /// Deletes all notes of these `kinds`, or those about one `table`.
    pub fn forget_notes(
        &self,
        conn: &Connection,
        kinds: &[Note],
        table: Option<&str>,
    ) -> Result<(), DbError> {
        let Some(notes) = self.find_notes_table(conn)? else { return Ok(()) };
        let sql = format!("DELETE FROM {notes} WHERE {}", Note::condition(kinds, table.is_some()));
        conn.run(WRITE, &sql, params_from_iter(table)).map(drop)
    }

    /// Deletes up to `rows` notes of these `kinds`, and returns how many.
    pub fn forget_some_notes(
        &self,
        conn: &Connection,
        kinds: &[Note],
        rows: u64,
    ) -> Result<u64, DbError> {
        let Some(notes) = self.find_notes_table(conn)? else { return Ok(0) };
        let condition = Note::condition(kinds, false);
        let sql = format!(
            "DELETE FROM {notes} WHERE (kind, table_name, key) IN \
             (SELECT kind, table_name, key FROM {notes} WHERE {condition} LIMIT ?1)"
        );
        conn.run(WRITE, &sql, [i64::try_from(rows).unwrap_or(i64::MAX)])
    }

    /// Moves the notes of these `kinds` from the table named `from` to the one named `to`.
    pub fn move_notes(
        &self,
        conn: &Connection,
        kinds: &[Note],
        (from, to): (&str, &str),
    ) -> Result<(), DbError> {
        let Some(notes) = self.find_notes_table(conn)? else { return Ok(()) };
        let condition = Note::condition(kinds, true);
        let sql = format!("UPDATE OR REPLACE {notes} SET table_name = lower(?2) WHERE {condition}");
        conn.run(WRITE, &sql, (from, to)).map(drop)
    }

    /// Copies the notes of one kind from an `earlier` run of the file.
    pub fn inherit_notes(
        &self,
        conn: &Connection,
        note: Note,
        earlier: &Self,
    ) -> Result<(), DbError> {
        let Some(from) = earlier.find_notes_table(conn)? else { return Ok(()) };
        let notes = format!("SELECT * FROM {from} WHERE kind = {note}");
        if conn.has(READ, &notes, [])? {
            conn.run(
                WRITE,
                &format!("INSERT INTO {} {notes}", self.create_notes_table(conn)?),
                [],
            )?;
        }
        Ok(())
    }

    /// Drops the file's notes table if it is empty.
    pub(super) fn drop_empty_notes(&self, conn: &Connection) -> Result<(), DbError> {
        match self.find_notes_table(conn)? {
            Some(notes) if !conn.has(READ, &format!("SELECT 1 FROM {notes}"), [])? => {
                self.drop_notes(conn)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn drop_notes(&self, conn: &Connection) -> Result<(), DbError> {
        conn.execute_batch(&format!("DROP TABLE IF EXISTS {}", table_name(self.n))).doing(WRITE)
    }
}

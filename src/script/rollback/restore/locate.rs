//! Finds the row of an entry. Its hidden rowid is only a hint if the entry has its declared key.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::row::Row;
use super::{Restorer, WHAT};
use crate::analyse::Verb;
use crate::db::{Datum, DbError, KeyKind, Position, Sql};
use crate::runner::log::block::{Block, Entry, fingerprint, is_vacant, vacant_key};
use crate::statement::key::{Key, values};
use crate::statement::ledger::Ledger;

/// Where the row of an entry is, or would be.
pub(super) struct Found {
    pub key: Key,
    /// The encoded guards and columns of the row there.
    pub cells: Option<Vec<u8>>,
    pub how: How,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum How {
    /// By the entry's own key, or by the note of a rollback.
    Logged,
    /// By its declared key, under another rowid in a rebuilt table.
    Rebuilt,
    /// The same in any other table, so the application has inserted it again.
    Reinserted,
    /// Its rowid no longer holds, and the entry has no key that identifies a row.
    Unknown,
}

impl Found {
    /// Whether the row is as the file has left it.
    pub fn is_unchanged(&self, entry: &Entry) -> bool {
        self.cells.as_deref().map(fingerprint) == Some(entry.fingerprint)
    }
}

impl Row<'_> {
    /// The rowid of the row that has this declared key.
    fn search(&self, declared: Position) -> Result<Option<Key>, DbError> {
        let table = self.table;
        let (rowid, is_at) = (table.scan.columns(), table.key_match_sql());
        let sql = format!("SELECT {rowid} FROM main.{} WHERE {is_at}", table.sql());
        self.conn
            .first(WHAT, &sql, params_from_iter(declared.0), |row| row.get(0).map(Key::Integer))
    }

    /// Whether the fingerprints of its shape cover all cells.
    pub(super) fn covers_whole_row(&self) -> bool {
        self.shape.guards.len() + self.shape.columns.len() >= self.table.stored_columns().count()
    }

    /// The values of the declared key of the row of `entry`, if the entry has them.
    pub(super) fn logged_key(&self, block: &Block, entry: &Entry) -> Option<Position> {
        let names = self.table.key.iter().map(|key| &key.name);
        block.logged_key(entry, self.table).or_else(|| self.shape.old_values(self.old, names))
    }

    /// The same if they identify a row. Several rows can have the same key with a NULL.
    fn declared_key(&self, block: &Block, entry: &Entry) -> Option<Position> {
        self.logged_key(block, entry).filter(|key| !key.0.contains(&Datum::Null))
    }

    /// Whether the file has left a NULL in the key of the row of `entry`, which may be the `logged` one.
    fn has_null_key(&self, (block, entry): (&Block, &Entry), logged: &Found) -> bool {
        let is_key = |name: &String| self.table.key.iter().any(|key| key.name.as_str() == *name);
        let cells = logged.cells.iter().flat_map(|cells| values(cells));
        let mut named = self.shape.guards.iter().chain(&self.shape.columns).zip(cells);
        if logged.is_unchanged(entry) {
            return named.any(|(name, value)| value == ValueRef::Null && is_key(name));
        }
        block.logged_key(entry, self.table).is_some_and(|key| key.0.contains(&Datum::Null))
    }
}

impl Restorer {
    fn was_rebuilt(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        table: &str,
    ) -> Result<bool, DbError> {
        if !self.rebuilt.contains_key(table) {
            self.rebuilt.insert(table.to_owned(), ledger.was_rebuilt(conn, table)?);
        }
        Ok(self.rebuilt[table])
    }

    pub(super) fn locate(
        &mut self,
        ledger: &Ledger,
        row: &Row<'_>,
        (block, entry): (&Block, &Entry),
    ) -> Result<Found, DbError> {
        let (conn, table) = (row.conn, row.table);
        let at = |key: Key, how| Ok::<_, DbError>(Found { cells: row.read(&key)?, key, how });
        let logged = at(entry.key.clone(), How::Logged)?;
        if table.key_kind != KeyKind::Rowid || row.shape.verb == Verb::Delete {
            return Ok(logged);
        }
        // Only a fingerprint that covers the key proves that this is the row.
        let has_key = row.shape.has_key_of(table) && !table.is_keyless();
        let has_null_key = has_key && row.has_null_key((block, entry), &logged);
        if has_null_key
            && !(row.shape.verb == Verb::Insert && logged.is_unchanged(entry))
            && (self.was_rebuilt(conn, ledger, &table.name)?
                || ledger.was_renumbered(conn, table)?)
        {
            return Ok(Found { cells: None, how: How::Unknown, ..logged });
        }
        if has_key && logged.is_unchanged(entry) {
            return Ok(logged);
        }
        let has_notes = self.has_notes(conn, ledger)?;
        let moved = has_notes.then(|| ledger.find_moved(conn, &table.name, &entry.key));
        let hinted = moved.transpose()?.flatten().map_or(Ok(logged), |key| at(key, How::Logged))?;
        if !has_key || hinted.is_unchanged(entry) {
            return Ok(hinted);
        }

        let is_rebuilt = self.was_rebuilt(conn, ledger, &table.name)?;
        // A cut-over has judged such a row already, and has its key among the old values.
        let (declared, how) = match block.declared_key(entry, table) {
            None if is_vacant(table, &entry.key) => (row.declared_key(block, entry), How::Logged),
            None if is_rebuilt && row.covers_whole_row() => {
                (row.declared_key(block, entry), How::Rebuilt)
            }
            declared => (declared, if is_rebuilt { How::Rebuilt } else { How::Reinserted }),
        };
        let Some(declared) = declared else {
            let is_unknown = is_rebuilt && row.shape.verb == Verb::Insert && hinted.cells.is_none();
            return Ok(Found {
                how: if is_unknown { How::Unknown } else { How::Logged },
                ..hinted
            });
        };
        match row.search(declared)? {
            Some(key) if key != hinted.key => at(key, how),
            None if is_rebuilt => Ok(Found { key: vacant_key(0), cells: None, how }),
            // The row at the hint may be the same one with another key.
            _ => Ok(hinted),
        }
    }
}

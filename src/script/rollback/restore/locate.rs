//! Finds the row of an entry. Its hidden rowid is only a hint if the entry has its declared key.

use rusqlite::params_from_iter;

use super::row::Row;
use super::{Restorer, WHAT};
use crate::analyse::Verb;
use crate::db::{DbError, KeyKind, Position, Sql};
use crate::runner::log::block::{Block, Entry, fingerprint, is_vacant, vacant_key};
use crate::statement::key::Key;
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
    /// An inserted row is not at its rowid in a rebuilt table, and the entry has nothing else.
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

    /// The declared key of the row of `entry`, if the entry has that.
    pub(super) fn declared_key(&self, block: &Block, entry: &Entry) -> Option<Position> {
        let names = self.table.key.iter().map(|key| &key.name);
        block.declared_key(entry, self.table).or_else(|| self.shape.old_values(self.old, names))
    }
}

impl Restorer {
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
        if has_key && logged.is_unchanged(entry) {
            return Ok(logged);
        }
        let has_notes = self.has_notes(conn, ledger)?;
        let moved = has_notes.then(|| ledger.find_moved(conn, &table.name, &entry.key));
        let hinted = moved.transpose()?.flatten().map_or(Ok(logged), |key| at(key, How::Logged))?;
        if !has_key || hinted.is_unchanged(entry) {
            return Ok(hinted);
        }

        if !self.rebuilt.contains_key(&table.name) {
            self.rebuilt.insert(table.name.clone(), ledger.was_rebuilt(conn, &table.name)?);
        }
        let is_rebuilt = self.rebuilt[&table.name];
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

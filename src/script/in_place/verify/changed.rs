//! Counts the rows that no longer hold what the statements of a finished file have left in them.
//!
//! `REPLACE`, an upsert or a trigger can make one statement write the same key several times. Only its last entry for that
//! key says what it has left.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use rusqlite::Connection;

use super::{block_of, differing, folded};
use crate::analyse::Verb;
use crate::db::DbError;
use crate::runner::log::block::{Block, Entry, Tables};
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;

/// How many rows that differ are in memory at once. With more of them, a statement's records are read several times.
const ROWS_MAX: u64 = 1 << 20;

/// One record of the undo log, compared with the rows.
pub(super) struct Compared {
    pub record: i64,
    /// The position of its statement; `None` if the record is missing or damaged.
    pub position: Option<i64>,
    pub entries: u64,
    pub differing: u64,
    /// Whether its statement writes in several ways. Any other writes each key once.
    pub may_repeat_keys: bool,
}

impl Compared {
    pub fn read(
        conn: &Connection,
        ledger: &Ledger,
        record: i64,
        tables: &mut Tables,
    ) -> Result<Self, DbError> {
        let stored = ledger.record(conn, record)?;
        let (position, block) = (stored.as_ref().map(|one| one.position), block_of(stored));
        let position = position.filter(|_| block.is_some());
        let block = block.unwrap_or_default();
        Ok(Self {
            record,
            position,
            entries: block.entries.len() as u64,
            differing: differing(conn, &block, tables)?.len() as u64,
            may_repeat_keys: block.shapes.len() > 1,
        })
    }
}

/// The rows that differ from their last entry among the records of one statement that have been added.
pub(super) struct Changed {
    /// Hashes of a table and a key.
    rows: HashSet<u64>,
    hasher: RandomState,
    tables: Tables,
    /// Only the rows count whose hash leaves the remainder `share` when it is divided by `shares`.
    share: u64,
    shares: u64,
}

impl Changed {
    /// The counters for a statement with so many `differing` entries. Each needs all its records, and counts other rows.
    pub fn shares(differing: u64) -> impl Iterator<Item = Self> {
        let (shares, hasher) = (differing.div_ceil(ROWS_MAX), RandomState::new());
        (0..shares).map(move |share| Self {
            rows: HashSet::new(),
            hasher: hasher.clone(),
            tables: Tables::default(),
            share,
            shares,
        })
    }

    pub fn count(&self) -> u64 {
        self.rows.len() as u64
    }

    /// Adds the statement's next record.
    pub fn add(&mut self, conn: &Connection, ledger: &Ledger, record: i64) -> Result<(), DbError> {
        let block = block_of(ledger.record(conn, record)?).unwrap_or_default();
        let has_collation = self.collated_shapes(conn, &block)?;
        let hash = |entry: &Entry, key: &Key| {
            let key = if has_collation[entry.shape] { folded(key) } else { key.clone() };
            self.hasher.hash_one((block.shapes[entry.shape].table.as_str(), key))
        };
        let differing = differing(conn, &block, &mut self.tables)?;
        // Fingerprints are taken at the end of a transaction, so within a record the deletions come first.
        for deletions in [true, false] {
            let is_due =
                |entry: &&Entry| (block.shapes[entry.shape].verb == Verb::Delete) == deletions;
            for entry in block.entries.iter().filter(is_due) {
                for key in entry.keys() {
                    self.rows.remove(&hash(entry, key));
                }
            }
            let rows = differing.iter().map(|(entry, _)| *entry).filter(is_due);
            let rows = rows.map(|entry| hash(entry, &entry.key));
            self.rows.extend(rows.filter(|row| row % self.shares == self.share));
        }
        Ok(())
    }

    /// For each shape of `block`, whether different keys of its table may compare as equal.
    fn collated_shapes(&mut self, conn: &Connection, block: &Block) -> Result<Vec<bool>, DbError> {
        let mut found = Vec::new();
        for shape in &block.shapes {
            let table = self.tables.get(conn, &shape.table)?;
            let mut key = table.into_iter().flat_map(|table| &table.key);
            found.push(key.any(|column| column.collation != "BINARY"));
        }
        Ok(found)
    }
}

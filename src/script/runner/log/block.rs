//! The record of what one transaction did to rows: the undo log, and what verification compares with.
//!
//! An update without columns is a witness: it restores nothing, and only tells verification what the row holds.
//!
//! Each entry but a deletion has a fingerprint: the low five bytes (LE) of the 64-bit XXH3 hash of the encoded values
//! that its guards and then its columns hold after the transaction. It only tells a changed row from an unchanged one;
//! BLAKE3 for each row would cost a twelfth of a cheap update. The log's own integrity is protected by BLAKE3.
//!
//! [`mod@format`] specifies what is stored.

mod declared;
mod format;
mod rows;
mod uniform;

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use rusqlite::Connection;

pub(crate) use self::declared::DeclaredKey;
pub(crate) use self::format::{compress, decompress};
pub(crate) use self::rows::{dense, read_rows};
pub(crate) use self::uniform::{UniformReader, UniformWriter};
use super::emptied::Defaults;
use super::likeness::Likeness;
use crate::analyse::Verb;
use crate::db::{self, Datum, DbError, Doing, Position, Table};
use crate::migration::script::Rename;
use crate::statement::key::{Key, values};
pub(crate) use crate::statement::ledger::forms::Shape;

/// A block ends after so many entries, or so many bytes of old values.
const BLOCK_ENTRIES: usize = 4096;
const BLOCK_BYTES: usize = 1 << 20;

/// Tells whether a row still holds what was written.
pub(crate) type Fingerprint = [u8; 5];

#[inline]
pub(crate) fn fingerprint(encoded: &[u8]) -> Fingerprint {
    let [low @ .., _, _, _] = xxhash_rust::xxh3::xxh3_64(encoded).to_le_bytes();
    low
}

/// So many rowids, far below zero, stand for rows whose own hidden rowids other rows have taken.
const VACANT_ROWIDS: i64 = 1 << 48;

/// The key of an entry for such a row. Inserting the row gives it a new rowid.
pub(crate) fn vacant_key(rowid: i64) -> Key {
    Key::Integer(i64::MIN + VACANT_ROWIDS + rowid.rem_euclid(VACANT_ROWIDS))
}

/// The rowid for which a vacant `key` of a table without a key stands.
pub(crate) fn find_vacated_rowid(table: &Table, key: &Key) -> Option<i64> {
    let Key::Integer(vacant) = key else { return None };
    (table.is_keyless() && is_vacant(table, key)).then(|| vacated_rowid(*vacant))
}

pub(crate) fn vacated_rowid(vacant: i64) -> i64 {
    vacant.rem_euclid(VACANT_ROWIDS)
}

pub(crate) fn is_vacant(table: &Table, key: &Key) -> bool {
    table.key_kind == db::KeyKind::Rowid
        && matches!(key, Key::Integer(rowid) if vacant_key(*rowid) == *key)
}

impl Shape {
    /// Whether its entries only tell verification what a trigger or a cascade has left in a row. Nothing undoes them.
    pub fn is_witness(&self) -> bool {
        self.verb == Verb::Update && self.columns.is_empty()
    }

    /// Whether an entry of this shape, and then one of `next`, may be the halves of a `REPLACE`. Those are undone together,
    /// so that the application never misses the row. This guess only places the ends of blocks and batches.
    pub fn is_replaced_by(&self, next: &Self) -> bool {
        self.verb == Verb::Delete
            && next.verb != Verb::Delete
            && self.table.as_str() == next.table.as_str()
    }

    pub fn has_column(&self, name: &str) -> bool {
        self.columns.iter().any(|column| column.eq_ignore_ascii_case(name))
    }

    pub fn rename(&mut self, rename: &Rename) {
        for column in self.columns.iter_mut().chain(&mut self.guards) {
            rename.apply_to_column(&self.table, column);
        }
        rename.apply_to_table(&mut self.table);
    }

    /// Whether its fingerprints cover the present key of `table`.
    pub fn has_key_of(&self, table: &Table) -> bool {
        table.key.iter().all(|key| {
            self.guards.iter().any(|name| name == key.name.as_str()) || self.has_column(&key.name)
        })
    }

    /// The values of some columns among the encoded `old` values, if the shape has them all.
    pub fn old_values(
        &self,
        old: &[u8],
        names: impl Iterator<Item = impl AsRef<str>>,
    ) -> Option<Position> {
        let value = |name: &str| {
            values(old)
                .nth(self.columns.iter().position(|column| column.eq_ignore_ascii_case(name))?)
        };
        names.map(|name| value(name.as_ref()).map(Datum::from)).collect::<Option<_>>().map(Position)
    }
}

/// What was done to one row.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub shape: usize,
    pub key: Key,
    pub former_key: Option<Box<Key>>,
    /// Its old values in [`Block::old`].
    pub old: Range<usize>,
    pub fingerprint: Fingerprint,
    /// Where its description begins in [`Block::descriptions`].
    pub description: Option<u32>,
    /// Where its [`DeclaredKey`] begins in [`Block::declared_keys`].
    pub declared_key: Option<u32>,
    /// The keys of the rows that its row has replaced. Each has an earlier deletion in the log.
    pub replaced: Box<[Key]>,
}

impl Entry {
    /// Its key, and the former one if that has changed.
    #[inline]
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        std::iter::once(&self.key).chain(self.former_key.as_deref())
    }
}

/// A block, taken apart.
#[derive(Clone, Debug, Default)]
pub(crate) struct Block {
    pub shapes: Vec<Shape>,
    pub entries: Vec<Entry>,
    pub old: Vec<u8>,
    pub likenesses: Vec<Likeness>,
    pub descriptions: Vec<u8>,
    /// The numbers of the shapes whose entries have a [`DeclaredKey`], each with the columns of that.
    pub key_columns: Vec<(usize, Vec<String>)>,
    pub declared_keys: Vec<u8>,
}

impl Block {
    pub fn is_full(&self) -> bool {
        self.entries.len() >= BLOCK_ENTRIES || self.old.len() >= BLOCK_BYTES
    }

    #[inline]
    pub fn push(
        &mut self,
        shape: usize,
        (key, former_key): (Key, Option<Key>),
        old: &[u8],
        fingerprint: Fingerprint,
    ) {
        let start = self.old.len();
        self.old.extend_from_slice(old);
        self.entries.push(Entry {
            shape,
            key,
            former_key: former_key.map(Box::new),
            old: start..self.old.len(),
            fingerprint,
            description: None,
            declared_key: None,
            replaced: Box::default(),
        });
    }

    /// The number of `shape`, which is added if it is new.
    pub fn number_of(&mut self, shape: Shape) -> usize {
        self.shapes.iter().position(|one| *one == shape).unwrap_or_else(|| {
            self.shapes.push(shape);
            self.shapes.len() - 1
        })
    }

    /// The shapes that have entries.
    pub fn used_shapes(&self) -> impl Iterator<Item = &Shape> {
        let is_used = |number: usize| self.entries.iter().any(|entry| entry.shape == number);
        self.shapes
            .iter()
            .enumerate()
            .filter(move |(number, _)| is_used(*number))
            .map(|(_, shape)| shape)
    }

    /// Reads the fingerprint that the row of each entry has now; `None` for a row that does not exist.
    pub fn read_back(
        &self,
        conn: &Connection,
        tables: &mut Tables,
    ) -> Result<Vec<Option<Fingerprint>>, DbError> {
        let mut found = vec![None; self.entries.len()];
        for (number, shape) in self.shapes.iter().enumerate() {
            let entries: Vec<usize> =
                (0..found.len()).filter(|at| self.entries[*at].shape == number).collect();
            if entries.is_empty() {
                continue;
            }
            let Some(table) = tables.fitting(conn, shape)? else { continue };
            let keys: Vec<&Key> = entries.iter().map(|at| &self.entries[*at].key).collect();
            let see =
                &mut |at: usize, values: &[u8]| found[entries[at]] = Some(fingerprint(values));
            read_rows(conn, &table, shape, &keys, see).doing("read rows back")?;
        }
        Ok(found)
    }
}

/// The tables that blocks name, as they are now. Each is read once.
#[derive(Debug, Default)]
pub(crate) struct Tables {
    tables: HashMap<String, Option<Arc<Table>>>,
    defaults: Vec<(String, Vec<String>, Defaults)>,
}

impl Tables {
    /// The table of that name, if there is an ordinary one.
    pub fn get(&mut self, conn: &Connection, name: &str) -> Result<Option<&Table>, DbError> {
        if !self.tables.contains_key(name) {
            let table = match Table::read_to_index(conn, name) {
                Err(DbError::Unusable { .. }) => None,
                table => Some(Arc::new(table?)),
            };
            self.tables.insert(name.to_owned(), table);
        }
        Ok(self.tables.get(name).and_then(Option::as_deref))
    }

    /// The declared defaults of some columns.
    pub fn defaults(&mut self, table: &Table, columns: &[String]) -> &Defaults {
        let known = self.defaults.iter().position(|one| one.0 == table.name && one.1 == columns);
        let at = known.unwrap_or_else(|| {
            self.defaults.push((
                table.name.to_string(),
                columns.to_vec(),
                Defaults::of(table, columns),
            ));
            self.defaults.len() - 1
        });
        &self.defaults[at].2
    }

    /// The table of a shape, if it still has the shape's columns.
    pub fn fitting(
        &mut self,
        conn: &Connection,
        shape: &Shape,
    ) -> Result<Option<Arc<Table>>, DbError> {
        let has = |table: &Table, name: &String| {
            table.column(name).is_some() || table.scan.terms[0].sql == *name
        };
        self.get(conn, &shape.table)?;
        Ok(self
            .tables
            .get(shape.table.as_str())
            .cloned()
            .flatten()
            .filter(|table| shape.columns.iter().chain(&shape.guards).all(|name| has(table, name))))
    }
}

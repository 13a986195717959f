//! The record of what one transaction did to rows: the undo log, and what verification compares with.
//!
//! # Format (version 1)
//! A block is the byte 1, the length of a zstd frame (u32 LE), that frame, and the fingerprints. The frame holds four
//! values in the encoding of [`crate::db::encode`]:
//! 1. text: the [`Shape`]s, as a JSON list;
//! 2. blob: for each entry a u16 LE, twice the number of its shape, plus 1 if the row's key has changed;
//! 3. blob: for each entry its key, then its former key if it has one (see [`Key::write`]);
//! 4. blob: for each entry the old values of its shape's columns; NULL if the file keeps no undo log.
//!
//! A block with updates may have two more values. A reader that stops after four only lacks that protection of new rows.
//!
//! 5. text: its [`Likeness`]es, as a JSON list;
//! 6. blob: for each entry whose shape has one, its [description](super::likeness).
//!
//! An update without columns is a witness: it restores nothing, and only tells verification what the row holds.
//!
//! Each entry but a deletion has a fingerprint: the low five bytes (LE) of the 64-bit XXH3 hash of the encoded values
//! that its guards and then its columns hold after the transaction. It only tells a changed row from an unchanged one;
//! BLAKE3 for each row would cost a twelfth of a cheap update. The log's own integrity is protected by BLAKE3.
//!
//! # Version 2
//! A block in which an insert has replaced rows begins with the byte 2, and has one more blob after the fourth value. For
//! each replaced row, that has the number of the insert's entry and then the row's key, both written as keys. A block of
//! version 1 is read as one in which that blob is empty.

mod rows;

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use rusqlite::Connection;
use rusqlite::types::ValueRef;

pub(crate) use self::rows::{dense, read_rows};
use super::emptied::Defaults;
use super::likeness::Likeness;
use crate::analyse::Verb;
use crate::db::{self, Datum, DbError, Doing, Position, Table};
use crate::statement::key::{Key, take, values};
pub(crate) use crate::statement::ledger::forms::Shape;

const VERSION: u8 = 1;
const VERSION_WITH_REPLACED: u8 = 2;

/// A block ends after so many entries, or so many bytes of old values.
const BLOCK_ENTRIES: usize = 4096;
const BLOCK_BYTES: usize = 1 << 20;

/// Tells whether a row still holds what was written.
pub(crate) type Fingerprint = [u8; 5];

thread_local! {
    static COMPRESSOR: RefCell<zstd::zstd_safe::CCtx<'static>> = RefCell::default();
}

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
    (table.is_keyless() && is_vacant(table, key)).then(|| vacant.rem_euclid(VACANT_ROWIDS))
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
        self.verb == Verb::Delete && next.verb != Verb::Delete && self.table == next.table
    }

    pub fn has_column(&self, name: &str) -> bool {
        self.columns.iter().any(|column| column.eq_ignore_ascii_case(name))
    }

    /// Whether its fingerprints cover the present key of `table`.
    pub fn has_key_of(&self, table: &Table) -> bool {
        table.key.iter().all(|key| self.guards.contains(&key.name) || self.has_column(&key.name))
    }

    /// The values of some columns among the encoded `old` values, if the shape has them all.
    pub fn old_values<'n>(
        &self,
        old: &[u8],
        names: impl Iterator<Item = &'n String>,
    ) -> Option<Position> {
        let value = |name: &String| {
            values(old)
                .nth(self.columns.iter().position(|column| column.eq_ignore_ascii_case(name))?)
        };
        names.map(|name| value(name).map(Datum::from)).collect::<Option<_>>().map(Position)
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

    /// The bytes to store; without the old values unless `keeps_undo`.
    pub fn encode(&self, keeps_undo: bool) -> Result<Vec<u8>, DbError> {
        let [mut kinds, mut keys, mut fingerprints] = [2, 9, size_of::<Fingerprint>()]
            .map(|bytes| Vec::with_capacity(bytes * self.entries.len()));
        let mut previous = 0;
        for entry in &self.entries {
            let kind = 2 * entry.shape + usize::from(entry.former_key.is_some());
            kinds.extend_from_slice(&kind.to_le_bytes()[..2]);
            for key in entry.keys() {
                key.write(&mut previous, &mut keys);
            }
            if self.shapes[entry.shape].verb != Verb::Delete {
                fingerprints.extend_from_slice(&entry.fingerprint);
            }
        }
        let shapes = serde_json::to_vec(&self.shapes).unwrap_or_default();
        let old = if keeps_undo { ValueRef::Blob(&self.old) } else { ValueRef::Null };
        let mut plain = Vec::with_capacity(self.old.len() + keys.len() + kinds.len() + 256);
        for part in [ValueRef::Text(&shapes), ValueRef::Blob(&kinds), ValueRef::Blob(&keys), old] {
            db::encode(part, &mut plain);
        }
        let replaced = self.encode_replaced();
        if !replaced.is_empty() {
            db::encode(ValueRef::Blob(&replaced), &mut plain);
        }
        if !self.likenesses.is_empty() {
            let likenesses = serde_json::to_vec(&self.likenesses).unwrap_or_default();
            db::encode(ValueRef::Text(&likenesses), &mut plain);
            db::encode(ValueRef::Blob(&self.encode_descriptions()), &mut plain);
        }
        let frame = compress(&plain)?;
        let length = u32::try_from(frame.len()).unwrap_or(u32::MAX).to_le_bytes();
        let version = if replaced.is_empty() { VERSION } else { VERSION_WITH_REPLACED };
        Ok([&[version][..], &length, &frame, &fingerprints].concat())
    }

    fn encode_replaced(&self) -> Vec<u8> {
        let (mut bytes, mut last_number, mut last_key) = (Vec::new(), 0, 0);
        for (entry, number) in self.entries.iter().zip(0..) {
            for key in &entry.replaced {
                Key::Integer(number).write(&mut last_number, &mut bytes);
                key.write(&mut last_key, &mut bytes);
            }
        }
        bytes
    }

    fn decode_replaced(&mut self, mut bytes: &[u8]) -> Option<()> {
        let (mut last_number, mut last_key) = (0, 0);
        while !bytes.is_empty() {
            let Key::Integer(number) = Key::read(&mut last_number, &mut bytes)? else {
                return None;
            };
            let key = Key::read(&mut last_key, &mut bytes)?;
            let entry = self.entries.get_mut(usize::try_from(number).ok()?)?;
            entry.replaced = std::mem::take(&mut entry.replaced).into_iter().chain([key]).collect();
        }
        Some(())
    }

    /// Reads what [`Self::encode`] wrote; `None` if it is something else.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (version, rest) = bytes.split_first()?;
        let (length, rest) = rest.split_first_chunk::<4>()?;
        let (frame, mut fingerprints) =
            rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        let plain = decompress(frame)?;
        let mut parts = plain.as_slice();
        let mut part = || take(&mut parts)?.as_bytes_or_null().ok();
        let shapes: Vec<Shape> = serde_json::from_slice(part()??).ok()?;
        let (kinds, mut keys, old) = (part()??, part()??, part()?);
        let replaced = match *version {
            VERSION => &[],
            VERSION_WITH_REPLACED => part()??,
            _ => return None,
        };
        let described = part().flatten().zip(part().flatten());
        let (mut entries, mut previous) = (Vec::with_capacity(kinds.len() / 2), 0);
        let (old, has_old) = (old.unwrap_or_default(), old.is_some());
        let mut unread = old;
        for kind in
            kinds.as_chunks::<2>().0.iter().map(|kind| usize::from(u16::from_le_bytes(*kind)))
        {
            let shape = shapes.get(kind / 2)?;
            let key = Key::read(&mut previous, &mut keys)?;
            let former_key = if kind % 2 == 1 {
                Some(Key::read(&mut previous, &mut keys)?.into())
            } else {
                None
            };
            let start = old.len() - unread.len();
            for _ in shape.columns.iter().filter(|_| has_old) {
                take(&mut unread)?;
            }
            let mut fingerprint = Fingerprint::default();
            if shape.verb != Verb::Delete {
                let (first, rest) = fingerprints.split_first_chunk()?;
                (fingerprint, fingerprints) = (*first, rest);
            }
            entries.push(Entry {
                shape: kind / 2,
                key,
                former_key,
                old: start..old.len() - unread.len(),
                fingerprint,
                description: None,
                replaced: Box::default(),
            });
        }
        let mut block = Self { shapes, entries, old: old.to_vec(), ..Self::default() };
        block.decode_replaced(replaced)?;
        if let Some((likenesses, descriptions)) = described {
            block.likenesses = serde_json::from_slice(likenesses).ok()?;
            block.decode_descriptions(descriptions)?;
        }
        Some(block)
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

pub(crate) fn compress(plain: &[u8]) -> Result<Vec<u8>, DbError> {
    let mut frame = Vec::with_capacity(zstd::zstd_safe::compress_bound(plain.len()));
    COMPRESSOR.with_borrow_mut(|context| context.compress(&mut frame, plain, 1)).map_err(
        |code| {
            let source = io::Error::other(zstd::zstd_safe::get_error_name(code));
            DbError::Io { path: "the undo log".into(), doing: "compress a block", source }
        },
    )?;
    Ok(frame)
}

pub(crate) fn decompress(frame: &[u8]) -> Option<Vec<u8>> {
    let length = zstd::zstd_safe::get_frame_content_size(frame).ok()??;
    zstd::bulk::decompress(frame, u32::try_from(length).ok()? as usize).ok()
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
                table.name.clone(),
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
            .get(&shape.table)
            .cloned()
            .flatten()
            .filter(|table| shape.columns.iter().chain(&shape.guards).all(|name| has(table, name))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_read_back_and_no_part_of_it_panics() {
        let shape =
            |verb| Shape { table: "t".into(), verb, columns: vec!["a".into()], guards: Vec::new() };
        let mut block =
            Block { shapes: vec![shape(Verb::Update), shape(Verb::Delete)], ..Block::default() };
        let old = db::encoded(&[db::Datum::Text(b"old".to_vec())]);
        block.push(0, (Key::Integer(i64::MIN), Some(Key::Integer(7))), &old, [1; 5]);
        block.push(1, (Key::Encoded(old.as_slice().into()), None), &old, [0; 5]);
        let bytes = block.encode(true).expect("bytes");
        assert_eq!(format!("{:?}", Block::decode(&bytes).expect("a block")), format!("{block:?}"));
        assert!((0..bytes.len()).all(|length| Block::decode(&bytes[..length]).is_none()));
        assert!(
            Block::decode(&block.encode(false).expect("bytes")).expect("a block").old.is_empty()
        );
    }
}

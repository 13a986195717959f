//! The files of a chain: what all of them have, and the three kinds of bodies.
//!
//! # Definitions
//! A file:
//!
//! | offset | bytes | |
//! |---|---|---|
//! | 0 | 8 | magic, `89 44 46 44 0d 0a 1a 0a` |
//! | 8 | 2 | u16 LE, version of the format: 1 |
//! | 10 | 1 | kind: 1 header, 2 segment, 3 manifest |
//! | 11 | 1 | 0 |
//! | 12 | 4 | u32 LE, bytes of the whole file, at most 32 MiB |
//! | 16 | 4 | u32 LE, ordinal |
//! | 20 | 32 | digest of the file before it; zeros in the header |
//! | 52 | 32 | digest of the migration |
//! | 84 | | body, by kind |
//! | end - 32 | 32 | BLAKE3 of all bytes before: the digest of the file |
//!
//! A file is called `<ordinal, 10 digits>-<header, rows or manifest>.dotfill`.
//!
//! The bodies of a header and of a manifest are JSON objects: [`ChainHeader`] and `Manifest`. The shapes
//! of a header are the tables whose rows the chain holds, one for each change of the migration. Of sets,
//! `column` is the old form that dots are derived from (a column, or a child table), `type_name` is its
//! format (`json`, `csv`, `lines` or `rows`), a row is an object, and its value is a set ([`crate::exchange::segment::set`]).
//!
//! The body of a segment: `bytes` migration id; u16 LE index of the change; u64 LE rows of all
//! blocks; `bytes` checkpoint, by which the writer resumes; one byte 1 where a key range follows,
//! else 0; the key of the first row of the first block and that of the last row of the last block,
//! as `bytes` of [`crate::db::encode`] each; u32 LE count of blocks; BLAKE3 of all bytes of the file from
//! offset 16 up to here, by which damage before the blocks is told from damage in them; the blocks
//! ([`crate::exchange::segment::block`]).
//!
//! # Invariants
//! The header has ordinal 0, and each further file the next one; all have the same digest of the
//! migration. A digest covers the one before it, so the last digest stands for the whole chain.
//! Names sort in the order of ordinals: the files of a folder, one after the other, are the stream.
//! Nothing of a file is believed before its digest was compared, but its length, whose limit
//! bounds what a reader holds. The key range is for people, and left out if its keys are long. Counts of a
//! manifest are of the whole chain up to there; segments may follow, and another manifest after them.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::cursor::{Cursor, encode_length, put_bytes};
use super::earlier;
use super::{
    DeltaError, EncodedBlock, FILE_BYTES_MAX, Fault, ROWS_BYTES_MAX, Rows, SEGMENT_BLOCKS_MAX,
    SEGMENT_EXPANDED_MAX, SEGMENT_ROWS_MAX, block,
};
use crate::db::hex;
use crate::db::quote::{ident, list};
use crate::migration::{Migration, MigrationId};

/// The first bytes of every file: not text, and broken by whatever takes it for text.
const MAGIC: [u8; 8] = *b"\x89DFD\r\n\x1a\n";
/// The version that this release writes, and the only one that it reads.
const VERSION: u16 = 1;

/// Where the fields of a file stand.
const KIND_AT: usize = 10;
const LENGTH_AT: usize = 12;
const ORDINAL_AT: usize = 16;
const PREVIOUS_AT: usize = 20;
const MIGRATION_AT: usize = 52;
const BODY_AT: usize = 84;
/// Bytes that say how long the file is.
pub(super) const LENGTH_PREFIX: usize = ORDINAL_AT;

/// Bytes of both keys of a range, at most.
const RANGE_BYTES_MAX: usize = 4096;

words! {
    /// What a file holds; its code is one more than its place here.
    pub(super) enum FileKind {
        /// What the chain is of.
        Header = "header",
        /// Rows of one change.
        Segment = "rows",
        /// What the chain holds so far.
        Manifest = "manifest",
    }
}

/// The name of a file in a chain.
pub(super) fn file_name(ordinal: u32, kind: FileKind) -> String {
    format!("{ordinal:010}-{kind}.dotfill")
}

/// The ordinal in such a name; `None` for other files.
pub(super) fn ordinal_of(name: &str) -> Option<u32> {
    let ordinal = name.split_once('-')?.0.parse().ok()?;
    FileKind::ALL.iter().any(|kind| file_name(ordinal, *kind) == name).then_some(ordinal)
}

/// What a chain is of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainHeader {
    /// The migration.
    #[serde(deserialize_with = "migration_id")]
    pub migration: MigrationId,
    /// Its digest.
    #[serde(skip)]
    pub migration_digest: [u8; 32],
    /// Its file, whole, so that applying needs no other.
    pub migration_text: String,
    /// The dotfill that began the chain.
    pub tool_version: String,
    /// The `SQLite` that derived the values.
    pub sqlite_version: String,
    /// Whether all rows are in it.
    pub scope: Scope,
    /// The table and column of each change of the migration, in the same order.
    pub shapes: Vec<Shape>,
}

fn migration_id<'de, D: serde::Deserializer<'de>>(from: D) -> Result<MigrationId, D::Error> {
    MigrationId::new(&String::deserialize(from)?).map_err(serde::de::Error::custom)
}

words! {
    /// Which rows a chain holds.
    pub enum Scope {
        /// All whose cell is ours.
        All = "all",
        /// Only those that were asked for.
        Some = "some",
    }
}

/// Where the values of one change belong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shape {
    /// The table.
    pub table: String,
    /// The column that is filled; of sets the name of their old form.
    pub column: String,
    /// Its declared type; of sets their format.
    pub type_name: String,
    /// A STRICT table.
    pub strict: bool,
    /// Each value is a set.
    pub sets: bool,
    /// The columns that identify a row.
    pub key: Vec<KeyShape>,
}

/// A column of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyShape {
    /// Its name.
    pub name: String,
    /// Its declared type.
    pub type_name: String,
    /// Its collation, upper case.
    pub collation: String,
}

impl ChainHeader {
    /// The header for `migration`, as this release writes it.
    pub fn new(
        migration: &Migration,
        sqlite_version: &str,
        scope: Scope,
        shapes: Vec<Shape>,
    ) -> Self {
        Self {
            migration: migration.id.clone(),
            migration_digest: migration.digest,
            migration_text: migration.text.clone(),
            tool_version: env!("CARGO_PKG_VERSION").to_owned(),
            sqlite_version: sqlite_version.to_owned(),
            scope,
            shapes,
        }
    }

    /// The shape of a change.
    pub fn shape(&self, change: usize) -> Result<&Shape, DeltaError> {
        let problem = || format!("there is no change {change} among {}", self.shapes.len());
        self.shapes.get(change).ok_or_else(|| DeltaError::Shape(problem()))
    }

    /// Refuses a header that does not continue this one. Versions of tools and the wording of the migration
    /// file may differ.
    pub(super) fn check_same(&self, other: &Self, file: String) -> Result<(), DeltaError> {
        let said = |header: &Self| {
            let (id, digest) = (&header.migration, hex(&header.migration_digest));
            let shapes = list(header.shapes.iter().map(ToString::to_string));
            format!("{id} with the digest {digest}, {} rows of {shapes}", header.scope)
        };
        let (want, got) = (said(self), said(other));
        if want == got {
            return Ok(());
        }
        let (offset, fault, problem) =
            (BODY_AT as u64, Fault::FOREIGN, format!("{got}, not {want}"));
        Err(DeltaError::File { file, offset, fault, problem })
    }
}

/// `"table"."column" TEXT by ("id" INTEGER BINARY)`; sets as `SETS json`.
impl std::fmt::Display for Shape {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let key =
            |key: &KeyShape| format!("{} {} {}", ident(&key.name), key.type_name, key.collation);
        let sets = if self.sets { "SETS " } else { "" };
        let strict = if self.strict { " STRICT" } else { "" };
        let (table, column, keys) =
            (ident(&self.table), ident(&self.column), list(self.key.iter().map(key)));
        write!(f, "{table}.{column} {sets}{}{strict} by ({keys})", self.type_name)
    }
}

/// What a chain holds up to some file. As JSON it is the body of a manifest, which counts the files before it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainStats {
    /// Segments.
    pub segments: u32,
    /// Bytes of all files.
    pub bytes: u64,
    /// Rows per change.
    pub rows: Vec<u64>,
    /// What else the writer had to say in the last manifest, by name.
    pub facts: Vec<(String, String)>,
    /// Files of all kinds.
    #[serde(skip)]
    pub files: u32,
    /// The digest of the last file, which stands for the chain.
    #[serde(skip)]
    pub digest: [u8; 32],
    /// The last file is a manifest: the chain may end here.
    #[serde(skip)]
    pub is_whole: bool,
}

impl ChainStats {
    /// Begins the next file of the chain.
    pub(super) fn begin(&self, kind: FileKind, migration: &[u8; 32]) -> Vec<u8> {
        let version = VERSION.to_le_bytes();
        let (kind, ordinal) = ([kind as u8 + 1, 0, 0, 0, 0, 0], self.files.to_le_bytes());
        [&MAGIC[..], &version, &kind, &ordinal, &self.digest, migration].concat()
    }

    /// Refuses a sound file of another migration, or one that is not the next of the chain; one that
    /// `stands_alone` may be any of it.
    pub(super) fn check_next(
        &self,
        file: &File,
        migration: &[u8; 32],
        stands_alone: bool,
    ) -> Result<(), DeltaError> {
        let (ordinal, previous) = ([file.ordinal, self.files], [file.previous, self.digest]);
        let facts = [
            (
                MIGRATION_AT,
                Fault::FOREIGN,
                "migration",
                [&file.migration, migration].map(|m| hex(m)),
            ),
            (ORDINAL_AT, Fault::ORDER, "number", ordinal.map(|ordinal| ordinal.to_string())),
            (PREVIOUS_AT, Fault::ORDER, "file before it", previous.map(|digest| hex(&digest))),
        ];
        let checked = if stands_alone { 1 } else { facts.len() };
        match facts.into_iter().take(checked).find(|(.., [got, want])| got != want) {
            None => Ok(()),
            Some((at, fault, what, [got, want])) => {
                Err(file.part(at).fault(fault, format!("its {what} is {got}, not {want}")))
            }
        }
    }

    /// Counts a file.
    pub(super) fn add(&mut self, kind: FileKind, bytes: usize, digest: [u8; 32]) {
        self.files = self.files.saturating_add(1);
        self.bytes += bytes as u64;
        (self.digest, self.is_whole) = (digest, kind == FileKind::Manifest);
    }

    /// Counts what a segment holds.
    pub(super) fn add_rows(&mut self, change: usize, rows: u64) {
        self.segments += 1;
        self.rows[change] += rows;
    }
}

/// Ends a file, or a block: writes its length at `length_at`, and its digest behind it.
pub(super) fn seal(
    what: &str,
    bytes: &mut Vec<u8>,
    length_at: usize,
) -> Result<[u8; 32], DeltaError> {
    let total = bytes.len() + blake3::OUT_LEN;
    DeltaError::limit(what, total, FILE_BYTES_MAX)?;
    bytes[length_at..length_at + 4].copy_from_slice(&encode_length(total));
    let digest = *blake3::hash(bytes).as_bytes();
    bytes.extend_from_slice(&digest);
    Ok(digest)
}

/// Ends the file of a chain.
pub(super) fn seal_file(bytes: &mut Vec<u8>) -> Result<[u8; 32], DeltaError> {
    seal("bytes of a file of a chain", bytes, LENGTH_AT)
}

/// How many bytes the file has that begins with these [`LENGTH_PREFIX`] bytes.
pub(super) fn claimed_length(file: &str, bytes: &[u8]) -> Result<usize, DeltaError> {
    let mut cursor = Cursor { file, content: bytes, at: 0, budget: 0 };
    let start = cursor.clone();
    if cursor.array()? != MAGIC {
        return Err(start.bad("it does not start with a delta header"));
    }
    let start = cursor.clone();
    let version = u16::from_le_bytes(cursor.array()?);
    if version != VERSION {
        return Err(start.fault(Fault::NEWER, format!("version {version} of the format")));
    }
    cursor.take(2)?;
    let start = cursor.clone();
    let length = cursor.length()?;
    if !(BODY_AT + blake3::OUT_LEN..=FILE_BYTES_MAX).contains(&length) {
        return Err(start.bad("its declared length is impossible"));
    }
    Ok(length)
}

/// A file whose digest was compared.
#[derive(Debug)]
pub(super) struct File {
    /// Its path, or the part of the stream, for messages.
    pub name: String,
    pub bytes: Vec<u8>,
    pub digest: [u8; 32],
    pub kind: FileKind,
    pub ordinal: u32,
    pub previous: [u8; 32],
    pub migration: [u8; 32],
}

impl File {
    /// Compares the digest of a file; if it does not fit, the first block that does not have its own digest is
    /// named, else the part before the blocks.
    pub fn open(name: String, bytes: Vec<u8>) -> Result<Self, DeltaError> {
        let claimed = claimed_length(&name, &bytes)?;
        let whole = Cursor { file: &name, content: &bytes, at: 0, budget: 0 };
        if claimed != bytes.len() {
            let problem = ["it is truncated", "it has trailing data"];
            let end = Cursor { at: claimed.min(bytes.len()), ..whole };
            return Err(end.bad(problem[usize::from(claimed < bytes.len())]));
        }
        let (content, trailer) = bytes.split_at(bytes.len() - blake3::OUT_LEN);
        let digest = *blake3::hash(content).as_bytes();
        let mut prefix = Cursor { content, at: KIND_AT, ..whole };
        if digest != trailer {
            return Err(Segment::read(&prefix).err().unwrap_or_else(|| unsound(&prefix)));
        }
        let newer = prefix.fault(Fault::NEWER, "another kind of file");
        let code = prefix.array()?;
        let kind = FileKind::ALL.into_iter().find(|kind| [*kind as u8 + 1, 0] == code);
        let kind = kind.ok_or(newer)?;
        prefix.at = ORDINAL_AT;
        let ordinal = u32::from_le_bytes(prefix.array()?);
        let (previous, migration) = (prefix.array()?, prefix.array()?);
        Ok(Self { name, bytes, digest, kind, ordinal, previous, migration })
    }

    /// What is in it from `at` on.
    pub fn part(&self, at: usize) -> Cursor<'_> {
        let content = &self.bytes[..self.bytes.len() - blake3::OUT_LEN];
        Cursor { file: &self.name, content, at, budget: 0 }
    }

    /// Its body.
    pub fn body(&self) -> Cursor<'_> {
        self.part(BODY_AT)
    }

    /// The body of a header or manifest.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, DeltaError> {
        let body = self.body();
        serde_json::from_slice(&body.content[BODY_AT..]).map_err(|error| {
            body.fault(Fault::NEWER, format!("a body that does not fit ({error})"))
        })
    }
}

/// The file is damaged, and not in one of its blocks.
fn unsound(file: &Cursor<'_>) -> DeltaError {
    Cursor { at: KIND_AT, ..*file }.bad("its header does not match its digest")
}

/// How the rows of a segment come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coming {
    /// Each once, unless it comes again later.
    Once,
    /// They may have come before.
    Again,
}

/// A segment, its digests compared. Blocks are decoded on demand, on any thread.
#[derive(Debug, Default)]
pub struct Segment {
    /// The file's name, or the part of the stream.
    pub name: String,
    /// The whole file.
    pub bytes: Vec<u8>,
    /// Its digest, which stands for the chain up to here.
    pub digest: [u8; 32],
    /// Its place in the chain, from 1.
    pub ordinal: u32,
    /// The index of its change in the migration.
    pub change: usize,
    /// Rows of all blocks.
    pub rows: u64,
    /// How far its writer was, in the writer's own words.
    pub checkpoint: String,
    /// The keys of its first and last row, each as [`crate::db::encode`] writes its values, if they are short.
    pub range: Option<[Vec<u8>; 2]>,
    /// Where each block begins and ends, and what it has expanded to.
    blocks: Vec<(usize, usize, AtomicUsize)>,
    pub(super) origin: Origin,
}

/// What the blocks of a chain need to be decoded, besides its header.
#[derive(Clone, Debug, Default)]
pub(super) struct Origin {
    /// Whether an earlier release wrote them in its own layout.
    pub is_earlier: bool,
    /// The database that they are applied to.
    pub receiver: Option<PathBuf>,
}

impl Segment {
    /// Reads a segment of a chain with this many changes.
    pub(super) fn open(file: File, changes: usize) -> Result<Self, DeltaError> {
        let segment = Self::read(&file.part(0))?;
        if segment.change >= changes {
            return Err(file.part(BODY_AT).bad("the migration has no such change"));
        }
        let File { name, bytes, digest, ordinal, .. } = file;
        Ok(Self { name, bytes, digest, ordinal, ..segment })
    }

    /// Reads what a file says before its blocks, and where these are; refuses the first part that does not have
    /// its own digest.
    fn read(file: &Cursor<'_>) -> Result<Self, DeltaError> {
        let start = Cursor { at: BODY_AT, ..*file };
        let mut cursor = start.clone();
        let (mut segment, count) = Self::head(&mut cursor).map_err(|_| unsound(file))?;
        if count > SEGMENT_BLOCKS_MAX || segment.rows > SEGMENT_ROWS_MAX as u64 {
            return Err(start.bad("a segment has too many blocks, or rows"));
        }
        let mut rows = 0;
        while cursor.at < cursor.content.len() && segment.blocks.len() < count {
            let (block, of_block) = block::skim(&mut cursor)?;
            segment.blocks.push((block.at, block.content.len(), AtomicUsize::new(0)));
            rows += of_block as u64;
        }
        let is_whole = cursor.at == cursor.content.len() && segment.blocks.len() == count;
        if !is_whole || rows != segment.rows {
            return Err(start.bad("a segment does not have the blocks and rows that it claims"));
        }
        Ok(segment)
    }

    /// Reads what stands before the blocks, and how many these are.
    fn head(cursor: &mut Cursor<'_>) -> Result<(Self, usize), DeltaError> {
        cursor.bytes()?;
        let change = u16::from_le_bytes(cursor.array()?).into();
        let rows = u64::from_le_bytes(cursor.array()?);
        let checkpoint = String::from_utf8_lossy(cursor.bytes()?).into();
        let range = match cursor.array()? {
            [0] => None,
            _ => Some([cursor.bytes()?.to_vec(), cursor.bytes()?.to_vec()]),
        };
        let blocks = cursor.length()?;
        let digest = blake3::hash(&cursor.content[ORDINAL_AT..cursor.at]);
        if cursor.array()? != *digest.as_bytes() {
            return Err(unsound(cursor));
        }
        Ok((Self { change, rows, checkpoint, range, ..Self::default() }, blocks))
    }

    /// How its rows come; `None` if this release does not know.
    pub fn coming(&self) -> Option<Coming> {
        match self.checkpoint.split_once(':')?.0 {
            "keys" | "fill" => Some(Coming::Once),
            "again" => Some(Coming::Again),
            _ => None,
        }
    }

    /// How many blocks.
    pub fn blocks(&self) -> usize {
        self.blocks.len()
    }

    /// Decodes block `i`.
    pub fn decode(&self, i: usize, header: &ChainHeader) -> Result<Rows, DeltaError> {
        self.decode_sized(i, header).map(|(rows, _)| rows)
    }

    /// The same, with the bytes of each column, keys first, the value last.
    pub(super) fn decode_sized(
        &self,
        i: usize,
        header: &ChainHeader,
    ) -> Result<(Rows, Vec<u64>), DeltaError> {
        let shape = header.shape(self.change)?;
        let problem = || DeltaError::Shape(format!("{} has no block {i}", self.name));
        let (at, end, expanded) = self.blocks.get(i).ok_or_else(problem)?;
        expanded.store(0, Ordering::Relaxed);
        let others: usize = self.blocks.iter().map(|(.., of)| of.load(Ordering::Relaxed)).sum();
        let budget = ROWS_BYTES_MAX.min(SEGMENT_EXPANDED_MAX.saturating_sub(others));
        let content = &self.bytes[..*end];
        let mut block = Cursor { file: &self.name, content, at: *at, budget };
        let decoded = if self.origin.is_earlier {
            earlier::block(&mut block, shape, self.origin.receiver.as_deref())
        } else {
            block::decode(&mut block, shape)
        }?;
        expanded.store(budget - block.budget, Ordering::Relaxed);
        Ok(decoded)
    }
}

/// Appends the body of a segment; refuses what a reader would refuse.
pub(super) fn put_segment(
    out: &mut Vec<u8>,
    migration: &MigrationId,
    change: usize,
    blocks: &[EncodedBlock],
    checkpoint: &str,
) -> Result<(), DeltaError> {
    let sum = |of: fn(&EncodedBlock) -> usize| blocks.iter().map(of).fold(0, usize::saturating_add);
    let rows = sum(|block| block.rows);
    DeltaError::limit("blocks of a segment", blocks.len(), SEGMENT_BLOCKS_MAX)?;
    DeltaError::limit("rows of a segment", rows, SEGMENT_ROWS_MAX)?;
    let expanded = sum(|block| block.expanded);
    DeltaError::limit("bytes of a segment's rows", expanded, SEGMENT_EXPANDED_MAX)?;
    put_bytes(migration.as_str().as_bytes(), out);
    out.extend_from_slice(&u16::try_from(change).unwrap_or(u16::MAX).to_le_bytes());
    out.extend_from_slice(&(rows as u64).to_le_bytes());
    put_bytes(checkpoint.as_bytes(), out);
    let range = blocks.first().zip(blocks.last());
    let range = range.map(|(first, last)| [&first.range[0], &last.range[1]]);
    let range = range.filter(|[first, last]| first.len() + last.len() <= RANGE_BYTES_MAX);
    out.push(range.is_some().into());
    range.iter().flatten().for_each(|key| put_bytes(key, out));
    out.extend_from_slice(&encode_length(blocks.len()));
    let digest = blake3::hash(&out[ORDINAL_AT..]);
    out.extend_from_slice(digest.as_bytes());
    for block in blocks {
        out.extend_from_slice(&block.bytes);
    }
    Ok(())
}

#[cfg(test)]
mod tests {

    use rusqlite::types::ValueRef;

    use super::*;
    use crate::exchange::segment::encode_block;

    fn header() -> ChainHeader {
        let text = |text: &str| text.to_owned();
        let key = KeyShape { name: text("id"), type_name: text("INT"), collation: text("BINARY") };
        let (table, column, type_name) = (text("t"), text("c"), text("TEXT"));
        let shape = Shape { table, column, type_name, strict: false, sets: false, key: vec![key] };
        ChainHeader {
            migration: MigrationId::new("m").expect("an id"),
            migration_digest: [0; 32],
            migration_text: String::new(),
            tool_version: String::new(),
            sqlite_version: String::new(),
            scope: Scope::All,
            shapes: vec![shape],
        }
    }

    /// Rows of which each has `value`.
    fn block(rows: i64, value: &str) -> EncodedBlock {
        let mut batch = Rows::new(1);
        for id in 0..rows {
            batch.push([ValueRef::Integer(id)], ValueRef::Text(value.as_bytes()));
        }
        encode_block(&header().shapes[0], &batch).expect("a block")
    }

    /// The beginning of a file that follows the header.
    fn begun() -> Vec<u8> {
        let stats = ChainStats { files: 1, ..ChainStats::default() };
        stats.begin(FileKind::Segment, &[0; 32])
    }

    fn build_of(blocks: &[EncodedBlock]) -> Result<(), DeltaError> {
        put_segment(&mut begun(), &header().migration, 0, blocks, "")
    }

    /// What a forger makes of one block: the same as often as `times` says, which is what its head claims.
    fn forged(block: &EncodedBlock, times: usize) -> Result<Segment, DeltaError> {
        let mut out = begun();
        put_bytes(b"m", &mut out);
        out.extend_from_slice(&[0; 2]);
        out.extend_from_slice(&((block.rows * times) as u64).to_le_bytes());
        out.extend_from_slice(&[0; 5]);
        out.extend_from_slice(&encode_length(times));
        let digest = blake3::hash(&out[LENGTH_PREFIX..]);
        out.extend_from_slice(digest.as_bytes());
        (0..times).for_each(|_| out.extend_from_slice(&block.bytes));
        seal_file(&mut out)?;
        Segment::open(File::open("forged".to_owned(), out)?, 1)
    }

    fn refused<T: std::fmt::Debug>(result: Result<T, DeltaError>, word: &str) {
        let error = result.expect_err("too much").to_string();
        assert!(error.contains(word), "{error}");
    }

    #[test]
    #[ignore = "slow"]
    fn the_blocks_of_a_segment_expand_to_a_bounded_number_of_bytes_together() {
        let large = block(1, &"x".repeat(15 << 20));
        let segment = forged(&large, 80).expect("some KiB");
        assert!(segment.bytes.len() < 1 << 20, "{}", segment.bytes.len());
        let most = SEGMENT_EXPANDED_MAX / (15 << 20);
        for i in (0..most).chain(0..most) {
            segment.decode(i, &header()).expect("within the limit, as often as one likes");
        }
        refused(segment.decode(most, &header()), "forged is damaged");
        refused(build_of(&vec![large; 80]), "of a segment's rows are too many");
    }

    #[test]
    fn the_blocks_and_rows_of_a_segment_are_bounded() {
        let one = block(1, "");
        refused(forged(&one, 1 + (1 << 16)), "too many blocks, or rows");
        refused(build_of(&vec![one; SEGMENT_BLOCKS_MAX + 1]), "blocks of a segment");
        let many = block(1 << 18, "");
        refused(forged(&many, 17), "too many blocks, or rows");
        refused(build_of(&vec![many; 17]), "rows of a segment");
    }
}

//! An external sort of entries. Runs that fit into memory are sorted and written to a file without
//! a name. Keys that are sampled from the runs divide them into buckets, which threads merge
//! independently.
//!
//! A run holds each entry after its length in 4 bytes. Keys are not written, but computed again.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::entry::KeyFacts;
use crate::db::temporary::TemporaryFile;

/// The bytes that a merge reads ahead: of all runs together, and the bounds for one run.
const MERGE_BYTES: usize = 1 << 20;
const READ_BYTES: (usize, usize) = (4 << 10, 64 << 10);
/// A run has a [`Mark`] after so many entries or bytes, whichever come first.
const MARK_ENTRIES: usize = 512;
const MARK_BYTES: u64 = 16 << 10;
/// The bytes of a key that a mark keeps. Keys that share more fall into one bucket.
const MARK_KEY_BYTES: usize = 128;
const LENGTH_BYTES: usize = 4;

/// Appends the key of an entry. No key is the beginning of another.
pub(super) type PushKey<'k> = &'k (dyn Fn(&[u8], &mut Vec<u8>) -> KeyFacts + Sync);

/// An entry in memory, which follows its key.
#[derive(Clone, Copy)]
struct Slot {
    /// Those bytes of the key by which it is being sorted.
    digit: u64,
    key_start: u32,
    key_end: u32,
}

impl Slot {
    #[inline]
    fn key(self, bytes: &[u8]) -> &[u8] {
        &bytes[self.key_start as usize..self.key_end as usize]
    }
}

/// The first bytes of `key`, padded with zeros.
#[inline]
fn leading<const N: usize>(key: &[u8]) -> [u8; N] {
    key.first_chunk().copied().unwrap_or_else(|| {
        let mut padded = [0; N];
        padded[..key.len()].copy_from_slice(key);
        padded
    })
}

/// Sorts by eight bytes of the keys at a time, so that most comparisons read only the slots.
fn sort(slots: &mut [Slot], bytes: &[u8]) {
    const FEW: usize = 6;
    let mut unsorted = vec![(slots, 0)];
    while let Some((slots, depth)) = unsorted.pop() {
        let mut has_more = false;
        for slot in &mut *slots {
            let rest = slot.key(bytes).get(depth..).unwrap_or_default();
            slot.digit = u64::from_be_bytes(leading(rest));
            has_more |= rest.len() > 8;
        }
        slots.sort_unstable_by_key(|slot| slot.digit);
        for tied in slots.chunk_by_mut(|a, b| a.digit == b.digit).filter(|tied| tied.len() > 1) {
            if tied.len() <= FEW {
                tied.sort_unstable_by_key(|slot| slot.key(bytes));
            } else if has_more {
                unsorted.push((tied, depth + 8));
            }
        }
    }
}

/// The length of the entry that follows the start of `bytes`.
#[inline]
fn length_at(bytes: &[u8]) -> usize {
    u32::from_le_bytes(leading(bytes)) as usize
}

/// The beginning of the key of one entry of a run, and where that entry is.
struct Mark {
    key: Box<[u8]>,
    offset: u64,
}

struct Run {
    bytes: Range<u64>,
    marks: Vec<Mark>,
}

impl Run {
    /// A part of the run that includes all entries of `bucket`.
    fn section(&self, bucket: &Bucket<'_>) -> Range<u64> {
        let marks_below = |key: &[u8]| self.marks.partition_point(|mark| *mark.key < *key);
        let first = self.marks[..marks_below(bucket.first)].last();
        let end = bucket.end.and_then(|end| self.marks.get(marks_below(end)));
        first.map_or(self.bytes.start, |mark| mark.offset)
            ..end.map_or(self.bytes.end, |mark| mark.offset)
    }
}

/// The runs of one thread.
pub(super) struct Runs<'r> {
    folder: &'r Path,
    push_key: PushKey<'r>,
    /// The entries that are in no run yet, each after its key and its length.
    bytes: Vec<u8>,
    slots: Vec<Slot>,
    file: Option<TemporaryFile>,
    written: Vec<Run>,
}

impl<'r> Runs<'r> {
    pub fn new(folder: &'r Path, push_key: PushKey<'r>) -> Self {
        Self {
            folder,
            push_key,
            bytes: Vec::new(),
            slots: Vec::new(),
            file: None,
            written: Vec::new(),
        }
    }

    pub fn push(&mut self, entry: &[u8]) {
        let narrow = |bytes: usize| u32::try_from(bytes).expect("SQLite limits a record to 1 GB");
        let key_start = narrow(self.bytes.len());
        (self.push_key)(entry, &mut self.bytes);
        self.slots.push(Slot { digit: 0, key_start, key_end: narrow(self.bytes.len()) });
        self.bytes.extend_from_slice(&narrow(entry.len()).to_le_bytes());
        self.bytes.extend_from_slice(entry);
    }

    /// The memory of the entries that are in no run yet.
    pub fn memory(&self) -> usize {
        self.bytes.len() + self.slots.len() * size_of::<Slot>()
    }

    /// Writes those entries to the file as one run.
    pub fn spill(&mut self) -> io::Result<()> {
        let file = self.file.take().map_or_else(|| TemporaryFile::create(self.folder), Ok)?;
        let mut out = BufWriter::with_capacity(READ_BYTES.1, file);
        let run = self.drain(&mut out, self.written.last().map_or(0, |run| run.bytes.end))?;
        let length = usize::try_from(run.bytes.end - run.bytes.start).unwrap_or(usize::MAX);
        crate::db::written::add_temporary(length);
        self.written.push(run);
        self.file = Some(out.into_inner().map_err(io::IntoInnerError::into_error)?);
        Ok(())
    }

    fn drain(&mut self, out: &mut impl Write, start: u64) -> io::Result<Run> {
        sort(&mut self.slots, &self.bytes);
        let mut marks = Vec::new();
        let mut offset = start;
        let mut due_entry = 0;
        let mut due_offset = start;
        for (number, slot) in self.slots.drain(..).enumerate() {
            if number >= due_entry || offset >= due_offset {
                let key = slot.key(&self.bytes);
                marks.push(Mark { key: key[..key.len().min(MARK_KEY_BYTES)].into(), offset });
                due_entry = number + MARK_ENTRIES;
                due_offset = offset + MARK_BYTES;
            }
            let rest = &self.bytes[slot.key_end as usize..];
            let stored = &rest[..LENGTH_BYTES + length_at(rest)];
            out.write_all(stored)?;
            offset += stored.len() as u64;
        }
        self.bytes.clear();
        Ok(Run { bytes: start..offset, marks })
    }

    /// Sorts the last run, which stays in memory.
    pub fn finish(mut self) -> io::Result<SortedRuns> {
        let mut memory = Vec::new();
        let last = self.drain(&mut memory, 0)?;
        Ok(SortedRuns { file: self.file, written: self.written, memory, last })
    }
}

pub(super) struct SortedRuns {
    file: Option<TemporaryFile>,
    written: Vec<Run>,
    memory: Vec<u8>,
    last: Run,
}

/// The keys from `first` on that are below `end`.
pub(super) struct Bucket<'b> {
    first: &'b [u8],
    end: Option<&'b [u8]>,
}

/// Divides all keys into buckets with about `marks_max` marks at most, in ascending order.
pub(super) fn divide(sorted: &[SortedRuns], marks_max: usize) -> Vec<Bucket<'_>> {
    let runs = sorted.iter().flat_map(|runs| runs.written.iter().chain([&runs.last]));
    // A merge reads beyond its bucket up to the next mark of each run.
    let marks = (8 * runs.clone().count()).clamp(marks_max.div_ceil(4), marks_max);
    let mut keys: Vec<&[u8]> = runs.flat_map(|run| &run.marks).map(|mark| &*mark.key).collect();
    keys.sort_unstable();

    let mut bounds: Vec<&[u8]> = vec![&[]];
    bounds.extend(keys.into_iter().step_by(marks).skip(1));
    bounds.dedup();
    let bucket = |at: usize| Bucket { first: bounds[at], end: bounds.get(at + 1).copied() };
    (0..bounds.len()).map(bucket).collect()
}

/// Reads the entries of a section of one run.
struct Cursor<'c> {
    buffer: Cow<'c, [u8]>,
    /// The present entry, within the buffer.
    entry: Range<usize>,
    facts: KeyFacts,
    file: Option<&'c File>,
    unread: Range<u64>,
}

impl Cursor<'_> {
    /// Moves to the next entry. Returns false at the end of the section.
    #[inline]
    fn advance(&mut self, read_bytes: usize) -> io::Result<bool> {
        if self.entry.end == self.buffer.len() && self.unread.is_empty() {
            return Ok(false);
        }
        if self.buffer.len() < self.entry.end + LENGTH_BYTES {
            self.refill(read_bytes)?;
        }
        let length = length_at(&self.buffer[self.entry.end..]);
        if self.buffer.len() < self.entry.end + LENGTH_BYTES + length {
            self.refill(read_bytes.max(length))?;
        }
        let start = self.entry.end + LENGTH_BYTES;
        self.entry = start..start + length;
        Ok(true)
    }

    /// Discards the present entry and those before it, and reads up to so many more bytes.
    fn refill(&mut self, bytes: usize) -> io::Result<()> {
        let file = self.file.ok_or(io::ErrorKind::UnexpectedEof)?;
        let buffer = self.buffer.to_mut();
        buffer.drain(..std::mem::take(&mut self.entry).end);
        let kept = buffer.len();
        let left = usize::try_from(self.unread.end - self.unread.start).unwrap_or(usize::MAX);
        buffer.resize(kept + bytes.min(left), 0);
        file.read_exact_at(&mut buffer[kept..], self.unread.start)?;
        self.unread.start += bytes.min(left) as u64;
        Ok(())
    }
}

/// The key of the present entry of one cursor.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    /// The first bytes of the key, which decide most comparisons.
    prefix: u128,
    key: Vec<u8>,
    cursor: usize,
}

impl Head {
    /// Returns false at the end of the cursor's section.
    #[inline]
    fn advance(
        &mut self,
        cursor: &mut Cursor<'_>,
        read_bytes: usize,
        push_key: PushKey<'_>,
    ) -> io::Result<bool> {
        if !cursor.advance(read_bytes)? {
            return Ok(false);
        }
        self.key.clear();
        cursor.facts = push_key(&cursor.buffer[cursor.entry.clone()], &mut self.key);
        self.prefix = u128::from_be_bytes(leading(&self.key));
        Ok(true)
    }
}

/// An entry, as [`Merge::peek`] shows it.
pub(super) struct Merged<'m> {
    pub key: &'m [u8],
    pub entry: &'m [u8],
    pub facts: KeyFacts,
}

/// The entries of one bucket, in the order of their keys.
pub(super) struct Merge<'m> {
    cursors: Vec<Cursor<'m>>,
    heads: BinaryHeap<Reverse<Head>>,
    end: Option<&'m [u8]>,
    read_bytes: usize,
    push_key: PushKey<'m>,
}

impl<'m> Merge<'m> {
    pub fn new(
        sorted: &'m [SortedRuns],
        bucket: &Bucket<'m>,
        push_key: PushKey<'m>,
    ) -> io::Result<Self> {
        let mut cursors = Vec::new();
        let mut open = |buffer, file, unread| {
            cursors.push(Cursor { buffer, entry: 0..0, facts: KeyFacts::default(), file, unread });
        };
        for runs in sorted {
            let offset = |offset| usize::try_from(offset).map_err(io::Error::other);
            let Range { start, end } = runs.last.section(bucket);
            open(Cow::Borrowed(&runs.memory[offset(start)?..offset(end)?]), None, 0..0);
            for run in &runs.written {
                open(Cow::default(), runs.file.as_deref(), run.section(bucket));
            }
        }

        let read_bytes = (MERGE_BYTES / cursors.len().max(1)).clamp(READ_BYTES.0, READ_BYTES.1);
        let mut heads = BinaryHeap::new();
        for (number, cursor) in cursors.iter_mut().enumerate() {
            let mut head = Head { cursor: number, ..Head::default() };
            while head.advance(cursor, read_bytes, push_key)? {
                if *head.key >= *bucket.first {
                    heads.push(Reverse(head));
                    break;
                }
            }
        }
        Ok(Self { cursors, heads, end: bucket.end, read_bytes, push_key })
    }

    /// The entry with the smallest key that is left.
    #[inline]
    pub fn peek(&self) -> Option<Merged<'_>> {
        let Reverse(Head { key, cursor, .. }) = self.heads.peek()?;
        let Cursor { buffer, entry, facts, .. } = &self.cursors[*cursor];
        let is_within = self.end.is_none_or(|end| **key < *end);
        is_within.then(|| Merged { key, entry: &buffer[entry.clone()], facts: *facts })
    }

    #[inline]
    pub fn advance(&mut self) -> io::Result<()> {
        let Some(mut first) = self.heads.peek_mut() else { return Ok(()) };
        let cursor = &mut self.cursors[first.0.cursor];
        if !first.0.advance(cursor, self.read_bytes, self.push_key)? {
            PeekMut::pop(first);
        }
        Ok(())
    }
}

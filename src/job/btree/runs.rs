//! An external sort of entries: runs that fit into memory are sorted and written to a file without a name, and then merged.
//!
//! A run holds each entry after its length in 8 bytes. Keys are not written, but computed again.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::db::temporary::TemporaryFile;

/// The bytes that a merge reads ahead: of all runs together, and the bounds for one run.
const MERGE_BYTES: usize = 4 << 20;
const READ_BYTES: (usize, usize) = (4 << 10, 64 << 10);

/// Appends the key of an entry.
pub(super) type PushKey<'k> = &'k (dyn Fn(&[u8], &mut Vec<u8>) + Sync);

/// An entry in memory: the first bytes of its key, and where the key begins, the entry begins and the entry ends.
struct Slot {
    prefix: (u64, u64),
    key: usize,
    entry: usize,
    end: usize,
}

/// The first bytes of a key, which decide most comparisons.
#[expect(clippy::cast_possible_truncation, reason = "the two halves")]
fn prefix(key: &[u8]) -> (u64, u64) {
    let padded = || std::array::from_fn(|at| key.get(at).copied().unwrap_or(0));
    let prefix = u128::from_be_bytes(key.first_chunk().copied().unwrap_or_else(padded));
    ((prefix >> 64) as u64, prefix as u64)
}

/// The runs of one thread.
pub(super) struct Runs<'r> {
    folder: &'r Path,
    push_key: PushKey<'r>,
    /// The entries that are in no run yet.
    bytes: Vec<u8>,
    slots: Vec<Slot>,
    file: Option<TemporaryFile>,
    written: Vec<Range<u64>>,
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
        let key = self.bytes.len();
        (self.push_key)(entry, &mut self.bytes);
        let prefix = prefix(&self.bytes[key..]);
        let start = self.bytes.len();
        self.bytes.extend_from_slice(entry);
        self.slots.push(Slot { prefix, key, entry: start, end: self.bytes.len() });
    }

    /// The memory of the entries that are in no run yet.
    pub fn memory(&self) -> usize {
        self.bytes.len() + self.slots.len() * size_of::<Slot>()
    }

    /// Writes those entries to the file as one run.
    pub fn spill(&mut self) -> io::Result<()> {
        let file = self.file.take().map_or_else(|| TemporaryFile::create(self.folder), Ok)?;
        let mut out = BufWriter::with_capacity(READ_BYTES.1, file);
        let start = self.written.last().map_or(0, |run| run.end);
        let length = self.drain(&mut out)?;
        crate::db::written::add_temporary(usize::try_from(length).unwrap_or(usize::MAX));
        self.written.push(start..start + length);
        self.file = Some(out.into_inner().map_err(io::IntoInnerError::into_error)?);
        Ok(())
    }

    fn drain(&mut self, out: &mut impl Write) -> io::Result<u64> {
        let key = |slot: &Slot| &self.bytes[slot.key..slot.entry];
        self.slots
            .sort_unstable_by(|a, b| a.prefix.cmp(&b.prefix).then_with(|| key(a).cmp(key(b))));
        let mut written = 0;
        for slot in self.slots.drain(..) {
            let length = (slot.end - slot.entry) as u64;
            out.write_all(&length.to_le_bytes())?;
            out.write_all(&self.bytes[slot.entry..slot.end])?;
            written += 8 + length;
        }
        self.bytes.clear();
        Ok(written)
    }

    /// Sorts the last run, which stays in memory.
    pub fn finish(mut self) -> io::Result<SortedRuns> {
        let mut last = Vec::new();
        self.drain(&mut last)?;
        Ok(SortedRuns { file: self.file, written: self.written, last })
    }
}

pub(super) struct SortedRuns {
    file: Option<TemporaryFile>,
    written: Vec<Range<u64>>,
    last: Vec<u8>,
}

/// A part of a file.
struct Section<'f>(&'f File, Range<u64>);

impl Read for Section<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left =
            usize::try_from(self.1.end - self.1.start).unwrap_or(usize::MAX).min(buffer.len());
        self.0.read_exact_at(&mut buffer[..left], self.1.start)?;
        self.1.start += left as u64;
        Ok(left)
    }
}

/// The next entry of one run.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    prefix: (u64, u64),
    key: Vec<u8>,
    entry: Vec<u8>,
    run: usize,
}

/// The entries of several runs, in the order of their keys.
pub(super) struct Merge<'m> {
    runs: Vec<BufReader<Box<dyn Read + 'm>>>,
    heads: BinaryHeap<Reverse<Head>>,
    push_key: PushKey<'m>,
}

impl<'m> Merge<'m> {
    pub fn new(sorted: &'m [SortedRuns], push_key: PushKey<'m>) -> io::Result<Self> {
        let mut runs: Vec<Box<dyn Read>> = Vec::new();
        for one in sorted {
            runs.push(Box::new(one.last.as_slice()));
            if let Some(file) = &one.file {
                runs.extend(
                    one.written
                        .iter()
                        .map(|run| Box::new(Section(file, run.clone())) as Box<dyn Read>),
                );
            }
        }
        let capacity = (MERGE_BYTES / runs.len().max(1)).clamp(READ_BYTES.0, READ_BYTES.1);
        let mut runs: Vec<_> =
            runs.into_iter().map(|run| BufReader::with_capacity(capacity, run)).collect();
        let mut heads = BinaryHeap::new();
        for (run, reader) in runs.iter_mut().enumerate() {
            let mut head = Head { run, ..Head::default() };
            if head.read(reader, push_key)? {
                heads.push(Reverse(head));
            }
        }
        Ok(Self { runs, heads, push_key })
    }

    /// The smallest key that is left, and its entry.
    pub fn peek(&self) -> Option<(&[u8], &[u8])> {
        self.heads.peek().map(|Reverse(head)| (head.key.as_slice(), head.entry.as_slice()))
    }

    pub fn advance(&mut self) -> io::Result<()> {
        let Some(mut first) = self.heads.peek_mut() else { return Ok(()) };
        let run = &mut self.runs[first.0.run];
        if !first.0.read(run, self.push_key)? {
            PeekMut::pop(first);
        }
        Ok(())
    }
}

impl Head {
    /// Returns false at the end of the run.
    fn read(&mut self, run: &mut impl io::BufRead, push_key: PushKey<'_>) -> io::Result<bool> {
        if run.fill_buf()?.is_empty() {
            return Ok(false);
        }
        let mut length = [0; 8];
        run.read_exact(&mut length)?;
        self.entry
            .resize(usize::try_from(u64::from_le_bytes(length)).map_err(io::Error::other)?, 0);
        run.read_exact(&mut self.entry)?;
        self.key.clear();
        push_key(&self.entry, &mut self.key);
        self.prefix = prefix(&self.key);
        Ok(true)
    }
}

//! Merges the buckets of a sorted index on several threads. Each checks uniqueness within its
//! bucket, and packs the entries into chunks for the writer.

use std::collections::BTreeMap;

use crossbeam::channel::{Sender, bounded};
use parking_lot::Mutex;

use super::runs::{self, Bucket, Merge, Merged, PushKey, SortedRuns};
use super::sort::{Sorted, Sorter, Task};
use crate::db::{DbError, Doing, threads};
use crate::job::error::{Result, RunError};
use crate::job::panics::caught;
use crate::job::thresholds::thresholds;
use crate::pages::{Keys, Leaves, Packer};

/// A [`Chunk`] ends after so many entries or bytes, once its last leaf is full.
const CHUNK_ENTRIES: usize = 512;
const CHUNK_BYTES: usize = 64 << 10;
/// More threads would only wait for the writer, each with a finished bucket in memory.
pub(super) const MERGERS_MAX: usize = 8;

/// Consecutive entries.
#[derive(Default)]
pub(super) struct Chunk {
    /// The entries as values, unless they are `leaves`.
    pub entries: Vec<u8>,
    pub leaves: Option<Leaves>,
    pub count: usize,
    /// The entries before these that an earlier run has loaded.
    pub skipped: u64,
    pub has_null: bool,
}

impl Chunk {
    pub fn bytes(&self) -> usize {
        self.leaves.as_ref().map_or(self.entries.len(), Leaves::bytes)
    }
}

/// What the threads that merge one index share.
pub(super) struct Merger<'m> {
    pub sorter: Sorter<'m>,
    pub task: &'m Task<'m>,
    pub sorted: &'m [SortedRuns],
    pub push_key: PushKey<'m>,
}

impl Merger<'_> {
    /// Sends each bucket to the writer, in order, as soon as a thread begins it.
    pub fn run(&self) -> Result<()> {
        let marks_max = thresholds().bucket_marks;
        let buckets = runs::divide(self.sorted, marks_max);
        let next = Mutex::new(buckets.iter().enumerate());
        let borders = Mutex::new(BTreeMap::new());
        let work = || loop {
            threads::leave_headroom();
            let mut next = next.lock();
            let Some((number, bucket)) = next.next() else { return Ok(()) };
            let (out, chunks) = bounded(2 * marks_max);
            self.sorter.send(&self.task.out, Ok(Sorted::Bucket(chunks)))?;
            drop(next);

            match caught("sorting", || self.merge(bucket, &out)) {
                Ok(border) => drop(borders.lock().insert(number, border)),
                // The writer must not take the end of the channel for that of the bucket.
                Err(error) => return self.sorter.send(&out, Err(error)),
            }
        };
        std::thread::scope(|scope| {
            let mergers = self.sorter.threads.min(MERGERS_MAX).min(buckets.len());
            // Where the system allows no more threads, fewer do the work.
            let others: Vec<_> = (1..mergers).flat_map(|_| threads::spawn(scope, work)).collect();
            let panicked = |_| RunError::Panicked { doing: "sorting" };
            work()?;
            others.into_iter().try_for_each(|other| other.join().map_err(panicked)?)
        })?;

        let mut unique = Uniqueness::default();
        for Candidate { terms, entry } in borders.into_inner().into_values().flatten() {
            unique.check(self, &terms, &entry)?;
        }
        Ok(())
    }

    /// Returns the entries whose terms the neighbouring buckets must not have.
    fn merge(&self, bucket: &Bucket<'_>, out: &Sender<Result<Chunk>>) -> Result<Vec<Candidate>> {
        let failed = DbError::io(self.sorter.folder, "read the sorted entries of an index");
        let mut merge = Merge::new(self.sorted, bucket, self.push_key).map_err(&failed)?;
        let mut unique = Uniqueness::default();
        let mut filling = self.begin_chunk();
        let mut last_key = self.task.loaded.clone();
        while let Some(Merged { key, entry, facts }) = merge.peek() {
            if facts.unique_bytes > 0 {
                unique.check(self, &key[..facts.unique_bytes], entry)?;
            }
            // Ranges of a table in UTF-16 may overlap, so an entry can also come twice.
            if *key <= *last_key {
                filling.chunk.skipped += 1;
                self.sorter.check_leave()?;
            } else {
                if filling.is_full_before(entry) {
                    self.send_chunk(std::mem::replace(&mut filling, self.begin_chunk()), out)?;
                }
                filling.push(entry, facts.has_null);
                last_key.clear();
                last_key.extend_from_slice(key);
            }
            merge.advance().map_err(&failed)?;
        }
        self.send_chunk(filling, out)?;
        Ok(unique.first.into_iter().chain(unique.last).collect())
    }

    fn begin_chunk(&self) -> Filling {
        let packer = self.sorter.format.map(|format| Packer::new(format, Keys::Records));
        Filling { chunk: Chunk::default(), packer }
    }

    fn send_chunk(&self, filling: Filling, out: &Sender<Result<Chunk>>) -> Result<()> {
        let chunk = Chunk { leaves: filling.packer.map(Packer::finish), ..filling.chunk };
        let bytes = chunk.bytes();
        self.sorter.send(out, Ok(chunk))?;
        // A large chunk takes several places of the channel, which thus bounds the memory.
        (1..bytes / (CHUNK_BYTES / 4)).try_for_each(|_| self.sorter.send(out, Ok(Chunk::default())))
    }
}

/// A chunk that is not complete.
struct Filling {
    chunk: Chunk,
    packer: Option<Packer>,
}

impl Filling {
    #[inline]
    fn is_full_before(&self, entry: &[u8]) -> bool {
        let bytes = self.packer.as_ref().map_or(self.chunk.entries.len(), Packer::bytes);
        (self.chunk.count >= CHUNK_ENTRIES || bytes >= CHUNK_BYTES)
            && self.packer.as_ref().is_none_or(|packer| !packer.fits(0, entry))
    }

    #[inline]
    fn push(&mut self, entry: &[u8], has_null: bool) {
        match &mut self.packer {
            Some(packer) => packer.push(0, entry),
            None => self.chunk.entries.extend_from_slice(entry),
        }
        self.chunk.count += 1;
        self.chunk.has_null |= has_null;
    }
}

/// An entry of a unique index, with the key of its terms.
#[derive(Default)]
struct Candidate {
    terms: Vec<u8>,
    entry: Vec<u8>,
}

/// Of the entries with equal terms, it keeps the one that is current, if there is one.
#[derive(Default)]
struct Uniqueness {
    /// For the first terms, once others have followed.
    first: Option<Candidate>,
    last: Option<Candidate>,
}

impl Uniqueness {
    /// Fails if the previous entry has the same terms. The two may come from different snapshots:
    /// a row that has changed since is in the write log, and is checked when that is applied.
    #[inline]
    fn check(&mut self, merger: &Merger<'_>, terms: &[u8], entry: &[u8]) -> Result<()> {
        match &self.last {
            Some(last) if last.terms == terms => {
                let stays = last.entry == entry || is_only_current(merger, &last.entry, entry)?;
                if stays {
                    return Ok(());
                }
            }
            _ if self.first.is_none() => self.first = self.last.take(),
            _ => {}
        }
        let last = self.last.get_or_insert_default();
        terms.clone_into(&mut last.terms);
        entry.clone_into(&mut last.entry);
        Ok(())
    }
}

/// Whether the table still has the entry `one`. Fails if it also has `other`.
#[cold]
fn is_only_current(merger: &Merger<'_>, one: &[u8], other: &[u8]) -> Result<bool> {
    let index = merger.task.index;
    let form = merger.sorter.form();
    let [one, other] =
        [one, other].map(|entry| index.values_of(form, entry, &mut Vec::new()).to_vec());
    merger.sorter.readers.read(|conn| {
        index.equip(conn)?;
        let conn = conn.unchecked_transaction().doing("begin a snapshot")?;
        let is_current = index.is_current(&conn, &one)?;
        if is_current && index.is_current(&conn, &other)? {
            return Err(index.duplicate(&conn, &one, &other)?);
        }
        Ok(is_current)
    })
}

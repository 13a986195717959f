//! Reads the entries of one index in short snapshots, sorts them, and hands them to the writer. It writes nothing to the
//! database.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam::channel::{Receiver, Sender};
use parking_lot::Mutex;

use super::definition::Definition;
use super::entry::{self, Checksum};
use super::runs::{Merge, PushKey, Runs, SortedRuns};
use crate::db::{DbError, Doing, Splitter, threads};
use crate::job::error::{Result, RunError, Stop};
use crate::job::readers::Readers;
use crate::job::thresholds::thresholds;

/// The memory of the runs that all threads are filling.
const SORT_BYTES: usize = 24 << 20;
/// With many threads each gets this much, because smaller runs would slow the merge down.
const RUN_BYTES_MIN: usize = 3 << 20;
/// The limits of a [`Chunk`].
pub(super) const CHUNK_ENTRIES: usize = 512;
const CHUNK_BYTES: usize = 64 << 10;

/// What the writer receives, in this order.
pub(super) enum Sorted {
    /// All entries are read and sorted.
    Scanned(Checksum),
    Chunk(Chunk),
    End,
}

/// Consecutive entries.
#[derive(Default)]
pub(super) struct Chunk {
    pub entries: Vec<u8>,
    pub count: usize,
    /// The entries before these that an earlier run has loaded.
    pub skipped: u64,
    pub last_key: Vec<u8>,
    pub has_null: bool,
}

/// The place of an index in the order of the scans. One index at a time gets all threads, so the
/// writer can begin early. Nothing is sent: a scan ends by dropping its sender.
pub(super) struct Turn {
    pub previous: Option<Receiver<()>>,
    pub ends: Sender<()>,
}

/// What the threads of a build share.
#[derive(Clone, Copy)]
pub(super) struct Sorter<'s> {
    pub readers: &'s Readers,
    /// Where runs are written. The temporary folder is often in memory.
    pub folder: &'s Path,
    pub threads: usize,
    /// Set when the writer no longer listens.
    pub leave: &'s AtomicBool,
}

impl Sorter<'_> {
    /// Sends the entries of `index` whose keys follow `loaded`.
    ///
    /// # Errors
    /// [`RunError::Index`] naming rows that the index does not allow.
    pub fn sort(
        self,
        index: &Definition,
        loaded: &[u8],
        turn: Turn,
        out: &Sender<Result<Sorted>>,
    ) -> Result<()> {
        let send =
            |message| out.send(Ok(message)).map_err(|_| RunError::Stopped(Stop::Interrupted));
        let push_key = |entry: &[u8], key: &mut Vec<u8>| {
            index.encoding.push_key(&index.layout.key, entry, key);
        };
        // One thread merges the previous index meanwhile.
        let merging = usize::from(turn.previous.is_some_and(|scan| scan.recv().is_err()));
        let (sorted, checksum) = self.scan_in_parallel(index, self.threads - merging, &push_key)?;
        drop(turn.ends);
        send(Sorted::Scanned(checksum))?;
        let failed = DbError::io(self.folder, "read the sorted entries of an index");
        let mut merge = Merge::new(&sorted, &push_key).map_err(&failed)?;
        let (mut chunk, mut previous) = (Chunk::default(), Previous::default());
        while let Some((key, entry)) = merge.peek() {
            if index.must_be_unique(entry) {
                previous.check(self.readers, index, entry)?;
            }
            if key <= loaded {
                chunk.skipped += 1;
                self.check_leave()?;
            } else {
                chunk.entries.extend_from_slice(entry);
                chunk.count += 1;
                chunk.has_null |= entry::has_null(entry);
                key.clone_into(&mut chunk.last_key);
            }
            if chunk.count == CHUNK_ENTRIES || chunk.entries.len() >= CHUNK_BYTES {
                let bytes = chunk.entries.len();
                send(Sorted::Chunk(std::mem::take(&mut chunk)))?;
                // A chunk with a large entry takes several places of the channel, which thus bounds the memory.
                (1..bytes / CHUNK_BYTES).try_for_each(|_| send(Sorted::Chunk(Chunk::default())))?;
                chunk.entries.reserve(bytes.min(CHUNK_BYTES));
            }
            merge.advance().map_err(&failed)?;
        }
        send(Sorted::Chunk(chunk))?;
        send(Sorted::End)
    }

    fn check_leave(self) -> Result<()> {
        if self.leave.load(Ordering::Relaxed) {
            Err(RunError::Stopped(Stop::Interrupted))
        } else {
            Ok(())
        }
    }

    fn scan_in_parallel(
        self,
        index: &Definition,
        scanners: usize,
        push_key: PushKey<'_>,
    ) -> Result<(Vec<SortedRuns>, Checksum)> {
        let ranges = Mutex::new(Some(
            Splitter::new(&index.table, thresholds().snapshot_rows, None).estimating_rows(),
        ));
        let scan = || self.scan(index, &ranges, push_key).inspect_err(|_| *ranges.lock() = None);
        std::thread::scope(|scope| {
            // Where the system allows no more threads, fewer do the work.
            let others: Vec<_> = (1..scanners).flat_map(|_| threads::spawn(scope, scan)).collect();
            let (own, mut checksum) = scan()?;
            let mut sorted = vec![own];
            for other in others {
                let (runs, more) =
                    other.join().map_err(|_| RunError::Panicked { doing: "sorting" })??;
                sorted.push(runs);
                checksum.add(more);
            }
            Ok((sorted, checksum))
        })
    }

    fn scan(
        self,
        index: &Definition,
        ranges: &Mutex<Option<Splitter<'_>>>,
        push_key: PushKey<'_>,
    ) -> Result<(SortedRuns, Checksum)> {
        let failed = DbError::io(self.folder, "write the sorted entries of an index");
        let run_bytes = (SORT_BYTES / self.threads).max(RUN_BYTES_MIN).min(thresholds().run_bytes);
        let (mut runs, mut checksum) = (Runs::new(self.folder, push_key), Checksum::default());
        let mut has_more = true;
        while has_more {
            self.check_leave()?;
            let mut spilled = Ok(());
            has_more = self.readers.read(|conn| {
                let next = ranges.lock().as_mut().map(|ranges| ranges.next_range(conn));
                let Some(range) = next.transpose()?.flatten() else { return Ok(false) };
                index.equip(conn)?;
                index.scan(conn, &range, &mut |entry| {
                    checksum.add(Checksum::of(entry));
                    if spilled.is_ok() {
                        runs.push(entry);
                        // The writer may wait for this snapshot, so only large entries are spilled inside it.
                        if runs.memory() > run_bytes * 3 / 2 {
                            spilled = runs.spill();
                        }
                    }
                })?;
                Ok(true)
            })?;
            spilled.map_err(&failed)?;
            if runs.memory() > run_bytes {
                runs.spill().map_err(&failed)?;
            }
        }
        Ok((runs.finish().map_err(&failed)?, checksum))
    }
}

/// The last entry of a unique index that was merged, with the key of its terms.
#[derive(Default)]
struct Previous {
    entry: Vec<u8>,
    terms: Vec<u8>,
    next_terms: Vec<u8>,
}

impl Previous {
    /// Fails if `entry` has the same terms. The two may come from different snapshots: a row that has changed since is in the
    /// write log, and is checked when that is applied.
    fn check(&mut self, readers: &Readers, index: &Definition, entry: &[u8]) -> Result<()> {
        self.next_terms.clear();
        index.encoding.push_key(&index.layout.key[..index.unique], entry, &mut self.next_terms);
        let stays = self.next_terms == self.terms
            && readers.read(|conn| {
                index.equip(conn)?;
                let conn = conn.unchecked_transaction().doing("begin a snapshot")?;
                let is_current = index.is_current(&conn, &self.entry)?;
                if is_current && index.is_current(&conn, entry)? {
                    return Err(index.duplicate(&conn, &self.entry, entry)?);
                }
                Ok(is_current)
            })?;
        if !stays {
            std::mem::swap(&mut self.terms, &mut self.next_terms);
            entry.clone_into(&mut self.entry);
        }
        Ok(())
    }
}

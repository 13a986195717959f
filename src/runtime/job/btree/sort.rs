//! Reads the entries of one index in short snapshots, sorts them, and hands them to the writer. It writes nothing to the
//! database.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam::channel::{Receiver, SendTimeoutError, Sender};
use parking_lot::Mutex;

use super::definition::Definition;
use super::entry::{Checksum, Form};
use super::merge::{Chunk, Merger};
use super::runs::{PushKey, Runs, SortedRuns};
use crate::db::{self, DbError, Splitter, threads};
use crate::job::error::{Result, RunError, Stop};
use crate::job::readers::Readers;
use crate::job::thresholds::thresholds;
use crate::pages::Format;

/// The memory of the runs that all threads are filling.
const SORT_BYTES: usize = 24 << 20;
/// With many threads each gets this much, because smaller runs would slow the merge down.
const RUN_BYTES_MIN: usize = 3 << 20;
/// How often a thread that waits for the writer checks whether that still listens.
const LEAVE_EVERY: Duration = Duration::from_millis(20);

/// What the writer receives, in this order.
pub(super) enum Sorted {
    /// All entries are read.
    Scanned(Checksum),
    /// The entries of one bucket, until the channel is closed.
    Bucket(Receiver<Result<Chunk>>),
    End,
}

/// The sorting of one index.
pub(super) struct Task<'t> {
    pub index: &'t Definition,
    /// The key of the last entry that an earlier run has loaded.
    pub loaded: Vec<u8>,
    pub out: Sender<Result<Sorted>>,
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
    /// That of the database, if the entries are packed into pages.
    pub format: Option<Format>,
    /// Set when the writer no longer listens.
    pub leave: &'s AtomicBool,
}

impl Sorter<'_> {
    /// Sends the entries that are not loaded yet.
    ///
    /// # Errors
    /// [`RunError::Index`] naming rows that the index does not allow.
    pub fn sort(self, task: &Task<'_>, turn: Turn) -> Result<()> {
        let index = task.index;
        let form = self.form();
        let push_key = &|entry: &[u8], key: &mut Vec<u8>| {
            index.encoding.push_key(&index.layout.key, index.unique, form, entry, key)
        };
        if let Some(previous) = turn.previous {
            let _ended = previous.recv();
        }
        let (sorted, checksum) = self.scan_in_parallel(index, push_key)?;
        drop(turn.ends);
        db::release_free_memory();

        self.send(&task.out, Ok(Sorted::Scanned(checksum)))?;
        Merger { sorter: self, task, sorted: &sorted, push_key }.run()?;
        self.send(&task.out, Ok(Sorted::End))
    }

    pub fn form(self) -> Form {
        if self.format.is_some() { Form::Record } else { Form::Values }
    }

    /// Waits for room in the channel for as long as the writer listens.
    pub fn send<T>(self, out: &Sender<T>, mut message: T) -> Result<()> {
        loop {
            match out.send_timeout(message, LEAVE_EVERY) {
                Ok(()) => return Ok(()),
                Err(SendTimeoutError::Timeout(unsent)) => message = unsent,
                Err(SendTimeoutError::Disconnected(_)) => {
                    return Err(RunError::Stopped(Stop::Interrupted));
                }
            }
            self.check_leave()?;
        }
    }

    pub fn check_leave(self) -> Result<()> {
        if self.leave.load(Ordering::Relaxed) {
            Err(RunError::Stopped(Stop::Interrupted))
        } else {
            Ok(())
        }
    }

    fn scan_in_parallel(
        self,
        index: &Definition,
        push_key: PushKey<'_>,
    ) -> Result<(Vec<SortedRuns>, Checksum)> {
        let ranges = Mutex::new(Some(
            Splitter::new(&index.table, thresholds().snapshot_rows, None).estimating_rows(),
        ));
        let scan = || self.scan(index, &ranges, push_key).inspect_err(|_| *ranges.lock() = None);
        std::thread::scope(|scope| {
            // Where the system allows no more threads, fewer do the work.
            let others: Vec<_> =
                (1..self.threads).flat_map(|_| threads::spawn(scope, scan)).collect();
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
        let mut buffer = Vec::new();
        let mut has_more = true;
        while has_more {
            self.check_leave()?;
            threads::leave_headroom();
            let mut spilled = Ok(());
            has_more = self.readers.read(|conn| {
                let next = ranges.lock().as_mut().map(|ranges| ranges.next_range(conn));
                let Some(range) = next.transpose()?.flatten() else { return Ok(false) };
                index.equip(conn)?;
                index.scan_as(self.form(), conn, &range, &mut |entry| {
                    let values = index.values_of(self.form(), entry, &mut buffer);
                    checksum.add(Checksum::of(values));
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

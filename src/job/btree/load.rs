//! The writer's side of a sort: appends the entries to the holder, many with one statement.

use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError};
use rusqlite::Connection;

use super::batch;
use super::definition::Definition;
use super::entry::{self, Checksum};
use super::holder::{Holder, Stage};
use super::sort::{Chunk, Sorted};
use crate::db::{DbError, Doing, Inserts};
use crate::job::error::{Result, RunError};
use crate::job::{Job, monitor};

/// The entries of one statement.
const STATEMENT_ENTRIES: usize = 128;
/// How often the job listens to the operator while it waits for entries.
const LISTEN_EVERY: Duration = Duration::from_millis(50);

/// Inserts entries into one holder.
pub(super) struct Inserter<'i> {
    index: &'i Definition,
    /// The imposter, and the statements for it.
    pub table: String,
    inserts: Inserts,
}

impl<'i> Inserter<'i> {
    pub fn new(index: &'i Definition) -> Self {
        Self { index, table: String::new(), inserts: Inserts::default() }
    }

    /// Is called first in each transaction.
    pub fn open(&mut self, conn: &Connection, holder: &Holder) -> Result<(), DbError> {
        let Definition { layout, encoding, .. } = self.index;
        let table = holder.open(conn, layout)?;
        if table != self.table {
            let (insert, size) =
                (format!("INSERT OR IGNORE INTO {table}"), (STATEMENT_ENTRIES, layout.fields));
            self.inserts = Inserts::new(&insert, size, &|number| encoding.parameter(number));
            self.table = table;
        }
        Ok(())
    }

    /// Inserts those of `count` entries that the holder does not have.
    pub fn insert(
        &mut self,
        conn: &Connection,
        holder: &mut Holder,
        (entries, count, has_null): (&[u8], usize, bool),
    ) -> Result<(), DbError> {
        if has_null && !holder.has_nulls {
            holder.admit_nulls(conn)?;
            self.open(conn, holder)?;
        }
        self.inserts.run(conn, count, entry::values(entries)).doing("load the entries of an index")
    }
}

/// Loads all that `sorted` delivers. Returns the checksum of the entries that were read from the table.
///
/// With `counts_rows`, each entry counts as a row for the job's limits.
pub(super) fn load(
    job: &mut Job<'_>,
    index: &Definition,
    holder: &mut Holder,
    sorted: &Receiver<Result<Sorted>>,
    counts_rows: bool,
) -> Result<Checksum> {
    job.pace.stage(monitor::Stage::Building, 0, 0);
    let (mut inserter, mut checksum, mut done) = (Inserter::new(index), Checksum::default(), 0);
    while holder.stage == Stage::Loading {
        let mut next = match sorted.recv_timeout(LISTEN_EVERY) {
            Ok(Ok(Sorted::Scanned(all))) => {
                checksum = all;
                job.pace.total(all.entries);
                continue;
            }
            Ok(message) => Some(message?),
            Err(RecvTimeoutError::Timeout) => {
                job.pace.idle(&mut job.session, Duration::from_micros(1))?;
                continue;
            }
            Err(RecvTimeoutError::Disconnected) => {
                return Err(RunError::Panicked { doing: "sorting" });
            }
        };
        let passed = batch::transact(job, |conn, budget| {
            inserter.open(conn, holder)?;
            let mut passed = 0;
            while let Some(message) = next.take() {
                let Sorted::Chunk(Chunk { entries, count, skipped, last_key, has_null }) = message
                else {
                    holder.stage = Stage::Loaded;
                    break;
                };
                inserter.insert(conn, holder, (&entries, count, has_null))?;
                passed += skipped + count as u64;
                if count > 0 {
                    holder.loaded = last_key;
                }
                if budget.spend(if counts_rows { count as u64 } else { 0 }, entries.len() as u64) {
                    next = sorted.recv_timeout(budget.time / 16).ok().transpose()?;
                }
            }
            holder.save(conn)?;
            Ok(passed)
        })?;
        job.pace.passed(passed);
        done += passed;
        // Only an index that was asked to be built online is a stage of its own.
        if counts_rows
            && job.options.sql.online_indexes
            && holder.stage == Stage::Loading
            && done < checksum.entries
        {
            job.pace.end_after_stage(done, checksum.entries);
        }
    }
    Ok(checksum)
}

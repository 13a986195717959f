//! The writer's side of a sort: appends the entries to the holder, as finished pages or many with
//! one statement.

use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::batch;
use super::definition::Definition;
use super::entry::{self, Checksum, Form};
use super::feed::Feed;
use super::holder::{Holder, Stage};
use super::merge::Chunk;
use crate::db::{DbError, Doing, Inserts};
use crate::job::Job;
use crate::job::error::Result;
use crate::job::pace::{Batch, BatchKind};
use crate::pages::{self, Leaves, Placing};

/// How long a transaction of pages waits to become full, before it takes the lock.
const GATHER_TIME: Duration = Duration::from_millis(20);
/// The entries of one statement.
const STATEMENT_ENTRIES: usize = 128;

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

/// The key of the last entry that `holder` has; empty if it has none.
pub(super) fn last_key(
    conn: &Connection,
    index: &Definition,
    holder: &Holder,
) -> Result<Vec<u8>, DbError> {
    let what = "find the last entry of an index";
    let snapshot = conn.unchecked_transaction().doing(what)?;
    let all = index.select_held(&holder.open(conn, &index.layout)?);
    let sql = format!("{all} ORDER BY {} LIMIT 1", index.layout.reversed().order());
    let mut key = Vec::new();
    if let Some(entry) = index.first(conn, &sql, [])? {
        index.encoding.push_key(&index.layout.key, 0, Form::Values, &entry, &mut key);
    }
    snapshot.commit().doing(what).map(|()| key)
}

/// Loads one holder.
struct Loader<'l> {
    holder: &'l mut Holder,
    feed: Feed<'l>,
    inserter: Inserter<'l>,
    /// Whether each entry counts as a row for the job's limits.
    counts_rows: bool,
}

/// Loads all that `feed` delivers. Returns the checksum of the entries that were read from the table.
///
/// With `counts_rows`, each entry counts as a row for the job's limits.
pub(super) fn load(
    job: &mut Job<'_>,
    index: &Definition,
    holder: &mut Holder,
    feed: Feed<'_>,
    counts_rows: bool,
) -> Result<Checksum> {
    let inserter = Inserter::new(index);
    let mut loader = Loader { holder, feed, inserter, counts_rows };
    let mut done = 0;
    while loader.holder.stage == Stage::Loading {
        let first = loader.feed.wait(job)?;
        let total = loader.feed.checksum.entries;
        job.pace.total(total);
        let passed = match first {
            Some(Chunk { count: 0, skipped, .. }) => skipped,
            Some(chunk) if chunk.leaves.is_some() => loader.place(job, chunk)?,
            first => loader.insert(job, first)?,
        };
        job.pace.passed(passed);
        done += passed;
        // Only an index that was asked to be built online is a stage of its own.
        if counts_rows
            && job.options.sql.online_indexes
            && loader.holder.stage == Stage::Loading
            && done < total
        {
            job.pace.end_after_stage(done, total);
        }
    }
    job.pace.gap.finish();
    Ok(loader.feed.checksum)
}

/// Appends all `chunks` within the caller's transaction, as pages or as entries.
pub(super) fn load_at_once(
    conn: &Connection,
    index: &Definition,
    holder: &mut Holder,
    chunks: &[Chunk],
) -> Result<(), DbError> {
    place_chunks(conn, holder, chunks)?;
    let mut inserter = Inserter::new(index);
    inserter.open(conn, holder)?;
    for chunk in chunks.iter().filter(|chunk| chunk.leaves.is_none()) {
        inserter.insert(conn, holder, (&chunk.entries, chunk.count, chunk.has_null))?;
    }
    holder.stage = Stage::Loaded;
    holder.save(conn)
}

fn place_chunks(conn: &Connection, holder: &mut Holder, chunks: &[Chunk]) -> Result<(), DbError> {
    if has_first_null(holder, chunks) {
        holder.admit_nulls(conn)?;
    }
    pages::place(conn, &[(&holder.owner(), &leaves_of(chunks))])
}

/// Whether the holder's b-tree needs another owner before it takes `chunks`.
fn has_first_null(holder: &Holder, chunks: &[Chunk]) -> bool {
    !holder.has_nulls && chunks.iter().any(|chunk| chunk.has_null)
}

fn leaves_of(chunks: &[Chunk]) -> Vec<&Leaves> {
    chunks.iter().filter_map(|chunk| chunk.leaves.as_ref()).collect()
}

impl Loader<'_> {
    fn rows_of(&self, chunk: &Chunk) -> u64 {
        if self.counts_rows { chunk.count as u64 } else { 0 }
    }

    /// Inserts `next` and further chunks in one transaction. Returns how many entries have passed.
    fn insert(&mut self, job: &mut Job<'_>, mut next: Option<Chunk>) -> Result<u64> {
        batch::transact(job, |conn, budget| {
            self.inserter.open(conn, self.holder)?;
            let mut passed = 0;
            while let Some(chunk) = next.take() {
                let entries = (&chunk.entries[..], chunk.count, chunk.has_null);
                self.inserter.insert(conn, self.holder, entries)?;
                passed += chunk.skipped + chunk.count as u64;
                if budget.spend(self.rows_of(&chunk), chunk.bytes() as u64) {
                    next = self.feed.next(Instant::now() + budget.time / 16)?;
                }
            }
            self.save_end(conn)?;
            Ok(passed)
        })
    }

    /// As [`Self::insert`], for chunks of pages.
    fn place(&mut self, job: &mut Job<'_>, first: Chunk) -> Result<u64> {
        job.turn_without_gap()?;
        let room = job.pace.placing_room();
        let deadline = Instant::now() + GATHER_TIME;
        let mut bytes = first.bytes() as u64;
        let mut rows = self.rows_of(&first);
        let mut chunks = vec![first];
        while bytes + bytes / chunks.len() as u64 / 2 < room.bytes
            && rows < room.rows
            && let Some(chunk) = self.feed.next(deadline)?
        {
            bytes += chunk.bytes() as u64;
            rows += self.rows_of(&chunk);
            chunks.push(chunk);
        }

        let (owner, leaves) = (self.holder.owner(), leaves_of(&chunks));
        let trees = [(owner.as_str(), &leaves[..])];
        let placing = Placing::prepare(job.conn(), &trees)?;
        let done = job.session.transact_interruptible(|conn| {
            if has_first_null(self.holder, &chunks) {
                place_chunks(conn, self.holder, &chunks)?;
            } else {
                placing.apply(conn)?;
            }
            Ok(self.save_end(conn)?)
        });
        let done = done.map_err(|error| job.explain_interruption(error))?;
        job.pace.after_commit(done, Batch::new(BatchKind::Placed { bytes }, rows));
        Ok(chunks.iter().map(|chunk| chunk.skipped + chunk.count as u64).sum())
    }

    /// Records that the holder is loaded, if no chunk follows.
    fn save_end(&mut self, conn: &Connection) -> Result<(), DbError> {
        if !self.feed.has_ended() {
            return Ok(());
        }
        self.holder.stage = Stage::Loaded;
        self.holder.save(conn)
    }
}

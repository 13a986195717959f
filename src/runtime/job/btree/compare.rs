//! Compares a holder or an index with its table, by the checksums of their entries in one snapshot. Several threads share
//! the reading.
//!
//! `SQLite` itself reads a holder, whose pages dotfill may have placed. In an index, the dividers
//! are entries too, so ascending entries show that every search finds its way; a [`Sample`] confirms
//! that this order is `SQLite`'s. What `SQLite` has written is read from its pages where that is possible, which is several times faster.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use rusqlite::Connection;

use super::build::THREADS_MAX;
use super::connections::{open_reader, open_readers};
use super::definition::Definition;
use super::entry::{Checksum, Form};
use super::holder::Holder;
use super::order::RowOrder;
use super::sample::Sample;
use super::schema::Object;
use super::write_log::WriteLog;
use crate::db::imposter::has_rounded_integer;
use crate::db::raw_pages::RawPages;
use crate::db::{self, DbError, Range};
use crate::job::Job;
use crate::job::cancellable::run_cancellable;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::pool::share;
use crate::job::progress::ReadProgress;
use crate::job::thresholds::thresholds;
use crate::pages::{self, Format};

const WHAT: &str = "compare an index with its table";

/// Entries between two reports of progress.
const REPORT_EVERY: u64 = 1 << 14;

/// The most indexes that share a snapshot. The WAL grows while that lasts.
const INDEXES_MAX: usize = 6;
/// The most threads that read one holder. Each must step over the entries of those before it.
const HOLDER_PARTS_MAX: u64 = 8;
/// The most ranges of a table.
const TABLE_PARTS_MAX: u64 = 32;

/// Where the entries are.
#[derive(Clone, Copy)]
enum Held<'h> {
    By(&'h Holder),
    /// In the index of this name.
    In(&'h str),
}

/// What the entries of a holder are compared with.
#[derive(Clone, Copy)]
pub(super) enum Expected<'e> {
    /// Nobody has written the table since it had this checksum. The log has the writes from now on.
    Scanned(Checksum, Option<&'e WriteLog<'e>>),
    /// The table is read again. Entries of the log's records count on neither side.
    /// The holder has about so many entries, if that is known.
    Table(Option<u64>, Option<&'e WriteLog<'e>>),
}

/// What one thread reads at a time.
enum Part<'p> {
    /// Of the index at this place; up to its end if there is no limit.
    Entries {
        at: usize,
        offset: u64,
        limit: Option<u64>,
    },
    /// Of an index that is read from its pages: see [`pages::walk_stripe`].
    Stripe {
        at: usize,
        name: &'p str,
        stripe: (u64, u64),
    },
    Rows(Range),
}

/// The checksums of one index.
#[derive(Clone, Copy, Default)]
struct Sums {
    held: Checksum,
    expected: Checksum,
    is_misordered: bool,
    has_missed: bool,
    has_large_reals: bool,
}

impl Sums {
    fn agree(self) -> bool {
        self.held == self.expected && !self.is_misordered
    }

    fn add_sample(&mut self, sample: Sample<'_>) -> Result<(), DbError> {
        let findings = sample.finish()?;
        self.has_missed |= findings.has_missed;
        self.has_large_reals |= findings.has_large_reals;
        Ok(())
    }

    fn find_flaw(self, holder: &Holder) -> Option<Flaw> {
        if self.agree() {
            self.has_missed.then_some(Flaw::MissesRows)
        } else if holder.has_nulls && self.held.entries < self.expected.entries {
            Some(Flaw::Emptied)
        } else {
            Some(Flaw::Differs)
        }
    }
}

/// Why a holder must not become the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// Its entries are not those of the table, or do not ascend.
    Differs,
    /// It lacks entries, and has NULLs. `REINDEX` empties such a holder.
    Emptied,
    /// It has passed our own comparison, but `SQLite` does not find a row through it.
    MissesRows,
    /// The table has a value that only `CREATE INDEX` reads exactly: see [`has_rounded_integer`].
    Rounded,
}

/// Returns the number of entries of `holder`, and its flaw. It calls `at_snapshot` with the job's connection, which holds
/// the write lock, at the moment whose rows it compares.
pub(super) fn compare(
    job: &mut Job<'_>,
    index: &Definition,
    holder: &Holder,
    expected: Expected<'_>,
    at_snapshot: &mut dyn FnMut(&Connection) -> Result<()>,
) -> Result<(u64, Option<Flaw>)> {
    let sums = sum(job, &[(index, Held::By(holder))], expected, at_snapshot)?[0];
    let mut flaw = sums.find_flaw(holder);
    if sums.has_large_reals {
        let leave = Arc::default();
        let conn = open_reader(job, &leave)?;
        let is_rounded = run_cancellable(job, &leave, &mut |_| Ok(()), move |_| {
            Ok(has_rounded_integer(&conn, &index.table, &index.reads)?)
        })?;
        flaw = is_rounded.then_some(Flaw::Rounded).or(flaw);
    }
    Ok((sums.held.entries, flaw))
}

/// Compares `holder` with the `scanned` entries, within the transaction of `conn`.
pub(super) fn compare_at_once(
    conn: &Connection,
    index: &Definition,
    holder: &Holder,
    scanned: Checksum,
) -> Result<Option<Flaw>, DbError> {
    let imposter = holder.open(conn, &index.layout)?;
    let mut sums = Sums { expected: scanned, ..Sums::default() };
    let mut sample = Sample::new(conn, index, &imposter);
    sums.is_misordered = !select_entries(conn, index, &imposter, 0, None, &mut |entry| {
        sums.held.add(Checksum::of(entry));
        sample.offer(entry);
    })?;
    sums.add_sample(sample)?;
    if sums.has_large_reals && has_rounded_integer(conn, &index.table, &index.reads)? {
        return Ok(Some(Flaw::Rounded));
    }
    Ok(sums.find_flaw(holder))
}

/// Whether each of the named indexes has the entries of its definition. Neighbours share a scan of their table.
pub(super) fn compare_existing(job: &mut Job<'_>, indexes: &[(&str, &Definition)]) -> Result<bool> {
    let indexes: Vec<_> = indexes.iter().map(|(name, index)| (*index, Held::In(name))).collect();
    let alike = indexes.chunk_by(|(one, _), (next, _)| one.has_rows_of(next));
    for group in alike.flat_map(|group| group.chunks(INDEXES_MAX)) {
        match sum(job, group, Expected::Table(None, None), &mut |_| Ok(())) {
            Ok(sums) if sums.iter().all(|one| one.agree()) => {}
            // Building the index names the row for which an expression fails.
            Err(RunError::Db(error))
                if error.is_row_error() && !job.session.schema_changed()? =>
            {
                return Ok(false);
            }
            other => return other.map(|_| false),
        }
    }
    Ok(true)
}

/// Reads `indexes`, which have the same rows, and what they are compared with.
fn sum(
    job: &mut Job<'_>,
    indexes: &[(&Definition, Held<'_>)],
    expected: Expected<'_>,
    at_snapshot: &mut dyn FnMut(&Connection) -> Result<()>,
) -> Result<Vec<Sums>> {
    let (leave, first) = (Arc::<AtomicBool>::default(), indexes[0].0);
    let mut sums = vec![Sums::default(); indexes.len()];
    let mut threads = job.threads_beside_writers().min(THREADS_MAX);
    let (parts, log): (Vec<Part<'_>>, _) = match expected {
        Expected::Scanned(scanned, log) => {
            sums[0].expected = scanned;
            (entry_parts(0, scanned.entries, threads).collect(), log)
        }
        Expected::Table(_, log) => {
            threads = job.threads_in_snapshot().min(THREADS_MAX);
            let rows = thresholds().snapshot_rows;
            let ranges = Range::dividing(job.conn(), &first.table, rows, TABLE_PARTS_MAX)?;
            (ranges.into_iter().map(Part::Rows).collect(), log)
        }
    };
    let unlisted = if matches!(expected, Expected::Table(..)) { indexes.len() } else { 0 };
    let readers = open_readers(job, threads.min(parts.len() + unlisted), &leave)?;
    readers.iter().try_for_each(|conn| first.equip(conn))?;
    job.begin_snapshots(&mut |conn| {
        readers.iter().try_for_each(db::begin_snapshot)?;
        at_snapshot(conn)
    })?;
    let names: Vec<&str> = indexes.iter().map(|(index, _)| index.name.as_str()).collect();
    job.pace.stage_of_indexes(Stage::Verifying, &names);
    let reads_pages = !job.options.sql.no_pages && RawPages::are_available();
    let format = reads_pages.then(|| Format::of(&readers[0])).transpose()?;
    // A cut-over has an integrity check for its copies.
    let searches_all = job.options.sql.prove && log.is_some();
    let counts_pending = matches!(expected, Expected::Scanned(..));
    run_cancellable(job, &leave, &mut |_| Ok(()), move |progress| {
        let pending = log.map(|log| read_log(&readers[0], log)).transpose()?.unwrap_or_default();
        let reading = Reading {
            indexes,
            format,
            pending,
            counts_pending,
            searches_all,
            progress,
            sums: Mutex::new(sums),
        };
        let mut parts = parts;
        if let Expected::Table(entries, _) = expected {
            // The long parts begin first. The first range may be the whole table, and the others go to whichever
            // thread is free. An index takes longer to read than its table, so all threads share it if they can.
            let threads = readers.len() - usize::from(parts.len() < readers.len());
            parts.splice(1..1, reading.divide_indexes(&readers[0], threads, entries)?);
        }
        share(readers, &parts, &|conn, part| match part {
            Part::Entries { at, offset, limit } => reading.read_entries(conn, *at, *offset, *limit),
            Part::Stripe { at, name, stripe } => reading.walk_entries(conn, *at, name, *stripe),
            Part::Rows(range) => reading.read_rows(conn, range),
        })?;
        Ok(reading.sums.into_inner())
    })
}

/// Splits index number `at`, which has about so many `entries`, for the threads. The last part
/// reads to its end.
fn entry_parts<'p>(at: usize, entries: u64, threads: usize) -> impl Iterator<Item = Part<'p>> {
    let parts =
        (entries / thresholds().snapshot_rows).min(threads as u64).clamp(1, HOLDER_PARTS_MAX);
    let size = entries / parts;
    (0..parts).map(move |part| Part::Entries {
        at,
        offset: part * size,
        limit: (part + 1 < parts).then_some(size),
    })
}

/// The hashes of the entries that the log's records will delete or insert.
fn read_log(conn: &Connection, log: &WriteLog<'_>) -> Result<HashSet<u128>> {
    let (mut pending, mut last) = (HashSet::new(), 0);
    while let Some((id, entries)) = log.next(conn, last)? {
        pending.extend(entries.iter().flatten().map(|entry| Checksum::of(entry).hash()));
        last = id;
    }
    Ok(pending)
}

/// What the threads share.
struct Reading<'r> {
    indexes: &'r [(&'r Definition, Held<'r>)],
    /// That of the database, if its pages may be read.
    format: Option<Format>,
    pending: HashSet<u128>,
    /// Whether the expected checksum is older than the pending writes.
    counts_pending: bool,
    searches_all: bool,
    progress: &'r ReadProgress<'r>,
    sums: Mutex<Vec<Sums>>,
}

impl<'r> Reading<'r> {
    /// Splits all indexes for so many `threads`. Each has about so many `entries`, if that is known.
    fn divide_indexes(
        &self,
        conn: &Connection,
        threads: usize,
        entries: Option<u64>,
    ) -> Result<Vec<Part<'r>>> {
        let (mut parts, each) = (Vec::new(), threads / self.indexes.len());
        for (at, (index, held)) in self.indexes.iter().enumerate() {
            if let (Held::In(name), Some(_)) = (held, self.format) {
                let stripes = threads.div_ceil(self.indexes.len()).max(1) as u64;
                parts.extend((0..stripes).map(|own| Part::Stripe {
                    at,
                    name,
                    stripe: (own, stripes),
                }));
            } else {
                let count = || if each > 1 { index.table.count_rows(conn) } else { Ok(0) };
                let rows = entries.map_or_else(count, Ok)?;
                parts.extend(entry_parts(at, rows, each));
            }
        }
        Ok(parts)
    }

    /// Reports so many `entries`, between two pieces of work.
    fn pass(&self, entries: u64) {
        self.progress.passed(entries);
        db::threads::leave_headroom();
    }

    /// Returns false if a pending write concerns the entry.
    fn add(&self, checksum: &mut Checksum, entry: &[u8]) -> bool {
        let one = Checksum::of(entry);
        let is_settled = self.pending.is_empty() || !self.pending.contains(&one.hash());
        if is_settled || self.counts_pending {
            checksum.add(one);
        }
        is_settled
    }

    fn read_rows(&self, conn: &Connection, range: &Range) -> Result<()> {
        let found = match self.walk_rows(conn, range)? {
            Some(found) => found,
            None => self.select_rows(conn, range)?,
        };
        self.sums.lock().iter_mut().zip(found).for_each(|(sums, more)| sums.expected.add(more));
        self.pass(0);
        Ok(())
    }

    fn select_rows(&self, conn: &Connection, range: &Range) -> Result<Vec<Checksum>> {
        let mut found = vec![Checksum::default(); self.indexes.len()];
        let mut add = |at: usize, entry: &[u8]| _ = self.add(&mut found[at], entry);
        match self.indexes {
            [(index, Held::By(_))] => {
                index.scan_as(Form::Values, conn, range, &mut |entry| add(0, entry))?;
            }
            all => all[0].0.scan_together(conn, range, all.iter().map(|one| one.0), &mut add)?,
        }
        Ok(found)
    }

    /// Returns `None` if an entry needs more than the record of its row.
    fn walk_rows(&self, conn: &Connection, range: &Range) -> Result<Option<Vec<Checksum>>> {
        let readers = self.indexes.iter().map(|(index, _)| index.stored.clone());
        let Some(mut readers) = readers.collect::<Option<Vec<_>>>() else { return Ok(None) };
        let table = &self.indexes[0].0.table;
        let order = RowOrder::of(conn, table)?.filter(|_| self.format.is_some());
        let Some(order) = order else { return Ok(None) };

        let mut found = vec![Checksum::default(); readers.len()];
        let mut entry = Vec::new();
        let mut is_complete = true;
        let root = Object::existing(conn, &table.name)?.root();
        // The statement that reads the pages notices when the job is cancelled.
        order.walk(&mut pages::pages_of(conn)?, root, range, |row| {
            for (reader, checksum) in readers.iter_mut().zip(&mut found) {
                entry.clear();
                is_complete =
                    is_complete && reader.read(row.rowid, row.record, &mut entry).is_some();
                self.add(checksum, &entry);
            }
            Ok(())
        })?;
        Ok(is_complete.then_some(found))
    }

    fn walk_entries(
        &self,
        conn: &Connection,
        at: usize,
        name: &str,
        stripe: (u64, u64),
    ) -> Result<()> {
        let (index, root) = (self.indexes[at].0, Object::existing(conn, name)?.root());
        let (mut checksum, mut entry) = (Checksum::default(), Vec::new());
        let visit = &mut |_, record: &[u8]| {
            self.add(&mut checksum, index.read_held(record, &mut entry));
            if checksum.entries % REPORT_EVERY == 0 {
                self.pass(REPORT_EVERY);
            }
            Ok(())
        };
        pages::walk_stripe(&mut pages::pages_of(conn)?, Format::of(conn)?, root, stripe, visit)?;
        self.sums.lock()[at].held.add(checksum);
        Ok(())
    }

    fn read_entries(
        &self,
        conn: &Connection,
        at: usize,
        offset: u64,
        limit: Option<u64>,
    ) -> Result<()> {
        let (index, held) = self.indexes[at];
        let mut checksum = Checksum::default();
        let mut read = 0;
        let mut sample = match held {
            Held::By(holder) => Some(Sample::new(conn, index, &holder.open(conn, &index.layout)?)),
            Held::In(_) => None,
        };
        if self.searches_all
            && let Some(sample) = &mut sample
        {
            sample.take_all();
        }
        let mut add = |entry: &[u8]| {
            if self.add(&mut checksum, entry)
                && let Some(sample) = &mut sample
            {
                sample.offer(entry);
            }
            read += 1;
            if read % REPORT_EVERY == 0 {
                self.pass(REPORT_EVERY);
            }
        };
        let imposter = match held {
            Held::In(name) => index.layout.open(conn, Object::existing(conn, name)?.root_page)?,
            Held::By(holder) => holder.open(conn, &index.layout)?,
        };
        let is_ordered = select_entries(conn, index, &imposter, offset, limit, &mut add)?;
        let sums = &mut self.sums.lock()[at];
        sums.held.add(checksum);
        sums.is_misordered |= !is_ordered;
        Ok(sample.map_or(Ok(()), |sample| sums.add_sample(sample))?)
    }
}

/// Hands some entries of an imposter to `take`. Returns whether each follows the one before it.
fn select_entries(
    conn: &Connection,
    index: &Definition,
    imposter: &str,
    offset: u64,
    limit: Option<u64>,
    take: &mut dyn FnMut(&[u8]),
) -> Result<bool, DbError> {
    let sql = format!("{} LIMIT ifnull(?1, -1) OFFSET ?2", index.select_held(imposter));
    // The last entry of the part before is read for its key only.
    let overlap = offset.min(1);
    let bounds = (limit.map(|limit| limit + overlap), offset - overlap);
    let mut is_own = overlap == 0;
    let mut is_ordered = true;
    let mut key = Vec::new();
    let mut previous = Vec::new();
    db::scan(conn, (WHAT, &sql), bounds, &mut |row| {
        let entry = row.span(&(0..index.layout.fields));
        key.clear();
        index.encoding.push_key(&index.layout.key, 0, Form::Values, entry, &mut key);
        is_ordered &= previous < key;
        std::mem::swap(&mut previous, &mut key);
        if std::mem::replace(&mut is_own, true) {
            take(entry);
        }
        Ok(true)
    })?;
    Ok(is_ordered)
}

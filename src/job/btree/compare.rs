//! Compares a holder or an index with its table, by the checksums of their entries in one snapshot. Several threads share
//! the reading.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use rusqlite::Connection;

use super::batch;
use super::build::THREADS_MAX;
use super::definition::Definition;
use super::entry::Checksum;
use super::holder::Holder;
use super::schema::Object;
use super::write_log::WriteLog;
use crate::db::crdt::reader;
use crate::db::{self, Range};
use crate::job::Job;
use crate::job::cancellable::run_cancellable;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::progress::{ReadProgress, listen};
use crate::job::thresholds::thresholds;
use crate::job::unordered::share;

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
    /// Nobody has written the table since it had this checksum.
    Scanned(Checksum),
    /// The table is read again. Entries of the log's records count on neither side.
    Table(Option<&'e WriteLog<'e>>),
}

/// What one thread reads at a time.
enum Part {
    /// Of the index at this place; up to its end if there is no limit.
    Entries {
        at: usize,
        offset: u64,
        limit: Option<u64>,
    },
    Rows(Range),
}

/// The checksums of one index.
#[derive(Clone, Copy, Default)]
struct Sums {
    held: Checksum,
    expected: Checksum,
}

/// Returns the number of entries if they are those of the table, and `None` if they differ.
pub(super) fn compare(
    job: &mut Job<'_>,
    index: &Definition,
    holder: &Holder,
    expected: Expected<'_>,
) -> Result<Option<u64>> {
    let Sums { held, expected } = sum(job, &[(index, Held::By(holder))], expected)?[0];
    Ok((held == expected).then_some(held.entries))
}

/// Whether each of the named indexes has the entries of its definition. Neighbours share a scan of their table.
pub(super) fn compare_existing(job: &mut Job<'_>, indexes: &[(&str, Definition)]) -> Result<bool> {
    let indexes: Vec<_> = indexes.iter().map(|(name, index)| (index, Held::In(name))).collect();
    let alike = indexes.chunk_by(|(one, _), (next, _)| one.has_rows_of(next));
    for group in alike.flat_map(|group| group.chunks(INDEXES_MAX)) {
        match sum(job, group, Expected::Table(None)) {
            Ok(sums) if sums.iter().all(|one| one.held == one.expected) => {}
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
) -> Result<Vec<Sums>> {
    let (leave, first) = (Arc::<AtomicBool>::default(), indexes[0].0);
    let mut sums = vec![Sums::default(); indexes.len()];
    let mut threads = job.threads_beside_writers().min(THREADS_MAX);
    let (mut parts, log): (Vec<Part>, _) = match expected {
        Expected::Scanned(scanned) => {
            sums[0].expected = scanned;
            (entry_parts(0, scanned.entries, threads).collect(), None)
        }
        Expected::Table(log) => {
            threads = job.threads_in_snapshot().min(THREADS_MAX);
            let rows = thresholds().snapshot_rows;
            let ranges = Range::dividing(job.conn(), &first.table, rows, TABLE_PARTS_MAX)?;
            (ranges.into_iter().map(Part::Rows).collect(), log)
        }
    };
    let unlisted = if matches!(expected, Expected::Table(_)) { indexes.len() } else { 0 };
    let readers = (0..threads.min(parts.len() + unlisted)).map(|_| open(job, first, &leave));
    let readers = readers.collect::<Result<Vec<_>>>()?;
    // Under the write lock, all get the same snapshot.
    batch::transact(job, |_, _| Ok(readers.iter().try_for_each(db::begin_snapshot)?))?;
    job.pace.stage(Stage::Verifying, 0, 0);
    run_cancellable(job, &leave, &mut |_| Ok(()), move |progress| {
        let pending = log.map(|log| read_log(&readers[0], log)).transpose()?.unwrap_or_default();
        let reading = Reading { indexes, pending, progress, sums: Mutex::new(sums) };
        if let Some(threads) = (readers.len() / 2).checked_div(unlisted) {
            // The table takes about half of the threads.
            let rows = if threads > 1 { first.table.count_rows(&readers[0])? } else { 0 };
            // The long parts begin first. The first range may be the whole table.
            parts.splice(1..1, (0..unlisted).flat_map(|at| entry_parts(at, rows, threads)));
        }
        share(readers, &parts, &|conn, part| match part {
            Part::Entries { at, offset, limit } => reading.read_entries(conn, *at, *offset, *limit),
            Part::Rows(range) => reading.read_rows(conn, range),
        })?;
        Ok(reading.sums.into_inner())
    })
}

/// Splits index number `at`, which has about so many `entries`, for the threads. The last part
/// reads to its end.
fn entry_parts(at: usize, entries: u64, threads: usize) -> impl Iterator<Item = Part> {
    let parts =
        (entries / thresholds().snapshot_rows).min(threads as u64).clamp(1, HOLDER_PARTS_MAX);
    let size = entries / parts;
    (0..parts).map(move |part| Part::Entries {
        at,
        offset: part * size,
        limit: (part + 1 < parts).then_some(size),
    })
}

fn open(job: &Job<'_>, index: &Definition, leave: &Arc<AtomicBool>) -> Result<Connection> {
    let mut conn = reader(&job.db)?;
    index.equip(&conn)?;
    listen(&mut conn, Some(leave))?;
    Ok(conn)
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
    pending: HashSet<u128>,
    progress: &'r ReadProgress<'r>,
    sums: Mutex<Vec<Sums>>,
}

impl Reading<'_> {
    fn add(&self, checksum: &mut Checksum, entry: &[u8]) {
        let one = Checksum::of(entry);
        if self.pending.is_empty() || !self.pending.contains(&one.hash()) {
            checksum.add(one);
        }
    }

    fn read_rows(&self, conn: &Connection, range: &Range) -> Result<()> {
        let mut found = vec![Checksum::default(); self.indexes.len()];
        let mut add = |at: usize, entry: &[u8]| self.add(&mut found[at], entry);
        match self.indexes {
            [(index, Held::By(_))] => index.scan(conn, range, &mut |entry| add(0, entry))?,
            all => all[0].0.scan_together(conn, range, all.iter().map(|one| one.0), &mut add)?,
        }
        self.sums.lock().iter_mut().zip(found).for_each(|(sums, more)| sums.expected.add(more));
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
        let all = index.select_held(&match held {
            Held::By(holder) => holder.open(conn, &index.layout),
            Held::In(name) => index.layout.open(conn, Object::existing(conn, name)?.root_page),
        }?);
        let sql = format!("{all} LIMIT ifnull(?1, -1) OFFSET ?2");
        let (mut checksum, mut read) = (Checksum::default(), 0);
        db::scan(conn, (WHAT, &sql), (limit, offset), &mut |row| {
            self.add(&mut checksum, row.span(&(0..index.layout.fields)));
            read += 1;
            if read % REPORT_EVERY == 0 {
                self.progress.passed(REPORT_EVERY);
            }
            Ok(true)
        })?;
        self.sums.lock()[at].held.add(checksum);
        Ok(())
    }
}

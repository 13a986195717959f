//! Compares a holder or an index with its table, by the checksums of their entries in one snapshot.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use rusqlite::Connection;

use super::batch;
use super::definition::Definition;
use super::entry::Checksum;
use super::holder::Holder;
use super::schema::Object;
use super::write_log::WriteLog;
use crate::db::crdt::reader;
use crate::db::{self, Range, threads};
use crate::job::Job;
use crate::job::cancellable::run_cancellable;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::progress::{ReadProgress, listen};

const WHAT: &str = "compare an index with its table";

/// Entries between two reports of progress.
const REPORT_EVERY: u64 = 1 << 14;

/// The most indexes that share a snapshot. The WAL grows while that lasts.
const INDEXES_MAX: usize = 6;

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

/// Returns the number of entries if they are those of the table, and `None` if they differ.
pub(super) fn compare(
    job: &mut Job<'_>,
    index: &Definition,
    holder: &Holder,
    expected: Expected<'_>,
) -> Result<Option<u64>> {
    let (leave, holder) = (Arc::<AtomicBool>::default(), Held::By(holder));
    let (of_holder, of_table) = (open(job, index, &leave)?, open(job, index, &leave)?);
    begin_snapshot(job, &[&of_holder, &of_table])?;
    run_cancellable(job, &leave, &mut |_| Ok(()), move |read_progress| {
        let log = match expected {
            Expected::Table(log) => log,
            Expected::Scanned(scanned) => {
                drop(of_table);
                let held =
                    read_holder(&of_holder, (index, holder), &HashSet::new(), read_progress)?;
                return Ok((held == scanned).then_some(held.entries));
            }
        };
        let pending = &log.map_or_else(|| Ok(HashSet::new()), |log| read_log(&of_table, log))?;
        std::thread::scope(|scope| {
            let table = threads::spawn(scope, move || {
                let mut checksum = Checksum::default();
                index.scan(&of_table, &Range::beyond(None), &mut |entry| {
                    add(&mut checksum, entry, pending);
                })?;
                Ok::<_, RunError>(checksum)
            })?;
            let held = read_holder(&of_holder, (index, holder), pending, read_progress)?;
            let table = table.join().map_err(|_| RunError::Panicked { doing: "verifying" })??;
            Ok((held == table).then_some(held.entries))
        })
    })
}

/// Whether each of the named indexes has the entries of its definition. Neighbours share a scan of their table.
pub(super) fn compare_existing(job: &mut Job<'_>, indexes: &[(&str, Definition)]) -> Result<bool> {
    let alike = indexes.chunk_by(|(_, one), (_, next)| one.has_rows_of(next));
    for group in alike.flat_map(|group| group.chunks(INDEXES_MAX)) {
        match compare_group(job, group) {
            Ok(true) => {}
            // Building the index names the row for which an expression fails.
            Err(RunError::Db(error))
                if error.is_row_error() && !job.session.schema_changed()? =>
            {
                return Ok(false);
            }
            other => return other,
        }
    }
    Ok(true)
}

/// One thread reads the table. The others read one index after another, and that one joins them when it is done.
fn compare_group(job: &mut Job<'_>, indexes: &[(&str, Definition)]) -> Result<bool> {
    let (leave, first) = (Arc::<AtomicBool>::default(), &indexes[0].1);
    let threads = job.threads_beside_writers().clamp(2, indexes.len() + 1);
    let own = open(job, first, &leave)?;
    let others = (1..threads).map(|_| open(job, first, &leave)).collect::<Result<Vec<_>>>()?;
    begin_snapshot(job, &others.iter().chain([&own]).collect::<Vec<_>>())?;
    run_cancellable(job, &leave, &mut |_| Ok(()), move |read_progress| {
        let next = AtomicUsize::new(0);
        let read_indexes = &|conn: Connection| -> Result<Vec<(usize, Checksum)>> {
            let places = std::iter::repeat_with(|| next.fetch_add(1, Relaxed));
            let read = |at: usize| {
                let (name, index) = &indexes[at];
                Ok((
                    at,
                    read_holder(&conn, (index, Held::In(name)), &HashSet::new(), read_progress)?,
                ))
            };
            places.take_while(|at| *at < indexes.len()).map(read).collect()
        };
        std::thread::scope(|scope| {
            let mut running = Vec::new();
            for conn in others {
                running.push(threads::spawn(scope, move || read_indexes(conn))?);
            }
            let mut expected = vec![Checksum::default(); indexes.len()];
            first.scan_together(
                &own,
                indexes.iter().map(|(_, index)| index),
                &mut |at, entry| {
                    expected[at].add(Checksum::of(entry));
                },
            )?;
            let mut held = read_indexes(own)?;
            for thread in running {
                held.extend(thread.join().map_err(|_| RunError::Panicked { doing: "verifying" })??);
            }
            Ok(held.iter().all(|(at, checksum)| expected[*at] == *checksum))
        })
    })
}

fn open(job: &Job<'_>, index: &Definition, leave: &Arc<AtomicBool>) -> Result<Connection> {
    let mut conn = reader(&job.db)?;
    index.equip(&conn)?;
    listen(&mut conn, Some(leave))?;
    Ok(conn)
}

/// Under the write lock, all `readers` get the same snapshot.
fn begin_snapshot(job: &mut Job<'_>, readers: &[&Connection]) -> Result<()> {
    batch::transact(job, |_, _| Ok(readers.iter().copied().try_for_each(db::begin_snapshot)?))?;
    job.pace.stage(Stage::Verifying, 0, 0);
    Ok(())
}

fn add(checksum: &mut Checksum, entry: &[u8], pending: &HashSet<u128>) {
    let one = Checksum::of(entry);
    if pending.is_empty() || !pending.contains(&one.hash()) {
        checksum.add(one);
    }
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

fn read_holder(
    conn: &Connection,
    (index, holder): (&Definition, Held<'_>),
    pending: &HashSet<u128>,
    read_progress: &ReadProgress<'_>,
) -> Result<Checksum> {
    let sql = index.select_held(&match holder {
        Held::By(holder) => holder.open(conn, &index.layout),
        Held::In(name) => index.layout.open(conn, Object::existing(conn, name)?.root_page),
    }?);
    let (mut checksum, mut read) = (Checksum::default(), 0);
    db::scan(conn, (WHAT, &sql), [], &mut |row| {
        add(&mut checksum, row.span(&(0..index.layout.fields)), pending);
        read += 1;
        if read % REPORT_EVERY == 0 {
            read_progress.passed(REPORT_EVERY);
        }
        Ok(true)
    })?;
    Ok(checksum)
}

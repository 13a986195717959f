//! Compares a holder with its table, by the checksums of their entries in one snapshot.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rusqlite::Connection;

use super::batch;
use super::definition::Definition;
use super::entry::Checksum;
use super::holder::Holder;
use super::schema::Object;
use super::write_log::WriteLog;
use crate::db::crdt::reader;
use crate::db::{self, Doing, Range, Sql, threads};
use crate::job::Job;
use crate::job::cancellable::run_cancellable;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::progress::{ReadProgress, listen};

const WHAT: &str = "compare an index with its table";

/// Entries between two reports of progress.
const REPORT_EVERY: u64 = 1 << 14;

/// Where the entries are.
#[derive(Clone, Copy)]
pub(super) enum Held<'h> {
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
    holder: Held<'_>,
    expected: Expected<'_>,
) -> Result<Option<u64>> {
    let leave = Arc::<AtomicBool>::default();
    let open = || -> Result<Connection> {
        let mut conn = reader(&job.db)?;
        index.equip(&conn)?;
        listen(&mut conn, Some(&leave))?;
        Ok(conn)
    };
    let (of_holder, of_table) = (open()?, open()?);
    // Under the write lock, both get the same snapshot.
    batch::transact(job, |_, _| {
        [&of_holder, &of_table].into_iter().try_for_each(|conn| {
            conn.execute_batch("BEGIN").doing(WHAT)?;
            Ok(conn.setting::<i64>("schema_version").map(drop)?)
        })
    })?;
    job.pace.stage(Stage::Verifying, 0, 0);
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

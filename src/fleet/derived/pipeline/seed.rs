//! Reading whose cells are users' already, before the first cell is filled.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use rusqlite::Connection;

use super::prepare::Prepared;
use super::slices::for_each_slice;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::{self, Doing, Splitter, Table};
use crate::derived::kind::Subject;
use crate::derived::kind::column::Target;
use crate::derived::kind::column::notes::note_indexes;
use crate::derived::kind::column::seed::Seeder;
use crate::derived::pipeline::DerivedJob;
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::pace::Batch;
use crate::job::state::ChangeRow;

/// Notes that one transaction settles, at most.
const NOTES: u64 = 500;
/// Rows that one transaction looks at, at most.
const RANGE_ROWS: u64 = 2000;
/// The keys that one transaction stores.
const BATCH_KEYS: usize = 500;

/// Seeds the users' keys of a column, unless that has been done. Begins again after a stop, which does no harm: a key is
/// noted once. A set needs none: whose an add is can be told from the add.
pub(crate) fn seed(job: &mut DerivedJob<'_>, ready: &mut Prepared) -> Result<()> {
    let Prepared { subject, change } = ready;
    let Some(column) = subject.as_column().filter(|_| !change.seeded) else { return Ok(()) };
    let seeder = column.ownership_scan(change);
    job.with_schema_retry(subject, |job| match seeder.clocks() {
        Some(cr) => seed_clock(job, &seeder, cr, change),
        None => seed_rows(job, subject.table(), &seeder, change),
    })?;
    // The last notes are taken in the transaction that ends it: each later one is a change to what was read.
    while !change.seeded {
        job.turn()?;
        let done = job.session.transact_again(|conn| {
            let is_seeded = seeder.settle(conn, &change.migration, NOTES)? < NOTES;
            ChangeRow { seeded: is_seeded, ..change.clone() }.save(conn)?;
            Ok(is_seeded)
        })?;
        change.seeded = job.pace.after_commit(done, Batch::rows(0));
    }
    Ok(())
}

/// Runs `restore`, which puts lost triggers back, and notes the cells that users own at that very moment. [`seed`] cannot
/// tell them from outdated values once the application has written their rows again.
pub(super) fn restore_triggers(
    job: &mut Job<'_>,
    column: Option<&Target>,
    change: &mut ChangeRow,
    restore: impl Fn(&Connection, &mut ChangeRow) -> Result<()>,
) -> Result<()> {
    let column = match column {
        Some(column)
            if column.ownership_scan(change).needs_snapshot()
                && db::has_table(job.conn(), &column.dirty_table())?
                && db::has_table(job.conn(), &column.user_table())? =>
        {
            column
        }
        _ => return job.session.transact_again(|conn| restore(conn, change)).map(drop),
    };
    let (seeder, what) = (column.ownership_scan(change), "read which cells users own");
    job.session
        .transact_again(|conn| Ok(conn.execute_batch(&note_indexes(column)).doing(what)?))?;
    Arc::clone(&job.pace.readers).read_long(|reader| {
        job.session.transact_again(|conn| {
            if reader.is_autocommit() {
                db::begin_snapshot(reader)?;
            }
            restore(conn, change)
        })?;
        let mut splitter = Splitter::new(&column.table, RANGE_ROWS, None);
        while !job.options.cancel.load(Ordering::Relaxed)
            && let Some(range) = splitter.next_range(reader)?
        {
            let mut keys = Vec::new();
            seeder.find(reader, &range, &mut keys)?;
            // No turn is taken: it could wait for the WAL, which this snapshot holds.
            for batch in keys.chunks(BATCH_KEYS) {
                let done = job.session.transact_again(|conn| Ok(seeder.note_keys(conn, batch)?))?;
                job.pace.after_commit(done, None);
            }
        }
        Ok(reader.execute_batch("COMMIT").doing(what)?)
    })
}

/// Marks the rows as dirty whose cell was a user's until a merge recreated them.
pub(crate) fn mark_recreated(job: &mut DerivedJob<'_>, subject: &Subject) -> Result<()> {
    let Some(column) = subject.as_column().filter(|_| subject.is_replicated()) else {
        return Ok(());
    };
    let version = job.session.data_version()?;
    if job.searched.get(&column.n) == Some(&version) {
        return Ok(());
    }
    job.with_schema_retry(subject, |job| {
        let keys = match column.find_recreated(job.conn()) {
            Err(_) if job.session.schema_changed()? => return Err(RunError::SchemaChanged),
            keys => keys?,
        };
        for batch in keys.chunks(BATCH_KEYS) {
            job.commit(None, |conn| Ok(column.mark_dirty(conn, batch)?))?;
        }
        Ok(())
    })?;
    job.searched.insert(column.n, version);
    Ok(())
}

fn seed_rows(
    job: &mut Job<'_>,
    table: &Table,
    seeder: &Seeder<'_>,
    change: &ChangeRow,
) -> Result<()> {
    job.pace.stage(Stage::Scanning, 0, change.rows_total);
    let rows = job.pace.tuning().batch_rows_max.min(RANGE_ROWS);
    let mut splitter = Splitter::new(table, rows, None);
    while let Some(range) = splitter.next_range(job.conn())? {
        let batch = Batch { rows_written: 0, passed: range.rows, ..Batch::rows(range.rows) };
        job.commit(batch, |conn| Ok(seeder.note(conn, &range)?))?;
    }
    Ok(())
}

/// Reads the clock table in slices of key numbers, on all threads; only slices that hold rows of the column take
/// the write lock.
fn seed_clock(
    job: &mut Job<'_>,
    seeder: &Seeder<'_>,
    cr: &CrTable,
    change: &mut ChangeRow,
) -> Result<()> {
    let end = Seeder::clock_end(job.conn(), cr)?;
    job.pace.stage(Stage::Scanning, 0, end.unsigned_abs());
    // Our triggers note what is written after a slice was read.
    let read = |conn: &Connection, slice| Ok(seeder.slice_has_rows(conn, cr, slice)?);
    for_each_slice(job, (-1, end), read, |job, slice, has_rows| {
        let rows = slice.1.abs_diff(slice.0);
        if has_rows {
            job.turn()?;
            let done = job.session.transact_change(change, |conn, change| {
                seeder.seed_slice(conn, cr, slice, change)
            })?;
            job.pace.after_commit(done, Batch { rows_written: 0, ..Batch::rows(rows) });
        }
        job.pace.passed(rows);
        Ok(())
    })
}

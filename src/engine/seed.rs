//! Reading whose cells are users' already, before the first cell is filled.

use super::job::Job;
use super::proof::reader;
use crate::error::{Result, RunError};
use crate::layout::crsqlite::CrTable;
use crate::layout::{Subject, Target};
use crate::monitor::Stage;
use crate::split::Splitter;
use crate::state::ChangeRow;
use crate::write::{Drainer, Prepared, Seeder, Then};

/// Notes that one transaction settles, at most.
const NOTES: u64 = 500;
/// Rows that one transaction looks at, at most.
const RANGE_ROWS: u64 = 2000;

/// Seeds the users' keys of a column, unless that has been done. Begins again after a stop, which does no harm: a key is
/// noted once. A set needs none: whose an add is can be told from the add.
pub(super) fn seed(job: &mut Job<'_>, ready: &mut Prepared) -> Result<()> {
    let Prepared { subject, change } = ready;
    let Subject::Column(target) = &*subject else { return Ok(()) };
    if change.seeded {
        return Ok(());
    }
    let seeder = Seeder::new(target, change);
    loop {
        let result = match target.layout.crsqlite() {
            Some(cr) => seed_clock(job, &seeder, cr, change),
            None => seed_rows(job, target, &seeder, change),
        };
        match result {
            // Rows may have been renumbered: begin again.
            Err(RunError::SchemaChanged) => job.look_again(subject)?,
            other => break other?,
        };
    }
    settle(job, target, change, seeder.is_again())
}

/// Ends the seeding. In a plain table the notes made meanwhile are settled first, the last of them
/// in the transaction that ends it: from then on each is read as a change to what was seeded. If
/// cells of ours hold values already (`again`), each was from the beginning.
fn settle(job: &mut Job<'_>, target: &Target, change: &mut ChangeRow, again: bool) -> Result<()> {
    let mut seeded = change.clone();
    seeded.seeded = true;
    let drainer = Drainer::of_cells(target, job.migration.id.as_str(), Then::Derive);
    loop {
        job.pace.before_batch(&mut job.session)?;
        let done = job.session.transact_again(|conn| {
            let settles = target.layout.is_plain() && !again;
            let notes = if settles { drainer.settle_in(conn, NOTES)? } else { 0 };
            if notes < NOTES {
                seeded.save(conn)?;
            }
            Ok(notes)
        })?;
        if job.pace.after_batch(done, 0, 0) < NOTES {
            *change = seeded;
            return Ok(());
        }
    }
}

fn seed_rows(
    job: &mut Job<'_>,
    target: &Target,
    seeder: &Seeder<'_>,
    change: &ChangeRow,
) -> Result<()> {
    job.pace.stage(Stage::Scanning, 0, change.rows_total);
    let conn = reader(&job.db)?;
    let rows = job.pace.tuning().batch_rows_max.min(RANGE_ROWS);
    let mut splitter = Splitter::new(&conn, &target.table, rows, None);
    while let Some(range) = splitter.next_range()? {
        job.pace.before_batch(&mut job.session)?;
        let done = job.session.transact(|conn| Ok(seeder.note(conn, &range)?))?;
        job.pace.after_batch(done, range.rows, 0);
        job.pace.passed(range.rows);
    }
    Ok(())
}

/// Reads the clock table in slices of key numbers; only slices that hold rows of the column take
/// the write lock.
fn seed_clock(
    job: &mut Job<'_>,
    seeder: &Seeder<'_>,
    cr: &CrTable,
    change: &mut ChangeRow,
) -> Result<()> {
    const SLICE_KEYS: i64 = 4000;
    let conn = reader(&job.db)?;
    let end = seeder.clock_end(&conn, cr)?;
    job.pace.stage(Stage::Scanning, 0, end.unsigned_abs());
    let mut after = -1;
    while after < end {
        let slice = (after, (after + SLICE_KEYS).min(end));
        let rows = slice.1.abs_diff(slice.0);
        if seeder.slice_has_rows(&conn, cr, slice)? {
            job.pace.before_batch(&mut job.session)?;
            let done = seeder.seed_slice(&mut job.session, cr, slice, change)?;
            job.pace.after_batch(done, rows, 0);
        }
        job.pace.passed(rows);
        after = slice.1;
    }
    Ok(())
}

//! Deriving dirty rows again, until none are left or it is clear that others note them faster.
//!
//! While a chain of deltas is fed, the keys of managed rows are remembered in the transaction that derives
//! them, whether or not their value changed: the export left them out while they were dirty.

use rusqlite::Connection;

use crate::db::{DbError, Sql};
use crate::derived::kind::rows::{Drained, Then};
use crate::derived::kind::{Drain, Subject};
use crate::derived::pipeline::DerivedJob;
use crate::job::budget::TransactionBudget;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::pace::{Backlog, Batch, BatchKind};
use crate::job::session::{Committed, Session};
use crate::job::state::{ChangeRow, Strategy, any_dirty, rows_dirty, side_table};

/// Notes from which on a round that leaves as many as it began with is the last one: others note them
/// faster than they are drained, and each further round would take longer than the one before.
pub(crate) const ENOUGH: u64 = 500;

/// Drains what is noted now, up to the last of these notes, and again while that leaves fewer; ends after ten rounds,
/// because others may note for ever. Returns what is left.
pub(crate) fn drain_all(
    job: &mut DerivedJob<'_>,
    subject: &Subject,
    change: &mut ChangeRow,
) -> Result<u64> {
    const ROUNDS: u32 = 10;
    super::seed::mark_recreated(job, subject)?;
    let n = change.n;
    let mut left = rows_dirty(job.conn(), n)?;
    if left == 0 {
        return Ok(0);
    }
    job.pace.stage(Stage::Deriving, 0, left);
    for _ in 0..ROUNDS {
        let began = left;
        drain_many(job, subject, change, Then::Derive, left)?;
        left = rows_dirty(job.conn(), n)?;
        if left == 0 || (left >= began && left > ENOUGH) {
            break;
        }
    }
    Ok(left)
}

/// Takes so many notes, in batches.
pub(crate) fn drain_many(
    job: &mut DerivedJob<'_>,
    subject: &Subject,
    change: &mut ChangeRow,
    then: Then,
    mut left: u64,
) -> Result<()> {
    while left > 0 {
        match job.with_schema_retry(subject, |job| drain(job, subject, change, then, left))?.notes {
            0 => break,
            notes => left = left.saturating_sub(notes),
        }
    }
    Ok(())
}

/// Takes one batch of at most `most` notes, at the job's pace. A change of the schema is left to the
/// caller, who may hold positions that it makes void.
pub(crate) fn drain(
    job: &mut DerivedJob<'_>,
    subject: &Subject,
    change: &mut ChangeRow,
    then: Then,
    most: u64,
) -> Result<Drained> {
    let Some(drainer) = subject.drainer(job.id(), then) else { return Ok(Drained::default()) };
    let rows = job.turn()?;
    // Whoever follows comes by five times a second: no write transaction for nothing.
    if !any_dirty(job.conn(), change.n)? {
        return Ok(Drained::default());
    }
    let mut budget = job.pace.budget().at_most(most);
    if change.strategy == Strategy::Replicate {
        // A drained key costs several look-ups, and a change record.
        budget = budget.at_most((rows / 4).min(job.pace.tuning().records_per_transaction).max(1));
    }
    let before = estimate_notes(job.conn(), change.n)?;
    let done = transact(&mut job.session, &*drainer, change, budget)?;
    let notes = done.value.notes;
    if then == Then::Derive {
        job.touched.entry(change.n).or_default().add(&done.value.keys);
        job.pace.passed(notes);
    }
    let drained = job.pace.after_commit(done, Batch::new(BatchKind::Unsized, notes));
    // Postponed rows wait for their sources, and more of the lock would not help them.
    if drained.postponed == 0 {
        let left = estimate_notes(job.conn(), change.n)?;
        job.pace.report_backlog(Backlog { before, taken: notes, left });
    }
    Ok(drained)
}

/// About how many notes change `n` has, without reading them.
fn estimate_notes(conn: &Connection, n: i64) -> Result<u64, DbError> {
    let notes = side_table("dirty", n);
    let span = format!("(SELECT max(rowid) FROM {notes}) - (SELECT min(rowid) FROM {notes}) + 1");
    conn.value("count dirty rows", &format!("SELECT coalesce({span}, 0)"), [])
}

/// Takes as many notes as `budget` allows in one transaction; fewer if the database takes that back.
fn transact(
    session: &mut Session<'_>,
    drainer: &dyn Drain,
    change: &mut ChangeRow,
    budget: TransactionBudget,
) -> Result<Committed<Drained>> {
    let done = session.transact_change(change, |conn, change| {
        let mut all = Drained::default();
        let mut take = |notes| -> Result<u64> {
            let more = drainer.drain(conn, notes)?;
            let taken = more.notes;
            all.join(more);
            // Postponed rows would come up again and again in this transaction.
            let is_through = all.postponed > 0 && all.postponed >= rows_dirty(conn, change.n)?;
            Ok(if is_through { 0 } else { taken })
        };
        if change.strategy == Strategy::Replicate {
            // Each call publishes a version of its own.
            take(budget.rows)?;
        } else {
            budget.spend(take)?;
        }
        change.counters += all.counters;
        change.null_clocks |= all.null_clocks;
        Ok(all)
    });
    match done {
        Err(RunError::TakenBack { .. }) if budget.rows > 1 => {
            transact(session, drainer, change, budget.at_most(budget.rows / 2))
        }
        Err(RunError::TakenBack { message }) => session.transact_change(change, |conn, change| {
            change.counters.rows_skipped += 1;
            drainer.pass_over(conn, message)
        }),
        done => done,
    }
}

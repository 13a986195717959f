//! Rolling back what was derived for a change, and dropping what we have beside its table.

use super::change::Ready;
use super::drain::drain;
use super::prepare::Prepared;
use super::seed::{mark_recreated, seed};
use super::{clocks, index, tracking};
use crate::db::{Splitter, Table};
use crate::derived::kind::column::Target;
use crate::derived::kind::rows::Then;
use crate::derived::kind::set::view::ViewStage;
use crate::derived::kind::{May, Subject};
use crate::derived::pipeline::DerivedJob;
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::pace::Batch;
use crate::job::report::Cleared;
use crate::job::state::{ChangeRow, Phase, any_dirty, is_noted};

/// Notes that one transaction takes.
const LAST_NOTES: u64 = 500;

/// Rows, or adds, that one transaction clears at most.
const RANGE_ROWS: u64 = 1000;

/// Takes change number `index` back.
pub(crate) fn take_back(
    job: &mut DerivedJob<'_>,
    index: usize,
    cleared: &mut Cleared,
) -> Result<()> {
    let mut ready = match Ready::prepare(job, index)? {
        Ready::Values(ready) => ready,
        Ready::Index(ready) => {
            // A failure is told at once, whatever pauses the job.
            if job.phase()? != Some(Phase::Failed) {
                job.turn()?;
            }
            cleared.note_index(index::take_back(job, &ready)?);
            return Ok(());
        }
    };
    // Whatever a value was derived from, it goes. If it came from deltas, nothing is noted yet.
    ready.subject = ready.subject.without_sources();
    tracking::put_back(job, &mut ready)?;
    let keeps_values = ready.subject.as_column().and_then(Target::keeps_values).is_some();
    if ready.subject.strategy().writes_cells() && !keeps_values {
        seed(job, &mut ready)?;
        let Prepared { subject, change } = &mut ready;
        if is_noted(job.conn(), change.n)? {
            job.session.transact_again(|conn| {
                subject.as_set().map_or(Ok(()), |set| set.update_view(conn, ViewStage::Filling))
            })?;
        }
        let subject = &clocks::with_clock_pass(subject, false);
        job.with_schema_retry(subject, |job| clear(job, subject, change, &mut cleared.removed))?;
        if let Some(column) = subject.as_column() {
            job.with_schema_retry(subject, |job| clocks::give_back(job, column))?;
            mark_recreated(job, subject)?;
        }
    }
    cleared.kept.extend(remove(job, ready)?);
    Ok(())
}

/// Clears what is managed, from the first row on.
fn clear(
    job: &mut DerivedJob<'_>,
    subject: &Subject,
    change: &mut ChangeRow,
    removed: &mut u64,
) -> Result<()> {
    let (mut table, mut total) = (subject.table().clone(), change.rows_total);
    if let Some(store) = subject.store() {
        (table, total) = (Table::read(job.conn(), store)?, 0);
        table.walk_by_key();
    }
    let rows = job.pace.tuning().batch_rows_max.min(RANGE_ROWS);
    let mut splitter = Splitter::new(&table, rows, None).weighing(subject.store().map_or(0, |_| 1));
    job.pace.stage(Stage::Clearing, 0, total);
    let mut left = splitter.next_range(job.conn())?;
    while let Some(whole) = left.clone() {
        drain(job, subject, change, Then::Clear, u64::MAX)?;
        let rows = job.turn()?;
        let (range, rest) =
            if whole.rows > rows { whole.cut(job.conn(), &table, rows)? } else { (whole, None) };
        if range.rows > 1 {
            let budget = job.pace.budget();
            job.session.within(budget);
        }
        match job.session.transact(|conn| subject.clear(conn, &range)) {
            Err(RunError::TooMuch) => job.pace.was_too_much(range.rows),
            done => {
                *removed +=
                    job.pace.after_commit(done?, Batch::rows(range.rows).passing(range.rows));
                left = if rest.is_some() { rest } else { splitter.next_range(job.conn())? };
            }
        }
    }
    Ok(())
}

/// Drops what was made; says what is kept. Rows that are dirty still were passed over, and are cleared
/// first: the last of them in the transaction that drops the triggers.
fn remove(job: &mut Job<'_>, Prepared { subject, mut change }: Prepared) -> Result<Vec<String>> {
    let (drainer, may) = (subject.drainer(job.id(), Then::Clear), May::of(job.options));
    change.phase = Phase::RolledBack;
    loop {
        job.turn()?;
        let done = job.session.transact_again(|conn| {
            if let Some(drainer) = &drainer {
                drainer.drain(conn, LAST_NOTES)?;
                if any_dirty(conn, change.n)? {
                    return Ok(None);
                }
            }
            change.save(conn)?;
            subject.remove(conn, &change, may).map(Some)
        })?;
        if let Some(kept) = job.pace.after_commit(done, Batch::rows(0)) {
            return Ok(kept);
        }
    }
}

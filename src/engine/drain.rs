//! Draining noted keys until none are left, or until it is clear that others note them faster.

use super::job::Job;
use crate::error::{Result, RunError};
use crate::layout::{Strategy, Subject};
use crate::monitor::Stage;
use crate::state::ChangeRow;
use crate::write::{Drained, Drainer, Prepared, Then, any_dirty, rows_dirty};

/// Notes from which on a round that leaves as many as it began with is the last one: others note them
/// faster than they are drained, and each further round would take longer than the one before.
pub(super) const ENOUGH: u64 = 500;

/// Drains what is noted now, up to the last of these notes, and again while that leaves fewer; ends after ten rounds,
/// because others may note for ever. Returns what is left.
pub(super) fn drain_all(job: &mut Job<'_>, ready: &mut Prepared) -> Result<u64> {
    const ROUNDS: u32 = 10;
    let n = ready.change.n;
    let mut left = rows_dirty(job.session.conn(), n)?;
    if left == 0 {
        return Ok(0);
    }
    job.pace.stage(Stage::Deriving, 0, left);
    for _ in 0..ROUNDS {
        let (began, mut more) = (left, left);
        while more > 0 {
            match drain_batch(job, ready, more)?.notes {
                0 => break,
                notes => more = more.saturating_sub(notes),
            }
        }
        left = rows_dirty(job.session.conn(), n)?;
        if left == 0 || (left >= began && left > ENOUGH) {
            break;
        }
    }
    Ok(left)
}

/// Drains one batch of at most `most` notes, at the job's pace, looking again if the schema was changed.
pub(super) fn drain_batch(job: &mut Job<'_>, ready: &mut Prepared, most: u64) -> Result<Drained> {
    let Prepared { subject, change } = ready;
    loop {
        match drain_known(job, subject, change, most) {
            Err(RunError::SchemaChanged) => job.look_again(subject)?,
            other => return other,
        };
    }
}

/// Drains one batch, at the job's pace. A change of the schema is left to the caller, who may hold
/// positions that it makes void.
pub(super) fn drain_known(
    job: &mut Job<'_>,
    subject: &Subject,
    change: &mut ChangeRow,
    most: u64,
) -> Result<Drained> {
    let rows = job.pace.before_batch(&mut job.session)?;
    // Whoever follows comes by five times a second: no write transaction for nothing.
    if !any_dirty(job.session.conn(), change.n)? {
        return Ok(Drained::default());
    }
    let most = match subject {
        // A drained key costs several look-ups, and a change record.
        Subject::Column(target) if target.strategy == Strategy::Replicate => {
            most.min(rows / 4).clamp(1, job.pace.tuning().records_per_transaction.max(1))
        }
        Subject::Column(_) | Subject::OrSet(_) => most,
    };
    let share = job.pace.share().at_most(most);
    let id = job.migration.id.as_str();
    let done = Drainer::new(subject, id, Then::Derive).drain(&mut job.session, change, share)?;
    let notes = done.value.notes;
    job.touched.entry(change.n).or_default().add(&done.value.keys);
    let drained = job.pace.after_share(done, notes);
    job.pace.passed(notes);
    Ok(drained)
}

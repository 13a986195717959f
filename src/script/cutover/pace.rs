//! Runs the work of a stage so that it obeys the job's pace, its pauses and requests to stop.

use std::time::Duration;

use super::slice::input::SliceLimit;
use super::state;
use crate::job::Job;
use crate::job::cancellable::run_cancellable;
use crate::job::error::{Result, RunError};
use crate::job::ordered::Ordered;
use crate::runner::Runner;

/// Waits for the job's turn. Returns how many rows the next transaction may have.
pub(crate) fn next_batch_rows(runner: &mut Runner<'_, '_>) -> Result<usize> {
    // With `--stage`, a batch is at most one percent of the rows.
    let stage = runner.job.pace.tuning().stage_percent;
    let share = stage.map_or(u64::MAX, |_| (state::of(runner).rows().1 / 100).max(1));
    Ok(usize::try_from(runner.job.turn()?.min(share)).unwrap_or(usize::MAX))
}

/// Runs long `work` that only reads on another thread. Its limit ends it if the job must stop.
pub(crate) fn read_long<T: Send>(
    job: &mut Job<'_>,
    work: impl FnOnce(&SliceLimit) -> Result<T> + Send,
) -> Result<T> {
    let limit = SliceLimit::default();
    run_cancellable(job, &limit.leave, &mut |_| Ok(()), |_| work(&limit))
}

/// Waits for the next of `results`, unless the job must stop.
pub(crate) fn await_next<T>(job: &mut Job<'_>, results: &mut Ordered<T>) -> Result<()> {
    while !results.is_ready_within(Duration::from_millis(50)) {
        job.idle(Duration::from_millis(1))?;
    }
    job.store_progress()?;
    job.pace.asked_to_stop().map_or(Ok(()), |stop| Err(RunError::Stopped(stop)))
}

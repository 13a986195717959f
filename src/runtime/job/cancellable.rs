//! Runs long read-only work on another thread while the job keeps its lease and obeys the operator.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError, bounded};

use super::Job;
use super::progress::ReadProgress;
use crate::db::threads;
use crate::job::error::{Result, RunError};
use crate::job::monitor::{Quiet, Stage};
use crate::job::panics::caught;

/// How often the job checks for requests of the operator, and for how long.
const LOOK_EVERY: Duration = Duration::from_millis(50);
const LOOK: Duration = Duration::from_millis(1);

/// Work that the job does between two polls.
type Meanwhile<'m, E> = &'m mut dyn FnMut(&mut E) -> Result<()>;
type Work<'w> = Box<dyn FnOnce(&ReadProgress<'_>) -> Result<()> + Send + 'w>;

/// Runs `work` on another thread. If the job must stop, sets `leave`, which ends the work early.
pub fn run_cancellable<'a, E: AsMut<Job<'a>>, T: Send>(
    job: &mut E,
    leave: &Arc<AtomicBool>,
    meanwhile: Meanwhile<'_, E>,
    work: impl FnOnce(&ReadProgress<'_>) -> Result<T> + Send,
) -> Result<T> {
    // The thread and its polling are compiled once for each engine.
    let mut value = None;
    let work: Work<'_> = Box::new(|progress| work(progress).map(|made| value = Some(made)));
    run_and_poll(job, leave, meanwhile, work)?;
    Ok(value.expect("the work has succeeded"))
}

fn run_and_poll<'a, E: AsMut<Job<'a>>>(
    job: &mut E,
    leave: &Arc<AtomicBool>,
    meanwhile: Meanwhile<'_, E>,
    work: Work<'_>,
) -> Result<()> {
    if let Some(stop) = job.as_mut().pace.asked_to_stop() {
        return Err(RunError::Stopped(stop));
    }
    job.as_mut().pace_workers();
    let read_progress = ReadProgress::new(Stage::Verifying, "verifying", leave, &Quiet);
    let (end, ended) = bounded::<()>(0);
    std::thread::scope(|scope| {
        let read_progress = &read_progress;
        let verifying = threads::spawn(scope, move || {
            let _end = end;
            work(read_progress)
        })?;
        let polled = caught("verifying", || poll_until_done(job, read_progress, &ended, meanwhile));
        leave.store(polled.is_err(), Ordering::Relaxed);
        let verified = verifying.join().map_err(|_| RunError::Panicked { doing: "verifying" })?;
        polled.and(verified)
    })
}

/// Reports progress until the worker drops its end of the channel.
fn poll_until_done<'a, E: AsMut<Job<'a>>>(
    job: &mut E,
    read_progress: &ReadProgress<'_>,
    ended: &Receiver<()>,
    meanwhile: Meanwhile<'_, E>,
) -> Result<()> {
    let mut shown = 0;
    loop {
        let is_over = ended.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Disconnected);
        let rows = read_progress.rows();
        job.as_mut().pace.passed(rows - std::mem::replace(&mut shown, rows));
        if is_over {
            return Ok(());
        }
        meanwhile(job)?;
        job.as_mut().idle(LOOK)?;
    }
}

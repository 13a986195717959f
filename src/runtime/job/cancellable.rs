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
    if let Some(stop) = job.as_mut().pace.asked_to_stop() {
        return Err(RunError::Stopped(stop));
    }
    let (value, polled) = run_beside_polling(job, leave, meanwhile, work);
    polled.and(value)
}

/// Runs `work` on another thread to its end, even if the job must stop. Returns its result, and the error of such a stop.
pub fn run_to_end<T: Send>(
    job: &mut Job<'_>,
    work: impl FnOnce() -> Result<T> + Send,
) -> (Result<T>, Result<()>) {
    run_beside_polling(job, &Arc::default(), &mut |_| Ok(()), |_| work())
}

fn run_beside_polling<'a, E: AsMut<Job<'a>>, T: Send>(
    job: &mut E,
    leave: &Arc<AtomicBool>,
    meanwhile: Meanwhile<'_, E>,
    work: impl FnOnce(&ReadProgress<'_>) -> Result<T> + Send,
) -> (Result<T>, Result<()>) {
    // The thread and its polling are compiled once for each engine.
    let (mut value, mut polled) = (None, Ok(()));
    let work: Work<'_> = Box::new(|progress| work(progress).map(|made| value = Some(made)));
    let done = run_and_poll(job, leave, meanwhile, work, &mut polled);
    (done.map(|()| value.expect("the work has succeeded")), polled)
}

fn run_and_poll<'a, E: AsMut<Job<'a>>>(
    job: &mut E,
    leave: &Arc<AtomicBool>,
    meanwhile: Meanwhile<'_, E>,
    work: Work<'_>,
    polled: &mut Result<()>,
) -> Result<()> {
    job.as_mut().pace_workers();
    let read_progress = ReadProgress::new(Stage::Verifying, "verifying", leave, &Quiet);
    let (end, ended) = bounded::<()>(0);
    std::thread::scope(|scope| {
        let read_progress = &read_progress;
        let verifying = threads::spawn(scope, move || {
            let _end = end;
            work(read_progress)
        })?;
        *polled = caught("verifying", || poll_until_done(job, read_progress, &ended, meanwhile));
        leave.store(polled.is_err(), Ordering::Relaxed);
        verifying.join().map_err(|_| RunError::Panicked { doing: "verifying" })?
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

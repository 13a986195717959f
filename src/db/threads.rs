//! Starting threads. Where the system allows no more of them, that is an error with its remedy and not
//! a panic.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Builder, JoinHandle, Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use crate::db::DbError;
use crate::db::written::inheriting;

/// A thread without a name would have that of the thread which has started it.
const WORKER: &str = "dotfill-worker";

/// Starts a thread of `scope`.
///
/// # Errors
/// [`DbError::Thread`]. What `work` holds is dropped.
pub(crate) fn spawn<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    work: impl FnOnce() -> T + Send + 'scope,
) -> Result<ScopedJoinHandle<'scope, T>, DbError> {
    spawn_named(WORKER, scope, work)
}

/// As [`spawn`], for work that the writer waits for. `tools/compare` counts its time as serial, by its name.
pub(crate) fn spawn_awaited<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    work: impl FnOnce() -> T + Send + 'scope,
) -> Result<ScopedJoinHandle<'scope, T>, DbError> {
    spawn_named("dotfill-serial", scope, work)
}

fn spawn_named<'scope, T: Send + 'scope>(
    name: &str,
    scope: &'scope Scope<'scope, '_>,
    work: impl FnOnce() -> T + Send + 'scope,
) -> Result<ScopedJoinHandle<'scope, T>, DbError> {
    // Boxed, so that starting a thread is not compiled anew for each caller.
    let work: Box<dyn FnOnce() -> T + Send + 'scope> = Box::new(inheriting(work));
    Builder::new()
        .name(name.to_owned())
        .spawn_scoped(scope, work)
        .map_err(|source| DbError::Thread { source })
}

/// Starts a thread that nobody needs to wait for.
///
/// # Errors
/// [`DbError::Thread`].
pub(crate) fn detached<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<JoinHandle<T>, DbError> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(inheriting(work));
    Builder::new().name(WORKER.to_owned()).spawn(work).map_err(|source| DbError::Thread { source })
}

/// Sleeps so long, or until the flag is set.
pub(crate) fn rest(time: Duration, flag: &AtomicBool) {
    let began = Instant::now();
    while began.elapsed() < time && !flag.load(Ordering::Relaxed) {
        std::thread::sleep(time.saturating_sub(began.elapsed()).min(Duration::from_millis(50)));
    }
}

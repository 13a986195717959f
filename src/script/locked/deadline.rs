//! Interrupts the statements of a connection once they have taken too long, or at a signal.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use rusqlite::Connection;

use crate::job::error::{Result, RunError};

/// How often the watching thread looks at the flag, and repeats an interruption: `SQLite` forgets one that arrives
/// between two statements.
const PERIOD: Duration = Duration::from_millis(2);

pub(crate) fn is_cancelled(cancel: &AtomicBool) -> bool {
    cancel.load(Ordering::Relaxed)
}

/// Does `work`, whose statements fail after `limit` or once `cancel` is set. Also returns whether the time ran out.
/// Without a limit, nothing is interrupted.
pub(crate) fn within<T>(
    conn: &Connection,
    limit: Option<Duration>,
    cancel: &AtomicBool,
    work: impl FnOnce() -> T,
) -> (T, bool) {
    let Some(limit) = limit else { return (work(), false) };
    let (began, handle) = (Instant::now(), conn.get_interrupt_handle());
    let done = std::thread::scope(|scope| {
        let (working, ended) = mpsc::channel::<()>();
        // If no thread can be started, the caller still looks at the time between statements.
        let _ = std::thread::Builder::new().spawn_scoped(scope, move || {
            while ended.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
                if began.elapsed() >= limit || is_cancelled(cancel) {
                    handle.interrupt();
                }
            }
        });
        let done = work();
        drop(working);
        done
    });
    (done, began.elapsed() >= limit)
}

/// Does `work`, which only reads. Once `cancel` is set, its statements fail and the result is [`RunError::Interrupted`].
/// A progress handler would not do: `count(*)` is a single instruction.
pub(crate) fn until_cancelled<T>(
    conn: &Connection,
    cancel: &AtomicBool,
    doing: &'static str,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let (done, _) = within(conn, Some(Duration::MAX), cancel, work);
    if is_cancelled(cancel) { Err(RunError::Interrupted { doing }) } else { done }
}

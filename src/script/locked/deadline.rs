//! Interrupts the statements of a connection once they have taken too long.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use rusqlite::Connection;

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

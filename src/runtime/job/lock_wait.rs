//! How a job waits for the write lock: it polls often, measures the wait, and never gives up.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use rusqlite::{Connection, Transaction, TransactionBehavior};

use super::gap::turn_of_waiters;
use super::monitor::Monitor;
use super::pace::slow;
use super::readers::{Observer, Readers};
use super::throttle::SystemClock;
use crate::db::locks::LockWatch;
pub use crate::db::without_waiting;
use crate::db::{self, DbError, Doing};

/// How long one statement waits before its caller can look for signals.
const ATTEMPT: Duration = Duration::from_millis(250);
/// The job gets the lock soon after a commit, when the application's next one is furthest away.
const POLL: Duration = Duration::from_micros(80);
/// After this wait, each poll has several tries: the lock may be free only for microseconds.
const EAGER_AFTER: Duration = Duration::from_millis(20);
const EAGER_TRIES: i32 = 8;
/// After this wait, the job names the holder.
const LONG: Duration = Duration::from_secs(2);
/// It then polls less often, as long as nobody commits.
const SLOW_POLL: Duration = Duration::from_millis(1);

thread_local! {
    /// When the current statement has first met a lock.
    static BLOCKED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
    static IS_STALLED: Cell<bool> = const { Cell::new(false) };
    /// See [`waiting_for_readers`]: the time, and when it has begun.
    static READERS_WAIT: Cell<(Duration, Option<Instant>)> = const { Cell::new((ATTEMPT, None)) };
    /// The observer of the job's readers during that wait.
    static OBSERVER: RefCell<Option<Arc<dyn Observer>>> = const { RefCell::new(None) };
}

/// Has the connection of a job give up a lock after a moment. Its transactions try again, and look
/// for signals in between.
pub(crate) fn give_up_soon(conn: &mut Connection) -> Result<(), DbError> {
    conn.busy_handler(Some(wait_for_lock)).doing("configure the connection")
}

/// Runs a `checkpoint` that waits at most `time` for readers, once it has the write lock. The observer of the job's own
/// `readers` renews its snapshot meanwhile.
pub(super) fn waiting_for_readers<T>(
    readers: &Readers,
    time: Duration,
    checkpoint: impl FnOnce() -> T,
) -> T {
    let before = READERS_WAIT.replace((time, None));
    OBSERVER.set(readers.observer());
    let done = checkpoint();
    OBSERVER.set(None);
    READERS_WAIT.set(before);
    done
}

fn wait_for_lock(tries: i32) -> bool {
    let now = Instant::now();
    let blocked_at = BLOCKED_AT.get().filter(|_| tries > 0).unwrap_or(now);
    BLOCKED_AT.set(Some(blocked_at));
    let waited = now - blocked_at;
    if !db::may_wait() || waited >= ATTEMPT.max(READERS_WAIT.get().0) {
        return false;
    }
    if db::holds_write_lock() {
        let (time, since) = READERS_WAIT.get();
        let since = since.filter(|_| tries > 0).unwrap_or(now);
        READERS_WAIT.set((time, Some(since)));
        if now - since >= time {
            return false;
        }
        OBSERVER.with_borrow(|observer| observer.iter().for_each(|observer| observer.renew()));
    }

    if IS_STALLED.get() {
        std::thread::sleep(SLOW_POLL);
    } else if waited < EAGER_AFTER || tries % EAGER_TRIES == 0 {
        std::thread::sleep(POLL);
    }
    true
}

/// Begins a write transaction, however long others hold the lock. Also returns that wait.
/// If it `stands_back`, writers that have waited with it go first.
///
/// # Errors
/// [`DbError::Interrupted`] soon after `cancel` is set.
pub(super) fn begin<'c>(
    conn: &'c Connection,
    cancel: &AtomicBool,
    monitor: &dyn Monitor,
    stands_back: bool,
) -> Result<(Transaction<'c>, Duration), DbError> {
    let mut earlier = Duration::ZERO;
    let mut turns = 0;
    loop {
        let (transaction, waited) = take_lock(conn, cancel, monitor)?;
        let Some(turn) = turn_of_waiters(waited, turns).filter(|_| stands_back) else {
            return Ok((transaction, earlier + waited.max(db::take_wait_for_readers())));
        };
        transaction.rollback().doing("begin a batch")?;
        std::thread::sleep(turn);
        earlier += waited + turn;
        turns += 1;
    }
}

fn describe_wait(db: &Path) -> String {
    let locks = LockWatch::new(db).naming();
    if !db::lacks_read_mark(db) {
        return slow::describe_lock(locks.writer());
    }
    format!(
        "long reads use all read marks of the WAL, and --pause-readers needs one; the job \
         continues when one of them ends ({})",
        locks.readers().into_iter().map(db::locks::name).collect::<Vec<_>>().join(", ")
    )
}

fn take_lock<'c>(
    conn: &'c Connection,
    cancel: &AtomicBool,
    monitor: &dyn Monitor,
) -> Result<(Transaction<'c>, Duration), DbError> {
    let asked = Instant::now();
    let mut report_after = SystemClock::real_time(LONG);
    let mut commits = None;
    BLOCKED_AT.set(None);
    let mut attempt = || {
        if asked.elapsed() >= SystemClock::real_time(LONG) {
            let now = db::WalMark::take(conn).commits();
            IS_STALLED.set(std::mem::replace(&mut commits, now) == now);
        }
        if asked.elapsed() >= report_after {
            report_after += SystemClock::real_time(slow::REPEAT_EVERY);
            monitor.slow(&describe_wait(Path::new(conn.path().unwrap_or_default())));
        }
        let begun = Transaction::new_unchecked(conn, TransactionBehavior::Immediate);
        IS_STALLED.set(false);
        begun
    };
    loop {
        match db::until_free(conn, "begin a batch", cancel, &mut attempt) {
            Err(DbError::Busy { .. }) => {}
            begun => {
                let waited = BLOCKED_AT.get().map_or(Duration::ZERO, |_| asked.elapsed());
                return Ok((begun?, waited));
            }
        }
    }
}

//! Interrupts the statements of a connection once they have taken too long, or at a signal.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rusqlite::{Connection, InterruptHandle};

use super::Job;
use crate::db::locks::LockWatch;
use crate::job::diagnosis::{Class, Kind};
use crate::job::error::{Result, RunError};

/// How often the watching thread looks at the flag, and repeats an interruption: `SQLite` forgets one that arrives
/// between two statements.
const PERIOD: Duration = Duration::from_millis(2);

/// The least time that is announced, and the limit of a transaction that is expected to be short. A busy machine is no
/// reason to refuse one.
const TOLERATED_MIN: Duration = Duration::from_secs(1);
/// The same if the user has given `--max-lock`.
const GIVEN_MIN: Duration = Duration::from_millis(250);

/// The longest lock that is promised for an `estimate`.
pub fn announce(estimate: Duration) -> Duration {
    estimate.saturating_mul(2).max(TOLERATED_MIN)
}

pub fn is_cancelled(cancel: &AtomicBool) -> bool {
    cancel.load(Ordering::Relaxed)
}

/// How long a transaction may hold the write lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    None,
    Total(Duration),
    /// Only the time counts during which another process has the database open. An application that connects for each
    /// request cannot be seen between two of them, but it can while it waits for the lock.
    BesideOthers(Duration),
    /// The limit of a transaction that may exceed `--max-lock`, after which the run warns. Unless it `counts_always`,
    /// the time counts as for [`Self::BesideOthers`].
    Tolerated {
        time: Duration,
        counts_always: bool,
    },
}

impl Limit {
    /// The limit for a transaction that was announced by its `estimate`, unless `--max-lock` allows more.
    pub fn announced(job: &Job<'_>, estimate: Duration) -> Self {
        let time = announce(estimate).max(job.options.sql.effective_max_lock());
        Self::Tolerated { time, counts_always: job.pace.has_company() }
    }

    /// The same, unless `--max-lock` is given. The estimate of a transaction that is expected to be short is zero.
    pub fn given_or_announced(job: &Job<'_>, estimate: Duration) -> Self {
        match job.options.sql.max_lock.filter(|given| !given.is_zero()) {
            Some(given) => Self::Tolerated { time: given.max(GIVEN_MIN), counts_always: true },
            None => Self::announced(job, estimate),
        }
    }

    /// Whether a transaction within this limit may still have exceeded `--max-lock`.
    pub fn is_lenient(self) -> bool {
        matches!(self, Self::None | Self::Tolerated { .. })
    }

    /// Its time; the longest duration if it has none.
    pub fn time(self) -> Duration {
        match self {
            Self::None => Duration::MAX,
            Self::Total(time) | Self::BesideOthers(time) | Self::Tolerated { time, .. } => time,
        }
    }
}

/// Measures a transaction against its [`Limit`].
pub struct Timer {
    limit: Limit,
    locks: LockWatch,
    /// When it has last looked, and the time that has counted until then.
    counted: Mutex<(Instant, Duration)>,
}

impl Timer {
    pub fn new(limit: Limit, db: &Path) -> Self {
        let counted = Mutex::new((Instant::now(), Duration::ZERO));
        Self { limit, locks: LockWatch::new(db), counted }
    }

    /// Does `work` in the caller's transaction. Fails with [`RunError::Interrupted`] if the time runs out or `cancel` is
    /// set: an interruption may have cut dotfill's own records short, so late work must never be committed.
    pub fn run<T>(
        &self,
        conn: &Connection,
        cancel: &AtomicBool,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        self.run_on(conn.get_interrupt_handle(), cancel, work)
    }

    /// The same for `work` that a signal must not end, or that its session ends then.
    pub fn run_uncancelled<T>(
        &self,
        conn: &Connection,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        self.run(conn, &AtomicBool::new(false), work)
    }

    /// The same for `work` that needs the connection of this `handle` for itself.
    pub fn run_on<T>(
        &self,
        handle: InterruptHandle,
        cancel: &AtomicBool,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        *self.counted.lock() = (Instant::now(), Duration::ZERO);
        if self.limit == Limit::None {
            return work();
        }
        let done = interrupting(handle, &|| self.check(cancel).is_err(), work);
        self.check(cancel).and(done)
    }

    /// Fails as [`Self::run`] does, between two statements.
    pub fn check(&self, cancel: &AtomicBool) -> Result<()> {
        let counts_always =
            matches!(self.limit, Limit::Total(_) | Limit::Tolerated { counts_always: true, .. });
        let counts = counts_always || self.locks.neighbour().is_some();
        let mut counted = self.counted.lock();
        let passed = std::mem::replace(&mut counted.0, Instant::now()).elapsed();
        counted.1 += if counts { passed } else { Duration::ZERO };
        drop(counted);
        if self.has_run_out() || is_cancelled(cancel) {
            return Err(RunError::Interrupted { doing: "running a file" });
        }
        Ok(())
    }

    pub fn limit(&self) -> Limit {
        self.limit
    }

    pub fn has_run_out(&self) -> bool {
        self.counted.lock().1 >= self.limit.time()
    }
}

/// Has `transact` make one transaction under the timer that it gets. Its lock was announced by this `estimate`.
///
/// # Errors
/// If the time has run out, a refusal that begins with `doing`. It advises the `--max-lock` that `find_max_lock` returns for
/// the time that was exceeded.
pub fn limit_lock<'a, E: AsMut<Job<'a>>, T>(
    engine: &mut E,
    (doing, estimate): (&str, Duration),
    transact: impl FnOnce(&mut E, &Timer) -> Result<T>,
    find_max_lock: impl FnOnce(&mut E, Duration) -> String,
) -> Result<T> {
    let job = engine.as_mut();
    let timer = Timer::new(Limit::given_or_announced(job, estimate), &job.db);
    let done = transact(engine, &timer);
    if done.is_ok() || !timer.has_run_out() {
        return done;
    }
    let (time, at) = (timer.limit.time(), format!("migration {}", engine.as_mut().id()));
    let cause = format!(
        "{doing} in one transaction blocks other writers for over {} ms, and was rolled back",
        time.as_millis()
    );
    let remedy = format!("allow the pause with --max-lock {}", find_max_lock(engine, time));
    Err(Class::Blocked.diagnose(at, cause, remedy).of_kind(Kind::Lock).into())
}

/// Does `work`, whose statements fail after `limit` or once `cancel` is set. Also returns whether the time ran out.
/// Without a limit, nothing is interrupted.
pub fn within<T>(
    conn: &Connection,
    limit: Option<Duration>,
    cancel: &AtomicBool,
    work: impl FnOnce() -> T,
) -> (T, bool) {
    let Some(limit) = limit else { return (work(), false) };
    let began = Instant::now();
    let done = interrupting(
        conn.get_interrupt_handle(),
        &|| began.elapsed() >= limit || is_cancelled(cancel),
        work,
    );
    (done, began.elapsed() >= limit)
}

/// Does `work`, whose statements fail while `must_end` says so.
fn interrupting<T>(
    handle: InterruptHandle,
    must_end: &(dyn Fn() -> bool + Sync),
    work: impl FnOnce() -> T,
) -> T {
    let mut value = None;
    run_and_interrupt(handle, must_end, Box::new(|| value = Some(work())));
    value.expect("the work has run")
}

/// Compiled once, and not for each kind of work.
fn run_and_interrupt(
    handle: InterruptHandle,
    must_end: &(dyn Fn() -> bool + Sync),
    work: Box<dyn FnOnce() + '_>,
) {
    std::thread::scope(|scope| {
        let (working, ended) = mpsc::channel::<()>();
        // If no thread can be started, the caller still looks at the time between statements.
        let _ = std::thread::Builder::new().spawn_scoped(scope, move || {
            while ended.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
                if must_end() {
                    handle.interrupt();
                }
            }
        });
        work();
        drop(working);
    });
}

/// Does `work`, which only reads. Once `cancel` is set, its statements fail and the result is [`RunError::Interrupted`].
/// A progress handler would not do: `count(*)` is a single instruction.
pub fn until_cancelled<T>(
    conn: &Connection,
    cancel: &AtomicBool,
    doing: &'static str,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let (done, _) = within(conn, Some(Duration::MAX), cancel, work);
    if is_cancelled(cancel) { Err(RunError::Interrupted { doing }) } else { done }
}

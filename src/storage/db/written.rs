//! Counts the bytes that are written to databases, their journals and temporary files.
//!
//! A write counts for the meters of its thread, and a thread of [`super::threads`] has those of the thread that started
//! it. So jobs that run side by side in one process are counted apart. The exception is `SQLite`'s own sorter threads:
//! their temporary files count for every meter that is running.
//!
//! A meter can also hold back the temporary writes of its other threads, which have no batches to pause between.
//!
//! A checkpoint also copies the application's pages; those count only if the job has written them
//! too. For a rate limit, each page of the WAL counts twice when it is written, so the actual rate
//! can be lower.

use std::cell::{Cell, RefCell};
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::ThreadId;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::vfs::holds_write_lock;

/// For how long an [`Allowance`] holds. It expires because the thread that renews it may itself wait for one that is held back.
const ALLOWANCE_TIME: Duration = Duration::from_millis(250);

thread_local! {
    static CURRENT: RefCell<Option<Count>> = const { RefCell::new(None) };
    /// What this thread has written to any WAL.
    static WAL_BYTES: Cell<u64> = const { Cell::new(0) };
}

/// The bytes that threads without a meter have written to temporary files.
static UNATTRIBUTED: AtomicU64 = AtomicU64::new(0);

/// Measures how many bytes dotfill writes for this thread's calls, from [`WriteMeter::start`] until it is dropped: to the
/// database, its WAL and temporary files. It counts nothing of `SQLite`'s writes if the program has made another VFS the
/// default. The application's pages that a checkpoint copies do not count.
#[derive(Debug)]
pub struct WriteMeter {
    count: Count,
    wal_bytes_before: u64,
    /// It is dropped on the thread that it measures.
    _thread: PhantomData<*const ()>,
}

/// The reading of a meter, for any thread.
#[derive(Clone, Debug)]
pub struct Count(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    bytes: AtomicU64,
    /// The part of `bytes` that has gone to temporary files.
    temporary_bytes: AtomicU64,
    unattributed_before: u64,
    /// The thread that has started the meter. It is never held back.
    owner: ThreadId,
    allowance: Mutex<Option<Allowance>>,
    renewed: Condvar,
    /// The meter that was running when this one started.
    outer: Option<Count>,
}

// `WriteMeter` is unwind-safe in released versions. The allowance is replaced whole, so a panic cannot leave it half changed.
impl std::panic::RefUnwindSafe for Shared {}

/// The value of `temporary_bytes` beyond which threads wait.
#[derive(Clone, Copy, Debug)]
struct Allowance {
    bytes_max: u64,
    expires: Instant,
}

impl WriteMeter {
    /// Starts at 0. Meters that are already running continue to count.
    pub fn start() -> Self {
        let count = Count(Arc::new(Shared {
            bytes: AtomicU64::new(0),
            unattributed_before: UNATTRIBUTED.load(Ordering::Relaxed),
            temporary_bytes: AtomicU64::new(0),
            owner: std::thread::current().id(),
            allowance: Mutex::default(),
            renewed: Condvar::new(),
            outer: current(),
        }));
        CURRENT.set(Some(count.clone()));
        Self { count, wal_bytes_before: WAL_BYTES.get(), _thread: PhantomData }
    }

    /// The bytes so far.
    pub fn bytes(&self) -> u64 {
        self.count.bytes()
    }

    /// The bytes that count for a rate. This thread's writes to the WAL count twice at once, since the checkpoint that
    /// copies them cannot wait. Heartbeats are left out: under a very low limit, they would prolong a pause forever.
    #[doc(hidden, alias = "internal")]
    pub fn paced_bytes(&self) -> u64 {
        2 * (WAL_BYTES.get() - self.wal_bytes_before) + self.temporary_bytes()
    }

    /// The bytes that have gone to temporary files.
    #[doc(hidden, alias = "internal")]
    pub fn temporary_bytes(&self) -> u64 {
        self.count.0.temporary_bytes.load(Ordering::Relaxed) + self.count.unattributed()
    }

    /// Has the other threads wait once they have written `bytes` more to temporary files, until the next call or for
    /// [`ALLOWANCE_TIME`]. `None` lifts the limit.
    #[doc(hidden, alias = "internal")]
    pub fn allow_temporary(&self, bytes: Option<u64>) {
        let shared = &self.count.0;
        *shared.allowance.lock() = bytes.map(|bytes| Allowance {
            bytes_max: shared.temporary_bytes.load(Ordering::Relaxed).saturating_add(bytes),
            expires: Instant::now() + ALLOWANCE_TIME,
        });
        shared.renewed.notify_all();
    }

    #[doc(hidden, alias = "internal")]
    pub fn count(&self) -> Count {
        self.count.clone()
    }
}

impl Drop for WriteMeter {
    fn drop(&mut self) {
        // A meter that was started later may still be running, and stays in place.
        if current().is_some_and(|current| Arc::ptr_eq(&current.0, &self.count.0)) {
            CURRENT.set(self.count.0.outer.clone());
        }
    }
}

impl Count {
    pub fn bytes(&self) -> u64 {
        self.0.bytes.load(Ordering::Relaxed) + self.unattributed()
    }

    fn unattributed(&self) -> u64 {
        UNATTRIBUTED.load(Ordering::Relaxed) - self.0.unattributed_before
    }

    fn wait_for_allowance(&self) {
        let mut allowance = self.0.allowance.lock();
        while let Some(Allowance { bytes_max, expires }) = *allowance
            && self.0.temporary_bytes.load(Ordering::Relaxed) >= bytes_max
            && Instant::now() < expires
            && std::thread::current().id() != self.0.owner
            && !holds_write_lock()
        {
            self.0.renewed.wait_until(&mut allowance, expires);
        }
    }
}

fn current() -> Option<Count> {
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

/// Makes `work` count for the meters of this thread, on whichever thread it runs.
pub(super) fn inheriting<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let count = current();
    move || {
        CURRENT.set(count);
        work()
    }
}

/// Calls `visit` for each meter of this thread. Returns false if it has none.
fn for_each_meter(visit: impl Fn(&Count)) -> bool {
    let visit_all = |count: &RefCell<Option<Count>>| {
        let count = count.borrow();
        std::iter::successors(count.as_ref(), |count| count.0.outer.as_ref()).for_each(visit);
        count.is_some()
    };
    CURRENT.try_with(visit_all).unwrap_or(false)
}

/// Counts a write to a database.
pub(super) fn add(bytes: usize) {
    for_each_meter(|count| _ = count.0.bytes.fetch_add(bytes as u64, Ordering::Relaxed));
}

/// Counts a write to a WAL.
pub(super) fn add_to_wal(bytes: usize) {
    WAL_BYTES.set(WAL_BYTES.get() + bytes as u64);
    add(bytes);
}

/// Counts a write to a temporary file. It may wait: see [`WriteMeter::allow_temporary`].
pub fn add_temporary(bytes: usize) {
    let is_metered = for_each_meter(|count| {
        count.wait_for_allowance();
        count.0.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        count.0.temporary_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    });
    if !is_metered {
        UNATTRIBUTED.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_waits_beyond_its_allowance_but_not_forever() {
        let (meter, began) = (WriteMeter::start(), Instant::now());
        meter.allow_temporary(Some(10));
        add_temporary(10);
        add_to_wal(100);
        std::thread::spawn(inheriting(|| add_temporary(1))).join().expect("its end");
        assert!(began.elapsed() >= ALLOWANCE_TIME);
        assert_eq!((meter.bytes(), meter.paced_bytes()), (111, 211));
    }
}

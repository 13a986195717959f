//! Counts the bytes that are written to databases, their journals and temporary files.
//!
//! A write counts for the meters of its thread, and a thread of [`super::threads`] has those of the thread that started
//! it. So jobs that run side by side in one process are counted apart. The exception is `SQLite`'s own sorter threads:
//! their temporary files count for every meter that is running.

use std::cell::RefCell;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

thread_local! {
    static CURRENT: RefCell<Option<Count>> = const { RefCell::new(None) };
}

/// The bytes that threads without a meter have written to temporary files.
static UNATTRIBUTED: AtomicU64 = AtomicU64::new(0);

/// Measures how many bytes dotfill writes for this thread's calls, from [`WriteMeter::start`] until it is dropped: to the
/// database, its WAL and temporary files. It counts nothing of `SQLite`'s writes if the program has made another VFS the
/// default.
#[derive(Debug)]
pub struct WriteMeter {
    count: Count,
    /// It is dropped on the thread that it measures.
    _thread: PhantomData<*const ()>,
}

/// The reading of a meter, for any thread.
#[derive(Clone, Debug)]
pub(crate) struct Count(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    bytes: AtomicU64,
    unattributed_before: u64,
    /// The meter that was running when this one started.
    outer: Option<Count>,
}

impl WriteMeter {
    /// Starts at 0. Meters that are already running continue to count.
    pub fn start() -> Self {
        let count = Count(Arc::new(Shared {
            bytes: AtomicU64::new(0),
            unattributed_before: UNATTRIBUTED.load(Ordering::Relaxed),
            outer: current(),
        }));
        CURRENT.set(Some(count.clone()));
        Self { count, _thread: PhantomData }
    }

    /// The bytes so far.
    pub fn bytes(&self) -> u64 {
        self.count.bytes()
    }

    pub(crate) fn count(&self) -> Count {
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
    pub(crate) fn bytes(&self) -> u64 {
        let unattributed = UNATTRIBUTED.load(Ordering::Relaxed) - self.0.unattributed_before;
        self.0.bytes.load(Ordering::Relaxed) + unattributed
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

/// Counts a write of this thread. Returns false if it has no meter.
pub(super) fn add(bytes: usize) -> bool {
    let count = current();
    for count in std::iter::successors(count.as_ref(), |count| count.0.outer.as_ref()) {
        count.0.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
    count.is_some()
}

/// Counts a write to a temporary file.
pub(crate) fn add_temporary(bytes: usize) {
    if !add(bytes) {
        UNATTRIBUTED.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

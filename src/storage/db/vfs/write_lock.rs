//! Tells whether this thread keeps others from writing a database, so that it does not pause meanwhile.

use std::cell::RefCell;
use std::sync::Arc;

thread_local! {
    /// Each write lock that this thread has taken keeps a clone until it is released, on whichever thread.
    static TAKEN: Arc<()> = Arc::default();
}

/// Whether a connection holds the write lock of its database, with a WAL or with a rollback journal.
#[derive(Default)]
pub(super) struct WriteLock(RefCell<Option<Arc<()>>>);

impl WriteLock {
    pub fn set(&self, is_held: bool) {
        self.0.replace(TAKEN.try_with(Arc::clone).ok().filter(|_| is_held));
    }

    pub fn is_held(&self) -> bool {
        self.0.borrow().is_some()
    }
}

/// Whether a connection with our VFS holds a write lock that it has taken on this thread.
pub fn holds_write_lock() -> bool {
    TAKEN.try_with(|taken| Arc::strong_count(taken) > 1).unwrap_or(false)
}

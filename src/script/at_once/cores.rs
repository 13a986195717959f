//! Lets only one timed transaction run for each core.
//!
//! A command has several workers for each core, because they wait for the disk. If all computed at once, each
//! would hold its lock several times as long, exceed `--max-lock`, and lose its work.

use std::sync::LazyLock;

use parking_lot::{Condvar, Mutex};

use crate::db::threads;

static FREE: LazyLock<Mutex<usize>> = LazyLock::new(|| Mutex::new(threads::cores()));
static RETURNED: Condvar = Condvar::new();

/// The right to a core, until it is dropped. Take it before the lock, and drop it before the commit.
pub(super) struct Core(());

impl Core {
    pub fn take() -> Self {
        let mut free = FREE.lock();
        RETURNED.wait_while(&mut free, |free| *free == 0);
        *free -= 1;
        Self(())
    }
}

impl Drop for Core {
    fn drop(&mut self) {
        *FREE.lock() += 1;
        RETURNED.notify_one();
    }
}

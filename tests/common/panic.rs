//! A monitor that panics.

use std::sync::atomic::{AtomicUsize, Ordering};

use dotfill::{Monitor, Progress};

/// Panics at one call of `commit`: before a transaction is committed, or after it.
pub struct PanicAt(pub AtomicUsize);

impl Monitor for PanicAt {
    fn progress(&self, _: &Progress) {}

    fn note(&self, _: &str) {}

    fn commit(&self, _: bool) {
        assert!(self.0.fetch_sub(1, Ordering::Relaxed) != 1, "a planned panic");
    }
}

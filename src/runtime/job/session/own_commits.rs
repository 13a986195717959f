//! Counts a session's own commits, so that any thread can tell whether another connection has committed.

use std::cell::Cell;

use parking_lot::Mutex;
use rusqlite::Connection;

use crate::db::WalMark;

thread_local! {
    /// Whether this thread's last commit has added to the WAL.
    static HAS_WRITTEN: Cell<bool> = const { Cell::new(false) };
}

/// The WAL's hook calls this after each commit that has written something.
pub(super) fn note_written() {
    HAS_WRITTEN.set(true);
}

/// How many of the WAL's commits are those of one session. It is locked while the session commits.
#[derive(Default)]
pub(crate) struct OwnCommits(Mutex<u32>);

impl OwnCommits {
    /// Runs a `commit` of the session, and counts it.
    pub(super) fn count<T>(&self, commit: impl FnOnce() -> T) -> T {
        let mut own = self.0.lock();
        HAS_WRITTEN.set(false);
        let done = commit();
        *own = own.wrapping_add(HAS_WRITTEN.get().into());
        done
    }

    /// The end of the WAL, and a number that changes with each commit that was not counted. It is `None` while another
    /// connection commits.
    pub fn mark(&self, conn: &Connection) -> Option<(WalMark, u32)> {
        let (own, mark) = (self.0.lock(), WalMark::take(conn));
        Some((mark, mark.commits()?.wrapping_sub(*own)))
    }
}

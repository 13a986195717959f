//! Leaves gaps between transactions for a writer that dotfill cannot see: outside WAL mode, an open connection holds no
//! lock until it writes.
//!
//! `SQLite`'s busy handler only polls, so transactions that follow each other closely are one long lock to that writer.

use std::time::{Duration, Instant};

use crate::db::busy_handler;

/// The transactions since the last gap.
#[derive(Default)]
pub(crate) struct Gaps {
    /// When the first has begun, and when the last has ended.
    stretch: Option<(Instant, Instant)>,
}

impl Gaps {
    /// Leaves a gap if one is due. Returns how long the next transaction may take before its commit.
    ///
    /// It ends half of `max_lock` after the last gap. The rest is for the commit, and for the writer's next poll.
    pub fn before_lock(&mut self, max_lock: Duration) -> Duration {
        if self.stretch.is_some_and(|(began, _)| began.elapsed() > max_lock / 4) {
            self.leave();
        }
        let (began, _) = *self.stretch.get_or_insert((Instant::now(), Instant::now()));
        (max_lock / 2).saturating_sub(began.elapsed())
    }

    pub fn after_lock(&mut self) {
        self.stretch = self.stretch.map(|(began, _)| (began, Instant::now()));
    }

    /// Waits until a writer that has met the lock has polled again.
    pub fn leave(&mut self) {
        if let Some((began, ended)) = self.stretch.take() {
            let gap = poll_interval(ended - began) + Duration::from_millis(2);
            std::thread::sleep(gap.saturating_sub(ended.elapsed()));
        }
    }
}

/// The longest sleep of `SQLite`'s busy handler after it has `waited`, with a margin for the short ones.
fn poll_interval(waited: Duration) -> Duration {
    busy_handler::sleep_after(waited)
        .max((waited + Duration::from_millis(2)).min(Duration::from_millis(25)))
}

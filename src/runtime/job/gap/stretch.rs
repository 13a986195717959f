//! Leaves gaps between transactions for a writer that dotfill cannot see: outside WAL mode, an open connection holds no
//! lock until it writes.
//!
//! `SQLite`'s busy handler only polls, so transactions that follow each other closely are one long lock to that writer.

use std::time::Duration;

use super::Gap;
use crate::db::busy_handler;
use crate::job::throttle::{Clock, SystemClock};

/// By how much a gap exceeds the sleep of such a writer.
const MARGIN: Duration = Duration::from_millis(2);
/// Up to this length, a gap also outlasts the hold.
const SHARE_MAX: Duration = Duration::from_millis(25);

/// The transactions since the last gap.
pub struct Stretch<C = SystemClock> {
    began: Option<Duration>,
    gap: Gap<C>,
}

impl<C: Clock> Stretch<C> {
    pub fn new(clock: C) -> Self {
        Self { began: None, gap: Gap::new(clock) }
    }

    /// Leaves a gap if one is due. Returns how long the next transaction may take before its commit.
    ///
    /// It ends half of `max_lock` after the last gap. The rest is for the commit, and for the
    /// writer's next poll.
    pub fn before_lock(&mut self, max_lock: Duration) -> Duration {
        if self.held() > max_lock / 4 {
            self.leave();
        }
        self.began.get_or_insert(self.gap.now());
        (max_lock / 2).saturating_sub(self.held())
    }

    pub fn after_lock(&mut self) {
        if self.began.is_some() {
            let share = (self.held() + MARGIN).min(SHARE_MAX);
            self.gap.begin(busy_handler::sleep_after(self.held()).max(share) + MARGIN);
        }
    }

    /// Waits until a writer that has met the lock has polled again.
    pub fn leave(&mut self) {
        self.began = None;
        self.gap.finish();
    }

    fn held(&self) -> Duration {
        self.began.map_or(Duration::ZERO, |began| self.gap.now().saturating_sub(began))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::throttle::SimulatedClock;

    #[test]
    fn close_transactions_share_one_limit_and_one_gap() {
        let mut stretch = Stretch::new(SimulatedClock::new(0));
        let limits = [(); 3].map(|()| {
            let limit = stretch.before_lock(Duration::from_millis(200));
            stretch.gap.clock.advance(Duration::from_millis(30));
            stretch.after_lock();
            limit.as_millis()
        });

        assert_eq!(limits, [100, 70, 100]);
        assert_eq!(stretch.gap.now().as_millis(), 3 * 30 + 27);
    }
}

//! Lets an application that writes all the time commit between any two transactions of the job.
//!
//! A waiter sleeps longer after each try, so one that wakes late and misses a gap may miss the next ones too. Nobody can see
//! it wait. But if the application has committed in nearly every gap, and not in this one, it most likely does.

use std::time::Duration;

use super::{Gap, Rival, length};
use crate::job::throttle::{Clock, SystemClock};

/// The longest that a gap becomes for this. It exceeds the fourth sleep of `SQLite`'s busy handler.
const GAP_MAX: Duration = Duration::from_millis(12);
const LOOK_EVERY: Duration = Duration::from_micros(100);
/// A commit within so long after the job's own counts as one in the usual gap.
const GAP_USUAL: Duration = Duration::from_millis(3);
/// Of the last eight gaps, so many must have had a commit.
const FREQUENT: u32 = 6;

pub struct Waiters<C = SystemClock> {
    gap: Gap<C>,
    /// One bit for each of the last gaps: whether somebody has committed in it.
    gaps: u8,
    /// When the job's last transaction has ended.
    ended: Option<Duration>,
    /// When the job has last found that somebody else writes.
    seen: Option<Duration>,
}

impl<C: Clock> Waiters<C> {
    pub fn new(clock: C) -> Self {
        Self { gap: Gap::new(clock), gaps: 0, ended: None, seen: None }
    }

    /// Before a transaction: waits until somebody `has_committed` since the last one, if that is to be expected.
    pub fn let_pass(&self, has_committed: impl Fn() -> bool) {
        // The pace leaves a gap after a batch, but not after bookkeeping.
        if self.are_there() {
            self.gap.finish();
        }

        let Some(ended) = self.ended.filter(|_| self.gaps.count_ones() >= FREQUENT) else { return };
        while self.gap.now() < ended + GAP_MAX && !has_committed() {
            self.gap.clock.sleep(LOOK_EVERY);
        }
    }

    /// After a transaction that has held the lock for `hold`, and found a `foreign` commit since the one before.
    pub fn note(&mut self, hold: Duration, foreign: bool) {
        self.gap.begin(length(hold, Rival::Waiting));

        let now = self.gap.now();
        let began = now.saturating_sub(hold);
        let gap = self.ended.replace(now).map(|ended| began.saturating_sub(ended));
        // A long gap with a commit says nothing, unless it was that long because the job has waited for one.
        if !foreign || gap.is_some_and(|gap| gap < GAP_USUAL) {
            self.gaps = self.gaps << 1 | u8::from(foreign);
        } else if self.gaps.count_ones() >= FREQUENT && gap.is_some_and(|gap| gap < GAP_MAX) {
            self.gaps <<= 1;
        }
        self.seen = foreign.then_some(began).or(self.seen);
    }

    /// Whether somebody else has written within the last second.
    pub fn are_there(&self) -> bool {
        self.seen.is_some_and(|at| self.gap.now().saturating_sub(at).as_secs() < 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::throttle::SimulatedClock;

    /// How long the job waits before its next transaction if nobody commits.
    fn wait(waiters: &Waiters<SimulatedClock>) -> Duration {
        let before = waiters.gap.now();
        waiters.let_pass(|| false);
        waiters.gap.now().saturating_sub(before)
    }

    /// Whether the job waits for a commit after these gaps, each in milliseconds and with or without one.
    fn waits_after(gaps: &[(u64, bool)]) -> bool {
        let mut waiters = Waiters::new(SimulatedClock::new(0));
        for (gap, foreign) in gaps {
            waiters.gap.clock.advance(Duration::from_millis(*gap));
            waiters.note(Duration::ZERO, *foreign);
        }
        wait(&waiters) >= GAP_MAX
    }

    #[test]
    fn a_writer_gets_a_gap_as_long_as_its_sleep_after_any_transaction() {
        let micros_left = |hold, foreign, after| {
            let mut waiters = Waiters::new(SimulatedClock::new(0));
            waiters.note(Duration::from_micros(hold), foreign);
            waiters.gap.clock.advance(Duration::from_micros(after));
            wait(&waiters).as_micros()
        };
        assert_eq!(micros_left(500, true, 0), 1150);
        assert_eq!(micros_left(2500, true, 1000), 1150);
        assert_eq!(micros_left(2500, true, 3000), 0);
        assert_eq!(micros_left(2500, false, 0), 0);
    }

    #[test]
    fn only_a_writer_that_commits_in_nearly_every_gap_is_waited_for() {
        let frequent = [(1, true); 8];
        assert!(waits_after(&frequent));
        assert!(waits_after(&[&frequent[..], &[(500, true); 8]].concat()), "the job has only read");
        assert!(!waits_after(&[(1, true), (1, false)].repeat(8)));
        assert!(
            !waits_after(&[&frequent[..], &[(10, true); 3]].concat()),
            "the writer has slowed down"
        );
    }
}

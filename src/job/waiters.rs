//! Lets an application that writes all the time commit between any two transactions of the job.
//!
//! A waiter sleeps longer after each try, so one that wakes late and misses a gap may miss the next ones too. Nobody can see
//! it wait. But if the application has committed in nearly every gap, and not in this one, it most likely does.

use std::time::{Duration, Instant};

use super::throttle::least_gap;

/// The longest that a gap becomes for this. It exceeds the fourth sleep of `SQLite`'s busy handler.
const GAP_MAX: Duration = Duration::from_millis(12);
const LOOK_EVERY: Duration = Duration::from_micros(100);
/// A commit within so long after the job's own counts as one in the usual gap.
const GAP_USUAL: Duration = Duration::from_millis(3);
/// Of the last eight gaps, so many must have had a commit.
const FREQUENT: u32 = 6;

#[derive(Default)]
pub(super) struct Waiters {
    /// One bit for each of the last gaps: whether somebody has committed in it.
    gaps: u8,
    /// When the job's last transaction has ended.
    ended: Option<Instant>,
    /// How long that one has held the lock.
    hold: Duration,
    /// When the job has last found that somebody else writes.
    seen: Option<Instant>,
}

impl Waiters {
    /// Before a transaction: waits until somebody `has_committed` since the last one, if that is to be expected.
    pub fn let_pass(&self, has_committed: impl Fn() -> bool) {
        std::thread::sleep(self.gap_left(Instant::now()));
        let Some(ended) = self.ended.filter(|_| self.gaps.count_ones() >= FREQUENT) else { return };
        while ended.elapsed() < GAP_MAX && !has_committed() {
            std::thread::sleep(LOOK_EVERY);
        }
    }

    /// What the job still owes other writers. The pace leaves that gap after a batch, but not after bookkeeping.
    fn gap_left(&self, now: Instant) -> Duration {
        let Some(ended) = self.ended.filter(|_| self.are_there()) else { return Duration::ZERO };
        (ended + least_gap(self.hold)).saturating_duration_since(now)
    }

    /// After a transaction that `began` at that time, and found a `foreign` commit since the one before.
    pub fn note(&mut self, began: Instant, foreign: bool) {
        self.hold = began.elapsed();
        let gap =
            self.ended.replace(Instant::now()).map(|ended| began.saturating_duration_since(ended));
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
        self.seen.is_some_and(|at| at.elapsed().as_secs() < 1)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Whether the job asks for a commit after these gaps, each in milliseconds and with or without one.
    fn waits_after(gaps: &[(u64, bool)]) -> bool {
        let (mut waiters, now, has_asked) = (Waiters::default(), Instant::now(), Cell::new(false));
        for (gap, foreign) in gaps {
            waiters.ended = Some(now);
            waiters.note(now + Duration::from_millis(*gap), *foreign);
        }
        (waiters.ended, waiters.seen) = (Some(now + Duration::from_mins(1)), None);
        waiters.let_pass(|| !has_asked.replace(true));
        has_asked.get()
    }

    #[test]
    fn a_writer_gets_a_gap_as_long_as_its_sleep_after_any_transaction() {
        let now = Instant::now() + Duration::from_mins(1);
        let micros_left = |hold, seen, after| {
            let waiters =
                Waiters { gaps: 0, ended: Some(now), hold: Duration::from_micros(hold), seen };
            waiters.gap_left(now + Duration::from_micros(after)).as_micros()
        };
        assert_eq!(micros_left(500, Some(now), 0), 1150);
        assert_eq!(micros_left(2500, Some(now), 1000), 1150);
        assert_eq!(micros_left(2500, Some(now), 3000), 0);
        assert_eq!(micros_left(2500, None, 0), 0);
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

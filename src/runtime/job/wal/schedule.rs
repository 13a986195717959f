//! Decides when the WAL is restarted beside an application. Time is passed in.
//!
//! The job's writer waits during a restart, and a busy application fills the WAL again within a few
//! commits. So the more a restart costs, the larger the WAL becomes before the next one.

use std::time::Duration;

/// From so many pages on, the WAL should restart: at 1,000, the application would checkpoint.
pub(crate) const CROWDED_PAGES: u64 = 700;
/// From so many pages on, a restart may take the write lock.
pub(crate) const LARGE_PAGES: u64 = 4000;
/// The time between two attempts for a crowded and a large WAL, as a multiple of the last one's.
const CROWDED_FACTOR: u32 = 40;
const LARGE_FACTOR: u32 = 12;
/// The longest of those times.
const REST_MAX: Duration = Duration::from_secs(2);

/// The last attempt to restart the WAL.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Attempt {
    pub ended: Duration,
    pub cost: Duration,
    /// The generation of the WAL, if that had reached its full size.
    pub full_generation: Option<u32>,
}

impl Attempt {
    /// Whether the next one is due. A WAL that has reached its full size gets one at once.
    pub fn is_next_due(&self, now: Duration, pages: u64, full_generation: Option<u32>) -> bool {
        let factor = match full_generation {
            Some(_) if full_generation != self.full_generation => return true,
            None if pages < CROWDED_PAGES => return false,
            None if pages < LARGE_PAGES => CROWDED_FACTOR,
            _ => LARGE_FACTOR,
        };
        now >= self.ended + (self.cost * factor).min(REST_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarts_take_a_bounded_share_unless_the_wal_has_just_become_full() {
        let cost = Duration::from_millis(10);
        let last = Attempt { ended: Duration::ZERO, cost, full_generation: Some(1) };
        let due_at = |pages, full| {
            (0..5000).find(|ms| last.is_next_due(Duration::from_millis(*ms), pages, full))
        };
        assert_eq!(due_at(699, None), None);
        assert_eq!(due_at(700, None), Some(400));
        assert_eq!(due_at(4000, None), Some(120));
        assert_eq!(due_at(10_000, Some(1)), Some(120));
        assert_eq!(due_at(100, Some(2)), Some(0));
    }
}

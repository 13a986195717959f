//! Keeps dotfill away from the write lock between two transactions.
//!
//! `SQLite`'s busy handler only polls, so a job that locks again at once starves every waiter, at
//! any batch size. A gap must outlast the sleep of a writer that has met the lock. A waiter cannot
//! be seen, so gaps remain as long as anybody else may have the database open.

mod stretch;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

pub use self::stretch::Stretch;
use super::throttle::{Clock, SystemClock};
use crate::db::busy_handler;

/// The longest sleep of the busy handler that a gap waits for.
const AWAITED_SLEEP_MAX: Duration = Duration::from_millis(10);
/// The least by which the system extends a sleep.
const TIMER_SLACK: Duration = Duration::from_micros(62);

/// How much a hold and its gap allow for variation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Margin {
    #[default]
    Wide,
    /// For batches of an even cost, while the job's other threads are idle or yield.
    Tight,
    /// The same while those threads work, so that a waiter may wake up late.
    TightBesideWorkers,
}

impl Margin {
    /// The time to plan for a transaction that should end within `limit`.
    pub fn aim(self, limit: Duration) -> Duration {
        let spare = Duration::from_micros(if self == Self::Wide { 100 } else { 0 });
        (limit * 9 / 10).saturating_sub(spare)
    }

    fn wake_up(self) -> Duration {
        Duration::from_micros(match self {
            Self::Wide => 250,
            Self::Tight => 150,
            Self::TightBesideWorkers => 550,
        })
    }
}

/// The gap in which every writer tries again that has met a lock which was `held` for so long.
pub(super) fn until_next_try(held: Duration, margin: Margin) -> Duration {
    let sleep = busy_handler::sleep_after(held.saturating_sub(TIMER_SLACK));
    sleep.min(AWAITED_SLEEP_MAX) + margin.wake_up()
}

/// How long the job stands back when it has `waited` for another writer, after so many earlier
/// `turns` of that kind. The job polls faster than the application's waiting writers, and would take
/// the lock from them. They may have waited longer than the job.
pub(super) fn turn_of_waiters(waited: Duration, turns: u32) -> Option<Duration> {
    const NEGLIGIBLE: Duration = Duration::from_micros(400);
    const TURNS_MAX: u32 = 4;
    (waited > NEGLIGIBLE && turns < TURNS_MAX).then(|| until_next_try(waited * 3, Margin::Wide))
}

/// The gap after the last transaction. Work outside the lock counts towards it.
/// A clone is the same gap.
#[derive(Clone)]
pub struct Gap<C = SystemClock> {
    clock: C,
    ends: Arc<Mutex<Duration>>,
}

impl<C: Clock> Gap<C> {
    pub(super) fn new(clock: C) -> Self {
        Self { clock, ends: Arc::default() }
    }

    pub(super) fn begin(&mut self, length: Duration) {
        *self.ends.lock() = self.now() + length;
    }

    pub fn left(&self) -> Duration {
        self.ends.lock().saturating_sub(self.now())
    }

    /// Waits until the gap has ended.
    pub fn finish(&self) {
        let left = self.left();
        if !left.is_zero() {
            self.clock.sleep(left);
        }
    }

    fn now(&self) -> Duration {
        self.clock.now().monotonic
    }
}

//! How long dotfill stays away from the write lock between two transactions.
//!
//! `SQLite`'s busy handler only polls, so a job that locks again at once starves every waiter, at
//! any batch size. The rule is [`length`]: a gap outlasts the sleep of a writer that has met the
//! lock. A waiter cannot be seen, so gaps remain as long as anybody else may have the database open.

mod stretch;
mod waiters;

use std::time::Duration;

pub use self::stretch::Stretch;
pub(super) use self::waiters::Waiters;
use super::throttle::{Clock, SystemClock};
use crate::db::busy_handler;

/// The longest sleep of the busy handler that the gap after a batch waits for.
const AWAITED_SLEEP_MAX: Duration = Duration::from_millis(10);
/// By how much a gap exceeds the sleep of a waiter, who may be woken late.
const MARGIN: Duration = Duration::from_micros(250);
/// The margin for batches of an even cost, on a machine with an idle core.
const TIGHT_MARGIN: Duration = Duration::from_micros(150);
/// The margin for a writer whose commits dotfill cannot observe.
const UNSEEN_MARGIN: Duration = Duration::from_millis(2);
/// Up to this length, the gap for such a writer also outlasts the hold.
const UNSEEN_SHARE_MAX: Duration = Duration::from_millis(25);
/// How late a waiter may wake up on a core that the job's readers use. With it, a hold and its gap
/// take clearly longer than the waiter's second sleep, which would otherwise end in the next hold.
pub(super) const LATE_WAKE_UP: Duration = Duration::from_micros(400);

/// For whom a gap is left.
#[derive(Clone, Copy)]
pub(super) enum Rival {
    /// A process that has the database open, but has not written lately.
    Quiet { is_tight: bool },
    /// A writer, after a batch. It gets at least half of the time.
    Writing { is_tight: bool },
    /// A writer, after any transaction. It gets one try.
    Waiting,
    /// A possible writer outside WAL mode, where an idle connection holds no lock.
    Unseen,
}

/// The gap that a `rival` is owed after dotfill has held the lock for `hold`.
pub(super) fn length(hold: Duration, rival: Rival) -> Duration {
    let until_next_try = |waited: Duration, is_tight: bool| {
        let sleep = busy_handler::sleep_after(waited.saturating_sub(MARGIN / 4));
        sleep.min(AWAITED_SLEEP_MAX) + if is_tight { TIGHT_MARGIN } else { MARGIN }
    };

    match rival {
        Rival::Quiet { is_tight } => until_next_try(Duration::ZERO, is_tight).max(hold / 3),
        Rival::Writing { is_tight } => until_next_try(hold, is_tight).max(hold),
        Rival::Waiting => until_next_try(hold, true),
        Rival::Unseen => {
            let share = (hold + UNSEEN_MARGIN).min(UNSEEN_SHARE_MAX);
            busy_handler::sleep_after(hold).max(share) + UNSEEN_MARGIN
        }
    }
}

/// The gap after the last transaction. Work outside the lock counts towards it.
pub(super) struct Gap<C = SystemClock> {
    clock: C,
    ends: Duration,
}

impl<C: Clock> Gap<C> {
    pub fn new(clock: C) -> Self {
        Self { clock, ends: Duration::ZERO }
    }

    pub fn begin(&mut self, length: Duration) {
        self.ends = self.now() + length;
    }

    pub fn lengthen(&mut self, by: Duration) {
        self.ends += by;
    }

    pub fn left(&self) -> Duration {
        self.ends.saturating_sub(self.now())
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

//! Decides how long a job holds the write lock, and how long it then leaves it free.
//!
//! The controller is a pure function of its observations: it reads no clock and no database. A *hold* is the time for
//! which one transaction keeps the write lock, and a *gap* is the time for which the job then leaves it free.
//!
//! The *backlog* is the number of entries in the log of the application's writes that the job has yet to process.
//! Processing some of them is a *round* of *catching up*. The *pressure* is a level that rises while the backlog does
//! not shrink, and makes the job take more of the lock's time. An application is *busy* if it often has the lock.
//!
//! # Rules
//! - `SQLite`'s busy handler tries again 1, 3, 8 and 18 ms after it has met a lock. A hold ends just before one of
//!   those moments, and the gap outlasts the sleep of any waiting writer.
//! - An application that seldom has the lock also seldom waits for it. Beside such an application, the job uses the
//!   shortest hold.
//! - With cores to spare, the lock is what limits a job. If its batches have an even cost, the job then uses the
//!   second-shortest hold, because a larger share of that hold is useful work. It leaves only the gap that a waiting
//!   writer needs.
//! - The application's writers also block each other, and each failed try lengthens their sleep. A job that has found
//!   the lock taken therefore lets them go first, and works while the application is idle.
//! - A busy application is seldom idle. Beside it, the job holds the lock for just under a quarter of the time, in
//!   fewer and longer holds. Each waiting writer then has two tries within one gap.
//! - If the job has to wait long for the lock, its gaps get shorter and its holds longer, so that it still has the lock
//!   for about a fifth of the time.
//! - While the job's backlog does not shrink, its holds grow, and so does its share of the time, up to one half.
//! - If the backlog still does not shrink, the holds grow towards the length of the application's own transactions,
//!   because the job gets only one hold per such transaction. Only then is `--hold-ms` exceeded.

mod load;
#[cfg(test)]
mod tests;

use std::time::Duration;

use self::load::Load;
use crate::job::gap::{Margin, until_next_try};
use crate::job::options::MAX_LOCK;

/// The times, in milliseconds after its first try, at which a blocked writer of the application tries for the lock
/// again. They are also the lengths from which a hold is chosen.
const HOLDS_MS: [u64; 4] = [1, 3, 8, 18];
/// For each level of pressure, the time from the start of one hold to the next beside a busy application, as a multiple
/// of the hold. The busy handler sleeps for 25, 50 or 100 ms. No cycle divides those evenly, because a waiting writer
/// would then wake up during a hold again and again.
const CYCLES: [f64; 4] = [3.75, 2.35, 1.8, 1.6];
const FULL_SHARE: usize = CYCLES.len() - 1;
/// Each level of pressure above [`FULL_SHARE`] doubles the hold.
const PRESSURE_MAX: usize = FULL_SHARE + 5;
/// Without `--max-lock`, a transaction that catches up may hold the lock this many times as long as the job usually
/// waits when the application has it. [`LOCK_MAX`] caps that at a fifth of the usual busy timeout of 5 s.
const LOCK_FACTOR: u32 = 10;
const LOCK_MAX: Duration = Duration::from_secs(1);
/// If the user has set `--hold-ms`, the time from the start of one hold to the next is at most this multiple of the
/// hold. It caps the entries of [`CYCLES`].
const FIXED_CYCLE_MAX: f64 = 2.7;
/// The gap and the job's wait for the lock together take at most this many times as long as the hold.
const GAP_FACTOR_MAX: u32 = 4;
/// The job's wait for the lock should be at most this many times as long as the hold. So if the lock is slow to get,
/// the job keeps it longer.
const WAIT_FACTOR: u32 = 3;

/// The hold for batches of a predictable cost, on a machine with spare cores. It stays a little below the writer's
/// retry at 3 ms, in case a batch takes longer.
const HOLD_ON_SPARE_CORES: Duration = Duration::from_micros(2700);
/// The hold while no other process has the database open. A longer hold would gain no speed, and would delay a process
/// that connects.
const HOLD_ALONE: Duration = Duration::from_millis(25);
const HOLD_BESIDE_READERS: Duration = Duration::from_millis(8);
/// For how long after another process has connected or written the controller assumes that it is still writing.
const WRITING_FOR: Duration = Duration::from_secs(1);
/// For how long after the application's last write the controller expects another.
const RESTING_FOR: Duration = Duration::from_mins(1);
/// Once several of the application's writers have been seen waiting for the lock together, the controller expects that
/// to recur for this long.
const QUEUING_FOR: Duration = Duration::from_secs(5);

/// A backlog of up to this many entries does not raise the pressure.
const BACKLOG_SMALL: u64 = 256;
/// The shortest period over which the controller judges whether the backlog shrinks. The resulting pressure expires
/// after [`PRESSURE_LASTS`].
const BACKLOG_PERIOD: Duration = Duration::from_millis(50);
const PRESSURE_LASTS: Duration = Duration::from_secs(30);

/// Whether other processes use the database, and whether they write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Company {
    /// No other process has the database open.
    Alone,
    /// Other processes have the database open, but do not write.
    Reading,
    /// Other processes have written within the last minute, but not within the last second.
    Resting,
    Writing,
}

/// The size of the log of the application's writes around one round of catching up, in entries.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    /// The entries that were waiting before the round.
    pub before: u64,
    /// The entries that the round has processed.
    pub taken: u64,
    /// The entries that are waiting after the round.
    pub left: u64,
}

impl Backlog {
    /// Adjusts the counts for a log that must become completely empty. If any entries are left, it adds
    /// [`BACKLOG_SMALL`] to the backlog, so that even a small remainder can raise the pressure.
    pub(crate) fn until_empty(self) -> Self {
        let raised = |entries| if self.left == 0 { entries } else { entries + BACKLOG_SMALL };
        Self { before: raised(self.before), left: raised(self.left), ..self }
    }
}

#[derive(Debug, Default)]
pub(super) struct Controller {
    /// `--max-lock`, if the user has set it.
    pub max_lock: Option<Duration>,
    /// `--hold-ms`, if the user has set it.
    pub fixed_hold: Option<Duration>,
    /// Whether more than two threads work beside the writer.
    pub has_spare_cores: bool,
    /// The time of the last observation; `None` before the first.
    now: Option<Duration>,
    has_neighbour: bool,
    connected_at: Option<Duration>,
    written_at: Option<Duration>,
    /// When the job last had to wait for the lock and found that others had committed more than once. That suggests
    /// several competing writers.
    queued_at: Option<Duration>,
    load: Load,
    /// How hard the job competes for the lock. Up to [`FULL_SHARE`], it is an index into [`HOLDS_MS`] and [`CYCLES`].
    pressure: usize,
    /// The summed counts of the catch-up rounds since `judged_at`, the time at which the backlog was last judged.
    rounds: Backlog,
    judged_at: Duration,
}

impl Controller {
    pub fn new(max_lock: Option<Duration>) -> Self {
        Self { max_lock: max_lock.filter(|limit| !limit.is_zero()), ..Self::default() }
    }

    /// Records the present time, and whether another process has the database open.
    pub fn observe(&mut self, now: Duration, has_neighbour: bool) {
        self.load.age(now.saturating_sub(self.now.unwrap_or(now)));
        self.now = Some(now);
        if has_neighbour && !self.has_neighbour {
            self.connected_at = self.now;
        }
        self.has_neighbour = has_neighbour;
        if !self.is_recent(Some(self.judged_at), PRESSURE_LASTS) {
            self.pressure = 0;
        }
    }

    /// Records how long a transaction has waited for the lock, and how often others have committed since the job's
    /// previous transaction.
    pub fn observe_lock(&mut self, waited: Duration, foreign_commits: u32) {
        self.load.add(waited, foreign_commits);
        if foreign_commits > 0 || !waited.is_zero() {
            self.written_at = self.now;
        }
        if foreign_commits > 1 && !waited.is_zero() {
            self.queued_at = self.now;
        }
    }

    /// Adjusts the pressure after a round of catching up. The pressure rises if the application adds at least two
    /// entries for every three that the job processes, and falls if it adds fewer than one for every three.
    pub fn observe_backlog(&mut self, round: Backlog) {
        self.rounds.before += round.before;
        self.rounds.taken += round.taken;
        self.rounds.left += round.left;
        let is_small = round.left <= BACKLOG_SMALL;
        // The period spans several transactions of the application, because any backlog shrinks between two of them.
        let period = BACKLOG_PERIOD.max(self.load.blocked_wait() * 4);
        if !is_small && self.is_recent(Some(self.judged_at), period) {
            return;
        }

        let Backlog { before, taken, left } = std::mem::take(&mut self.rounds);
        let gain = before.saturating_sub(left);
        if is_small {
            self.pressure = self.pressure.saturating_sub(1).min(FULL_SHARE);
        } else if gain > taken / 3 * 2 {
            self.pressure = self.pressure.saturating_sub(1);
        } else if gain == 0 || gain <= taken / 3 && self.pressure < FULL_SHARE {
            self.pressure = (self.pressure + 1).min(PRESSURE_MAX);
        }
        self.judged_at = self.now.unwrap_or_default();
    }

    pub fn forget_backlog(&mut self) {
        self.pressure = 0;
        self.rounds = Backlog::default();
    }

    /// Whether the backlog has raised the pressure so far that the job takes its largest share of the lock's time.
    pub fn is_behind(&self) -> bool {
        self.pressure >= FULL_SHARE
    }

    /// The longest that one transaction may take to catch up with the application.
    pub fn lock_max(&self) -> Duration {
        self.max_lock.unwrap_or((self.load.blocked_wait() * LOCK_FACTOR).clamp(MAX_LOCK, LOCK_MAX))
    }

    /// Whether another process has had the database open at any observation.
    pub fn has_seen_neighbour(&self) -> bool {
        self.connected_at.is_some()
    }

    pub fn expects_writes(&self) -> bool {
        self.is_recent(self.written_at, RESTING_FOR)
    }

    /// Says who else uses the database. Before the first observation, it assumes that others write.
    pub fn company(&self) -> Company {
        let disturbed_at = self.connected_at.max(self.written_at);
        if self.now.is_none() || self.is_recent(disturbed_at, WRITING_FOR) {
            Company::Writing
        } else if !self.has_neighbour {
            Company::Alone
        } else if self.expects_writes() {
            Company::Resting
        } else {
            Company::Reading
        }
    }

    /// Whether the job lets the application's writers go first when both are waiting for the lock.
    pub fn stands_back(&self) -> bool {
        self.is_recent(self.queued_at, QUEUING_FOR) && self.pressure == 0 && !self.load.is_busy()
    }

    /// The target duration of the next transaction's hold.
    pub fn hold(&self, margin: Margin) -> Duration {
        let least = self.fixed_hold.unwrap_or_default();
        match self.company() {
            Company::Alone => least.max(HOLD_ALONE),
            Company::Reading => least.max(HOLD_BESIDE_READERS),
            Company::Resting => least.max(margin.aim(Duration::from_millis(HOLDS_MS[1]))),
            Company::Writing if self.is_limited_by_lock(margin) => {
                let longer = HOLD_ON_SPARE_CORES.min(self.lock_max() / 3);
                margin.aim(self.hold_beside_writers().max(longer))
            }
            Company::Writing => margin.aim(self.hold_beside_writers()),
        }
    }

    /// How long the job must leave the lock free after holding it for the time `held`.
    pub fn gap(&self, held: Duration, margin: Margin) -> Duration {
        match self.company() {
            Company::Alone => Duration::ZERO,
            Company::Reading => until_next_try(Duration::ZERO, margin).max(held / 3),
            Company::Resting => until_next_try(held, margin).max(held / 3),
            Company::Writing => {
                let needed = until_next_try(held, margin).max(self.gap_for_load(held));
                let was_brief = held <= Duration::from_millis(HOLDS_MS[1]);
                // The gap is at least as long as the hold, so the application gets half of the time. The exception is a
                // brief hold of a job that has spare cores, and so is slowed down only by its gaps.
                if was_brief && self.is_limited_by_lock(margin) { needed } else { needed.max(held) }
            }
        }
    }

    fn is_limited_by_lock(&self, margin: Margin) -> bool {
        self.has_spare_cores && self.fixed_hold.is_none() && margin != Margin::Wide
    }

    fn hold_beside_writers(&self) -> Duration {
        let usual = self.usual_hold();
        let needed = usual * (1 << self.pressure.saturating_sub(FULL_SHARE));
        needed.min(self.lock_max() / 3).max(usual)
    }

    fn usual_hold(&self) -> Duration {
        self.fixed_hold.unwrap_or_else(|| {
            let needed = self.load.mean_wait() / WAIT_FACTOR;
            let holds = HOLDS_MS.map(Duration::from_millis);
            let first = self.pressure.max(usize::from(self.load.is_busy()));
            holds.into_iter().skip(first).find(|hold| *hold >= needed).unwrap_or(holds[FULL_SHARE])
        })
    }

    fn gap_for_load(&self, held: Duration) -> Duration {
        let is_lengthened =
            self.load.mean_wait() / WAIT_FACTOR > Duration::from_millis(HOLDS_MS[0]);
        if !self.load.is_busy() && !is_lengthened {
            return Duration::ZERO;
        }
        let most = self.fixed_hold.map_or(f64::MAX, |_| FIXED_CYCLE_MAX);
        let cycle = self.usual_hold().mul_f64(CYCLES[self.pressure.min(FULL_SHARE)].min(most));
        let wait = self.load.mean_wait();
        cycle.saturating_sub(held).min((held * GAP_FACTOR_MAX).saturating_sub(wait))
    }

    fn is_recent(&self, moment: Option<Duration>, within: Duration) -> bool {
        self.now.zip(moment).is_some_and(|(now, moment)| now.saturating_sub(moment) < within)
    }
}

/// The lengths of a hold that the `plan` command assumes for its estimates: first with no other process, then beside an
/// application that seldom has the lock.
pub fn planned_holds(hold_ms: u64) -> [Duration; 2] {
    let hold = Duration::from_millis(hold_ms);
    [hold.max(HOLD_ALONE), Margin::Wide.aim(hold)]
}

//! Keeps the process below the processor quota of its service, container or virtual machine.
//!
//! A *quota* is the processor time that the process may use in each *period*, usually 100 ms. To *throttle* is to stop
//! the process for the rest of a period. A *tick* is 10 ms, the unit in which Linux reports such time.
//!
//! A low priority does not protect the application enough. A control group or virtual machine that has used up its
//! quota is stopped as a whole, even while the job holds the write lock. The host may also charge its own work for each
//! disk write to that quota, which cannot be measured from inside. So the *headroom*, the share of a core that dotfill
//! leaves idle, grows when the system reports throttling. On a system that never throttles, it stays at zero.

use std::path::Path;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::groups::{Groups, read_number};
use super::process_time;

/// The percentage of a core to leave idle on a system that is known to throttle. It applies from the start, because
/// even the first throttling can stop the process for a whole period of the quota.
const IDLE_MIN: u64 = 20;
/// Throttling raises the idle percentage to at least `IDLE_THROTTLED`, and adds `IDLE_STEP` for each throttled tick.
/// Each period without throttling subtracts one.
const IDLE_THROTTLED: u64 = 40;
const IDLE_STEP: u64 = 8;
/// The highest idle percentage. Steal time (time that the host takes from this machine) may have other causes than
/// throttling, so it must not slow a job further than this.
const IDLE_MAX: u64 = 70;
/// The usual period of a quota.
const PERIOD: Duration = Duration::from_millis(100);
/// How often the job checks for throttling. The system stops a process at the end of a quota's period, and the job must
/// notice that early in the next period. Otherwise the next period ends with a stop too.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// The unit in which `/proc/stat` counts time. A single stolen tick may be the sum of many harmless delays.
const TICK: Duration = Duration::from_millis(10);
const REST_MAX: Duration = Duration::from_millis(10);

static HEADROOM: OnceLock<(Groups, Mutex<Headroom>)> = OnceLock::new();

/// Turns [`leave_headroom`] on. It is called once another process has been seen to use the database.
pub fn expect_application() {
    HEADROOM.get_or_init(|| {
        let (groups, cores) = (Groups::of_process("cpu"), 100 * super::cores() as u64);
        // Ignore a quota that exceeds the number of cores by a whole core or more. That number is normally the rounded
        // quota, so such a difference means that the CPU affinity is the real limit.
        let quota = groups.quota().filter(|quota| *quota < cores + 100);
        let throttles = quota.is_some() || machine_ticks(STOLEN) > machine_ticks(USER) / 1000;
        let headroom = Headroom::new(quota.unwrap_or(cores), throttles, throttled_time(&groups));
        (groups, Mutex::new(headroom))
    });
}

/// Sleeps for a moment if the system throttles, and this process has lately used nearly all of its quota. A worker
/// calls this between two pieces of work.
pub fn leave_headroom() {
    let Some((groups, headroom)) = HEADROOM.get() else { return };
    let (mut headroom, now) = (headroom.lock(), Instant::now());
    headroom.look(now, || throttled_time(groups));
    let time = headroom.take_rest(now, process_time());
    drop(headroom);
    std::thread::sleep(time);
}

/// The total time during which at least one thread of this process has rested in [`leave_headroom`].
pub fn headroom_time() -> Duration {
    HEADROOM.get().map_or(Duration::ZERO, |(_, headroom)| headroom.lock().rested)
}

/// The positions of two fields in `/proc/stat`: the time that all cores have spent in programs, and the time that the
/// host has taken from them.
const USER: usize = 1;
const STOLEN: usize = 8;

fn machine_ticks(word: usize) -> u64 {
    read_number(Path::new("/proc"), "stat", word).unwrap_or(0)
}

/// The total time for which this machine and `groups` have been throttled so far.
fn throttled_time(groups: &Groups) -> Duration {
    Duration::from_millis(10 * machine_ticks(STOLEN)) + groups.throttled_time()
}

/// Decides when the workers rest, and for how long.
struct Headroom {
    /// The processor time that the process may use, and the part of it to leave idle, both in percent of one core.
    capacity: u64,
    idle: u64,
    /// The processor time that the process had used at the last call of `take_rest`. `due` is the moment at which it
    /// would have used that much at its allowed rate; the workers rest until then.
    used: Duration,
    due: Instant,
    /// When the throttled time was last counted, and its value then.
    counted_at: Instant,
    throttled: Duration,
    looked_at: Instant,
    rested: Duration,
}

impl Headroom {
    fn new(capacity: u64, throttles: bool, throttled: Duration) -> Self {
        let (now, used, rested) = (Instant::now(), process_time(), Duration::ZERO);
        let idle = if throttles { IDLE_MIN } else { 0 };
        Self { capacity, idle, used, due: now, counted_at: now, throttled, looked_at: now, rested }
    }

    fn look(&mut self, now: Instant, throttled_time: impl FnOnce() -> Duration) {
        if now - self.looked_at < LOOK_EVERY {
            return;
        }
        self.looked_at = now;
        let count = |time: Duration, unit: Duration| {
            u64::try_from(time.as_nanos() / unit.as_nanos()).unwrap_or(u64::MAX)
        };
        let (periods, throttled) = (count(now - self.counted_at, PERIOD), throttled_time());
        let ticks = count(throttled.saturating_sub(self.throttled), TICK) / periods.max(1);
        self.idle = match (ticks, periods) {
            (0 | 1, 0) => return,
            (0 | 1, _) => self.idle.saturating_sub(periods).max(self.idle.min(IDLE_MIN)),
            _ => (self.idle.max(IDLE_THROTTLED) + IDLE_STEP * ticks.min(IDLE_MAX)).min(IDLE_MAX),
        };
        (self.counted_at, self.throttled) = (now, throttled);
    }

    /// Given the processor time that the process has `used` so far, returns how long the caller should rest.
    fn take_rest(&mut self, now: Instant, used: Duration) -> Duration {
        let spent = used.saturating_sub(std::mem::replace(&mut self.used, used));
        if self.idle == 0 {
            return Duration::ZERO;
        }
        // A process with less than two cores leaves the same fraction idle as one with two.
        let allowed = self.capacity - self.idle * self.capacity.min(200) / 200;
        let due = self.due + spent * 100 / u32::try_from(allowed.max(1)).unwrap_or(u32::MAX);
        let due = due.clamp(now.checked_sub(REST_MAX).unwrap_or(now), now + REST_MAX);
        self.rested += due.saturating_duration_since(now.max(self.due));
        self.due = due;
        due.saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates work on two cores for a second, in pieces of 1 ms. Returns the processor time used, in percent of one
    /// core.
    fn work(headroom: &mut Headroom, ticks_per_period: u32) -> u128 {
        let (began, before) = (headroom.due.max(headroom.looked_at), headroom.used);
        let (mut now, throttled) = (began, headroom.throttled);
        while now < began + Duration::from_secs(1) {
            now += Duration::from_millis(1);
            let periods = (now - began).subsec_millis() / 100;
            headroom.look(now, || throttled + TICK * ticks_per_period * periods);
            now += headroom.take_rest(now, headroom.used + Duration::from_millis(2));
        }
        headroom.used.saturating_sub(before).as_millis() / 10
    }

    #[test]
    fn only_throttling_makes_headroom_and_widens_it_within_its_bound() {
        let mut headroom = Headroom::new(200, false, Duration::ZERO);
        assert_eq!((work(&mut headroom, 1), headroom.rested), (200, Duration::ZERO));
        assert!(work(&mut headroom, 2) < 155);
        assert_eq!(work(&mut headroom, 9), 130);
        let later = [(); 9].map(|()| work(&mut headroom, 0));
        assert!(later.is_sorted() && later[0] < 150 && later[8] == 180, "{later:?}");

        let mut below_a_core = Headroom::new(50, true, Duration::ZERO);
        assert_eq!((work(&mut below_a_core, 0), below_a_core.rested.as_millis() / 100), (45, 7));
    }

    #[test]
    fn a_stop_is_noticed_early_in_the_next_period_and_counts_once() {
        let mut headroom = Headroom::new(200, false, Duration::ZERO);
        let began = headroom.due;
        let idle = [(20, 1), (40, 2), (60, 2), (140, 3)].map(|(millis, ticks)| {
            headroom.look(began + Duration::from_millis(millis), || TICK * ticks);
            headroom.idle
        });
        assert_eq!(idle, [0, 56, 56, 55]);
    }
}

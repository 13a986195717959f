//! Keeps the process below the processor quota of its container or virtual machine.
//!
//! A low priority is not enough for the application: whatever has used up its quota is stopped as a whole, even while
//! the job holds the write lock. The host of a virtual machine may also charge its own work for each write to the disk.
//! That cannot be measured from inside, so the headroom grows when the system reports such stops.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};

/// The share of one core that stays free, in percent.
const FREE_USUAL: u32 = 40;
/// The same while nothing is written, for which a host would charge.
const FREE_READING: u32 = 20;
/// Stops may have other causes, so they must not slow a job further than this.
const FREE_MAX: u32 = 70;
/// A stop adds this much for each tick, to at least the usual share. A period without one subtracts one.
const FREE_STEP: u32 = 8;
/// The usual period of a quota.
const PERIOD: Duration = Duration::from_millis(100);
/// A stop comes at the end of a period. The job must notice it early in the next one, or that ends with a stop too.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// `/proc/stat` counts in these. A single one may be the sum of many harmless delays.
const TICK: Duration = Duration::from_millis(10);
const REST_MAX: Duration = Duration::from_millis(10);

/// Rests for a moment if this process has lately used nearly all of its cores. A thread that yields
/// calls that between two pieces of work, outside any snapshot.
pub fn leave_headroom() {
    rest(FREE_USUAL);
}

/// As [`leave_headroom`], for a stage that only reads. It rests less, and may do that within a long snapshot.
pub fn leave_headroom_while_reading() {
    rest(FREE_READING);
}

/// As [`leave_headroom`], but only if the system has lately been stopped.
pub fn leave_headroom_after_stops() {
    rest(0);
}

fn rest(free_min: u32) {
    static HEADROOM: LazyLock<Mutex<Headroom>> = LazyLock::new(|| {
        let cores = super::cores().try_into().unwrap_or(1);
        Mutex::new(Headroom::new(cores, Instant::now(), process_time(), stopped_time()))
    });
    let mut headroom = HEADROOM.lock();
    let now = Instant::now();
    headroom.look(now, stopped_time);
    let time = headroom.take_rest(now, process_time(), free_min);
    drop(headroom);
    std::thread::sleep(time);
}

fn process_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// How long the cores were taken from this machine and from this container so far; zero where that is unknown.
fn stopped_time() -> Duration {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    add_up_stops(&read("/proc/stat"), &read("/sys/fs/cgroup/cpu.stat"))
}

fn add_up_stops(machine: &str, container: &str) -> Duration {
    let stolen = machine.split_whitespace().nth(8).and_then(|ticks| ticks.parse().ok());
    let throttled =
        container.lines().find_map(|line| line.strip_prefix("throttled_usec ")?.parse().ok());
    TICK * stolen.unwrap_or(0) + Duration::from_micros(throttled.unwrap_or(0))
}

fn count_within(time: Duration, unit: Duration) -> u32 {
    u32::try_from(time.as_nanos() / unit.as_nanos()).unwrap_or(u32::MAX)
}

/// Decides the rests. It reads no clock.
struct Headroom {
    cores: u32,
    /// The processor time at the last call, and the moment at which the process may have used that.
    used: Duration,
    due: Instant,
    /// When the stops were last counted, and the result of [`stopped_time`] then.
    counted_at: Instant,
    stopped: Duration,
    looked_at: Instant,
    /// The share that the stops ask for.
    free: u32,
}

impl Headroom {
    fn new(cores: u32, now: Instant, used: Duration, stopped: Duration) -> Self {
        Self { cores, used, due: now, counted_at: now, stopped, looked_at: now, free: 0 }
    }

    fn look(&mut self, now: Instant, stopped_time: impl FnOnce() -> Duration) {
        if now - self.looked_at < LOOK_EVERY {
            return;
        }
        self.looked_at = now;
        let (periods, stopped) = (count_within(now - self.counted_at, PERIOD), stopped_time());
        let ticks = count_within(stopped.saturating_sub(self.stopped) / periods.max(1), TICK);
        self.free = match (ticks, periods) {
            (0 | 1, 0) => return,
            (0 | 1, _) => self.free.saturating_sub(periods),
            _ => self
                .free
                .max(FREE_USUAL)
                .saturating_add(FREE_STEP.saturating_mul(ticks))
                .min(FREE_MAX),
        };
        (self.counted_at, self.stopped) = (now, stopped);
    }

    /// Takes the processor time that the process has `used`, and returns how long the caller should rest.
    fn take_rest(&mut self, now: Instant, used: Duration, free_min: u32) -> Duration {
        let free = self.free.max(free_min);
        let allowed_percent = (self.cores * 100 - free).max(100);
        let due = self.due + used.saturating_sub(self.used) * 100 / allowed_percent;
        self.due = due.clamp(now.checked_sub(REST_MAX).unwrap_or(now), now + REST_MAX);
        self.used = used;
        if free == 0 { Duration::ZERO } else { self.due.saturating_duration_since(now) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Works on two cores for a second, in pieces of 1 ms. Returns the percent of a core that this has used.
    fn work(headroom: &mut Headroom, free_min: u32, ticks_per_period: u32) -> u128 {
        let (began, before, stopped) = (headroom.due, headroom.used, headroom.stopped);
        let mut now = began;
        while now < began + Duration::from_secs(1) {
            now += Duration::from_millis(1);
            let periods = count_within(now - began, PERIOD);
            headroom.look(now, || stopped + TICK * ticks_per_period * periods);
            now += headroom.take_rest(now, headroom.used + Duration::from_millis(2), free_min);
        }
        headroom.used.saturating_sub(before).as_millis() / 10
    }

    #[test]
    fn stops_widen_the_headroom_within_its_bound_until_they_end() {
        let mut headroom = Headroom::new(2, Instant::now(), Duration::ZERO, Duration::ZERO);
        assert_eq!(work(&mut headroom, 0, 1), 200);
        assert_eq!(work(&mut headroom, FREE_READING, 0), 180);
        assert_eq!(work(&mut headroom, FREE_USUAL, 0), 160);
        assert!(work(&mut headroom, 0, 2) < 155);
        assert_eq!(work(&mut headroom, 0, 9), 130);
        let later = [(); 9].map(|()| work(&mut headroom, 0, 0));
        assert!(later.is_sorted() && later[0] < 150 && later[8] == 200, "{later:?}");
    }

    #[test]
    fn a_stop_is_noticed_early_in_the_next_period_and_counts_once() {
        let began = Instant::now();
        let mut headroom = Headroom::new(2, began, Duration::ZERO, Duration::ZERO);
        let mut free_at = |millis, ticks| {
            headroom.look(began + Duration::from_millis(millis), || TICK * ticks);
            headroom.free
        };
        assert_eq!(
            [free_at(20, 1), free_at(40, 2), free_at(60, 2), free_at(140, 3)],
            [0, 56, 56, 55]
        );
    }

    #[test]
    fn the_stops_of_machine_and_container_add_up_and_others_count_as_none() {
        let machine = "cpu  92972 6386 13165 169698 3129 0 2333 7 0 0\ncpu0 1 2 3 4 5 6 7 8 9 0\n";
        let container = "usage_usec 9\nnr_throttled 3\nthrottled_usec 5000\n";
        assert_eq!(add_up_stops(machine, container), Duration::from_millis(75));
        assert_eq!(add_up_stops("", "usage_usec 9\n"), Duration::ZERO);
    }
}

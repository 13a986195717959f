//! The time of leases, of the pace, and of a cut-over's last round.
//!
//! A unit test passes its own [`Clock`]. A test of the program sets `DOTFILL_TEST_CLOCK_SPEED=N`, and monotonic time then
//! passes N times as fast for that process. No result depends on it: see [`crate::job::state::lease`].

use std::sync::LazyLock;
use std::time::{Duration, Instant};

static SPEED: LazyLock<u32> = LazyLock::new(|| {
    let speed = std::env::var("DOTFILL_TEST_CLOCK_SPEED").ok();
    speed.and_then(|speed| speed.parse().ok()).unwrap_or(1).max(1)
});

/// One point in time, as both clocks of the machine show it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    /// Time since the clock was made; never falls. Rates, gaps and pauses are measured with it.
    pub monotonic: Duration,
    /// Seconds since 1970-01-01 00:00 UTC; may jump. Only windows read it.
    pub(crate) unix_seconds: i64,
}

/// Where a job's time comes from, and how it waits.
pub trait Clock: Send + Sync {
    fn now(&self) -> Moment;
    /// The engine waits in small slices, so that a pause can be ended.
    fn sleep(&self, wait: Duration);
}

/// The clock of the machine, whose monotonic time begins when it is made.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    began: Instant,
    speed: u32,
}

impl SystemClock {
    pub fn new() -> Self {
        Self { began: Instant::now(), speed: *SPEED }
    }

    /// A clock that is never accelerated, to wait for the busy handler of another process.
    pub fn real() -> Self {
        Self { began: Instant::now(), speed: 1 }
    }

    /// The monotonic time alone.
    pub(crate) fn elapsed(&self) -> Duration {
        self.began.elapsed().saturating_mul(self.speed)
    }

    /// The timeout to give to the operating system, so that `wait` passes on this clock.
    pub(crate) fn real_time(wait: Duration) -> Duration {
        wait / *SPEED
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Moment {
        Moment { monotonic: self.elapsed(), unix_seconds: jiff::Timestamp::now().as_second() }
    }

    fn sleep(&self, wait: Duration) {
        std::thread::sleep(wait / self.speed);
    }
}

/// For tests: a clock that stands still until it is moved; waiting moves it.
#[derive(Debug, Default)]
pub struct SimulatedClock {
    unix_start: i64,
    passed: parking_lot::Mutex<Duration>,
}

impl SimulatedClock {
    /// A clock that shows `unix_seconds`, and zero as its monotonic time.
    #[cfg(test)]
    pub(crate) fn new(unix_seconds: i64) -> Self {
        Self { unix_start: unix_seconds, ..Self::default() }
    }

    /// Lets time pass.
    pub fn advance(&self, by: Duration) {
        let mut passed = self.passed.lock();
        *passed = passed.saturating_add(by);
    }
}

impl Clock for SimulatedClock {
    fn now(&self) -> Moment {
        let monotonic = *self.passed.lock();
        let seconds = i64::try_from(monotonic.as_secs()).unwrap_or(i64::MAX);
        Moment { monotonic, unix_seconds: self.unix_start.saturating_add(seconds) }
    }

    fn sleep(&self, wait: Duration) {
        self.advance(wait);
    }
}

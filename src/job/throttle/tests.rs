//! Tests of the throttles. Time is simulated: no test sleeps.

use std::time::Duration;

use super::*;

mod corrosion;
mod limits;
mod politeness;
mod rate;
mod signals;
mod window;

/// A clock that stands still until it is moved; waiting moves it.
#[derive(Debug, Default)]
pub(crate) struct SimulatedClock {
    unix_start: i64,
    passed: parking_lot::Mutex<Duration>,
}

impl SimulatedClock {
    /// A clock that shows `unix_seconds`, and zero as its monotonic time.
    pub(crate) fn new(unix_seconds: i64) -> Self {
        Self { unix_start: unix_seconds, ..Self::default() }
    }

    /// Lets time pass.
    pub(crate) fn advance(&self, by: Duration) {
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

/// The moment `millis` after the start, in 1970.
fn after(millis: u64) -> Moment {
    Moment {
        monotonic: Duration::from_millis(millis),
        unix_seconds: i64::try_from(millis / 1_000).unwrap_or(i64::MAX),
    }
}

fn rows(rows: u64) -> Work {
    Work { rows, ..Work::default() }
}

fn paused(verdict: Verdict) -> Pause {
    match verdict {
        Verdict::Pause(pause) => pause,
        other => panic!("no pause: {other:?}"),
    }
}

/// Answers queries with a function, and has no agent.
struct Answers<F>(F);

impl<F: FnMut(&str) -> Result<Option<String>, String>> Ask for Answers<F> {
    fn truth(&mut self, sql: &str) -> Result<Option<String>, String> {
        (self.0)(sql)
    }

    fn backlog(&mut self) -> Result<Backlog, String> {
        panic!("asked for a backlog")
    }
}

/// Answers nothing: the test sets no signal that asks.
fn unasked() -> impl Ask {
    Answers(|sql: &str| panic!("asked {sql}"))
}

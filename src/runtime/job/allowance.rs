//! Limits an attempt that a job can give up, so that enough is left to do the work another way.

use std::time::{Duration, Instant};

use super::error::Stop;
use super::throttle::Tuning;

/// What is left of a run's `--bytes-written-max` and `--window`. `None` is unlimited.
#[derive(Clone, Copy, Debug)]
pub struct Remaining {
    pub bytes: Option<u64>,
    pub time: Option<Duration>,
}

impl Remaining {
    /// For a run with this `budget`, which has `written` so many bytes.
    pub fn new(budget: Option<u64>, written: u64, tuning: &Tuning) -> Self {
        Self {
            bytes: budget.map(|budget| budget.saturating_sub(written)),
            time: tuning.window.as_ref().map(|window| window.time_left(jiff::Timestamp::now())),
        }
    }
}

/// The point at which an attempt ends. Unlike the run's own limits, it does not end the job.
#[derive(Clone, Copy, Debug)]
pub struct Allowance {
    bytes_written_max: u64,
    deadline: Option<Instant>,
}

impl Allowance {
    /// Two thirds of what remains after `written` bytes, and at most `bytes_max`.
    pub fn new(remaining: Remaining, written: u64, bytes_max: u64) -> Self {
        let bytes = remaining.bytes.map_or(bytes_max, |bytes| bytes_max.min(bytes / 3 * 2));
        Self {
            bytes_written_max: written.saturating_add(bytes),
            deadline: remaining.time.map(|time| Instant::now() + time / 3 * 2),
        }
    }

    /// The stop that ends the attempt, if the allowance is used up.
    pub(super) fn check(self, written: u64) -> Option<Stop> {
        if written >= self.bytes_written_max {
            return Some(Stop::Budget("the attempt has written all that it may".to_owned()));
        }
        let is_late = self.deadline.is_some_and(|deadline| Instant::now() >= deadline);
        is_late.then(|| Stop::Window("the attempt has used its share of --window".to_owned()))
    }
}

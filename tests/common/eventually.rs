//! Waiting with a bound, for what another process does.

use std::thread;
use std::time::{Duration, Instant};

const BOUND: Duration = Duration::from_mins(1);
const POLL: Duration = Duration::from_millis(5);

/// Polls `condition` until it holds; panics with `what` after a minute.
#[track_caller]
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < BOUND, "not within {BOUND:?}: {what}");
        thread::sleep(POLL);
    }
}

/// For a test whose subject is a time limit, within which the program must reach some state. Calls `attempt` with
/// doubling factors for that limit, until it returns that the time was enough. It asserts everything else itself.
#[track_caller]
pub fn with_enough_time(what: &str, attempt: impl FnMut(u32) -> bool) {
    assert!([1, 2, 4, 8, 16, 32].into_iter().any(attempt), "not with 32 times the time: {what}");
}

//! When a writer that waits in `SQLite`'s default busy handler tries the lock again. That handler only polls.

use std::time::Duration;

/// The sleeps between its tries. The last one repeats.
const SLEEPS_MS: [u64; 12] = [1, 2, 5, 10, 15, 20, 25, 25, 25, 50, 50, 100];

/// After this time, every writer that was waiting has tried again.
pub const SLEEP_MAX: Duration = Duration::from_millis(SLEEPS_MS[SLEEPS_MS.len() - 1]);

/// The sleep that a writer is in when it has `waited`.
pub fn sleep_after(waited: Duration) -> Duration {
    let mut slept = Duration::ZERO;
    for sleep in SLEEPS_MS.map(Duration::from_millis) {
        slept += sleep;
        if waited <= slept {
            return sleep;
        }
    }
    SLEEP_MAX
}

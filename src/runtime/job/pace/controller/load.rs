//! Estimates how often and how long the application holds the write lock.
//!
//! Each transaction of the job is a sample: it meets the lock as any other writer would.

use std::time::Duration;

/// An observation of this age has 37 % of its weight left.
const MEMORY: Duration = Duration::from_secs(1);
/// Imagined samples that have found the lock free, so that the first real ones decide little.
const PRIOR_SAMPLES: f64 = 16.0;
/// An application is busy from this share of samples that meet its lock, from so much waiting
/// within [`MEMORY`], or from so many commits.
const BUSY_SHARE: f64 = 0.24;
const BUSY_WAIT: Duration = Duration::from_millis(650);
const BUSY_COMMITS: f64 = 135.0;

/// Sums in which each observation fades with its age.
#[derive(Debug, Default)]
pub(super) struct Load {
    samples: f64,
    /// The samples that have met the lock.
    blocked: f64,
    waited: Duration,
    commits: f64,
    /// The time since the last sample.
    unobserved: Duration,
}

impl Load {
    pub fn age(&mut self, time: Duration) {
        let weight = (-time.div_duration_f64(MEMORY)).exp();
        self.samples *= weight;
        self.blocked *= weight;
        self.waited = self.waited.mul_f64(weight);
        self.commits *= weight;
        self.unobserved += time;
    }

    pub fn add(&mut self, waited: Duration, commits: u32) {
        self.samples += 1.0;
        self.blocked += f64::from(!waited.is_zero());
        self.waited += waited.min(MEMORY);
        // The commits during a long pause of the job were spread over it.
        let spread = std::mem::take(&mut self.unobserved).div_duration_f64(MEMORY);
        self.commits += f64::from(commits) / spread.max(1.0);
    }

    /// How long the job waits for the lock on average.
    pub fn mean_wait(&self) -> Duration {
        self.waited.div_f64(self.samples + PRIOR_SAMPLES)
    }

    /// How long a wait takes, if there is one. The application's transactions take about twice that.
    pub fn blocked_wait(&self) -> Duration {
        self.waited.div_f64(self.blocked + 0.25)
    }

    /// Whether the application leaves too few pauses for the job to work in those alone.
    pub fn is_busy(&self) -> bool {
        self.blocked > BUSY_SHARE * (self.samples + PRIOR_SAMPLES)
            || self.waited > BUSY_WAIT
            || self.commits > BUSY_COMMITS
    }
}

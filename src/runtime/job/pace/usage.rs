//! Sums up how a job has used the machine, and which stage has limited it.
//!
//! Everything passes through the single writer, so the stage on which that spends most of its time
//! is the limit.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;

use super::Pace;
use crate::job::throttle::Signal;

words! {
    /// What has limited a job.
    pub enum Limit {
        /// The writer held the write lock, or left it to the application.
        Lock = "lock",
        /// It waited for the threads that read, compute and verify.
        Workers = "workers",
        /// It waited for checkpoints and syncs.
        Disk = "disk",
        /// A flag made it pause.
        Flag = "flag",
    }
}

/// How a job has used the machine.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Usage {
    /// The threads that may work beside the writer.
    pub threads: usize,
    /// The processor time of the process, divided by the job's time.
    pub cores_busy: f64,
    pub limited_by: Limit,
    /// The flag, if that is the limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flag: Option<Signal>,
    /// The rows that were stored by editing their pages, and not by a statement.
    pub(crate) rows_edited: u64,
}

/// How long the writer has waited since the job began, apart from pauses.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Waited {
    /// In gaps, and for the write lock.
    pub writers: Duration,
    pub checkpoints: Duration,
}

#[derive(Debug)]
pub(crate) struct Spent {
    pub waited: Waited,
    pub rows_edited: u64,
    processor_before: Duration,
}

impl Spent {
    pub fn start() -> Self {
        Self { waited: Waited::default(), rows_edited: 0, processor_before: processor_time() }
    }
}

fn processor_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

impl Pace<'_> {
    pub(crate) fn usage(&self, threads: usize) -> Usage {
        let (all, locked) = (self.clock.elapsed(), self.reporter.progress.locked);
        let Waited { writers, checkpoints } = self.spent.waited;
        let limited_by = find_limit(all, locked + writers, checkpoints, self.paused());
        let longest_pause = Signal::ALL.into_iter().max_by_key(|signal| self.paused_for(*signal));
        let flag = longest_pause.filter(|_| limited_by == Limit::Flag);
        let processor = processor_time().saturating_sub(self.spent.processor_before);
        let cores_busy =
            (10.0 * processor.as_secs_f64() / all.as_secs_f64().max(1e-6)).round() / 10.0;
        Usage { threads, cores_busy, limited_by, flag, rows_edited: self.spent.rows_edited }
    }
}

/// The workers get all the time that is not spent otherwise.
fn find_limit(all: Duration, lock: Duration, disk: Duration, paused: Duration) -> Limit {
    let workers = all.saturating_sub(lock + disk + paused);
    let times = [
        (workers, Limit::Workers),
        (lock, Limit::Lock),
        (disk, Limit::Disk),
        (paused, Limit::Flag),
    ];
    times.into_iter().max_by_key(|(time, _)| *time).map_or(Limit::Workers, |(_, limit)| limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_what_has_taken_most_of_the_time() {
        for (times, expected) in [
            ([10, 6, 1, 0], Limit::Lock),
            ([10, 3, 2, 1], Limit::Workers),
            ([10, 3, 5, 0], Limit::Disk),
            ([10, 2, 0, 9], Limit::Flag),
        ] {
            let [all, lock, disk, paused] = times.map(Duration::from_secs);
            assert_eq!(find_limit(all, lock, disk, paused), expected);
        }
    }
}

//! Sums up how a job has used the machine, and which stage has limited it.
//!
//! Everything passes through the single writer, so the stage on which that spends most of its time
//! is the limit.

use std::time::Duration;

use serde::Serialize;

use super::Pace;
use crate::db::threads::{headroom_time, process_time};
use crate::job::throttle::Signal;

words! {
    /// What has limited a job.
    pub enum Limit {
        /// The writer held the write lock, or left it to the application.
        Lock = "lock",
        /// It waited for the threads that read, compute and verify.
        Workers = "workers",
        /// The same, while those rested because the system throttles.
        Headroom = "headroom",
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

#[derive(Debug, Default)]
pub(crate) struct Spent {
    pub waited: Waited,
    pub rows_edited: u64,
    /// The process's processor time and headroom before the job.
    before: [Duration; 2],
}

impl Spent {
    pub fn start() -> Self {
        Self { before: [process_time(), headroom_time()], ..Self::default() }
    }
}

impl Usage {
    /// That of a process that has worked for so long in single transactions, without a job's threads.
    pub fn without_job(time: Duration) -> Self {
        let cores_busy = count_busy_cores(process_time(), time);
        Self { threads: 1, cores_busy, limited_by: Limit::Lock, flag: None, rows_edited: 0 }
    }
}

fn count_busy_cores(processor: Duration, all: Duration) -> f64 {
    (10.0 * processor.as_secs_f64() / all.as_secs_f64().max(1e-6)).round() / 10.0
}

impl Pace<'_> {
    pub(crate) fn usage(&self, threads: usize) -> Usage {
        let (all, locked) = (self.clock.elapsed(), self.reporter.progress.locked);
        let Waited { writers, checkpoints } = self.spent.waited;
        let [processor, rested] = self.spent.before;
        let (processor, rested) =
            (process_time().saturating_sub(processor), headroom_time().saturating_sub(rested));
        let limited_by = find_limit([all, locked + writers, checkpoints, self.paused(), rested]);
        let longest_pause = Signal::ALL.into_iter().max_by_key(|signal| self.paused_for(*signal));
        let flag = longest_pause.filter(|_| limited_by == Limit::Flag);
        let cores_busy = count_busy_cores(processor, all);
        Usage { threads, cores_busy, limited_by, flag, rows_edited: self.spent.rows_edited }
    }
}

/// The workers get all the time that is not spent otherwise.
fn find_limit([all, lock, disk, paused, rested]: [Duration; 5]) -> Limit {
    let workers = all.saturating_sub(lock + disk + paused);
    // The least headroom takes a tenth of their time.
    let of_workers = if rested > workers / 8 { Limit::Headroom } else { Limit::Workers };
    let times =
        [(workers, of_workers), (lock, Limit::Lock), (disk, Limit::Disk), (paused, Limit::Flag)];
    times.into_iter().max_by_key(|(time, _)| *time).map_or(Limit::Workers, |(_, limit)| limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_what_has_taken_most_of_the_time() {
        for (times, expected) in [
            ([10, 6, 1, 0, 2], Limit::Lock),
            ([10, 3, 2, 1, 0], Limit::Workers),
            ([10, 3, 2, 1, 1], Limit::Headroom),
            ([10, 3, 5, 0, 0], Limit::Disk),
            ([10, 2, 0, 9, 0], Limit::Flag),
        ] {
            assert_eq!(find_limit(times.map(Duration::from_secs)), expected);
        }
    }
}

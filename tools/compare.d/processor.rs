//! The processor time of a child process and of its main thread, which in dotfill is the writer.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Child;

use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

use crate::failed::{Failed, Outcome};

/// The unit of the times in `/proc`, which is fixed on Linux.
const TICKS_PER_SECOND: f64 = 100.0;

/// Seconds of user and system time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Processor {
    /// Of all threads.
    pub seconds: f64,
    /// Of the main thread.
    pub writer_seconds: f64,
}

impl Processor {
    /// Waits until `child` has ended, and reads its times. The caller still has to reap it.
    pub fn of(child: &Child) -> Outcome<Self> {
        waitid(WaitId::Pid(Pid::from_child(child)), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT)?;
        let id = child.id();
        Ok(Self {
            seconds: seconds(&format!("/proc/{id}/stat"))?,
            writer_seconds: seconds(&format!("/proc/{id}/task/{id}/stat"))?,
        })
    }
}

/// Estimates the time of a process on more cores, from samples of its threads' processor times.
///
/// In each short stretch of the work, the cores need at least the time of the busiest thread, and
/// at least their share of the sum. So a thread counts as serial whenever no other keeps up with it.
#[derive(Default)]
pub struct Projection {
    /// The seconds of each thread: at the last sample, and at the end of the last stretch.
    threads: BTreeMap<PathBuf, (f64, f64)>,
    seconds_used: f64,
    seconds_needed: f64,
}

impl Projection {
    /// The process must run with that many threads.
    pub const CORES: u32 = 8;
    const STRETCH_SECONDS: f64 = 0.05;

    pub fn sample(&mut self, process: u32) {
        for thread in
            std::fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten()
        {
            let times =
                std::fs::read_to_string(thread.path().join("schedstat")).unwrap_or_default();
            if let Some(Ok(nanoseconds)) = times.split(' ').next().map(str::parse::<f64>) {
                self.threads.entry(thread.path()).or_default().0 = nanoseconds / 1e9;
            }
        }

        let used = self.threads.values().map(|(now, counted)| now - counted);
        let sum: f64 = used.clone().sum();
        if sum >= Self::STRETCH_SECONDS {
            self.seconds_needed += used.fold(sum / f64::from(Self::CORES), f64::max);
            self.seconds_used += sum;
            for (now, counted) in self.threads.values_mut() {
                *counted = *now;
            }
        }
    }

    /// How many of the cores the process could keep busy on average, at most.
    pub fn busy_cores(&self) -> f64 {
        if self.seconds_needed > 0.0 { self.seconds_used / self.seconds_needed } else { 1.0 }
    }
}

fn seconds(stat: &str) -> Outcome<f64> {
    let text = std::fs::read_to_string(stat)?;
    // The fields after the program's name begin with the third; the times are the 14th and the 15th.
    let (_, fields) =
        text.rsplit_once(") ").ok_or_else(|| Failed(format!("{stat} has no name")))?;
    let ticks = fields.split(' ').skip(11).take(2).map(str::parse::<f64>);
    Ok(ticks.sum::<Result<f64, _>>()? / TICKS_PER_SECOND)
}

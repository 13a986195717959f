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

    /// The share of the writer, from 0 to 1.
    pub fn writer_share(self) -> f64 {
        self.writer_seconds / self.seconds.max(f64::MIN_POSITIVE)
    }

    /// The least time that the same work takes on so many cores.
    pub fn seconds_on(self, cores: u32) -> f64 {
        self.writer_seconds.max(self.seconds / f64::from(cores))
    }
}

/// The threads for which dotfill's writer waits, such as the one that runs the file for the proof. A thread's time
/// disappears with it, so it is sampled.
#[derive(Default)]
pub struct AwaitedThreads {
    nanoseconds: BTreeMap<PathBuf, u64>,
}

impl AwaitedThreads {
    pub fn sample(&mut self, process: u32) {
        for thread in
            std::fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten()
        {
            let read = |name| std::fs::read_to_string(thread.path().join(name)).unwrap_or_default();
            if read("comm").trim() == "dotfill-serial"
                && let Some(Ok(time)) = read("schedstat").split(' ').next().map(str::parse)
            {
                self.nanoseconds.insert(thread.path(), time);
            }
        }
    }

    pub fn seconds(&self) -> f64 {
        self.nanoseconds.values().sum::<u64>() as f64 / 1e9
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

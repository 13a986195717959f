//! The processor time of a child process and of its main thread, which in dotfill is the writer.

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

fn seconds(stat: &str) -> Outcome<f64> {
    let text = std::fs::read_to_string(stat)?;
    // The fields after the program's name begin with the third; the times are the 14th and the 15th.
    let (_, fields) =
        text.rsplit_once(") ").ok_or_else(|| Failed(format!("{stat} has no name")))?;
    let ticks = fields.split(' ').skip(11).take(2).map(str::parse::<f64>);
    Ok(ticks.sum::<Result<f64, _>>()? / TICKS_PER_SECOND)
}

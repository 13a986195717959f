//! Runs a program to its end, and tells what that has cost.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use serde::Serialize;

use crate::failed::{Failed, Outcome, fail};
use crate::processor::Processor;
use crate::tool::complaint;
use crate::watch::Watch;

const LOOK_EVERY: Duration = Duration::from_millis(2);

/// What a process has cost.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Cost {
    pub seconds: f64,
    pub processor_seconds: f64,
    pub writer_processor_seconds: f64,
    /// All that was passed to the kernel to be written.
    pub bytes_written: u64,
    pub resident_bytes_max: u64,
}

/// A process that is killed when this is dropped.
struct Running(Option<Child>);

impl Running {
    fn start(mut command: Command) -> Outcome<Self> {
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let child = child.spawn();
        let named = |error| Failed(format!("{}: {error}", command.get_program().display()));
        Ok(Self(Some(child.map_err(named)?)))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take() {
            // It may have ended already.
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}

/// Runs `command`, which must exit with `code` within `limit`. `meanwhile` is told the seconds so far, and at the end.
pub fn measure(
    command: Command,
    (code, limit): (i32, Duration),
    meanwhile: &mut dyn FnMut(f64) -> Outcome<()>,
) -> Outcome<Cost> {
    let began = Instant::now();
    let mut running = Running::start(command)?;
    let child = running.0.as_ref().ok_or_else(|| Failed("no process".into()))?;
    let memory = Watch::memory(child.id());
    let seconds = wait(child, began, limit, meanwhile);
    let (resident_bytes_max, seconds) = (memory.finish()?.resident_bytes, seconds?);
    let (processor, bytes_written) = (Processor::of(child)?, bytes_written(child)?);
    let output = running.0.take().map(Child::wait_with_output).transpose()?;
    if let Some(output) = output.filter(|output| output.status.code() != Some(code)) {
        return fail(complaint(&output));
    }
    Ok(Cost {
        seconds,
        processor_seconds: processor.seconds,
        writer_processor_seconds: processor.writer_seconds,
        bytes_written,
        resident_bytes_max,
    })
}

/// Waits until `child` has ended, without reaping it; returns the seconds since it `began`.
fn wait(
    child: &Child,
    began: Instant,
    limit: Duration,
    meanwhile: &mut dyn FnMut(f64) -> Outcome<()>,
) -> Outcome<f64> {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
    while began.elapsed() < limit {
        let has_ended = waitid(WaitId::Pid(Pid::from_child(child)), options)?.is_some();
        let seconds = began.elapsed().as_secs_f64();
        meanwhile(seconds)?;
        if has_ended {
            return Ok(seconds);
        }
        std::thread::sleep(LOOK_EVERY);
    }
    fail(format!("no end after {} s", limit.as_secs()))
}

fn bytes_written(child: &Child) -> Outcome<u64> {
    let text = std::fs::read_to_string(format!("/proc/{}/io", child.id()))?;
    let count = text.lines().find_map(|line| line.strip_prefix("wchar: "));
    Ok(count.ok_or_else(|| Failed("the kernel does not count written bytes".into()))?.parse()?)
}

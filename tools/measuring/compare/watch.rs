//! Looks every 5 ms at the memory of a process.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::Duration;

use crate::failed::{Failed, Outcome};

const EVERY: Duration = Duration::from_millis(5);

/// The largest values that were seen.
#[derive(Clone, Copy, Debug, Default)]
pub struct Peaks {
    /// Anonymous resident memory of the process.
    pub anonymous_bytes: u64,
    /// All its resident memory.
    pub resident_bytes: u64,
}

/// A watch under way.
pub struct Watch {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Peaks>,
}

impl Watch {
    /// Watches the memory of a process.
    pub fn memory(process: u32) -> Self {
        let status = PathBuf::from(format!("/proc/{process}/status"));
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = spawn(move || {
            let mut peaks = Peaks::default();
            while !stopped.load(Ordering::Relaxed) {
                let (anonymous, resident) = memory_bytes(&status);
                peaks.anonymous_bytes = peaks.anonymous_bytes.max(anonymous);
                peaks.resident_bytes = peaks.resident_bytes.max(resident);
                sleep(EVERY);
            }
            peaks
        });
        Self { stop, thread }
    }

    /// Ends the watch.
    pub fn finish(self) -> Outcome<Peaks> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| Failed("the watching thread panicked".into()))
    }
}

/// The anonymous memory, and the peak of all resident memory. That stands for both where the kernel tells no more.
fn memory_bytes(status: &Path) -> (u64, u64) {
    let text = std::fs::read_to_string(status).unwrap_or_default();
    let field = |name: &str| {
        let line = text.lines().find(|line| line.starts_with(name))?;
        line.split_whitespace().nth(1)?.parse::<u64>().ok()
    };
    let resident = field("VmHWM:").unwrap_or(0);
    (field("RssAnon:").unwrap_or(resident) * 1024, resident * 1024)
}

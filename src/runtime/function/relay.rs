//! Copying a worker's log to dotfill's standard error, if that is a pipe or a socket.
//!
//! Node.js makes a pipe that it writes to non-blocking, for every process that shares it. A slow reader would then make
//! dotfill's own output fail, so each worker gets a pipe of its own.

use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{FileType, fstat};

use super::process::TICK;
use crate::db::threads;

/// Reads after the worker's end: enough for a full pipe. A process that has left the worker's group may write forever.
const LAST_READS: u32 = 32;

/// Dropping it waits until the log of the ended worker is copied.
pub(super) struct Relay {
    has_ended: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Relay {
    /// Returns the pipe for the worker. `None` if the worker can, or has to, share standard error.
    pub fn start() -> Option<(Self, PipeWriter)> {
        let kind = FileType::from_raw_mode(fstat(io::stderr()).ok()?.st_mode);
        let (from, to) = matches!(kind, FileType::Fifo | FileType::Socket).then(io::pipe)?.ok()?;
        let has_ended = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&has_ended);
        let thread = threads::detached(move || copy(from, &flag)).ok()?;
        Some((Self { has_ended, thread: Some(thread) }, to))
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        // Whoever sees this also finds the worker's last output in the pipe.
        self.has_ended.store(true, Ordering::Release);
        self.thread.take().into_iter().for_each(|thread| _ = thread.join());
    }
}

fn copy(mut from: PipeReader, has_ended: &AtomicBool) {
    let (mut piece, mut reads_left) = (vec![0; 1 << 16], LAST_READS);
    while reads_left > 0 {
        let has_ended = has_ended.load(Ordering::Acquire);
        reads_left -= u32::from(has_ended);
        match poll(&mut [PollFd::new(&from, PollFlags::IN)], Some(&TICK)) {
            Ok(0) if has_ended => return,
            Ok(0) | Err(rustix::io::Errno::INTR) => {}
            _ => match from.read(&mut piece) {
                Ok(0) | Err(_) => return,
                // If nobody reads the log any more, the worker still must not block.
                Ok(read) => _ = io::stderr().write_all(&piece[..read]),
            },
        }
    }
}

//! One worker process: starting it, exchanging lines with it under a deadline, and ending it.
//!
//! Each worker has a process group of its own, led by a guard: a shell that waits on a pipe from
//! dotfill and kills the group when the pipe closes. So a worker and its children end with dotfill
//! however dotfill ends, and Ctrl-C at a terminal reaches dotfill alone.

use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, getpriority_process, kill_process_group, setpriority_process};

use super::relay::Relay;

/// The longest response line. A BLOB takes two bytes of it for each of its own.
pub(super) const LINE_BYTES_MAX: usize = 32 << 20;
/// How long a worker may take to exit once its input is closed.
const EXIT_TIME: Duration = Duration::from_millis(400);
/// How much lower the priority of a worker is than that of dotfill, as `nice` counts.
const NICENESS: i32 = 10;
/// The time between two checks of the deadline and of requests to stop.
pub(super) const TICK: Timespec = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };

/// Why a worker cannot be used any more.
#[derive(Debug, thiserror::Error)]
pub(super) enum Broken {
    #[error("its worker ended without an answer ({0})")]
    Exited(String),
    #[error("it did not answer within {0:?} (--function-timeout allows more time)")]
    TimedOut(Duration),
    #[error("its answer is larger than {} MiB", LINE_BYTES_MAX >> 20)]
    TooLarge,
    #[error("its worker wrote something that is not a response: {0}")]
    Garbage(String),
    #[error("the pipe to its worker failed: {0}")]
    Pipe(#[from] io::Error),
    #[error("it was interrupted")]
    Stopped,
}

pub(super) struct Process {
    guard: Child,
    child: Child,
    input: Option<ChildStdin>,
    output: ChildStdout,
    /// Dropped after the worker has ended.
    _log: Option<Relay>,
}

impl Process {
    /// Starts `command`, whose standard error goes to that of dotfill.
    pub fn start(command: &mut Command) -> io::Result<Self> {
        let mut guard = Command::new("/bin/sh")
            .args(["-c", "read -r _; kill -s KILL 0", "dotfill-guard"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()?;
        let group = guard.id().cast_signed();
        let (log, errors) = Relay::start().unzip();
        command.stderr(errors.map_or_else(Stdio::inherit, Stdio::from));
        let started =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(group).spawn();
        // The relay sees the end of its pipe only if the worker alone holds it.
        command.stderr(Stdio::null());
        // Waiting closes the guard's pipe, which ends it.
        let mut child = started.inspect_err(|_| _ = guard.wait())?;
        // The application gets a core first, however many workers are busy. A worker that has ended needs no priority.
        let lower = |own| setpriority_process(Some(Pid::from_child(&child)), own + NICENESS);
        let _ = getpriority_process(None).and_then(lower);
        let (input, output) = (child.stdin.take(), child.stdout.take());
        let process =
            Self { guard, child, input, output: output.ok_or(ErrorKind::BrokenPipe)?, _log: log };
        if let Some(input) = &process.input {
            rustix::io::ioctl_fionbio(input, true)?;
        }
        Ok(process)
    }

    /// Sends `request`, and returns what the worker has written once that includes a line's end.
    pub fn exchange(
        &mut self,
        mut request: &[u8],
        timeout: Duration,
        stop: &dyn Fn() -> bool,
    ) -> Result<Vec<u8>, Broken> {
        let began = Instant::now();
        let (mut line, mut piece) = (Vec::new(), vec![0; 1 << 16]);
        loop {
            if !request.is_empty() {
                request = &request[self.write(request)?..];
            }
            if self.wait_for_output(!request.is_empty())? {
                let read = self.output.read(&mut piece)?;
                line.extend_from_slice(&piece[..read]);
                match read {
                    0 => return Err(self.exited()),
                    _ if line.len() > LINE_BYTES_MAX => return Err(Broken::TooLarge),
                    _ if piece[..read].contains(&b'\n') => return Ok(line),
                    _ => {}
                }
            } else if self.child.try_wait()?.is_some() && !self.wait_for_output(false)? {
                // A child of the worker keeps the pipe open.
                return Err(self.exited());
            }
            if stop() {
                return Err(Broken::Stopped);
            } else if began.elapsed() > timeout {
                return Err(Broken::TimedOut(timeout));
            }
        }
    }

    /// Lets an idle worker exit by itself, so that it flushes its files.
    pub fn finish(mut self) {
        self.exited();
    }

    /// Writes as much as the pipe takes.
    fn write(&mut self, bytes: &[u8]) -> Result<usize, Broken> {
        match self.input.as_mut().ok_or(io::Error::from(ErrorKind::BrokenPipe))?.write(bytes) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
            // What the worker wrote before it ended says more than this error.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(bytes.len()),
            written => Ok(written?),
        }
    }

    /// Waits one tick at most, or until the worker takes more input; true if output can be read.
    fn wait_for_output(&self, has_input: bool) -> io::Result<bool> {
        let input = self.input.iter().filter(|_| has_input);
        let mut pipes = vec![PollFd::new(&self.output, PollFlags::IN)];
        pipes.extend(input.map(|input| PollFd::new(input, PollFlags::OUT)));
        match poll(&mut pipes, Some(&TICK)) {
            Err(rustix::io::Errno::INTR) => Ok(false),
            polled => Ok(polled? > 0 && !pipes[0].revents().is_empty()),
        }
    }

    /// Closes the worker's input, waits a moment for it to exit, and says how it did.
    fn exited(&mut self) -> Broken {
        self.input = None;
        let began = Instant::now();
        while began.elapsed() < EXIT_TIME {
            if let Ok(Some(status)) = self.child.try_wait() {
                return Broken::Exited(status.to_string());
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        Broken::Exited("it closed its output".to_owned())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The guard has not been waited for, so the group's id cannot have been reused.
        let _ = kill_process_group(Pid::from_child(&self.guard), Signal::KILL);
        // The worker may have left the group.
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = self.guard.wait();
    }
}

//! Lets the application read while `SIGSTOP` has stopped this process during a pause. Its reads would fail after ten seconds.
//!
//! That signal stops every thread. So on Linux a second process, the sentinel, shares this one's memory and descriptors, and
//! thereby its POSIX locks. Once [`beat`] is no longer called, it weakens the exclusive locks of pauses to shared ones.
//!
//! # Invariants
//! - The sentinel releases no lock, and never weakens one that `SQLite` has asked for.
//! - It uses only atomics and system calls, because it has no thread-local storage of its own.
//! - It ends with this process. If somebody kills it earlier, another one takes its place.

use std::os::fd::RawFd;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicI32, AtomicU8, AtomicU32};
use std::time::{Duration, Instant};

/// The bit of [`Entry::marks`] that is set while the sentinel changes those locks.
const IN_USE: u8 = 0x80;
const NO_FILE: RawFd = -1;
/// A sentinel that takes longer over five system calls was killed.
const IN_USE_MAX: Duration = Duration::from_secs(5);

static BEATS: AtomicU32 = AtomicU32::new(0);
static ENTRIES: [Entry; 256] =
    [const { Entry { file: AtomicI32::new(NO_FILE), marks: AtomicU8::new(0) } }; _];

struct Entry {
    file: AtomicI32,
    /// One bit for each mark whose lock may be weakened.
    marks: AtomicU8,
}

/// The sentinel's view of one WAL index. It must be dropped before that file is closed.
pub(super) struct Watched(Option<&'static Entry>);

impl Watched {
    /// Files beyond the size of the table are not watched.
    pub fn new(file: RawFd) -> Self {
        let take =
            |entry: &&Entry| entry.file.compare_exchange(NO_FILE, file, SeqCst, SeqCst).is_ok();
        Self(ENTRIES.iter().find(take))
    }

    /// Says whether the lock on a mark may be weakened from now on.
    pub fn allow(&self, mark: usize, is_allowed: bool) {
        self.change(|marks| marks & !(1 << mark) | u8::from(is_allowed) << mark);
    }

    fn change(&self, change: impl Fn(u8) -> u8) {
        let Some(entry) = self.0 else { return };
        let mut blocked_at = None;
        loop {
            let marks = entry.marks.load(SeqCst);
            if marks & IN_USE != 0
                && blocked_at.get_or_insert_with(Instant::now).elapsed() < IN_USE_MAX
            {
                std::thread::sleep(super::POLL);
            } else if entry
                .marks
                .compare_exchange(marks, change(marks & !IN_USE), SeqCst, SeqCst)
                .is_ok()
            {
                return;
            }
        }
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.change(|_| 0);
        self.0.iter().for_each(|entry| entry.file.store(NO_FILE, SeqCst));
    }
}

/// Shows that this process runs.
pub(super) fn beat() {
    BEATS.fetch_add(1, SeqCst);
}

#[cfg(not(target_os = "linux"))]
pub(super) fn start() {}

#[cfg(not(target_os = "linux"))]
pub(super) fn has_ended() -> bool {
    false
}

#[cfg(target_os = "linux")]
pub(super) use self::process::{has_ended, start};

#[cfg(target_os = "linux")]
mod process {
    use std::ffi::{c_int, c_void};
    use std::ptr::null_mut;
    use std::sync::Once;

    use parking_lot::Mutex;
    use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal, setpgid};
    use rustix::thread::{Timespec, nanosleep, set_name};

    use super::super::locks::{MARKS, describe_shared_mark};
    use super::{AtomicI32, BEATS, ENTRIES, Entry, IN_USE, SeqCst};

    /// So long without a beat, the process counts as stopped.
    const SILENCE: Timespec = Timespec { tv_sec: 0, tv_nsec: 250_000_000 };
    const STACK_BYTES: usize = 64 << 10;

    static PARENT: AtomicI32 = AtomicI32::new(0);
    /// The id of the sentinel until it is collected. The end of this process keeps the mutex, so that no other one starts.
    static SENTINEL: Mutex<Option<libc::pid_t>> = Mutex::new(None);

    /// Starts the sentinel if the system allows that. The calling thread must never end, and gets no more signals.
    pub fn start() {
        static ENDS_AT_EXIT: Once = Once::new();
        let Some(mut sentinel) = SENTINEL.try_lock() else { return };
        let stack = vec![0_u128; STACK_BYTES / size_of::<u128>()].leak().as_mut_ptr_range().end;
        PARENT.store(getpid().as_raw_nonzero().get(), SeqCst);
        // SAFETY: the stack is aligned and never freed, and `run` keeps this module's invariants. The sentinel inherits the
        // mask, so no handler runs in it.
        unsafe {
            let mut all = std::mem::zeroed();
            libc::sigfillset(&raw mut all);
            libc::pthread_sigmask(libc::SIG_BLOCK, &raw const all, null_mut());
            let pid =
                libc::clone(run, stack.cast(), libc::CLONE_VM | libc::CLONE_FILES, null_mut());
            if pid > 0 {
                *sentinel = Some(pid);
                ENDS_AT_EXIT.call_once(|| _ = libc::atexit(end));
            }
        }
    }

    /// Whether somebody has killed the sentinel since the last call. One that somebody has stopped is continued.
    pub fn has_ended() -> bool {
        let Some(mut sentinel) = SENTINEL.try_lock() else { return false };
        let Some(pid) = *sentinel else { return false };
        let (mut status, flags) = (0, libc::__WALL | libc::WNOHANG | libc::WUNTRACED);
        // SAFETY: the call writes one number.
        if unsafe { libc::waitpid(pid, &raw mut status, flags) } != pid {
            return false;
        }
        if libc::WIFSTOPPED(status) {
            // SAFETY: that child was not collected, so the number is still its own.
            unsafe { libc::kill(pid, libc::SIGCONT) };
            return false;
        }
        *sentinel = None;
        for entry in &ENTRIES {
            entry.marks.fetch_and(!IN_USE, SeqCst);
        }
        true
    }

    /// A container may have no process that would collect the sentinel.
    extern "C" fn end() {
        let Some(pid) = *parking_lot::MutexGuard::leak(SENTINEL.lock()) else { return };
        // SAFETY: nobody else waits for that child, so the number is still its own.
        unsafe {
            libc::kill(pid, libc::SIGKILL);
            libc::waitpid(pid, null_mut(), libc::__WALL);
        }
    }

    extern "C" fn run(_: *mut c_void) -> c_int {
        let is_bound = set_parent_process_death_signal(Some(Signal::KILL)).is_ok();
        // A signal to the whole group would stop the sentinel too.
        _ = setpgid(None, None);
        _ = set_name(c"dotfill-watch");
        while is_bound
            && getppid().is_some_and(|it| it.as_raw_nonzero().get() == PARENT.load(SeqCst))
        {
            let before = BEATS.load(SeqCst);
            _ = nanosleep(&SILENCE);
            if BEATS.load(SeqCst) == before {
                ENTRIES.iter().for_each(weaken);
            }
        }
        0
    }

    fn weaken(entry: &Entry) {
        let marks = entry.marks.fetch_or(IN_USE, SeqCst);
        for mark in (0..MARKS).filter(|mark| marks & 1 << mark != 0) {
            let (file, lock) = (entry.file.load(SeqCst), describe_shared_mark(mark));
            // SAFETY: the descriptor stays open while the entry is in use, and this command reads one `flock`.
            unsafe { libc::syscall(libc::SYS_fcntl, file, libc::F_SETLK, &raw const lock) };
        }
        entry.marks.fetch_and(!IN_USE, SeqCst);
    }
}

//! The thread that ends overdue and stalled pauses, and that lets Ctrl-Z suspend the process only between two transactions,
//! and without the checkpoint lock.

use std::ffi::c_int;
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Builder, Thread, park, park_timeout, sleep};
use std::time::{Duration, Instant};

use super::super::restart_lock::is_checkpoint_lock_held;
use super::locks::Locks;
use super::{DRAIN, OPEN, POLL, SLOW_POLL, is_guest, sentinel};

/// How long Ctrl-Z waits for a transaction, which may itself wait for a process that the same key has suspended.
const TRANSACTION_MAX: Duration = Duration::from_secs(5);
/// A command that has met no other process gets its sentinel after this time.
const SENTINEL_AFTER: Duration = Duration::from_secs(1);
/// A writer that has stalled once will probably do so again. The next so many looks follow each other quickly.
const QUICK_LOOKS: u32 = 2000;
const QUICK_LOOK: Duration = Duration::from_millis(1);
const STACK_BYTES: usize = 256 << 10;

static THREAD: OnceLock<io::Result<Thread>> = OnceLock::new();
static MUST_SUSPEND: AtomicBool = AtomicBool::new(false);
/// Set once the checkpoint lock is free. Until then, its holder may need the write lock, or wait for a writer.
static STOPS_WRITERS: AtomicBool = AtomicBool::new(false);
static HAS_NEIGHBOUR: AtomicBool = AtomicBool::new(false);
/// Whether the thread has tried to start the sentinel.
static HAS_SENTINEL: AtomicBool = AtomicBool::new(false);

/// Starts the thread on the first call.
pub(super) fn start() -> Result<&'static Thread, &'static io::Error> {
    let start = || {
        let builder = Builder::new().name("dotfill-pauses".to_owned()).stack_size(STACK_BYTES);
        let thread = builder.spawn(run)?.thread().clone();
        if !is_guest() {
            handle_signals();
        }
        Ok(thread)
    };
    THREAD.get_or_init(start).as_ref()
}

/// Follows the opening of a database. A guest's thread sleeps while there is none.
pub(super) fn wake() {
    if let Some(Ok(thread)) = THREAD.get().filter(|_| is_guest()) {
        thread.unpark();
    }
}

/// Says that another process has a database open which this one writes. Returns once the sentinel is there.
pub(super) fn note_neighbour() {
    if !HAS_NEIGHBOUR.swap(true, Ordering::Relaxed) {
        start().into_iter().for_each(Thread::unpark);
        let began = Instant::now();
        while !HAS_SENTINEL.load(Ordering::Relaxed) && began.elapsed() < SENTINEL_AFTER {
            sleep(POLL);
        }
    }
}

/// Whether the process is about to be suspended, so that no connection may take or keep the checkpoint lock.
pub(in crate::db::vfs) fn is_suspending() -> bool {
    MUST_SUSPEND.load(Ordering::SeqCst)
}

/// Whether no transaction may begin. A writer announces itself before it asks.
pub(super) fn must_suspend() -> bool {
    is_suspending() && STOPS_WRITERS.load(Ordering::SeqCst)
}

fn run() {
    let began = Instant::now();
    let mut quick_looks = 0_u32;
    loop {
        let is_due = HAS_NEIGHBOUR.load(Ordering::Relaxed) || began.elapsed() >= SENTINEL_AFTER;
        if is_due && !is_guest() && (!HAS_SENTINEL.load(Ordering::Relaxed) || sentinel::has_ended())
        {
            sentinel::start();
            HAS_SENTINEL.store(true, Ordering::Relaxed);
        }
        if is_guest() && OPEN.lock().is_empty() {
            park();
        }
        park_timeout(if quick_looks > 0 { QUICK_LOOK } else { DRAIN });
        quick_looks = quick_looks.saturating_sub(1);
        end_pauses(|locks| {
            locks.resume_if_overdue();
            if locks.resume_if_stalled() {
                quick_looks = QUICK_LOOKS;
            }
        });
        if is_suspending() {
            suspend();
        }
    }
}

fn end_pauses(mut end: impl FnMut(&mut Locks)) {
    sentinel::beat();
    for database in OPEN.lock().values() {
        database.locks.lock().iter_mut().for_each(&mut end);
    }
}

fn suspend() {
    let wait_while = |is_busy: &dyn Fn() -> bool| {
        let began = Instant::now();
        while is_suspending() && is_busy() && began.elapsed() < TRANSACTION_MAX {
            sleep(SLOW_POLL);
            end_pauses(Locks::resume_if_overdue);
        }
    };
    wait_while(&is_checkpoint_lock_held);
    STOPS_WRITERS.store(true, Ordering::SeqCst);
    wait_while(&|| OPEN.lock().values().any(|database| database.has_writer.load(Ordering::SeqCst)));
    end_pauses(Locks::resume);
    if must_suspend() {
        // No connection can be updating a mark while these are locked.
        let open = OPEN.lock();
        let _locks: Vec<_> = open.values().map(|database| database.locks.lock()).collect();
        // SAFETY: the call takes only a number. It returns when the process continues.
        unsafe { libc::raise(libc::SIGSTOP) };
        MUST_SUSPEND.store(false, Ordering::SeqCst);
    }
    STOPS_WRITERS.store(false, Ordering::SeqCst);
}

fn handle_signals() {
    extern "C" fn note(signal: c_int) {
        MUST_SUSPEND.store(signal == libc::SIGTSTP, Ordering::SeqCst);
    }
    let handler = note as extern "C" fn(c_int) as libc::sighandler_t;
    // SAFETY: the handler only stores a flag.
    unsafe {
        if libc::signal(libc::SIGTSTP, handler) == libc::SIG_IGN {
            libc::signal(libc::SIGTSTP, libc::SIG_IGN);
        } else {
            libc::signal(libc::SIGCONT, handler);
        }
    }
}

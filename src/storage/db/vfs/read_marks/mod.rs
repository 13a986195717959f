//! Pauses: other processes begin no transaction while this one holds the write lock.
//!
//! A transaction that has read cannot write after another commit, and no busy handler helps it.
//! But every transaction begins by locking one of the WAL's five read marks, and `SQLite` retries
//! that by itself for ten seconds. So the writer locks all marks first.
//!
//! # Operations
//! These are the steps of `--pause-readers`. By default, [`brief`] replaces steps 2 and 3, and never fails.
//!
//! 1. It leaves the marks free until every waiter of the last pause has tried again.
//! 2. It locks the free marks, and waits for the transactions that hold the others. After
//!    [`DRAIN`] it lets new ones begin, and after [`PATIENCE`] it holds them back again. A mark that
//!    is held for all of [`PATIENCE`], and that no newer snapshot can have joined, belongs to a long
//!    read. It is ignored until that ends. That time counts from when no new reader can join it.
//! 3. If long reads hold all marks, new transactions share one of theirs, and can be neither held back
//!    nor told from those. The writer then gets `SQLITE_BUSY` until a mark is free.
//! 4. It takes the write lock, and releases the marks after that lock, or after [`HOLD_MAX`].
//!
//! In the other order, a transaction could begin between the two calls, and would fail whenever the system preempts the
//! writer there. So the marks are held for moments without the write lock. If the writer stalls then, [`watch`] releases
//! them, and if the whole process is stopped, [`sentinel`] lets others share them.
//!
//! Without a WAL, as at the switch to one, the writer takes the exclusive lock in one step, when nobody reads.
//!
//! # Invariants
//! POSIX locks belong to the process, so [`Locks`] also takes the marks of our own connections.
//! Every connection of the process to such a database must therefore use our VFS, which only the
//! program can promise. The library is a [`guest`].
//!
//! `SQLite` locks a mark exclusively to store its value, and the readers of all processes then wait for that mark. The sentinel
//! must not weaken that lock. So the connection keeps the mutex of [`Locks`] meanwhile, and no other thread can delay the release.

mod brief;
mod guest;
mod locks;
mod sentinel;
mod watch;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::{CStr, OsStr, c_int};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::sleep;
use std::time::{Duration, Instant};

use parking_lot::lock_api::GuardNoSend;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use rusqlite::ffi;

use self::brief::{Credit, DRAIN_MIN, Wait};
pub(in crate::db) use self::guest::find_other_reader;
pub(in crate::db) use self::locks::find_lock_holder;
use self::locks::{Level, Locks, LongReads, MARKS};
pub(super) use self::watch::is_suspending;
use super::{FIRST_MARK, LOCK, UNLOCK, WRITE_LOCK};
use crate::db::DbError;

/// How long new transactions are held back while earlier ones finish, or for a writer that has stalled.
const DRAIN: Duration = Duration::from_millis(25);
/// How long the writer waits for a transaction.
const PATIENCE: Duration = Duration::from_millis(100);
/// When an attempt fails: after a long read, a transaction beside it, and one that joined that.
const WAIT_MAX: Duration = PATIENCE.saturating_mul(4);
/// When readers continue although the write lock is still held.
const HOLD_MAX: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_micros(100);
/// Between two attempts while long reads hold all marks.
const SLOW_POLL: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Brief,
    Patient,
    /// Brief, as a [`guest`].
    Guest,
    Off,
}

thread_local! {
    /// See [`sparing_transactions`].
    static SPARES: Cell<bool> = const { Cell::new(false) };
    /// See [`take_wait_for_readers`].
    static WAITED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

static FORM: OnceLock<Form> = OnceLock::new();
static OWNS_PROCESS: AtomicBool = AtomicBool::new(false);
/// The databases whose WAL is open, by device and inode.
static OPEN: Mutex<BTreeMap<(u64, u64), Arc<Database>>> = Mutex::new(BTreeMap::new());
/// The long reads of databases that were closed. A command may open one many times, and would wait for them again.
static CLOSED: Mutex<BTreeMap<PathBuf, LongReads>> = Mutex::new(BTreeMap::new());

/// Promises that no application shares this process. Only for the start of the `dotfill` program.
#[doc(hidden, alias = "internal")]
pub fn with_own_process() {
    OWNS_PROCESS.store(true, Ordering::Relaxed);
}

/// Whether [`with_own_process`] was called. Otherwise the application itself may have called the library.
#[doc(hidden, alias = "internal")]
pub fn has_own_process() -> bool {
    OWNS_PROCESS.load(Ordering::Relaxed)
}

/// Turns patient pauses on for the whole process, which must not have opened a database yet.
pub fn pause_readers() -> Result<(), DbError> {
    let copied = |error: &io::Error| io::Error::new(error.kind(), error.to_string());
    watch::start().map_err(|error| DbError::Thread { source: copied(error) })?;
    FORM.get_or_init(|| Form::Patient);
    Ok(())
}

/// The same for brief pauses. Without effect unless [`with_own_process`] was called.
pub fn pause_readers_briefly() {
    if OWNS_PROCESS.load(Ordering::Relaxed) {
        FORM.get_or_init(|| Form::Brief);
    }
}

/// The same for the library, unless the process has chosen already. Connections that are open count as the application's.
pub fn pause_readers_as_guest() {
    if !OWNS_PROCESS.load(Ordering::Relaxed) {
        FORM.get_or_init(|| Form::Guest);
    }
}

/// Never makes reads wait for a batch, as `--no-pause-readers` does. A transaction that writes after a plain `BEGIN` can then
/// fail. Call it before any function that writes.
pub fn without_pausing_readers() {
    FORM.get_or_init(|| Form::Off);
}

fn is_guest() -> bool {
    FORM.get() == Some(&Form::Guest)
}

/// Runs `work` so that, with brief pauses too, a write without a WAL begins only when nobody reads. No other connection
/// of this process can read until that transaction ends.
pub fn sparing_transactions<T>(work: impl FnOnce() -> T) -> T {
    let before = SPARES.replace(true);
    let done = work();
    SPARES.set(before);
    done
}

pub(super) fn locks_whole_file() -> bool {
    FORM.get().is_some_and(|form| *form == Form::Patient || *form == Form::Brief && SPARES.get())
}

/// How long this thread's last brief pause has waited, as far as longer batches would make up for that.
pub fn take_wait_for_readers() -> Duration {
    WAITED.take()
}

/// Whether the last attempt to write `db` has failed because long reads hold all marks.
pub fn lacks_read_mark(db: &Path) -> bool {
    let Ok(file) = std::fs::metadata(db) else { return false };
    let open = OPEN.lock();
    open.get(&(file.dev(), file.ino())).is_some_and(|it| it.lacks_mark.load(Ordering::Relaxed))
}

/// What the connections of this process to one database share.
struct Database {
    shm: PathBuf,
    /// Opened by the first request, because `SQLite` creates the file after the WAL.
    locks: Mutex<Option<Locks>>,
    /// Whether one of the connections has the write lock, or is pausing readers to get it.
    has_writer: AtomicBool,
    /// See [`lacks_read_mark`].
    lacks_mark: AtomicBool,
    /// Whether the last writer has given the write lock back at once.
    has_yielded: AtomicBool,
    waits: Mutex<Waits>,
}

impl Database {
    fn new(shm: PathBuf) -> Self {
        let (locks, has_writer, lacks_mark, has_yielded) = Default::default();
        let (credit, earned_until) = (Credit::default(), Instant::now());
        let waits = Mutex::new(Waits { credit, earned_until, lacked_mark: false });
        Self { shm, locks, has_writer, lacks_mark, has_yielded, waits }
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        if let Some(long_reads) = self.locks.get_mut().as_ref().and_then(Locks::long_reads) {
            CLOSED.lock().insert(self.shm.clone(), long_reads);
        }
    }
}

/// What one brief wait leaves for the next.
struct Waits {
    credit: Credit,
    earned_until: Instant,
    /// Whether other processes held all marks at its end.
    lacked_mark: bool,
}

/// The marks of one connection, while its WAL is open.
pub(super) struct ReadMarks {
    database: Arc<Database>,
    held: [Cell<Level>; MARKS],
    is_writer: Cell<bool>,
    /// Whether it has left the mutex of the locks locked, because `SQLite` is storing the value of a mark.
    has_mutex: Cell<bool>,
}

impl ReadMarks {
    /// Returns `None` if readers are not paused, or if this user cannot write the WAL index.
    pub fn open(wal: &CStr) -> io::Result<Option<Self>> {
        if matches!(FORM.get(), None | Some(Form::Off)) {
            return Ok(None);
        }
        let db = wal.to_bytes().strip_suffix(b"-wal").ok_or(ErrorKind::InvalidFilename)?;
        let shm = PathBuf::from(OsStr::from_bytes(&[db, b"-shm"].concat()));
        let is_barred = |file: &Path| {
            let access = rustix::fs::access(file, rustix::fs::Access::WRITE_OK);
            access.is_err_and(|error| error.kind() != ErrorKind::NotFound)
        };
        // A new index gets the permissions of the database.
        if is_barred(&shm) || !shm.exists() && is_barred(Path::new(OsStr::from_bytes(db))) {
            return Ok(None);
        }
        if is_guest() && !guest::is_possible(Path::new(OsStr::from_bytes(db))) {
            return Ok(None);
        }
        let file = std::fs::metadata(OsStr::from_bytes(db))?;
        let new = || Arc::new(Database::new(shm));
        let database = Arc::clone(OPEN.lock().entry((file.dev(), file.ino())).or_insert_with(new));
        watch::wake();
        Ok(Some(Self::new(database)))
    }

    fn new(database: Arc<Database>) -> Self {
        let (held, is_writer, has_mutex) = Default::default();
        Self { database, held, is_writer, has_mutex }
    }

    /// Follows the closing of the WAL, before which `SQLite` has released its locks.
    pub fn close(self) {
        // Closing the descriptor releases all locks on the file, so no connection may open meanwhile.
        let mut open = OPEN.lock();
        drop(self);
        open.retain(|_, database| Arc::strong_count(database) > 1);
    }

    /// Answers a request for `n` locks from number `at` on. `real` passes it to the Unix VFS, with these or other flags.
    pub fn lock(&self, at: c_int, n: c_int, flags: c_int, real: &dyn Fn(c_int) -> c_int) -> c_int {
        let level = match flags {
            _ if flags & ffi::SQLITE_SHM_UNLOCK != 0 => Level::Free,
            _ if flags & ffi::SQLITE_SHM_SHARED != 0 => Level::Shared,
            _ => Level::Exclusive,
        };
        let answer = match usize::try_from(at - FIRST_MARK) {
            Ok(first) => self.set_marks(first, n.unsigned_abs() as usize, level),
            Err(_) if at != WRITE_LOCK => Ok(real(flags)),
            Err(_) if level == Level::Free => self.end_write(real),
            Err(_) => self.begin_write(real),
        };
        answer.unwrap_or(ffi::SQLITE_IOERR_SHMLOCK)
    }

    fn locks(&self) -> io::Result<MappedMutexGuard<'_, Locks>> {
        let mut locks = if self.has_mutex.take() {
            // SAFETY: `set_marks` has forgotten the guard, on this thread and within the same call of SQLite.
            unsafe { self.database.locks.make_guard_unchecked(GuardNoSend::new()) }
        } else {
            self.database.locks.lock()
        };
        if locks.is_none() {
            let shm = &self.database.shm;
            let locks = locks.insert(if is_guest() {
                Locks::of_guest(guest::open_index(shm)?)
            } else {
                Locks::new(File::options().read(true).write(true).open(shm)?.into())
            });
            CLOSED.lock().remove(shm).into_iter().for_each(|it| locks.recall(it));
        }
        Ok(MutexGuard::map(locks, |locks| locks.as_mut().expect("the file is open")))
    }

    /// Changes all of these marks, or none.
    fn set_marks(&self, first: usize, count: usize, level: Level) -> io::Result<c_int> {
        let mut locks = self.locks()?;
        for mark in first..first + count {
            if !locks.change_holder(mark, self.held[mark].get(), level) {
                for (changed, held) in (first..).zip(&self.held[first..mark]) {
                    locks.change_holder(changed, level, held.get());
                }
                return Ok(ffi::SQLITE_BUSY);
            }
        }
        self.held[first..first + count].iter().for_each(|held| held.set(level));
        // A checkpoint and a restart hold their marks for longer, and readers do not wait for the first mark.
        if level == Level::Exclusive && first > 0 && count == 1 {
            std::mem::forget(locks);
            self.has_mutex.set(true);
        }
        Ok(ffi::SQLITE_OK)
    }

    fn begin_write(&self, real: &dyn Fn(c_int) -> c_int) -> io::Result<c_int> {
        let commits = self.locks()?.commit_count();
        if !self.become_writer() {
            return Ok(ffi::SQLITE_BUSY);
        }
        let code = self.pause_and_lock(commits, real);
        self.is_writer.set(matches!(code, Ok(ffi::SQLITE_OK)));
        self.database.has_writer.store(self.is_writer.get(), Ordering::Release);
        code
    }

    /// `commits` is their count at the time of the request.
    fn pause_and_lock(
        &self,
        commits: Option<u32>,
        real: &dyn Fn(c_int) -> c_int,
    ) -> io::Result<c_int> {
        // The pace of a guest that is alone has long holds, for which the application's reads should not wait.
        self.locks()?.note_commits(false);
        let is_alone = is_guest() && !self.locks()?.has_neighbour();
        // Without that thread, a long transaction would fail the application's reads.
        if is_alone || watch::start().is_err() {
            return Ok(real(LOCK));
        }
        let is_retry = self.locks()?.extend_pause(DRAIN);
        if !is_retry && !self.pause()? {
            return Ok(ffi::SQLITE_BUSY);
        }
        let mut locks = self.locks()?;
        if !is_retry && self.has_snapshot() && locks.commit_count() != commits {
            // `SQLite` needs a new snapshot. If readers continued, that would be outdated too.
            locks.extend_pause(DRAIN);
            return Ok(ffi::SQLITE_BUSY);
        }
        locks.extend_pause(HOLD_MAX);
        locks.note_lock_call(true);
        drop(locks);
        let code = real(LOCK);

        let mut locks = self.locks()?;
        if code != ffi::SQLITE_OK {
            locks.resume();
            return Ok(code);
        }
        // If this thread has stalled, transactions may have begun meanwhile. They go first, but not twice in a row.
        let must_yield = !locks.note_lock_call(false)
            && locks.pause(true).contains(&true)
            && !self.database.has_yielded.load(Ordering::Relaxed);
        self.database.has_yielded.store(must_yield, Ordering::Relaxed);
        locks.extend_pause(HOLD_MAX);
        drop(locks);
        if must_yield { self.unlock_and_resume(real).map(|_| ffi::SQLITE_BUSY) } else { Ok(code) }
    }

    /// False for a checkpoint and a recovery.
    fn has_snapshot(&self) -> bool {
        self.held.iter().any(|held| held.get() == Level::Shared)
    }

    /// Returns false if another connection of this process is the writer.
    fn become_writer(&self) -> bool {
        while !self.database.has_writer.swap(true, Ordering::SeqCst) {
            if !watch::must_suspend() {
                return true;
            }
            self.database.has_writer.store(false, Ordering::SeqCst);
            while watch::must_suspend() {
                sleep(SLOW_POLL);
            }
        }
        false
    }

    fn end_write(&self, real: &dyn Fn(c_int) -> c_int) -> io::Result<c_int> {
        if !self.is_writer.take() {
            return Ok(real(UNLOCK));
        }
        self.locks()?.note_commits(true);
        let code = self.unlock_and_resume(real);
        self.database.has_writer.store(false, Ordering::Release);
        code
    }

    fn unlock_and_resume(&self, real: &dyn Fn(c_int) -> c_int) -> io::Result<c_int> {
        self.locks()?.note_lock_call(true);
        let code = real(UNLOCK);
        self.locks()?.resume();
        Ok(code)
    }

    /// Locks the marks. Returns false, without them, if another process writes, or if a patient
    /// pause cannot hold new transactions back.
    fn pause(&self) -> io::Result<bool> {
        let gap = self.locks()?.gap_left();
        sleep(gap);
        if self.locks()?.has_other_writer() {
            return Ok(false);
        }
        if !is_guest() && self.locks()?.has_neighbour() {
            watch::note_neighbour();
        }
        match FORM.get() {
            // A brief wait treats it as a reader, because that process may be stopped.
            Some(Form::Patient) if self.locks()?.has_other_copier() => Ok(false),
            Some(Form::Patient) => self.wait_patiently(),
            _ => self.wait_briefly().map(|()| true),
        }
    }

    /// A checkpoint would have to copy the last frames again, which the reader of the first mark prevents. Litestream
    /// always has one, so the WAL would never restart.
    fn divert_from_first_mark(&self, locks: &Locks) {
        if self.has_snapshot() {
            locks.divert_from_first_mark();
        }
    }

    fn wait_briefly(&self) -> io::Result<()> {
        let Waits { credit, earned_until, lacked_mark } = &mut *self.database.waits.lock();
        credit.earn(std::mem::replace(earned_until, Instant::now()).elapsed());
        let mut wait = Wait::new(credit.patience());
        // A transaction that commits while new ones are held back has needed this wait.
        let (mut commits_before, mut has_protected) = (None, false);
        loop {
            let began = Instant::now();
            let mut locks = self.locks()?;
            let held = locks.pause(wait.holds_back());
            if held[0] && wait.holds_back() {
                self.divert_from_first_mark(&locks);
            }
            let holders = std::array::from_fn(|mark| held[mark].then(|| locks.snapshots(mark)));
            let are_long = wait.observe(holders);
            (0..MARKS).filter(|mark| are_long[*mark]).for_each(|mark| locks.ignore(mark));
            has_protected |= commits_before.is_some_and(|before| before != locks.commit_count());
            // Without a mark, new transactions cannot be told from the long reads that they join.
            if wait.is_over() || !locks.has_mark() && *lacked_mark {
                *lacked_mark = !locks.has_mark();
                break;
            }
            commits_before = wait.holds_back().then(|| locks.commit_count());
            if !wait.holds_back() {
                locks.resume();
            }
            drop(locks);
            sleep(if wait.holds_back() { POLL } else { POLL * 4 });
            // A stall of this thread says nothing about the readers.
            wait.waited += began.elapsed().min(DRAIN / 5);
        }
        if !has_protected {
            credit.spend(wait.waited);
        }
        WAITED.set(if wait.waited > DRAIN_MIN { wait.waited.min(DRAIN) } else { Duration::ZERO });
        Ok(())
    }

    fn wait_patiently(&self) -> io::Result<bool> {
        let mut waited = Duration::ZERO;
        let mut first_seen = [(None, waited); MARKS];
        loop {
            let began = Instant::now();
            let mut locks = self.locks()?;
            let admits_readers = (DRAIN..PATIENCE).contains(&waited);
            let held = locks.pause(!admits_readers);
            if held[0] && waited >= DRAIN {
                self.divert_from_first_mark(&locks);
            }
            for (mark, (seen, since)) in first_seen.iter_mut().enumerate() {
                let snapshots = held[mark].then(|| locks.snapshots(mark));
                if snapshots.is_none() || snapshots != *seen {
                    (*seen, *since) = (snapshots, waited);
                } else if waited >= *since + PATIENCE {
                    locks.ignore(mark);
                }
            }
            let lacks_mark = !locks.has_mark()
                && (waited >= WAIT_MAX || self.database.lacks_mark.load(Ordering::Relaxed));
            self.database.lacks_mark.store(lacks_mark, Ordering::Relaxed);
            if !held.contains(&true) {
                return Ok(true);
            }
            if lacks_mark || waited >= WAIT_MAX {
                locks.resume();
                drop(locks);
                sleep(SLOW_POLL);
                return Ok(false);
            }
            if admits_readers {
                locks.resume();
            }
            drop(locks);
            sleep(POLL);
            // A stall of this thread says nothing about the readers.
            waited += began.elapsed().min(DRAIN / 5);
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_stalls_cannot_keep_another_from_releasing_a_mark_that_it_updates() {
        let shm = tempfile::NamedTempFile::new().expect("a file");
        let database = Arc::new(Database::new(shm.path().to_owned()));
        let marks = ReadMarks::new(Arc::clone(&database));
        let request = |flags| marks.lock(FIRST_MARK + 1, 1, flags, &|_| ffi::SQLITE_ERROR);
        assert_eq!(request(LOCK), ffi::SQLITE_OK);
        std::thread::scope(|scope| {
            let other = scope.spawn(|| {
                let mut locks = database.locks.lock();
                locks.as_mut().expect("open").change_holder(1, Level::Free, Level::Shared)
            });
            sleep(PATIENCE);
            assert_eq!(request(UNLOCK), ffi::SQLITE_OK);
            assert!(other.join().expect("no panic"), "the mark is free when it gets the mutex");
        });
    }
}

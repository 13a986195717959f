//! Lets a commit restart the WAL only while this process holds the checkpoint lock.
//!
//! A checkpoint of `SQLite` before 3.51.3 does not notice a restart that follows its read of the index's header. It then
//! counts new frames as copied, and they are lost: <https://sqlite.org/wal.html#walresetbug>. Checkpoints in this process
//! have the fix, and those of other processes hold the checkpoint lock.
//!
//! Only a restart asks for the last four read marks at once. If that request is busy, the commit appends to the WAL, as it
//! does beside a reader.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::{CStr, CString, c_int};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Condvar, Mutex};
use rusqlite::Connection;
use rusqlite::ffi::{self, sqlite3_file, sqlite3_io_methods};

use super::read_marks::is_suspending;
use super::wal::find_file;
use super::{CHECKPOINT_LOCK, FIRST_MARK, LOCK, UNLOCK, main_file, methods};
use crate::db::{DbError, until_free};

/// The first lock and the number of locks that a restart takes.
const RESTART: (c_int, c_int) = (FIRST_MARK + 1, 4);

/// The connections of this process that hold a checkpoint lock, or are asking for one.
static HOLDERS: AtomicUsize = AtomicUsize::new(0);

pub(super) fn is_checkpoint_lock_held() -> bool {
    HOLDERS.load(Ordering::SeqCst) > 0
}

/// Counts among the [`HOLDERS`] while it exists.
struct Holder;

impl Holder {
    /// A holder announces itself before it asks, so that a suspension cannot miss it.
    fn unless_suspending() -> Option<Self> {
        HOLDERS.fetch_add(1, Ordering::SeqCst);
        let holder = Self;
        (!is_suspending()).then_some(holder)
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        HOLDERS.fetch_sub(1, Ordering::SeqCst);
    }
}

/// What the connections of this process to one database share.
#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    restart_ended: Condvar,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Free,
    /// One of them holds the checkpoint lock.
    Held,
    /// It must keep the lock until the current restart has ended.
    Needed,
}

/// One connection's part.
#[derive(Default)]
pub(super) struct RestartLock {
    shared: Arc<Shared>,
    /// Set if this connection is the one that [`State::Held`] stands for.
    holder: Cell<Option<Holder>>,
    /// Whether it has taken the checkpoint lock only for the current restart.
    has_borrowed: Cell<bool>,
}

impl RestartLock {
    pub fn new(db: &CStr) -> Self {
        static OPEN: Mutex<BTreeMap<CString, Weak<Shared>>> = Mutex::new(BTreeMap::new());
        let mut open = OPEN.lock();
        open.retain(|_, shared| shared.strong_count() > 0);
        let shared = open.get(db).and_then(Weak::upgrade).unwrap_or_default();
        open.insert(db.to_owned(), Arc::downgrade(&shared));
        Self { shared, holder: Cell::new(None), has_borrowed: Cell::new(false) }
    }

    /// Passes a request for `n` locks from number `at` on to `real`.
    pub fn pass_on(
        &self,
        (at, n, flags): (c_int, c_int, c_int),
        real: &dyn Fn(c_int, c_int, c_int) -> c_int,
    ) -> c_int {
        // A former holder counts until the lock is released.
        let holder = match ((at, n), flags) {
            (RESTART, LOCK) if !self.begin_restart(real) => return ffi::SQLITE_BUSY,
            ((CHECKPOINT_LOCK, 1), UNLOCK) => self.stop_holding(),
            ((CHECKPOINT_LOCK, 1), LOCK) => match Holder::unless_suspending() {
                None => return ffi::SQLITE_BUSY,
                holder => holder,
            },
            _ => None,
        };
        let code = real(at, n, flags);
        match ((at, n), flags, code) {
            (RESTART, LOCK, ffi::SQLITE_OK) => {}
            (RESTART, ..) => self.end_restart(real),
            ((CHECKPOINT_LOCK, 1), LOCK, ffi::SQLITE_OK) => {
                *self.shared.state.lock() = State::Held;
                self.holder.set(holder);
            }
            _ => {}
        }
        code
    }

    /// Returns false if another process may be checkpointing. The write lock allows only one restart at a time.
    fn begin_restart(&self, real: &dyn Fn(c_int, c_int, c_int) -> c_int) -> bool {
        let mut state = self.shared.state.lock();
        if *state == State::Held {
            *state = State::Needed;
            return true;
        }
        self.has_borrowed.set(real(CHECKPOINT_LOCK, 1, LOCK) == ffi::SQLITE_OK);
        self.has_borrowed.get()
    }

    fn end_restart(&self, real: &dyn Fn(c_int, c_int, c_int) -> c_int) {
        let mut state = self.shared.state.lock();
        if self.has_borrowed.take() {
            real(CHECKPOINT_LOCK, 1, UNLOCK);
        } else if *state == State::Needed {
            *state = State::Held;
            self.shared.restart_ended.notify_all();
        }
    }

    /// Precedes the release of the checkpoint lock.
    pub fn withdraw(&self) {
        self.stop_holding();
    }

    fn stop_holding(&self) -> Option<Holder> {
        let holder = self.holder.take()?;
        let mut state = self.shared.state.lock();
        self.shared.restart_ended.wait_while(&mut state, |state| *state == State::Needed);
        *state = State::Free;
        Some(holder)
    }
}

/// Runs `work`, in which another process commits for us, while no other process can checkpoint. `conn` must have read its
/// database in WAL mode, and is not used meanwhile.
///
/// # Errors
/// [`DbError::Interrupted`] if `cancel` is set during the wait for a checkpoint.
pub fn without_foreign_checkpoints<T>(
    conn: &Connection,
    cancel: &AtomicBool,
    work: impl FnOnce() -> T,
) -> Result<T, DbError> {
    /// Ends the restart after a panic too: another thread may wait for that.
    struct Ending<'e>(&'e RestartLock, &'e dyn Fn(c_int, c_int, c_int) -> c_int);
    impl Drop for Ending<'_> {
        fn drop(&mut self) {
            self.0.end_restart(self.1);
        }
    }

    let Some(file) = main_file(conn) else { return Ok(work()) };
    // SAFETY: our VFS has opened that file, which stays open as long as the connection.
    let methods = unsafe { methods(file) };
    let real = |at, n, flags| {
        // SAFETY: as above.
        methods.real.xShmLock.map_or(ffi::SQLITE_IOERR, |lock| unsafe { lock(file, at, n, flags) })
    };
    let lock = &methods.buffers.restart_lock;
    let busy = || rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_BUSY), None);
    let attempt = || lock.begin_restart(&real).then_some(()).ok_or_else(busy);
    until_free(conn, "wait for the checkpoint of another process", cancel, attempt)?;
    let _ending = Ending(lock, &real);
    Ok(work())
}

/// What `pMethods` of a database file of another VFS points to after [`lock_restarts`].
#[repr(C)]
struct Methods {
    /// The table that `SQLite` calls. It is the first field, so a pointer to it is a pointer to this struct.
    ours: sqlite3_io_methods,
    real: *const sqlite3_io_methods,
    lock: RestartLock,
}

/// Applies the rule to a new connection with another VFS than ours, such as the checksum VFS.
pub(in crate::db) fn lock_restarts(conn: &Connection) {
    let Ok((file, real)) = find_file(conn, ffi::SQLITE_FCNTL_FILE_POINTER) else { return };
    // Earlier versions of the table are shorter.
    if real.iVersion < 2 || real.xShmLock.is_none() {
        return;
    }
    // SAFETY: only this thread uses the connection, whose database has a name. The table has the fields of its version, and
    // a table of version 2 lacks only the last two.
    unsafe {
        let mut ours: sqlite3_io_methods = std::mem::zeroed();
        let bytes = match real.iVersion {
            2 => std::mem::offset_of!(sqlite3_io_methods, xFetch),
            _ => size_of::<sqlite3_io_methods>(),
        };
        (&raw mut ours).cast::<u8>().copy_from((*file).pMethods.cast(), bytes);
        ours.xShmLock = Some(lock_index);
        ours.xClose = Some(close);
        let name = CStr::from_ptr(ffi::sqlite3_db_filename(conn.handle(), c"main".as_ptr()));
        let methods = Methods { ours, real: (*file).pMethods, lock: RestartLock::new(name) };
        (*file).pMethods = Box::into_raw(Box::new(methods)).cast();
    }
}

unsafe extern "C" fn lock_index(db: *mut sqlite3_file, at: c_int, n: c_int, flags: c_int) -> c_int {
    // SAFETY: SQLite has found this function in the table that `lock_restarts` has made for this file.
    unsafe {
        let methods = &*(*db).pMethods.cast::<Methods>();
        let Some(real) = (*methods.real).xShmLock else { return ffi::SQLITE_IOERR_SHMLOCK };
        methods.lock.pass_on((at, n, flags), &|at, n, flags| real(db, at, n, flags))
    }
}

unsafe extern "C" fn close(db: *mut sqlite3_file) -> c_int {
    // SAFETY: as above, and SQLite closes a file once.
    unsafe {
        let methods = Box::from_raw((*db).pMethods.cast::<Methods>().cast_mut());
        (*db).pMethods = methods.real;
        (*methods.real).xClose.map_or(ffi::SQLITE_OK, |close| close(db))
    }
}

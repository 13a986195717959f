//! A VFS that saves system calls. `SQLite` reads each page with one, and writes each frame of the WAL with two. Those
//! writes cost a bulk update about a quarter of its time.
//!
//! It is `SQLite`'s Unix VFS, with some methods of the database file and its WAL replaced; locking is unchanged,
//! except for [`restart_lock`], and after [`keep_checkpoint_lock`], [`guard_restarts`] and [`pause_readers`].
//! [`gather`] decides which writes may wait, and [`ahead`] what is read early. The writes to every file are counted, see
//! [`written`]. Temporary files are [`nameless`]. [`frames`] appends finished pages to the WAL.
//!
//! # Invariants
//! - The write of a commit frame returns only after everything before it is written, and reports its error.
//! - Everything is written before the WAL is read, synced, measured or truncated.
//! - Nothing is held once the write lock is released. Frames that are held then were never committed.
//! - Writes to the database file never wait: a partial checkpoint records its progress without any later call
//!   that could report a failed write. Pages are only written early, in [`runs`].
//! - What was read ahead is dropped whenever this connection takes or releases a lock, or changes that file. In between,
//!   it has one snapshot, and nobody changes the bytes that belong to it; other bytes are not asked for.
#![expect(unsafe_code, reason = "a VFS is a table of C functions")]

mod ahead;
mod buffered;
mod checkpoint_lock;
mod clock;
mod commit_snapshot;
mod data_sync;
mod file_pages;
mod frames;
mod gather;
mod hot_pages;
mod nameless;
mod overlay;
mod overwriting;
mod own_pages;
mod read_marks;
mod restart_guard;
mod restart_lock;
mod runs;
mod wal;
mod wal_growth;
mod write_lock;

use std::cell::{Cell, RefCell};
use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::null_mut;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};

use rusqlite::Connection;
use rusqlite::ffi::{self, sqlite3_file, sqlite3_io_methods, sqlite3_vfs};

use self::ahead::Ahead;
pub(super) use self::buffered::take_failed_folder;
use self::checkpoint_lock::Keeping;
pub use self::checkpoint_lock::keep_checkpoint_lock;
pub use self::clock::ShiftedClock;
pub use self::commit_snapshot::{begin_snapshot_at_commit, take_snapshot_of_commit};
use self::data_sync::DataSync;
pub(crate) use self::file_pages::FilePages;
pub(crate) use self::frames::append_frames;
pub use self::frames::count_appended_frames;
use self::gather::Gather;
pub use self::overlay::{Overlay, Piece, ReadShared, Snapshot};
pub(crate) use self::overwriting::{overwrite_pages, rewrite_pages};
use self::own_pages::OwnPages;
use self::read_marks::ReadMarks;
pub(super) use self::read_marks::{find_lock_holder, find_other_reader};
pub use self::read_marks::{
    has_own_process, lacks_read_mark, pause_readers, pause_readers_as_guest, pause_readers_briefly,
    sparing_transactions, take_wait_for_readers, with_own_process, without_pausing_readers,
};
use self::restart_guard::RestartGuard;
pub use self::restart_guard::are_restarts_guarded;
pub(crate) use self::restart_guard::guard_restarts;
use self::restart_lock::RestartLock;
pub(super) use self::restart_lock::lock_restarts;
pub use self::restart_lock::without_foreign_checkpoints;
use self::runs::Runs;
pub use self::wal::{WalMark, truncate_wal};
use self::wal_growth::WalGrowth;
use self::write_lock::WriteLock;
pub use self::write_lock::holds_write_lock;
use super::written;

const NAME: &CStr = c"dotfill";
const UNIX: &CStr = c"unix";

/// The numbers of the write lock, the checkpoint lock and the first read mark among the locks of the WAL index.
const WRITE_LOCK: c_int = 0;
const CHECKPOINT_LOCK: c_int = 1;
const FIRST_MARK: c_int = 3;
/// The requests for an exclusive one of those locks.
const LOCK: c_int = ffi::SQLITE_SHM_LOCK | ffi::SQLITE_SHM_EXCLUSIVE;
const UNLOCK: c_int = ffi::SQLITE_SHM_UNLOCK | ffi::SQLITE_SHM_EXCLUSIVE;

/// The name of the VFS, which is registered on the first call. `None` if the application around us has made another
/// VFS the default: its connections and ours must then use the same one.
pub(super) fn name() -> Option<&'static CStr> {
    static IS_REGISTERED: OnceLock<bool> = OnceLock::new();
    // SAFETY: both calls are thread-safe. A registered VFS lives as long as the process, and so does the leaked copy.
    unsafe {
        let unix = ffi::sqlite3_vfs_find(UNIX.as_ptr());
        if unix.is_null() || unix != ffi::sqlite3_vfs_find(std::ptr::null()) {
            return None;
        }
        let register = || {
            let ours = sqlite3_vfs {
                zName: NAME.as_ptr(),
                xOpen: Some(open),
                xCurrentTimeInt64: Some(clock::current_time),
                ..*unix
            };
            ffi::sqlite3_vfs_register(Box::into_raw(Box::new(ours)), 0) == ffi::SQLITE_OK
        };
        IS_REGISTERED.get_or_init(register).then_some(NAME)
    }
}

/// What `pMethods` of one of those files points to, from [`open`] to [`close`].
#[repr(C)]
struct Methods {
    /// The table that `SQLite` calls. It is the first field, so a pointer to it is a pointer to this struct.
    ours: sqlite3_io_methods,
    real: &'static sqlite3_io_methods,
    buffers: Rc<Buffers>,
    data_sync: DataSync,
    is_wal: bool,
}

/// Shared by a database file and its WAL. Both belong to one connection, which one thread uses at a time.
#[derive(Default)]
struct Buffers {
    gather: RefCell<Gather>,
    db_ahead: RefCell<Ahead>,
    wal_ahead: RefCell<Ahead>,
    checkpoint_lock: Cell<Keeping>,
    write_lock: WriteLock,
    read_marks: RefCell<Option<ReadMarks>>,
    wal_growth: RefCell<WalGrowth>,
    /// Set while the WAL is open. Only checkpoints write the database file then.
    own_pages: RefCell<Option<Arc<OwnPages>>>,
    wal: Cell<Option<*mut sqlite3_file>>,
    /// Whether the index of that WAL is shared. In exclusive locking mode it may be private.
    has_shared_index: Cell<bool>,
    /// Set during a checkpoint, unless the file has refused a run.
    runs: RefCell<Option<Runs>>,
    refuses_runs: Cell<bool>,
    /// Whether the next read gets a placeholder: see [`overwriting`].
    skips_read: Cell<bool>,
    restart_guard: Cell<RestartGuard>,
    restart_lock: RestartLock,
}

impl Buffers {
    fn forget_reads(&self) {
        self.db_ahead.borrow_mut().forget();
        self.wal_ahead.borrow_mut().forget();
        self.runs.take();
    }
}

/// # Safety
/// [`open`] has replaced the methods of `file`, and the result is not used after the file is closed. `SQLite` ensures
/// that for the argument of every function below, because it finds them in that file's table.
unsafe fn methods<'f>(file: *mut sqlite3_file) -> &'f Methods {
    // SAFETY: see above.
    unsafe { &*(*file).pMethods.cast::<Methods>() }
}

/// The database file of `conn`, if our VFS has opened it and it is not temporary. Only such a file has [`Methods`].
fn main_file(conn: &Connection) -> Option<*mut sqlite3_file> {
    let mut vfs = null_mut::<sqlite3_vfs>();
    // SAFETY: the connection is open, and this operation writes one pointer.
    let is_ours = unsafe {
        let (what, place) = (ffi::SQLITE_FCNTL_VFS_POINTER, (&raw mut vfs).cast());
        ffi::sqlite3_file_control(conn.handle(), c"main".as_ptr(), what, place);
        !vfs.is_null() && vfs == ffi::sqlite3_vfs_find(NAME.as_ptr())
    };
    let (file, methods) = wal::find_file(conn, ffi::SQLITE_FCNTL_FILE_POINTER).ok()?;
    (is_ours && !nameless::are_its_methods(methods)).then_some(file)
}

fn check(code: c_int) -> Result<(), c_int> {
    if code == ffi::SQLITE_OK { Ok(()) } else { Err(code) }
}

/// Calls a method of the real file.
macro_rules! real {
    ($method:ident($file:expr $(, $argument:expr)*)) => {
        match methods($file).real.$method {
            Some(method) => method($file $(, $argument)*),
            None => ffi::SQLITE_IOERR,
        }
    };
}

unsafe extern "C" fn open(
    _: *mut sqlite3_vfs,
    name: *const c_char,
    file: *mut sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: the arguments are SQLite's own, and `file` has the size that the Unix VFS needs. The method tables of
    // that VFS are static. The database file of a WAL was opened by this function, and is open.
    unsafe {
        if name.is_null() {
            return nameless::open(nameless::empty(), file, flags, out_flags);
        }
        let unix = ffi::sqlite3_vfs_find(UNIX.as_ptr());
        let Some(open) = unix.as_ref().and_then(|unix| unix.xOpen) else {
            return ffi::SQLITE_CANTOPEN;
        };
        let code = open(unix, name, file, flags, out_flags);
        let Some(real) = (*file).pMethods.as_ref().filter(|_| code == ffi::SQLITE_OK) else {
            return code;
        };
        let mut ours = sqlite3_io_methods { xClose: Some(close), ..*real };
        let is_wal = flags & ffi::SQLITE_OPEN_WAL != 0;
        let buffers = if flags & ffi::SQLITE_OPEN_MAIN_DB != 0 {
            ours.xRead = Some(read_db);
            ours.xWrite = Some(write_db);
            ours.xTruncate = Some(truncate_db);
            ours.xSync = Some(sync_data);
            ours.xFileControl = Some(control_db);
            ours.xLock = Some(lock_db);
            ours.xUnlock = Some(unlock_db);
            ours.xShmMap = real.xShmMap.and(Some(map_index));
            ours.xShmLock = real.xShmLock.and(Some(lock_index));
            let restart_lock = RestartLock::new(CStr::from_ptr(name));
            Rc::new(Buffers { restart_lock, ..Buffers::default() })
        } else if is_wal {
            ours.xRead = Some(read);
            ours.xWrite = Some(write);
            ours.xSync = Some(sync);
            ours.xTruncate = Some(truncate);
            ours.xFileSize = Some(size);
            let buffers = Rc::clone(&methods(ffi::sqlite3_database_file_object(name)).buffers);
            let Ok(read_marks) = ReadMarks::open(CStr::from_ptr(name)) else {
                // SQLite closes the file, because it has methods.
                return ffi::SQLITE_CANTOPEN;
            };
            buffers.read_marks.replace(read_marks);
            // A WAL of this connection that was closed in exclusive locking mode may have left frames behind.
            buffers.gather.borrow_mut().discard();
            buffers.forget_reads();
            buffers.wal_growth.replace(WalGrowth::new(CStr::from_ptr(name)));
            buffers.own_pages.replace(Some(OwnPages::of(CStr::from_ptr(name))));
            buffers.wal.set(Some(file));
            buffers
        } else {
            ours.xWrite = Some(write_journal);
            Rc::default()
        };
        let data_sync = DataSync::new(unix, file, CStr::from_ptr(name), is_wal);
        let methods = Methods { ours, real, buffers, data_sync, is_wal };
        (*file).pMethods = Box::into_raw(Box::new(methods)).cast();
        code
    }
}

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    // SAFETY: the box was made by `open`, and SQLite closes a file once.
    unsafe {
        let methods = Box::from_raw((*file).pMethods.cast::<Methods>().cast_mut());
        (*file).pMethods = methods.real;
        if methods.is_wal {
            methods.buffers.own_pages.take();
            methods.buffers.wal.take();
            methods.buffers.has_shared_index.set(false);
            methods.buffers.restart_lock.withdraw();
            if let Some(read_marks) = methods.buffers.read_marks.take() {
                read_marks.close();
            }
        }
        methods.real.xClose.map_or(ffi::SQLITE_OK, |close| close(file))
    }
}

/// Without a WAL, the Unix VFS would create the index's file, and nothing would remove it.
unsafe extern "C" fn map_index(
    db: *mut sqlite3_file,
    region: c_int,
    bytes: c_int,
    extends: c_int,
    to: *mut *mut c_void,
) -> c_int {
    // SAFETY: see `methods`.
    unsafe {
        let buffers = &methods(db).buffers;
        if buffers.wal.get().is_none() {
            return ffi::SQLITE_IOERR_SHMMAP;
        }
        let code = real!(xShmMap(db, region, bytes, extends, to));
        buffers
            .has_shared_index
            .update(|known| known || code == ffi::SQLITE_OK && !(*to).is_null());
        code
    }
}

unsafe extern "C" fn lock_index(db: *mut sqlite3_file, at: c_int, n: c_int, flags: c_int) -> c_int {
    // SAFETY: see `methods`.
    unsafe {
        if at == WRITE_LOCK && flags & ffi::SQLITE_SHM_UNLOCK != 0 {
            methods(db).buffers.gather.borrow_mut().discard();
            methods(db).buffers.wal_growth.borrow_mut().end_transaction();
            commit_snapshot::before_unlock();
        }
        methods(db).buffers.forget_reads();
        let keeping = &methods(db).buffers.checkpoint_lock;
        let pass_on = |at, n, flags| {
            let real = |flags| real!(xShmLock(db, at, n, flags));
            match &*methods(db).buffers.read_marks.borrow() {
                Some(read_marks) => read_marks.lock(at, n, flags, &real),
                None => real(flags),
            }
        };
        if (n, flags) == (1, UNLOCK) {
            restart_guard::before_unlock(db, at, &|at, flags| pass_on(at, 1, flags));
        }
        let restart_lock = &methods(db).buffers.restart_lock;
        let code = checkpoint_lock::pass_on(keeping, (at, n, flags), &|at, n, flags| {
            restart_lock.pass_on((at, n, flags), &pass_on)
        });
        if at == WRITE_LOCK && code == ffi::SQLITE_OK {
            methods(db).buffers.write_lock.set(flags & ffi::SQLITE_SHM_LOCK != 0);
        }
        code
    }
}

unsafe extern "C" fn lock_db(db: *mut sqlite3_file, level: c_int) -> c_int {
    // SAFETY: see `methods`.
    unsafe {
        methods(db).buffers.forget_reads();
        // With a rollback journal, any reader fails that writes while we wait with a weaker lock.
        let is_writer = level == ffi::SQLITE_LOCK_RESERVED && read_marks::locks_whole_file();
        let level = if is_writer { ffi::SQLITE_LOCK_EXCLUSIVE } else { level };
        let code = real!(xLock(db, level));
        if level >= ffi::SQLITE_LOCK_RESERVED && code == ffi::SQLITE_OK {
            methods(db).buffers.write_lock.set(true);
        }
        code
    }
}

unsafe extern "C" fn unlock_db(db: *mut sqlite3_file, level: c_int) -> c_int {
    // SAFETY: see `methods`.
    unsafe {
        methods(db).buffers.forget_reads();
        methods(db).buffers.write_lock.set(false);
        real!(xUnlock(db, level))
    }
}

unsafe extern "C" fn control_db(
    db: *mut sqlite3_file,
    operation: c_int,
    value: *mut c_void,
) -> c_int {
    // SAFETY: see `methods`. A checkpoint holds its lock between these two operations.
    unsafe {
        let buffers = &methods(db).buffers;
        if operation == ffi::SQLITE_FCNTL_CKPT_DONE {
            buffers.runs.take();
        } else if operation == ffi::SQLITE_FCNTL_CKPT_START
            && buffers.has_shared_index.get()
            && !buffers.refuses_runs.get()
        {
            buffers.runs.replace(wal::Copyable::read(db).as_ref().map(Runs::new));
        }
        real!(xFileControl(db, operation, value))
    }
}

unsafe extern "C" fn truncate_db(db: *mut sqlite3_file, bytes: i64) -> c_int {
    // SAFETY: see `methods`.
    unsafe {
        methods(db).buffers.forget_reads();
        real!(xTruncate(db, bytes))
    }
}

unsafe extern "C" fn write_db(
    db: *mut sqlite3_file,
    from: *const c_void,
    n: c_int,
    at: i64,
) -> c_int {
    // SAFETY: see `methods`; SQLite passes `n` readable bytes.
    unsafe {
        // A checkpoint continues to read the WAL, so only the database's buffer is dropped.
        methods(db).buffers.db_ahead.borrow_mut().forget();
        let own_pages = methods(db).buffers.own_pages.borrow();
        if own_pages.as_ref().is_none_or(|pages| pages.take(at, n.into())) {
            written::add(usize::try_from(n).unwrap_or(0));
        }
        let mut runs = methods(db).buffers.runs.borrow_mut();
        let Some(runs) = runs.as_mut() else { return real!(xWrite(db, from, n, at)) };
        let page = std::slice::from_raw_parts(from.cast(), usize::try_from(n).unwrap_or(0));
        let file = &mut |data: &[u8], at| write_through(db, data, at);
        match runs.write(page, at, file, &methods(db).buffers.refuses_runs) {
            Ok(()) if runs.is_sync_due_after(page.len()) => {
                real!(xSync(db, ffi::SQLITE_SYNC_NORMAL))
            }
            written => written.err().unwrap_or(ffi::SQLITE_OK),
        }
    }
}

/// # Safety
/// See [`methods`]; `to` has `n` writable bytes.
unsafe fn read_with(
    (file, ahead): (*mut sqlite3_file, &RefCell<Ahead>),
    to: *mut c_void,
    n: c_int,
    at: i64,
) -> c_int {
    // SAFETY: see above. The bytes may be uninitialised, and are only written.
    unsafe {
        let to = std::slice::from_raw_parts_mut(to.cast(), usize::try_from(n).unwrap_or(0));
        if methods(file).buffers.skips_read.take() {
            overwriting::fill_placeholder(to);
            return ffi::SQLITE_OK;
        }
        if methods(file).is_wal
            && let Some(runs) = methods(file).buffers.runs.borrow_mut().as_mut()
            && runs.read(to, at, &mut |to, at| check(read_through(file, to, at)))
        {
            return ffi::SQLITE_OK;
        }
        ahead.borrow_mut().read(to, at, &mut |to, at| read_through(file, to, at))
    }
}

/// # Safety
/// See [`methods`].
unsafe fn read_through(file: *mut sqlite3_file, to: &mut [u8], offset: i64) -> c_int {
    let Ok(length) = c_int::try_from(to.len()) else { return ffi::SQLITE_IOERR_READ };
    // SAFETY: `to` has `length` bytes.
    unsafe { real!(xRead(file, to.as_mut_ptr().cast(), length, offset)) }
}

unsafe extern "C" fn read_db(db: *mut sqlite3_file, to: *mut c_void, n: c_int, at: i64) -> c_int {
    // SAFETY: see `methods`; SQLite passes `n` writable bytes.
    unsafe { read_with((db, &methods(db).buffers.db_ahead), to, n, at) }
}

/// # Safety
/// See [`methods`].
unsafe fn write_through(file: *mut sqlite3_file, data: &[u8], offset: i64) -> Result<(), c_int> {
    let length = c_int::try_from(data.len()).map_err(|_| ffi::SQLITE_IOERR_WRITE)?;
    // SAFETY: `data` has `length` bytes.
    check(unsafe { real!(xWrite(file, data.as_ptr().cast(), length, offset)) })
}

/// Writes what is held, and if that succeeds calls `then`.
///
/// # Safety
/// See [`methods`].
unsafe fn after_flush(wal: *mut sqlite3_file, then: impl FnOnce() -> c_int) -> c_int {
    // SAFETY: see above.
    let flushed = unsafe {
        methods(wal).buffers.gather.borrow_mut().flush(&mut |d, at| write_through(wal, d, at))
    };
    flushed.err().unwrap_or_else(then)
}

unsafe extern "C" fn write(
    wal: *mut sqlite3_file,
    from: *const c_void,
    n: c_int,
    at: i64,
) -> c_int {
    // SAFETY: see `methods`; SQLite passes `n` readable bytes.
    unsafe {
        let data = std::slice::from_raw_parts(from.cast(), usize::try_from(n).unwrap_or(0));
        if overwriting::is_placeholder(data) {
            return ffi::SQLITE_IOERR_WRITE;
        }
        methods(wal).buffers.wal_ahead.borrow_mut().forget();
        if !methods(wal).buffers.wal_growth.borrow_mut().allows(data, at.unsigned_abs()) {
            return ffi::SQLITE_FULL;
        }
        written::add_to_wal(data.len());
        methods(wal).buffers.own_pages.borrow().iter().for_each(|pages| pages.note_write(data));
        let mut gather = methods(wal).buffers.gather.borrow_mut();
        let written = gather.write(data, at, &mut |data, at| write_through(wal, data, at));
        written.err().unwrap_or(ffi::SQLITE_OK)
    }
}

unsafe extern "C" fn write_journal(
    journal: *mut sqlite3_file,
    from: *const c_void,
    n: c_int,
    at: i64,
) -> c_int {
    // SAFETY: see `methods`; SQLite passes `n` readable bytes.
    unsafe {
        written::add_temporary(usize::try_from(n).unwrap_or(0));
        real!(xWrite(journal, from, n, at))
    }
}

unsafe extern "C" fn read(wal: *mut sqlite3_file, to: *mut c_void, n: c_int, at: i64) -> c_int {
    // SAFETY: see `methods`; SQLite passes `n` writable bytes.
    unsafe { after_flush(wal, || read_with((wal, &methods(wal).buffers.wal_ahead), to, n, at)) }
}

unsafe extern "C" fn sync_data(file: *mut sqlite3_file, flags: c_int) -> c_int {
    // SAFETY: see `methods`.
    unsafe { methods(file).data_sync.sync(|| real!(xSync(file, flags))) }
}

unsafe extern "C" fn sync(wal: *mut sqlite3_file, flags: c_int) -> c_int {
    // SAFETY: see `methods`.
    unsafe {
        after_flush(wal, || {
            methods(wal).buffers.gather.borrow_mut().synced();
            sync_data(wal, flags)
        })
    }
}

unsafe extern "C" fn truncate(wal: *mut sqlite3_file, bytes: i64) -> c_int {
    // SAFETY: see `methods`.
    unsafe {
        methods(wal).buffers.wal_ahead.borrow_mut().forget();
        after_flush(wal, || real!(xTruncate(wal, bytes)))
    }
}

unsafe extern "C" fn size(wal: *mut sqlite3_file, bytes: *mut i64) -> c_int {
    // SAFETY: see `methods`; the other argument is passed on.
    unsafe { after_flush(wal, || real!(xFileSize(wal, bytes))) }
}

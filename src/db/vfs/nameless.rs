//! `SQLite`'s temporary files: sorted rows, temporary tables and databases, and statement journals.
//!
//! The Unix VFS would put them into the system's temporary folder. These are [`TemporaryFile`]s in the [`scratch`] folder,
//! which have no name and so cannot outlive the process. Nobody else can open one, so it needs neither locks nor syncs.

use std::ffi::{c_int, c_void};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use parking_lot::Mutex;
use rusqlite::ffi::{self, sqlite3_file, sqlite3_io_methods};

use crate::db::temporary::TemporaryFile;
use crate::db::{scratch, written};

/// `SQLite` reports only a code, and may report it on another thread.
static FAILED_IN: Mutex<Option<PathBuf>> = Mutex::new(None);

/// The folder in which a temporary file has failed since the last call.
pub(in crate::db) fn take_failed_folder() -> Option<PathBuf> {
    FAILED_IN.lock().take()
}

/// What `SQLite`'s file object holds. That of the Unix VFS is larger.
#[repr(C)]
struct Handle {
    base: sqlite3_file,
    open: *mut Open,
}

struct Open {
    file: TemporaryFile,
    folder: PathBuf,
}

impl Open {
    /// `SQLite`'s code for a result; `otherwise` for any failure but a full disk.
    fn code(&self, result: io::Result<()>, otherwise: c_int) -> c_int {
        let Err(error) = result else { return ffi::SQLITE_OK };
        *FAILED_IN.lock() = Some(self.folder.clone());
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => ffi::SQLITE_FULL,
            _ => otherwise,
        }
    }
}

static METHODS: sqlite3_io_methods = sqlite3_io_methods {
    iVersion: 1,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xSync: Some(do_nothing),
    xFileSize: Some(size),
    xLock: Some(do_nothing),
    xUnlock: Some(do_nothing),
    xCheckReservedLock: Some(check_reserved_lock),
    xFileControl: Some(control),
    xSectorSize: Some(sector_size),
    xDeviceCharacteristics: Some(characteristics),
    xShmMap: None,
    xShmLock: None,
    xShmBarrier: None,
    xShmUnmap: None,
    xFetch: None,
    xUnfetch: None,
};

/// # Safety
/// `file` is the memory that `SQLite` has given to `xOpen`.
pub(super) unsafe fn open(file: *mut sqlite3_file) -> c_int {
    let (folder, created) = scratch::create_with(TemporaryFile::create);
    let Ok(created) = created else {
        *FAILED_IN.lock() = Some(folder);
        // SAFETY: see above. Without methods the file is not closed.
        unsafe { (*file).pMethods = std::ptr::null() };
        return ffi::SQLITE_CANTOPEN;
    };
    let open = Box::into_raw(Box::new(Open { file: created, folder }));
    let handle = Handle { base: sqlite3_file { pMethods: &raw const METHODS }, open };
    // SAFETY: see above and `Handle`.
    unsafe { file.cast::<Handle>().write(handle) };
    ffi::SQLITE_OK
}

/// # Safety
/// [`open`] has opened `file`, and the result is not used after it is closed. `SQLite` ensures that for the argument of
/// every function below, because it finds them in that file's table.
unsafe fn opened<'f>(file: *mut sqlite3_file) -> &'f Open {
    // SAFETY: see above.
    unsafe { &*(*file.cast::<Handle>()).open }
}

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    // SAFETY: the box was made by `open`, and SQLite closes a file once.
    drop(unsafe { Box::from_raw((*file.cast::<Handle>()).open) });
    ffi::SQLITE_OK
}

unsafe extern "C" fn read(file: *mut sqlite3_file, to: *mut c_void, n: c_int, at: i64) -> c_int {
    let length = usize::try_from(n).unwrap_or(0);
    // SAFETY: see `opened`; SQLite passes `n` writable bytes. It expects zeros after the end of the file.
    let (open, to) = unsafe {
        to.cast::<u8>().write_bytes(0, length);
        (opened(file), std::slice::from_raw_parts_mut(to.cast(), length))
    };
    let mut done = 0;
    while done < length {
        match open.file.read_at(&mut to[done..], at.unsigned_abs() + done as u64) {
            Ok(0) => return ffi::SQLITE_IOERR_SHORT_READ,
            Ok(more) => done += more,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return open.code(Err(error), ffi::SQLITE_IOERR_READ),
        }
    }
    ffi::SQLITE_OK
}

unsafe extern "C" fn write(
    file: *mut sqlite3_file,
    from: *const c_void,
    n: c_int,
    at: i64,
) -> c_int {
    let length = usize::try_from(n).unwrap_or(0);
    // SAFETY: see `opened`; SQLite passes `n` readable bytes.
    let (open, data) = unsafe { (opened(file), std::slice::from_raw_parts(from.cast(), length)) };
    written::add_temporary(length);
    open.code(open.file.write_all_at(data, at.unsigned_abs()), ffi::SQLITE_IOERR_WRITE)
}

unsafe extern "C" fn truncate(file: *mut sqlite3_file, bytes: i64) -> c_int {
    // SAFETY: see `opened`.
    let open = unsafe { opened(file) };
    open.code(open.file.set_len(bytes.unsigned_abs()), ffi::SQLITE_IOERR_TRUNCATE)
}

unsafe extern "C" fn size(file: *mut sqlite3_file, bytes: *mut i64) -> c_int {
    // SAFETY: see `opened`; SQLite passes a place for the size.
    unsafe {
        let open = opened(file);
        let measured = open.file.metadata().map(|meta| bytes.write(meta.len().cast_signed()));
        open.code(measured, ffi::SQLITE_IOERR_FSTAT)
    }
}

unsafe extern "C" fn check_reserved_lock(_: *mut sqlite3_file, is_held: *mut c_int) -> c_int {
    // SAFETY: SQLite passes a place for the answer.
    unsafe { is_held.write(0) };
    ffi::SQLITE_OK
}

extern "C" fn do_nothing(_: *mut sqlite3_file, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

extern "C" fn control(_: *mut sqlite3_file, _: c_int, _: *mut c_void) -> c_int {
    ffi::SQLITE_NOTFOUND
}

extern "C" fn sector_size(_: *mut sqlite3_file) -> c_int {
    4096
}

extern "C" fn characteristics(_: *mut sqlite3_file) -> c_int {
    ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE
}

//! `SQLite`'s temporary files: sorted rows, temporary tables and databases, and statement journals.
//!
//! The Unix VFS would put them into the system's temporary folder. These are [`BufferedFile`]s in the scratch folder,
//! which have no name and so cannot outlive the process. Nobody else can open one, so it needs neither locks nor syncs.

use std::ffi::{c_int, c_void};
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::ffi::{self, sqlite3_file, sqlite3_io_methods};

use super::buffered::BufferedFile;

/// The bytes of such a file. An error is `SQLite`'s code.
pub(super) trait Content: Send {
    /// Fills all of `to`, with zeros after the end of the file.
    fn read(&mut self, to: &mut [u8], offset: u64) -> Result<(), c_int>;
    fn write(&mut self, data: &[u8], offset: u64) -> Result<(), c_int>;
    fn truncate(&mut self, bytes: u64) -> Result<(), c_int>;
    fn size(&self) -> u64;
}

/// `SQLite`'s sorter may use a file on several threads.
pub(super) type Shared = Arc<Mutex<dyn Content>>;

pub(super) fn empty() -> Result<Shared, c_int> {
    Ok(Arc::new(Mutex::new(BufferedFile::create()?)))
}

/// What `SQLite`'s file object holds. That of the Unix VFS is larger.
#[repr(C)]
struct Handle {
    base: sqlite3_file,
    open: *mut Shared,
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

pub(super) fn are_its_methods(methods: &sqlite3_io_methods) -> bool {
    std::ptr::eq(methods, &raw const METHODS)
}

/// # Safety
/// The other arguments are those that `SQLite` has given to `xOpen`.
pub(super) unsafe fn open(
    content: Result<Shared, c_int>,
    file: *mut sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: see above and `Handle`. Without methods the file is not closed.
    unsafe {
        (*file).pMethods = std::ptr::null();
        if !out_flags.is_null() {
            out_flags.write(flags);
        }
        code(content.map(|content| {
            let (base, open) = (sqlite3_file { pMethods: &raw const METHODS }, Box::new(content));
            file.cast::<Handle>().write(Handle { base, open: Box::into_raw(open) });
        }))
    }
}

fn code(result: Result<(), c_int>) -> c_int {
    result.err().unwrap_or(ffi::SQLITE_OK)
}

/// # Safety
/// [`open`] has opened `file`, and the result is not used after it is closed. `SQLite` ensures that for the argument of
/// every function below, because it finds them in that file's table.
unsafe fn opened<'f>(file: *mut sqlite3_file) -> &'f Shared {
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
    // SAFETY: see `opened`; SQLite passes `n` writable bytes. They may be uninitialised, and are only written.
    let (open, to) = unsafe { (opened(file), std::slice::from_raw_parts_mut(to.cast(), length)) };
    code(open.lock().read(to, at.unsigned_abs()))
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
    code(open.lock().write(data, at.unsigned_abs()))
}

unsafe extern "C" fn truncate(file: *mut sqlite3_file, bytes: i64) -> c_int {
    // SAFETY: see `opened`.
    let open = unsafe { opened(file) };
    code(open.lock().truncate(bytes.unsigned_abs()))
}

unsafe extern "C" fn size(file: *mut sqlite3_file, bytes: *mut i64) -> c_int {
    // SAFETY: see `opened`; SQLite passes a place for the size.
    unsafe { bytes.write(opened(file).lock().size().cast_signed()) };
    ffi::SQLITE_OK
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

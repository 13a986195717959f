//! Syncs a database or its WAL with `fdatasync` on Linux.
//!
//! `SQLite` syncs the header of a restarted WAL under the write lock. Unless it was compiled with
//! `HAVE_FDATASYNC`, it calls `fsync`, which also writes the file's time and takes several times
//! as long. A crate cannot choose the C flags of its dependencies, so the VFS makes that call.
//!
//! It uses `SQLite`'s own descriptor. Closing a second one would release the locks of this process,
//! and Linux reports a failed write only once for each descriptor, so it cannot be a shared one.

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::fs::File;
use std::mem::ManuallyDrop;
use std::os::fd::FromRawFd;

use rusqlite::ffi::{self, sqlite3_file, sqlite3_vfs};

/// The first fields of `unixFile` in the bundled `SQLite`, which has no call that returns them.
#[repr(C)]
struct UnixFile {
    base: sqlite3_file,
    vfs: *mut sqlite3_vfs,
    inode: *mut c_void,
    descriptor: c_int,
}

pub(super) struct DataSync {
    /// `None` leaves every sync to `SQLite`.
    file: Option<ManuallyDrop<File>>,
    /// `SQLite`'s first sync of a WAL also syncs the folder, so that one is left to it.
    needs_folder_sync: Cell<bool>,
}

impl DataSync {
    /// Finds the descriptor of `file`, and confirms that it belongs to the file called `name`.
    ///
    /// # Safety
    /// The Unix VFS `unix` has opened `file`, and the result is not used after that is closed.
    pub(super) unsafe fn new(
        unix: *mut sqlite3_vfs,
        file: *mut sqlite3_file,
        name: &CStr,
        is_wal: bool,
    ) -> Self {
        // SAFETY: the VFS has initialised a struct that is larger than these fields.
        let fields = unsafe { &*file.cast::<UnixFile>() };
        let is_known = cfg!(target_os = "linux") && fields.vfs == unix && fields.descriptor >= 0;
        // SAFETY: the descriptor is open as long as `file`, and is never closed here.
        let file =
            is_known.then(|| ManuallyDrop::new(unsafe { File::from_raw_fd(fields.descriptor) }));

        Self {
            file: file.filter(|file| has_name(file, name)),
            needs_folder_sync: Cell::new(is_wal),
        }
    }

    /// Syncs the file, and returns `SQLite`'s result code. `by_sqlite` is the method of the Unix VFS.
    pub(super) fn sync(&self, by_sqlite: impl FnOnce() -> c_int) -> c_int {
        if let Some(file) = self.file.as_ref().filter(|_| !self.needs_folder_sync.get()) {
            return file.sync_data().map_or(ffi::SQLITE_IOERR_FSYNC, |()| ffi::SQLITE_OK);
        }

        let code = by_sqlite();
        self.needs_folder_sync.set(code != ffi::SQLITE_OK);
        code
    }
}

fn has_name(file: &File, name: &CStr) -> bool {
    match (rustix::fs::fstat(file), rustix::fs::stat(name)) {
        (Ok(open), Ok(named)) => (open.st_dev, open.st_ino) == (named.st_dev, named.st_ino),
        _ => false,
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use crate::db::{Access, open};

    #[test]
    fn only_the_first_successful_sync_of_a_wal_is_left_to_sqlite() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("a.db");
        File::create(&path).expect("a file");
        let conn = open(&path, Access::Write).expect("a database");
        conn.execute_batch(
            "PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL; CREATE TABLE t (a)",
        )
        .expect("a table");
        let sync = |which, code_of_sqlite| {
            let mut file: *mut sqlite3_file = std::ptr::null_mut();
            // SAFETY: both operations return a file that our VFS has opened for this connection.
            unsafe {
                ffi::sqlite3_file_control(
                    conn.handle(),
                    c"main".as_ptr(),
                    which,
                    (&raw mut file).cast(),
                );
                super::super::methods(file).data_sync.sync(|| code_of_sqlite)
            }
        };

        let (ok, failed) = (ffi::SQLITE_OK, ffi::SQLITE_FULL);
        assert_eq!(sync(ffi::SQLITE_FCNTL_FILE_POINTER, failed), ok);
        let codes =
            [failed, failed, ok, failed].map(|code| sync(ffi::SQLITE_FCNTL_JOURNAL_POINTER, code));
        assert_eq!(codes, [failed, failed, ok, ok]);
    }
}

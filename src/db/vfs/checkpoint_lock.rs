//! Lets a connection keep the checkpoint lock between its checkpoints. The automatic checkpoints of other connections then
//! return at once, and their commits succeed as always.

use std::cell::Cell;
use std::ffi::c_int;

use rusqlite::Connection;
use rusqlite::ffi::{self, sqlite3_file};

use super::methods;

/// Its number among the locks of the WAL index.
const CHECKPOINT_LOCK: c_int = 1;
const LOCK: c_int = ffi::SQLITE_SHM_LOCK | ffi::SQLITE_SHM_EXCLUSIVE;
const UNLOCK: c_int = ffi::SQLITE_SHM_UNLOCK | ffi::SQLITE_SHM_EXCLUSIVE;

/// What a connection does with the lock after a checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Keeping {
    #[default]
    No,
    /// It will keep it.
    Asked,
    /// It has it, although `SQLite` has released it.
    Kept,
}

/// Passes a request for `n` locks from number `at` on to `real`, unless the lock is to be kept or is held already.
pub(super) fn pass_on(
    keeping: &Cell<Keeping>,
    (at, n, flags): (c_int, c_int, c_int),
    real: &dyn Fn(c_int, c_int, c_int) -> c_int,
) -> c_int {
    match (keeping.get(), at, n, flags) {
        (Keeping::Asked, CHECKPOINT_LOCK, 1, UNLOCK) => keeping.set(Keeping::Kept),
        (Keeping::Kept, CHECKPOINT_LOCK, 1, LOCK) => keeping.set(Keeping::Asked),
        // A recovery takes several locks at once.
        (Keeping::Kept, ..) if (at..at + n).contains(&CHECKPOINT_LOCK) => {
            keeping.set(Keeping::Asked);
            real(CHECKPOINT_LOCK, 1, UNLOCK);
            return real(at, n, flags);
        }
        _ => return real(at, n, flags),
    }
    ffi::SQLITE_OK
}

/// While it exists, a connection keeps the lock from its next checkpoint on. It must stay in WAL mode meanwhile.
pub(crate) struct CheckpointLock<'c> {
    file: *mut sqlite3_file,
    _conn: &'c Connection,
}

impl<'c> CheckpointLock<'c> {
    /// `None` if the connection does not use our VFS.
    pub fn keep(conn: &'c Connection) -> Option<Self> {
        let (mut vfs, mut file) =
            (std::ptr::null_mut::<ffi::sqlite3_vfs>(), std::ptr::null_mut::<sqlite3_file>());
        // SAFETY: the connection is open, and each of these operations writes one pointer. The main file of a connection
        // with our VFS was opened by it.
        unsafe {
            let ask =
                |what, to| ffi::sqlite3_file_control(conn.handle(), c"main".as_ptr(), what, to);
            ask(ffi::SQLITE_FCNTL_VFS_POINTER, (&raw mut vfs).cast());
            ask(ffi::SQLITE_FCNTL_FILE_POINTER, (&raw mut file).cast());
            if file.is_null() || vfs.is_null() || vfs != ffi::sqlite3_vfs_find(super::NAME.as_ptr())
            {
                return None;
            }
            methods(file).buffers.checkpoint_lock.set(Keeping::Asked);
        }
        Some(Self { file, _conn: conn })
    }
}

impl Drop for CheckpointLock<'_> {
    fn drop(&mut self) {
        // SAFETY: the file is open as long as the connection is. The lock is released only if it is held.
        unsafe {
            let methods = methods(self.file);
            if methods.buffers.checkpoint_lock.take() == Keeping::Kept
                && let Some(lock) = methods.real.xShmLock
            {
                lock(self.file, CHECKPOINT_LOCK, 1, UNLOCK);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::{Access, open};

    #[test]
    fn others_commit_but_do_not_checkpoint_while_the_lock_is_kept() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("t.db");
        let other = Connection::open(&path).expect("a database");
        other.execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE t (x)").expect("a table");
        let ours = open(&path, Access::Write).expect("ours");
        let is_busy = |conn: &Connection| {
            conn.query_row("PRAGMA wal_checkpoint", [], |row| row.get::<_, bool>(0)).expect("a row")
        };
        let lock = CheckpointLock::keep(&ours).expect("our VFS");
        for _ in 0..2 {
            assert!(!is_busy(&ours));
            other.execute("INSERT INTO t VALUES (1)", []).expect("a commit");
            assert!(is_busy(&other));
        }
        drop(lock);
        assert!(!is_busy(&other) && !is_busy(&ours) && !is_busy(&other));
    }
}

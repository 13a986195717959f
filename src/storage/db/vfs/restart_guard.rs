//! Keeps a connection's checkpoints from letting the next commit restart the WAL in place. [`crate::db::litestream`] says why.
//!
//! A commit restarts the WAL if its snapshot has the first read mark, which a snapshot takes only while all frames count as
//! copied. So a guarded checkpoint that has copied them all lowers that count, as a recovery does. The next checkpoint copies
//! those frames again. Only `TRUNCATE` then restarts the WAL.
//!
//! The checkpoint at the close of the last connection takes none of these locks. It deletes the file.

use std::ffi::c_int;

use rusqlite::Connection;
use rusqlite::ffi::{self, sqlite3_file};

use super::wal::uncopy_frames;
use super::{FIRST_MARK, LOCK, UNLOCK, WRITE_LOCK, main_file, methods};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RestartGuard {
    #[default]
    Off,
    On,
    /// A checkpoint that holds the write lock has copied frames, and may still truncate the file.
    Copied,
}

/// Guards all further checkpoints of `conn`. Without effect under another VFS.
pub(crate) fn guard_restarts(conn: &Connection) {
    // SAFETY: our VFS has opened that file.
    main_file(conn)
        .inspect(|file| unsafe { methods(*file).buffers.restart_guard.set(RestartGuard::On) });
}

/// Whether the checkpoints of `conn` leave the last frame uncopied, unless they truncate the WAL.
pub fn are_restarts_guarded(conn: &Connection) -> bool {
    // SAFETY: our VFS has opened that file.
    main_file(conn).is_some_and(|file| unsafe {
        methods(file).buffers.restart_guard.get() != RestartGuard::Off
    })
}

/// Precedes the release of the exclusive lock number `at`. `lock` passes on a request for one lock.
///
/// # Safety
/// See [`methods`]; `db` is a database file whose WAL index is writable.
pub(super) unsafe fn before_unlock(
    db: *mut sqlite3_file,
    at: c_int,
    lock: &dyn Fn(c_int, c_int) -> c_int,
) {
    // SAFETY: see above. In both cases the connection is in a checkpoint, so no other changes the count.
    unsafe {
        let buffers = &methods(db).buffers;
        let guard = &buffers.restart_guard;
        match (guard.get(), at) {
            // Nobody can commit yet. New readers need the first mark, so that they release the others.
            (RestartGuard::On, FIRST_MARK) if buffers.write_lock.is_held() => {
                guard.set(RestartGuard::Copied);
            }
            // A checkpoint holds that mark while it copies, so no snapshot has it.
            (RestartGuard::On, FIRST_MARK) => uncopy_frames(db, 1),
            (RestartGuard::Copied, WRITE_LOCK) => {
                guard.set(RestartGuard::On);
                if lock(FIRST_MARK, LOCK) == ffi::SQLITE_OK {
                    uncopy_frames(db, 1);
                    lock(FIRST_MARK, UNLOCK);
                } else {
                    // A snapshot with that mark may go on to write. It restarts the WAL unless the count is 0.
                    uncopy_frames(db, u32::MAX);
                }
            }
            _ => {}
        }
    }
}

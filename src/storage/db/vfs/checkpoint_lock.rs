//! Lets a connection keep the checkpoint lock between its checkpoints. The automatic checkpoints of other connections then
//! return at once, and their commits succeed as always.

use std::cell::Cell;
use std::ffi::c_int;

use rusqlite::{Connection, ffi};

use super::read_marks::is_suspending;
use super::{CHECKPOINT_LOCK, LOCK, UNLOCK, main_file, methods};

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

/// Has a connection that has read its database take the lock as soon as it is free, or release it. It must do that before it is closed or leaves
/// WAL mode. Without effect under another VFS. The lock is released whenever Ctrl-Z is about to suspend the process.
pub fn keep_checkpoint_lock(conn: &Connection, keeps: bool) {
    let Some(file) = main_file(conn) else { return };
    let keeps = keeps && !is_suspending();
    // SAFETY: our VFS has opened that file. The lock is released only if it is held.
    unsafe {
        let keeping = &methods(file).buffers.checkpoint_lock;
        let Some(lock) = methods(file).real.xShmLock else { return };
        let real = |flags| {
            let pass_on = |at, n, flags| lock(file, at, n, flags);
            let restart_lock = &methods(file).buffers.restart_lock;
            restart_lock.pass_on((CHECKPOINT_LOCK, 1, flags), &pass_on) == ffi::SQLITE_OK
        };
        if keeps && keeping.get() != Keeping::Kept {
            keeping.set(if real(LOCK) { Keeping::Kept } else { Keeping::Asked });
        } else if !keeps && keeping.take() == Keeping::Kept {
            real(UNLOCK);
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
        keep_checkpoint_lock(&ours, true);
        assert!(is_busy(&other));
        for _ in 0..2 {
            assert!(!is_busy(&ours));
            other.execute("INSERT INTO t VALUES (1)", []).expect("a commit");
            assert!(is_busy(&other));
        }
        keep_checkpoint_lock(&ours, false);
        assert!(!is_busy(&other) && !is_busy(&ours) && !is_busy(&other));
    }
}

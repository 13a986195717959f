//! Reading a database in WAL mode without creating files that its owner cannot use.
//!
//! A reader of such a database needs the `-wal` and `-shm` files, and creates them if no program has
//! the database open. If they belong to another user, or are read-only, every write of the owner
//! fails. A process that would create such files reads the database as an immutable file instead.
//! That takes no locks, so the result counts only if the file did not change meanwhile.

use std::fs::Metadata;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use rusqlite::{Connection, OpenFlags};
use rustix::process::{getegid, geteuid};

use super::locks::LockWatch;
use super::open::{is_cut_short, writable};
use super::{DbError, Doing, beside, file_uri, is_in_wal_mode};

/// How often a read is tried while the file keeps changing.
const TRIES: u32 = 3;

/// The number of connections without locks that this process has opened.
static OPENED: AtomicU64 = AtomicU64::new(0);

/// Whether the database's owner could write a `-wal` and `-shm` that this process creates, and this
/// process could remove them again. `SQLite` gives them the permissions of the database and, when
/// it runs as root, its owner.
pub(super) fn may_create_wal(path: &Path) -> bool {
    let Ok(file) = std::fs::metadata(path) else { return false };
    let folder = beside(path, "").parent().and_then(|folder| std::fs::metadata(folder).ok());
    let group = match folder {
        Some(folder) if folder.mode() & 0o2000 != 0 => folder.gid(),
        _ => getegid().as_raw(),
    };
    let is_shared = file.mode() & 0o002 != 0 || file.mode() & 0o020 != 0 && group == file.gid();
    writable(path) && (geteuid().is_root() || geteuid().as_raw() == file.uid() || is_shared)
}

/// Whether both the `-wal` and the `-shm` exist.
pub(super) fn has_wal(path: &Path) -> bool {
    ["-wal", "-shm"].iter().all(|suffix| beside(path, suffix).exists())
}

/// Whether the `-wal` is an empty file that this process, which cannot write the database, has just
/// created: the application closed the database between our check and our first read.
pub(super) fn has_stray_wal(path: &Path) -> bool {
    let is_ours = |file: &Metadata| file.uid() == geteuid().as_raw();
    !writable(path)
        && std::fs::metadata(path).is_ok_and(|file| !is_ours(&file))
        && std::fs::metadata(beside(path, "-wal")).is_ok_and(|wal| is_ours(&wal) && wal.len() == 0)
        && LockWatch::new(path).neighbour().is_none()
}

/// Removes the files that [`has_stray_wal`] found. The caller has closed its connection.
pub(super) fn remove_stray_wal(path: &Path) -> Result<(), DbError> {
    for file in ["-shm", "-wal"].map(|suffix| beside(path, suffix)) {
        match std::fs::remove_file(&file) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(DbError::io(&file, "remove it")(error));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Opens `path` as an immutable file. Refuses it if a journal or a WAL holds part of its content.
pub(super) fn open(path: &Path) -> Result<Connection, DbError> {
    let unusable = |problem: &str| {
        let remedy =
            "make the folder writable, and run the command as the user who owns the database";
        Err(DbError::unusable(path, problem, remedy))
    };
    if is_cut_short(path) {
        return unusable("an interrupted transaction must be rolled back first");
    }
    let size = |suffix| match std::fs::metadata(beside(path, suffix)) {
        Ok(meta) => Some(meta.len()),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        // A file that cannot be examined may hold anything.
        Err(_) => Some(u64::MAX),
    };
    // An empty WAL with an index may be in use.
    if !matches!((size("-wal"), size("-shm")), (None, _) | (Some(0), None)) {
        return unusable("this user cannot read its write-ahead log");
    }
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY
        | OpenFlags::SQLITE_OPEN_URI
        | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    OPENED.fetch_add(1, Ordering::Relaxed);
    super::open::open_with_our_vfs(Path::new(&file_uri(path, "immutable=1")), flags)
        .doing(format!("open {}", path.display()))
}

/// Runs `read`, and runs it again if it read `path` without locks while the file changed. Whatever
/// such a run returned is discarded, because it may have seen pages of different versions.
pub fn repeat_if_changed<T, E: From<DbError>>(
    path: &Path,
    mut read: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    for _ in 1..TRIES {
        if let Some(result) = unless_changed(path, &mut read) {
            return result;
        }
    }
    fail_if_changed(path, read)
}

/// As [`repeat_if_changed`], for a `read` that cannot be repeated.
pub fn fail_if_changed<T, E: From<DbError>>(
    path: &Path,
    read: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    unless_changed(path, read)
        .unwrap_or_else(|| Err(DbError::Changed { path: path.to_owned() }.into()))
}

fn unless_changed<T>(path: &Path, read: impl FnOnce() -> T) -> Option<T> {
    let stamp = || {
        let file = std::fs::metadata(path).ok()?;
        Some((file.ino(), file.len(), file.mtime(), file.mtime_nsec(), has_wal(path)))
    };
    let (opened, before) = (OPENED.load(Ordering::Relaxed), stamp());
    let result = read();
    let was_unlocked =
        OPENED.load(Ordering::Relaxed) != opened && is_in_wal_mode(path) && !may_create_wal(path);
    (!was_unlocked || stamp() == before).then_some(result)
}

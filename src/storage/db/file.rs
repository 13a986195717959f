//! The files of a database: where they are, one descriptor for each, and bringing them to the disk.
//!
//! # Invariants
//! - A descriptor of a database, or of what lies beside it, is not closed while anything of this
//!   process may have the database open. POSIX drops every lock that a process holds on a file when
//!   the process closes any descriptor of it: the connections that we, or the application around
//!   us, have already would lose their locks, and the next program to close the database would take
//!   itself for the last one and delete the WAL that is being written.
//! - What leaves a database (an answer, an acknowledgement, a segment, a verdict) rests on commits
//!   that are on the disk. `SQLite` does not see to that: with `synchronous = NORMAL`, which is
//!   usual with a WAL, a commit is in the system's memory until the next checkpoint, and so is any
//!   commit of an application that has chosen OFF.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::Connection;
use rustix::io::Errno;

use super::{DbError, Sql};

/// The bytes of a database's pages that are in use.
pub fn used_bytes(conn: &Connection) -> Result<u64, DbError> {
    let pages = conn.setting::<u64>("page_count")?.saturating_sub(conn.setting("freelist_count")?);
    Ok(pages * conn.setting::<u64>("page_size")?)
}

/// The `file:` URI of a database, with every byte of its path escaped.
pub fn file_uri(db: &Path, query: &str) -> String {
    let name: String =
        db.as_os_str().as_encoded_bytes().iter().map(|byte| format!("%{byte:02X}")).collect();
    format!("file:{name}?{query}")
}

/// The file with this suffix (`-wal`, `-shm`, `-journal`) that belongs to a database: beside the
/// database itself if `db` is a symbolic link to it.
pub fn beside(db: &Path, suffix: &str) -> PathBuf {
    // What cannot be resolved is opened by its own name, and fails there.
    let mut name = std::fs::canonicalize(db).unwrap_or_else(|_| db.to_owned()).into_os_string();
    name.push(suffix);
    PathBuf::from(name)
}

/// The size of a file; 0 if it is missing.
pub fn file_bytes(path: &Path) -> u64 {
    path.metadata().map_or(0, |meta| meta.len())
}

/// By device and inode: the descriptor, and the path by which it was opened.
type Held = BTreeMap<(u64, u64), (Arc<File>, PathBuf)>;
static HELD: Mutex<Held> = Mutex::new(Held::new());

/// The file at `path`, which is opened once, for reading. That is enough to ask who has locks on
/// it.
pub(super) fn open(path: &Path) -> io::Result<Arc<File>> {
    // The lock comes first. Otherwise another thread may open a file that replaces this one, and the
    // descriptor that we insert for the same file would close the first.
    let mut held = HELD.lock();
    let meta = std::fs::metadata(path)?;
    if let Some((file, _)) = held.get(&(meta.dev(), meta.ino())) {
        return Ok(Arc::clone(file));
    }
    let file = Arc::new(crate::text::input::open(path)?);
    let now = file.metadata()?;
    held.insert((now.dev(), now.ino()), (Arc::clone(&file), path.to_owned()));
    Ok(file)
}

/// The bytes by which checkpoints have yet to extend the databases on `device` whose locks are being watched.
pub(super) fn owed_bytes(device: u64) -> u64 {
    let owed = |(index, path): &(Arc<File>, PathBuf)| {
        let db = path.to_str()?.strip_suffix("-shm").filter(|_| Arc::strong_count(index) > 1)?;
        // The header of the WAL index has the page size, with 1 for 64 KiB, and the database's pages.
        let mut header = [0; 10];
        index.read_exact_at(&mut header, 14).ok()?;
        let size = u64::from(u16::from_ne_bytes(*header.first_chunk()?));
        let pages = u64::from(u32::from_ne_bytes(*header.last_chunk()?));
        (pages * if size == 1 { 1 << 16 } else { size })
            .checked_sub(std::fs::metadata(db).ok()?.len())
    };
    HELD.lock().range((device, 0)..=(device, u64::MAX)).filter_map(|(_, held)| owed(held)).sum()
}

/// Closes what is held of the database at `db`. To be called by a program of ours that works on
/// many files, once it has no connection to this one.
pub fn let_go(db: &Path) {
    let others = ["-shm", "-tshm"].map(|suffix| beside(db, suffix));
    HELD.lock().retain(|_, (_, path)| path != db && !others.contains(path));
}

/// Brings everything that was committed to the database at `db` to the disk, whoever committed it.
/// Needs no lock: to be called after the transaction, once for all that is then told together.
pub fn make_durable(db: &Path) -> Result<(), DbError> {
    // What a checkpoint moves meanwhile is found in the database, which comes after the WAL.
    sync_beside(db, "-journal")?;
    sync_beside(db, "-wal")?;
    sync_database(db)?;
    sync_name(&beside(db, "")).map_err(DbError::io(db, "sync it"))
}

/// Syncs the journal or the WAL of a database, if it exists. Neither carries locks.
pub fn sync_beside(db: &Path, suffix: &str) -> Result<(), DbError> {
    match File::open(beside(db, suffix)) {
        // What this user cannot read was not read.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            Ok(())
        }
        opened => opened.and_then(|file| sync(&file)).map_err(DbError::io(db, "sync it")),
    }
}

/// Writes the database's changed pages to the disk, so that `SQLite`'s next sync waits less.
pub fn sync_database(db: &Path) -> Result<(), DbError> {
    open(db).and_then(|file| sync(&file)).map_err(DbError::io(db, "sync it"))
}

/// Has Linux begin to write the changed pages of the database and its WAL, without a flush of the disk's cache. It
/// promises nothing, and the next sync reports any error. Other systems ignore it.
pub fn start_writeback(db: &Path) {
    let wal = File::open(beside(db, "-wal")).map(Arc::new);
    for file in [wal, open(db)].into_iter().flatten() {
        #[cfg(target_os = "linux")]
        #[expect(unsafe_code, reason = "no library wraps this system call")]
        // SAFETY: the descriptor is open, and the call takes only numbers.
        unsafe {
            libc::sync_file_range(
                std::os::fd::AsRawFd::as_raw_fd(&file),
                0,
                0,
                libc::SYNC_FILE_RANGE_WRITE,
            );
        }
        drop(file);
    }
}

/// As [`make_durable`], once the connection that has committed is closed: the file is on the disk
/// then, but not that its journal is gone; and if others keep the WAL, that has to be brought
/// there.
pub fn make_closed_durable(db: &Path) -> Result<(), DbError> {
    if beside(db, "-wal").exists() {
        return make_durable(db);
    }
    if super::is_in_wal_mode(db) {
        // A WAL that came back would say what the file says.
        return Ok(());
    }
    sync_name(&beside(db, "")).map_err(DbError::io(db, "sync it"))
}

/// Syncs the folder that a file or folder is in: until then a power cut can take its name away.
pub(super) fn sync_name(path: &Path) -> io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    match File::open(folder.unwrap_or_else(|| Path::new("."))) {
        Ok(folder) => sync(&folder),
        // One that may be entered and not listed cannot be synced by this user.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        Err(error) => Err(error),
    }
}

/// Syncs a file or a folder, on file systems that can.
pub(super) fn sync(file: &File) -> io::Result<()> {
    // On macOS `sync_all` is `F_FULLFSYNC`, which some file systems lack.
    let synced = file.sync_all().or_else(|error| match Errno::from_io_error(&error) {
        Some(Errno::NOTSUP | Errno::NOTTY) => Ok(rustix::fs::fsync(file)?),
        _ => Err(error),
    });
    synced.or_else(|error| match error.kind() {
        ErrorKind::InvalidInput | ErrorKind::ReadOnlyFilesystem => Ok(()),
        _ => Err(error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wal_of_a_link_is_that_of_the_database() {
        let (there, here) = (tempfile::tempdir().expect("one"), tempfile::tempdir().expect("two"));
        let db = there.path().canonicalize().expect("a folder").join("a.db");
        let link = here.path().join("link.db");
        std::os::unix::fs::symlink(&db, &link).expect("a link");
        let conn = rusqlite::Connection::open(&link).expect("a database");
        conn.execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE t (a)").expect("a table");
        for path in [&db, &link] {
            assert!(std::fs::metadata(beside(path, "-wal")).expect("a WAL").len() > 0);
        }
        assert!(!here.path().join("link.db-wal").exists(), "premise: SQLite follows the link");
        assert_eq!(beside(Path::new("/none/such.db"), "-shm"), Path::new("/none/such.db-shm"));
    }
}

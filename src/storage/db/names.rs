//! Which file a path leads to, and whether others know that file by another name.
//!
//! `SQLite` finds the log and the journal of a database by its name. Two programs that use two
//! names of one file have two logs, and damage the database; one whose file is replaced or deleted
//! goes on in a file that nobody finds any more.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;

use super::DbError;
use super::locks::LockWatch;
use super::turso::TursoLock;

/// The files on which jobs of this process are running, once for each job.
static PINNED: Mutex<Vec<NamedFile>> = Mutex::new(Vec::new());

/// A path, and the file that it led to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedFile {
    path: PathBuf,
    file: Option<(u64, u64)>,
}

impl NamedFile {
    /// The file that `path` leads to now, if there is one.
    pub fn at(path: &Path) -> Self {
        Self { path: path.to_owned(), file: identity(path) }
    }

    /// Whether the path leads to the same file still.
    pub fn check(&self) -> Result<(), DbError> {
        let now = identity(&self.path);
        if self.file.is_none() || self.file == now {
            return Ok(());
        }
        let path = self.path.clone();
        Err(DbError::Replaced { path, what: if now.is_some() { "replaced" } else { "removed" } })
    }
}

/// The file of a running job. While it exists, this process opens no other file by that path.
///
/// A job opens connections as it needs them. One to a file that has replaced the job's own would
/// use the old file's log, and copy its pages into the new file.
#[derive(Debug)]
pub struct PinnedFile(NamedFile, TursoLock);

impl PinnedFile {
    pub fn at(path: &Path) -> Self {
        let file = NamedFile::at(path);
        PINNED.lock().push(file.clone());
        Self(file, TursoLock::of(path))
    }

    /// Whether the path still leads to it, and no program uses it without `SQLite`'s locks.
    pub fn check(&self) -> Result<(), DbError> {
        self.0.check().and_then(|()| self.1.check_still_free(&self.0.path))
    }
}

impl Drop for PinnedFile {
    fn drop(&mut self) {
        let mut pinned = PINNED.lock();
        if let Some(at) = pinned.iter().position(|file| *file == self.0) {
            pinned.swap_remove(at);
        }
    }
}

/// Fails if `path` no longer leads to a [`PinnedFile`]. Call it after opening the file and before reading it.
pub(super) fn check_pinned(path: &Path) -> Result<(), DbError> {
    let pinned = PINNED.lock().iter().find(|file| file.path == path).cloned();
    pinned.map_or(Ok(()), |file| file.check())
}

/// Device and inode.
fn identity(path: &Path) -> Option<(u64, u64)> {
    std::fs::metadata(path).ok().map(|meta| (meta.dev(), meta.ino()))
}

/// Refuses a database in WAL mode that other processes have open by another name.
///
/// Every connection of theirs holds a lock on the file and one on the `-shm` beside the name that
/// it was opened by. Whoever opens or closes the database has only the first for a moment.
pub(super) fn check_log(path: &Path) -> Result<(), DbError> {
    const LOOKS: u32 = 10;
    const LOOK_AGAIN: Duration = Duration::from_millis(50);
    let mut found = None;
    for _ in 0..LOOKS {
        found = LockWatch::new(path).stranger();
        if found.is_none() {
            return Ok(());
        }
        std::thread::sleep(LOOK_AGAIN);
    }
    let process = LockWatch::new(path)
        .naming()
        .stranger()
        .or(found)
        .map_or_else(String::new, |pid| format!(" ({})", crate::db::locks::name(pid)));
    Err(DbError::unusable(
        path,
        format!("another program{process} has this file open by another name"),
        "each name gets its own write-ahead log, and two logs corrupt the database: use the same path as \
         the other program (avoid hard links, and mount the folder instead of the single file)",
    ))
}

/// Refuses to write a file that has several names, unless it is in use by this one: who uses
/// another may hold no lock now.
pub fn check_single(path: &Path, flag: &str) -> Result<(), DbError> {
    // What cannot be looked at cannot be opened either, which says why.
    let Ok(meta) = std::fs::metadata(path) else { return Ok(()) };
    let why = match meta.nlink() {
        _ if !meta.is_file() => return Ok(()),
        0 | 1 if is_mounted(&meta) => "it is mounted by itself".to_owned(),
        0 | 1 => return Ok(()),
        links => format!("{links} hard links"),
    };
    if LockWatch::new(path).neighbour().is_some() {
        return Ok(());
    }
    Err(DbError::unusable(
        path,
        format!("the file has other names ({why})"),
        format!(
            "a program that uses another name would corrupt it, and a hard-linked backup would change too: \
             copy the file, or repeat the command with {flag} if no program uses another name"
        ),
    ))
}

/// Only Linux can mount a single file.
#[cfg(not(target_os = "linux"))]
fn is_mounted(_: &Metadata) -> bool {
    false
}

/// Whether the file is a mount point of its own, as is common in containers.
#[cfg(target_os = "linux")]
fn is_mounted(file: &Metadata) -> bool {
    use std::sync::LazyLock;

    // A container's mounts are set up before it starts, so reading them once is enough.
    static MOUNTS: LazyLock<String> =
        LazyLock::new(|| std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default());
    let device = format!("{}:{}", rustix::fs::major(file.dev()), rustix::fs::minor(file.dev()));
    MOUNTS.lines().any(|line| {
        let mut fields = line.split(' ').skip(2);
        // Only mounts of the same device are examined: a stat of a network mount can hang.
        fields.next() == Some(&device)
            && fields.nth(1).and_then(|point| identity(Path::new(point)))
                == Some((file.dev(), file.ino()))
    })
}

#[cfg(test)]
mod tests {
    use rusqlite::Connection;

    use super::*;
    use crate::db::{Access, open};

    #[test]
    fn a_file_that_replaces_that_of_a_job_is_not_opened_with_its_log() {
        let folder = tempfile::tempdir().expect("a folder");
        let [db, backup] = ["t.db", "backup.db"].map(|name| folder.path().join(name));
        let create = "PRAGMA journal_mode = WAL; CREATE TABLE t (a)";
        Connection::open(&db).and_then(|conn| conn.execute_batch(create)).expect("a table");
        std::fs::copy(&db, &backup).expect("a backup");
        let restored = std::fs::read(&backup).expect("its bytes");
        let (pinned, job) = (PinnedFile::at(&db), open(&db, Access::Write).expect("the job's"));
        job.execute_batch("ALTER TABLE t ADD b").expect("a page in the log");
        std::fs::rename(&backup, &db).expect("restored");

        for access in [Access::Write, Access::Read] {
            assert!(matches!(open(&db, access), Err(DbError::Replaced { .. })));
        }
        assert!(std::fs::read(&db).expect("its bytes") == restored, "the backup was written");
        job.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").expect("an empty log");
        drop((job, pinned));
        open(&db, Access::Write).expect("the job has ended");
    }
}

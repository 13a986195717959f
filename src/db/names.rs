//! Which file a path leads to, and whether others know that file by another name.
//!
//! `SQLite` finds the log and the journal of a database by its name. Two programs that use two
//! names of one file have two logs, and damage the database; one whose file is replaced or deleted
//! goes on in a file that nobody finds any more.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::DbError;
use super::locks::LockWatch;

/// A path, and the file that it led to.
#[derive(Clone, Debug)]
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
    let process =
        found.map_or_else(String::new, |pid| format!(" ({})", crate::db::locks::name(pid)));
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

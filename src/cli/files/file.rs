//! A database file as the file system describes it: which file it is, and whether it has changed.

use std::fs::Metadata;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

#[cfg(target_os = "linux")]
use rustix::time::{ClockId, clock_getres};

use crate::db::beside;

/// Two ticks of the kernel's clock, from which files get their times. Other systems than Linux get the longest tick.
pub(super) fn moment() -> Duration {
    #[cfg(target_os = "linux")]
    if let Ok(tick) = Duration::try_from(clock_getres(ClockId::RealtimeCoarse)) {
        return 2 * tick;
    }
    Duration::from_millis(20)
}

/// Identifies a file under any of its names.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Identity {
    /// The creation time distinguishes a new file from a deleted one whose inode it reuses.
    Inode { device: u64, inode: u64, created: Option<SystemTime> },
    /// A path that was named but leads to no file.
    Missing(PathBuf),
}

impl Identity {
    pub(super) fn of(meta: &Metadata) -> Self {
        Self::Inode { device: meta.dev(), inode: meta.ino(), created: meta.created().ok() }
    }
}

/// A database at the time it was listed.
#[derive(Clone, Debug)]
pub(crate) struct File {
    pub path: PathBuf,
    pub identity: Identity,
    /// In bytes.
    pub size: u64,
    /// Changes with every write: `DEVICE INODE SIZE MODIFIED CHANGED`, both times in nanoseconds
    /// since 1970.
    pub look: String,
}

impl File {
    pub(super) fn new(path: PathBuf, meta: &Metadata) -> Self {
        Self { path, identity: Identity::of(meta), size: meta.len(), look: look(meta) }
    }

    /// A path that cannot be examined. Opening it reports why.
    pub(super) fn missing(path: PathBuf) -> Self {
        Self { identity: Identity::Missing(path.clone()), path, size: 0, look: String::new() }
    }

    /// The file at `path` as it is now.
    pub fn at(path: &Path) -> Option<Self> {
        std::fs::metadata(path).ok().map(|meta| Self::new(path.to_owned(), &meta))
    }

    /// A hash of the path: a stable order that is independent of the content.
    pub fn place(&self) -> [u8; 32] {
        *blake3::hash(self.path.as_os_str().as_encoded_bytes()).as_bytes()
    }

    /// The header's count of commits. `None` in WAL mode, where it is not kept up. This process must
    /// not have the database open.
    pub fn commit_count(&self) -> Option<u32> {
        let mut head = [0; 28];
        crate::text::input::open(&self.path)
            .and_then(|file| file.read_exact_at(&mut head, 0))
            .ok()?;
        (head[18] == 1).then(|| u32::from_be_bytes([head[24], head[25], head[26], head[27]]))
    }

    /// The current look of the database and its WAL together. `None` if either was written so
    /// recently that another write might not change it.
    pub fn stable_look(&self) -> Option<String> {
        let mut looks = String::new();
        for path in [self.path.clone(), beside(&self.path, "-wal")] {
            let Ok(meta) = std::fs::metadata(path) else { continue };
            let age = meta.modified().ok().and_then(|time| time.elapsed().ok());
            if age.is_some_and(|age| age < moment()) {
                return None;
            }
            looks += &look(&meta);
        }
        Some(looks)
    }
}

fn look(meta: &Metadata) -> String {
    let time = |seconds, nanos| i128::from(seconds) * 1_000_000_000 + i128::from(nanos);
    let modified = time(meta.mtime(), meta.mtime_nsec());
    let changed = time(meta.ctime(), meta.ctime_nsec());
    format!("{} {} {} {modified} {changed}", meta.dev(), meta.ino(), meta.len())
}

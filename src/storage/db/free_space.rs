//! The free space of a file system, and the reserve that dotfill leaves to the application.
//!
//! A job stops between two batches before it reaches the reserve. What cannot be divided, a large
//! transaction or a temporary file, fails as if the disk were full: see [`Growth`].

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use parking_lot::Mutex;
use rustix::fs::StatVfs;

use super::file::owed_bytes;

/// By default the reserve is this part of the file system, up to [`RESERVE_BYTES_MAX`].
const RESERVE_DIVISOR: u64 = 32;
const RESERVE_BYTES_MAX: u64 = 64 << 20;
/// Work that needs less disk than this is not held to the reserve.
pub const NEGLIGIBLE_BYTES: u64 = 256 << 10;
/// Nor is work that leaves so many times its own size free, so that `close` and `shrink` still run
/// on a disk that others have filled.
const NEGLIGIBLE_FACTOR: u64 = 16;
/// Nor does the default reserve stop work that leaves so many times its own size free.
const SMALL_FACTOR: u64 = 2;

static CHOSEN_RESERVE: Mutex<Option<u64>> = Mutex::new(None);
/// `SQLite` reports only a code, and may report it on another thread.
static LAST_REFUSAL: Mutex<Option<String>> = Mutex::new(None);

/// Sets how many bytes all jobs of this process leave free on a disk, as `--disk-reserve` does.
/// `None` is the default: 64 MiB, or 1/32 of a file system that is smaller than 2 GiB. The default
/// does not stop work that needs at most a third of the free space.
pub fn set_disk_reserve(bytes: Option<u64>) {
    *CHOSEN_RESERVE.lock() = bytes;
}

#[derive(Clone, Copy, Debug)]
pub struct FreeSpace {
    /// What is left once checkpoints have copied the new pages that wait in a WAL.
    pub free: u64,
    pub reserve: u64,
    /// Whether the user has chosen no reserve.
    pub is_default: bool,
}

impl FreeSpace {
    /// `None` if the file system does not tell.
    pub fn at(path: &Path) -> Option<Self> {
        Self::new(&rustix::fs::statvfs(path).ok()?, path.metadata().ok()?.dev())
    }

    pub(crate) fn of(file: &File) -> Option<Self> {
        Self::new(&rustix::fs::fstatvfs(file).ok()?, file.metadata().ok()?.dev())
    }

    fn new(disk: &StatVfs, device: u64) -> Option<Self> {
        let size = disk.f_blocks.saturating_mul(disk.f_frsize);
        let chosen = *CHOSEN_RESERVE.lock();
        (size > 0).then(|| Self {
            free: disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(owed_bytes(device)),
            reserve: chosen.unwrap_or(RESERVE_BYTES_MAX.min(size / RESERVE_DIVISOR)),
            is_default: chosen.is_none(),
        })
    }

    /// What is left once `bytes` more are taken.
    pub(crate) fn without(self, bytes: u64) -> Self {
        Self { free: self.free.saturating_sub(bytes), ..self }
    }

    /// What dotfill may still take.
    pub fn room(self) -> u64 {
        self.free.saturating_sub(self.reserve)
    }

    /// The most that a whole job may take in spite of the reserve, because it leaves most of the
    /// free space to the application.
    pub fn small_job_bytes(self) -> u64 {
        if self.is_default { self.free / (SMALL_FACTOR + 1) } else { 0 }
    }

    pub fn lacks(self, bytes: u64) -> bool {
        bytes > self.free || bytes > self.room().max(NEGLIGIBLE_BYTES).max(self.small_job_bytes())
    }
}

impl std::fmt::Display for FreeSpace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (free, reserve) = (in_mib(self.free), in_mib(self.reserve));
        write!(f, "{free} are free, and --disk-reserve keeps {reserve} for the application")
    }
}

/// `12.3 MiB`, rounded up.
pub fn in_mib(bytes: u64) -> String {
    let tenths = (u128::from(bytes) * 10).div_ceil(1 << 20);
    format!("{}.{} MiB", tenths / 10, tenths % 10)
}

/// Holds one transaction or one new file to the reserve.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Growth {
    bytes: u64,
    checked_bytes: u64,
}

impl Growth {
    /// Counts a write, or returns false if it must fail. Only now and then does it call `measure`,
    /// which may return `None` if the write takes no new space.
    pub fn allows(&mut self, bytes: usize, measure: impl FnOnce() -> Option<FreeSpace>) -> bool {
        let total = self.bytes + bytes as u64;
        if total > self.checked_bytes + NEGLIGIBLE_BYTES {
            let is_short = |space: &FreeSpace| {
                let left = space.without(bytes as u64 + 2 * NEGLIGIBLE_BYTES).free;
                let factor = if space.is_default { SMALL_FACTOR } else { NEGLIGIBLE_FACTOR };
                left < space.reserve.min(total.saturating_mul(factor))
            };
            if let Some(space) = measure().filter(is_short) {
                *LAST_REFUSAL.lock() =
                    Some(format!("it needs more than {} of disk; {space}", in_mib(total)));
                return false;
            }
            self.checked_bytes = total;
        }
        self.bytes = total;
        true
    }

    /// As [`Self::allows`], for a write to `file`, with the error of a full disk.
    pub fn check(&mut self, bytes: usize, file: &File) -> io::Result<()> {
        if self.allows(bytes, || FreeSpace::of(file)) {
            return Ok(());
        }
        let why = take_refusal().unwrap_or_else(|| "the disk is nearly full".to_owned());
        Err(io::Error::new(io::ErrorKind::StorageFull, why))
    }
}

/// Why [`Growth::allows`] has refused a write since the last call.
pub(super) fn take_refusal() -> Option<String> {
    LAST_REFUSAL.lock().take()
}

//! The other programs that have a database open. Outside of WAL mode an idle connection holds no lock, so only `/proc`
//! shows it, and only for the processes that this user may inspect.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

fn identify(path: impl AsRef<Path>) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|file| (file.dev(), file.ino()))
}

fn list_processes() -> impl Iterator<Item = u32> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.filter_map(|process| process.file_name().to_str()?.parse().ok())
}

fn is_this_program(pid: u32) -> bool {
    identify(format!("/proc/{pid}/exe")) == identify("/proc/self/exe")
}

fn find_parent(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:")?.trim().parse().ok())
}

/// The ids of the processes that have `db` open, except those of this program.
pub fn list(db: &Path) -> Vec<u32> {
    list_processes().filter(|pid| is_holder(*pid, db) && !is_this_program(*pid)).collect()
}

/// For each process of this program, the nearest of its ancestors that has `db` open.
pub fn list_callers(db: &Path) -> Vec<u32> {
    let find_caller = |pid| {
        std::iter::successors(find_parent(pid), |pid| find_parent(*pid))
            .find(|pid| is_holder(*pid, db))
    };
    list_processes().filter(|pid| is_this_program(*pid)).filter_map(find_caller).collect()
}

/// Whether process `ancestor` has started this one's caller, and also a process of this program that has `path` open.
pub fn is_held_for_ancestor(path: &Path, ancestor: u32) -> bool {
    let caller = find_parent(std::process::id());
    let is_its_child = |pid: &u32| is_this_program(*pid) && find_parent(*pid) == Some(ancestor);
    std::iter::successors(caller, |pid| find_parent(*pid)).skip(1).any(|pid| pid == ancestor)
        && list_processes().filter(is_its_child).any(|pid| is_holder(pid, path))
}

/// Whether process `pid` has `db` open.
pub fn is_holder(pid: u32, db: &Path) -> bool {
    let Ok(real) = db.canonicalize() else { return false };
    // Looking at every open file could wait for a file system that does not answer.
    let is_database = |descriptor: &Path| {
        fs::read_link(descriptor).is_ok_and(|target| target.file_name() == real.file_name())
            && identify(descriptor) == identify(&real)
    };
    let mut descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    descriptors.any(|one| is_database(&one.path()))
}

/// Another process whose lock of an open file description (OFD) covers one of these `bytes` of `file`. `F_GETLK` gives no id for such a
/// lock. A shared lock counts only if `counts_shared`.
pub(super) fn find_lock_owner(file: &File, bytes: Range<u64>, counts_shared: bool) -> Option<i32> {
    let inode = file.metadata().ok()?.ino().to_string();
    // A line is `lock: 1: OFDLCK ADVISORY WRITE -1 fe:00:INODE FIRST LAST`, with `EOF` for no last byte.
    let is_wanted = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["lock:", _, "OFDLCK", _, kind, _, id, first, last] => {
            (counts_shared || kind == "WRITE")
                && id.rsplit(':').next() == Some(&inode)
                && first.parse().is_ok_and(|first: u64| first < bytes.end)
                && last.parse().unwrap_or(u64::MAX) >= bytes.start
        }
        _ => false,
    };
    let is_owner = |pid: &u32| {
        let mut descriptors =
            fs::read_dir(format!("/proc/{pid}/fdinfo")).into_iter().flatten().flatten();
        descriptors.any(|descriptor| {
            fs::read_to_string(descriptor.path()).is_ok_and(|info| info.lines().any(is_wanted))
        })
    };
    list_processes().filter(|pid| *pid != std::process::id()).find(is_owner)?.try_into().ok()
}

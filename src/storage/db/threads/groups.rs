//! Reads the limits and counters of this process's control groups, in version 1 and 2. A parent's limit applies too.

use std::path::{Path, PathBuf};
use std::time::Duration;

/// The folders of the groups for one controller, from the process's own to the root. Empty except on Linux.
pub(super) struct Groups(Vec<PathBuf>);

impl Groups {
    pub fn of_process(controller: &str) -> Self {
        let listed = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        Self::find(Path::new("/sys/fs/cgroup"), &listed, controller)
    }

    fn find(root: &Path, listed: &str, controller: &str) -> Self {
        let mut folders = Vec::new();
        let groups = listed.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
        for (names, group) in groups {
            if names.is_empty() || names.split(',').any(|name| name == controller) {
                // Version 1 names its folder by all of its controllers, but not always in this order.
                let mount = root.join(if root.join(names).is_dir() { names } else { controller });
                // A container may see its own group as the root, under the host's name.
                folders.extend(Path::new(group).ancestors().map(|group| mount.join(group)));
            }
        }
        Self(folders.into_iter().filter(|folder| folder.is_dir()).collect())
    }

    /// The lowest limit on memory, in bytes.
    pub fn memory_limit(&self) -> Option<u64> {
        let read = |file| self.0.iter().filter_map(move |folder| read_number(folder, file, 0));
        read("memory.max").chain(read("memory.limit_in_bytes")).min()
    }

    /// The lowest quota of processor time, in percent of a core.
    pub fn quota(&self) -> Option<u64> {
        let quota = |folder: &PathBuf| {
            let read = |word, former_file| {
                read_number(folder, "cpu.max", word).or_else(|| read_number(folder, former_file, 0))
            };
            read(0, "cpu.cfs_quota_us")?
                .saturating_mul(100)
                .checked_div(read(1, "cpu.cfs_period_us")?)
        };
        self.0.iter().filter_map(quota).min()
    }

    /// How long their quotas have stopped these groups so far.
    pub fn throttled_time(&self) -> Duration {
        let parse = |line: &str| match line.split_once(' ')? {
            ("throttled_usec", time) => time.parse().ok().map(Duration::from_micros),
            ("throttled_time", time) => time.parse().ok().map(Duration::from_nanos),
            _ => None,
        };
        let read = |folder: &PathBuf| std::fs::read_to_string(folder.join("cpu.stat")).ok();
        self.0.iter().filter_map(|folder| read(folder)?.lines().find_map(parse)).sum()
    }
}

/// One word of a file, if that is a number. `max` and `-1` mean no limit.
pub(super) fn read_number(folder: &Path, file: &str, word: usize) -> Option<u64> {
    std::fs::read_to_string(folder.join(file)).ok()?.split_whitespace().nth(word)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_and_counters_are_those_of_the_own_groups_and_their_parents() {
        let root = tempfile::tempdir().expect("a folder");
        for (file, text) in [
            ("pod/memory.max", "4096\n"),
            ("pod/cpu.max", "150000 100000\n"),
            ("pod/cpu.stat", "nr_throttled 3\nthrottled_usec 5000\n"),
            ("pod/job/cpu.max", "max 100000\n"),
            ("pod/job/cpu.stat", "throttled_usec 2000\n"),
            ("memory/memory.limit_in_bytes", "1000\n"),
            ("cpu/cpu.cfs_quota_us", "5000\n"),
            ("cpu/cpu.cfs_period_us", "10000\n"),
            ("cpu/cpu.stat", "throttled_time 9000000\n"),
        ] {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().expect("a group")).expect("a folder");
            std::fs::write(path, text).expect("a file");
        }
        let read = |listed| {
            let [memory, cpu] = ["memory", "cpu"].map(|it| Groups::find(root.path(), listed, it));
            (memory.memory_limit(), cpu.quota(), cpu.throttled_time().as_millis())
        };

        assert_eq!(read("0::/pod/job\n"), (Some(4096), Some(150), 7));
        assert_eq!(
            read("3:cpuacct,cpu:/docker/1\n2:memory:/docker/1\n"),
            (Some(1000), Some(50), 9)
        );
        assert_eq!(read("3:cpuset:/pod\n0::/\n"), (None, None, 0));
    }
}

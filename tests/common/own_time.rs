//! Waits for a child process by a clock that a busy machine does not advance.
//!
//! A process's own time passes while it computes, and while all its threads sleep. It stands still
//! while the process waits for a core or for the disk.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

/// The unit of processor time in `/proc`.
const TICK: Duration = Duration::from_millis(10);

/// Waits until the child `pid` has ended, or has had `limit` of its own time. Returns whether it has ended.
pub fn ends_within(pid: u32, limit: Duration) -> bool {
    let process = Path::new("/proc").join(pid.to_string());
    let read = || read_stat(&process).expect("a child that nobody has waited for");
    let (mut spent, mut ticks_before) = (Duration::ZERO, read().1);
    while spent < limit {
        let began = Instant::now();
        std::thread::sleep(TICK);
        let (state, ticks) = read();
        if state == 'Z' {
            return true;
        }
        let threads = fs::read_dir(process.join("task")).unwrap().flatten();
        let sleeps =
            threads.filter_map(|one| read_stat(&one.path())).all(|(state, _)| state == 'S');
        // Threads that compute side by side count once.
        spent += (TICK * (ticks - ticks_before).max(sleeps.into())).min(began.elapsed());
        ticks_before = ticks;
    }
    false
}

/// The same for at least one of several children. Those that sleep until another has done the work
/// would also count its waits for a core.
pub fn any_ends_within(pids: impl Iterator<Item = u32>, limit: Duration) -> bool {
    let watches: Vec<_> =
        pids.map(|pid| std::thread::spawn(move || ends_within(pid, limit))).collect();
    let ended: Vec<_> = watches.into_iter().map(|watch| watch.join().unwrap()).collect();
    ended.contains(&true)
}

/// The state of a process or a thread, and the ticks for which it has computed.
fn read_stat(folder: &Path) -> Option<(char, u32)> {
    let stat = fs::read_to_string(folder.join("stat")).ok()?;
    let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
    let ticks = fields[11..=12].iter().map(|ticks| ticks.parse::<u32>().unwrap()).sum();
    Some((fields[0].chars().next()?, ticks))
}

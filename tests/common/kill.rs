//! Killing a command before and after each of its commits. The process that is killed is the same test
//! again, in a child that finds its orders in an environment variable.

use std::cell::Cell;
use std::fmt::Debug;
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use dotfill::internal::monitor::{Monitor, Progress, Quiet};

const ORDERS: &str = "DOTFILL_TEST_KILL";

thread_local! {
    /// How often this test has called [`everywhere`].
    static CALLS: Cell<u64> = const { Cell::new(0) };
}

/// Aborts the process at the n-th call of `commit`.
struct AbortAt(AtomicU64);

impl Monitor for AbortAt {
    fn progress(&self, _: &Progress) {}

    fn note(&self, _: &str) {}

    fn commit(&self, _: bool) {
        if self.0.fetch_sub(1, Ordering::Relaxed) == 1 {
            std::process::abort();
        }
    }
}

/// In a child: the call of [`everywhere`] that it is for, the point at which it dies, and its folder.
pub fn orders() -> Option<(u64, u64, PathBuf)> {
    let orders = std::env::var(ORDERS).ok()?;
    Some(serde_json::from_str(&orders).expect("orders"))
}

/// The words that start this test program. One for another processor needs its emulator, which `tools/aarch64` names.
pub fn this_program() -> Vec<String> {
    let program = std::env::current_exe().expect("this test").display().to_string();
    std::env::var("DOTFILL_TEST_EMULATOR").into_iter().chain([program]).collect()
}

/// Runs this test in a child; true if that was killed.
#[track_caller]
pub fn killed(point: u64, folder: &Path) -> bool {
    killed_with(&[], point, folder)
}

/// The same with further environment variables, such as [`super::cores`].
#[track_caller]
pub fn killed_with(env: &[(&str, &str)], point: u64, folder: &Path) -> bool {
    let start = this_program();
    let output = Command::new(&start[0])
        .args(&start[1..])
        .arg(std::thread::current().name().expect("the name of this test"))
        .args(["--exact", "--include-ignored"])
        .env(ORDERS, serde_json::json!([CALLS.get(), point, folder]).to_string())
        .envs(super::extension::known())
        .envs(env.iter().copied())
        .output()
        .expect("the child starts");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() || output.status.signal() == Some(6), "{said}");
    !output.status.success()
}

/// Kills `command` at every point, each time in a copy of the folder that `prepare` has made. The same
/// command then completes, and leaves what an uninterrupted one leaves: what `found` finds. `least` is the
/// premise on how many points there are.
#[track_caller]
pub fn everywhere<T: PartialEq + Debug>(
    least: u64,
    prepare: &dyn Fn(&Path),
    command: &dyn Fn(&Path, &dyn Monitor),
    found: &dyn Fn(&Path) -> T,
) {
    CALLS.set(CALLS.get() + 1);
    if let Some((call, point, folder)) = orders() {
        if call == CALLS.get() {
            command(&folder, &AbortAt(point.into()));
        }
        return;
    }
    let template = tempfile::tempdir().expect("a folder");
    prepare(template.path());
    let fresh = || {
        let place = tempfile::tempdir().expect("a folder");
        copy(template.path(), place.path()).expect("a copy");
        place
    };
    let (whole, call) = (fresh(), CALLS.get());
    command(whole.path(), &Quiet);
    let want = found(whole.path());
    for point in 1.. {
        let place = fresh();
        if !killed(point, place.path()) {
            assert!(point > least, "premise: scenario {call} has only {point} points");
            break;
        }
        // A command that was killed after its last commit may be repeated too.
        command(place.path(), &Quiet);
        assert_eq!(found(place.path()), want, "scenario {call}, killed at point {point}");
    }
}

fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() { copy(&from, &to) } else { fs::copy(from, to).map(drop) }?;
    }
    Ok(())
}

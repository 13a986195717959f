//! Without a flag, a job protects short transactions, does not wait long for a reader, and can be suspended.

use std::time::Duration;

use rusqlite::Connection;
use rustix::process::{Pid, Signal, WaitOptions, waitpid};

use crate::scene::{Running, Scene, eventually};

const READ: &str = "BEGIN; SELECT count(*) FROM visits";
const WRITE: &str = "INSERT INTO visits VALUES (1)";

fn start(rows: u32, flags: &[&str]) -> (Scene, Connection, Running) {
    let folder = Scene::with_rows(rows);
    let app = folder.conn();
    app.execute_batch("PRAGMA synchronous = OFF; CREATE TABLE visits (n)").unwrap();
    let running = folder.start("run", &[&["--batch-rows-max", "20"], flags].concat());
    eventually("a batch", || count_filled(&app) > 0);
    (folder, app, running)
}

fn count_filled(app: &Connection) -> u32 {
    app.query_row("SELECT count(label) FROM t", [], |row| row.get(0)).unwrap_or(0)
}

/// Repeats transactions that read and then write, until all rows are filled. Returns how many short ones have failed.
fn count_failures(flags: &[&str]) -> u32 {
    let (_folder, app, running) = start(1500, flags);
    let mut failures = 0;
    while count_filled(&app) < 1500 {
        let began = std::time::Instant::now();
        app.execute_batch(READ).unwrap();
        std::thread::sleep(Duration::from_millis(2));
        // A busy machine can make any transaction a long one.
        failures +=
            u32::from(app.execute_batch(WRITE).is_err() && began.elapsed().as_millis() < 10);
        app.execute_batch("COMMIT").unwrap();
    }
    running.end().expect(0);
    failures
}

#[test]
fn a_short_transaction_fails_only_without_pauses() {
    assert_eq!(count_failures(&[]), 0);
    assert!(count_failures(&["--no-pause-readers"]) > 0);
}

#[test]
fn a_job_ends_while_long_reads_hold_all_read_marks() {
    let folder = Scene::with_rows(2000);
    let app = folder.conn();
    let begin_read = |_| {
        app.execute_batch("UPDATE t SET a = a || 'x' WHERE id = 1").unwrap();
        let reader = folder.conn();
        reader.execute_batch("BEGIN; SELECT count(*) FROM t").unwrap();
        reader
    };
    let _readers: Vec<_> = (0..4).map(begin_read).collect();
    folder.run("run", &["--batch-rows-max", "20"]).expect(0);
    assert_eq!(count_filled(&app), 2000);
}

/// Suspends a job again and again, and calls `meanwhile` each time.
fn suspend(signal: Signal, times: u32, meanwhile: impl Fn(&Connection)) {
    let (_folder, app, running) = start(100_000, &[]);
    app.busy_timeout(Duration::ZERO).unwrap();
    for _ in 0..times {
        running.signal(signal);
        waitpid(Pid::from_raw(running.id().cast_signed()), WaitOptions::UNTRACED).unwrap();
        meanwhile(&app);
        running.signal(Signal::CONT);
        let before = count_filled(&app);
        eventually("the job continues", || count_filled(&app) > before);
    }
}

#[test]
fn ctrl_z_lets_the_batch_end() {
    suspend(Signal::TSTP, 8, |app| app.execute_batch(WRITE).unwrap());
}

#[test]
fn a_suspended_job_lets_the_application_checkpoint() {
    suspend(Signal::TSTP, 8, |app| {
        let pages: i64 = app.query_row("PRAGMA wal_checkpoint", [], |row| row.get(1)).unwrap();
        assert!(pages >= 0, "the job has the checkpoint lock");
        // With so many pages in the WAL, the job keeps that lock.
        app.execute_batch("INSERT INTO visits VALUES (zeroblob(3500000))").unwrap();
    });
}

#[test]
#[cfg(target_os = "linux")]
fn a_killed_watcher_is_replaced() {
    let (_folder, _app, running) = start(100_000, &[]);
    let find_watcher = || {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", running.id())).unwrap().flatten();
        let mut children =
            tasks.filter_map(|task| std::fs::read_to_string(task.path().join("children")).ok());
        children.find_map(|pids| Pid::from_raw(pids.trim().parse().ok()?))
    };
    eventually("a watcher", || find_watcher().is_some());
    let first = find_watcher().unwrap();
    rustix::process::kill_process(first, Signal::KILL).unwrap();
    eventually("another watcher", || find_watcher().is_some_and(|pid| pid != first));
}

#[test]
#[cfg(target_os = "linux")]
fn the_application_reads_beside_a_stopped_job() {
    suspend(Signal::STOP, 8, |app| app.execute_batch("SELECT count(*) FROM visits").unwrap());
}

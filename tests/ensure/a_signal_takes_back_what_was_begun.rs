//! Ctrl-C: the build ends on the server, too, and nothing is left of it.

use crate::common::eventually;
use crate::database::{Database, UNIQUE, ends};
use crate::server::shared;

#[test]
fn the_builder_cancels_removes_and_exits_resumable() {
    let scene = Database::new(UNIQUE);
    let writer = scene.writer();
    let caller = scene.start(&[]);
    scene.building();
    // What is left can only be removed once the writer is gone.
    let database = scene.database.clone();
    let release = std::thread::spawn(move || {
        eventually("the removal has begun", || shared().statements(&database, "DROP INDEX") > 0);
        writer.run("COMMIT");
    });
    let output = caller.interrupt().expect(4);
    release.join().unwrap();
    assert_eq!(output.json["outcome"], "stopped");
    output.expect_words(&["the unfinished index was removed"]);
    assert_eq!(scene.valid(), "");
    scene.ensure(&[]).expect_complete();
}

#[test]
#[ignore = "slow"]
fn what_cannot_be_removed_at_once_is_told_and_removed_by_the_next_call() {
    let scene = Database::new(UNIQUE);
    let writer = scene.writer();
    let caller = scene.start(&[]);
    scene.building();
    let output = caller.interrupt().expect(4);
    output.expect_words(&["an INVALID index is left, which the next call removes"]);
    writer.run("COMMIT");
    scene.ensure(&[]).expect_complete();
}

#[test]
#[ignore = "slow"]
fn one_who_waits_leaves_the_build_alone() {
    let scene = Database::new(UNIQUE);
    let writer = scene.writer();
    let builder = scene.callers(1, &[]);
    let pid = scene.building();
    let mut waiter = scene.start(&["-v"]);
    waiter.wait_for("waiting for it");
    let output = waiter.interrupt().expect(4);
    output.expect_words(&[&format!("pid {pid}"), "has the build lock"]);
    eventually("the builder is still there", || scene.building() == pid);
    writer.run("COMMIT");
    for output in ends(builder) {
        output.expect_complete();
    }
    assert_eq!(scene.builds(), 1);
}

#[test]
fn a_signal_before_the_first_connection_is_no_failure() {
    let mut scene = Database::new(UNIQUE);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    scene.url = format!("postgres://postgres@{}/d?connect_timeout=1", silent.local_addr().unwrap());
    let caller = scene.start(&["--timeout", "10m"]);
    drop(silent.accept().unwrap());
    caller.interrupt().expect(4).expect_words(&["interrupted by a signal"]);
}

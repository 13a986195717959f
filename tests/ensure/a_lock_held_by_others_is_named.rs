//! Somebody holds a lock that the build waits for: who, since when, and with which statement.

use std::time::Duration;

use crate::common::own_time::ends_within;
use crate::common::{eventually, with_enough_time};
use crate::database::{Database, UNIQUE};
use crate::sql::Sql;

#[test]
#[ignore = "slow"]
fn the_end_of_our_time_says_who_is_in_the_way_and_leaves_the_build() {
    with_enough_time("the build waits for the writer", |factor| times_out_building(1500 * factor));
}

/// Returns false if the time was over before the build had met the writer.
fn times_out_building(timeout_ms: u32) -> bool {
    let scene = Database::new(UNIQUE);
    let writer = scene.writer();
    let pid = writer.cell("SELECT pg_backend_pid()");
    writer.run("SAVEPOINT s; UPDATE users SET gone = NULL WHERE id = 2");
    let output = scene.ensure(&["--timeout", &format!("{timeout_ms}ms")]);
    if !output.stderr.contains("waits for pid") {
        return false;
    }
    let output = output.expect(5);
    assert_eq!(output.json["outcome"], "in_progress");
    assert_eq!(output.json["building"], true);
    output.expect_words(&[
        "waiting for writers before build",
        &format!("waits for pid {pid} (user postgres, idle in transaction since "),
        "UPDATE users SET gone = NULL WHERE id = 2",
        "the server continues",
    ]);
    // Nobody asks any more, and it is built all the same.
    writer.run("COMMIT");
    eventually("the server has built it", || scene.valid() == "t");
    let found = scene.ensure(&[]).expect_complete();
    assert_eq!(found.json["indexes"][0]["how"], "found");
    assert_eq!(scene.builds(), 1);
    true
}

#[test]
fn callers_that_only_wait_for_a_transaction_report_no_build() {
    let mut scene = Database::new(UNIQUE);
    scene.sql_file("ALTER TABLE users ADD CONSTRAINT c CHECK (id > 0)");
    let _writer = scene.writer();
    let callers: Vec<_> = (0..3).map(|_| scene.start(&["--timeout", "2s"])).collect();
    for caller in callers {
        assert_eq!(caller.end().expect(4).json["building"], false);
    }
    scene.ensure(&["--no-wait"]).expect(4).expect_words(&["has a lock on the table"]);
}

#[test]
fn no_wait_exits_with_5_beside_a_caller_that_waits_for_a_transaction() {
    let mut scene = Database::new(UNIQUE);
    scene.sql_file("ALTER TABLE users ADD CONSTRAINT c CHECK (id > 0)");
    let caller = Sql::open(&scene.url);
    caller
        .run("SELECT pg_advisory_lock(1685025894::bigint << 32 | 'users'::regclass::oid::bigint)");
    caller.run("/* look for open transactions */ SELECT 1");
    scene.ensure(&["--no-wait"]).expect(5).expect_words(&["has the build lock"]);

    caller.run("SELECT pg_advisory_unlock_all(); BEGIN; LOCK users IN SHARE MODE");
    scene.ensure(&["--no-wait"]).expect(4);
}

#[test]
#[ignore = "slow"]
fn a_table_that_is_locked_altogether_is_waited_for() {
    let scene = Database::new(UNIQUE);
    let locker = Sql::open(&scene.url);
    locker.run("BEGIN; LOCK TABLE users IN ACCESS EXCLUSIVE MODE");
    let caller = scene.waiters(1, &[]).remove(0);
    assert!(!ends_within(caller.id(), Duration::from_secs(3)), "waits longer than a question may");
    locker.run("COMMIT");
    scene.checked(caller.end()).expect_complete();
    assert_eq!(scene.builds(), 1);
}

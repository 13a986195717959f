//! A row whose update arrives before its insert stays dirty until it is whole.

use super::replicas::{Replicas, alter};
use crate::common::{Records, apply, eventually};

const FILE: &str = "ALTER TABLE t ADD app TEXT; UPDATE t SET app = config ->> 'app'";

/// Merges the records of one column into replica 1.
fn send(scene: &Replicas, column: &str) {
    let (records, to) = (Records::of(&scene.replica(0)), scene.replica(1));
    records.changes.iter().filter(|one| one.column == column).for_each(|one| apply(&to, one));
}

fn send_half(scene: &Replicas) {
    scene.on(0, "INSERT INTO t (id, config) VALUES (99, '{\"app\":\"new\"}'); UPDATE t SET n = 0");
    send(scene, "n");
}

#[test]
fn in_the_fill_and_before_closing() {
    let scene = Replicas::new(2, 6, FILE);
    send_half(&scene);
    assert_eq!(scene.command("run", 1, &["--derive"]).expect_complete().counter("rows_dirty"), 1);
    scene.command("close", 1, &[]).expect(2).expect_words(&["have not arrived"]);

    send(&scene, "config");
    scene.command("close", 1, &[]).expect_complete();
    assert_eq!(scene.replica(1).count("SELECT count(app) FROM t"), 7);
}

#[test]
fn while_following() {
    let scene = Replicas::new(2, 6, FILE);
    scene.derive_everywhere();
    let follower = scene.start("run", 1, &["--follow"]);
    let filled = || scene.replica(1).count("SELECT count(app) FROM t");

    send_half(&scene);
    scene.on(1, "INSERT INTO t (id, config) VALUES (100, '{\"app\":\"later\"}')");
    eventually("a later row is derived", || filled() == 7);
    send(&scene, "config");
    eventually("the whole row is derived", || filled() == 8);
    follower.kill();
}

#[test]
fn but_an_old_row_that_never_had_its_source_fails() {
    let scene = Replicas::new(2, 6, &FILE.replace("config", "later"));
    scene.on_all(&alter("ALTER TABLE t ADD later NOT NULL DEFAULT ''"));
    scene.command("run", 1, &["--derive"]).expect(1).expect_words(&["JSON"]);
}

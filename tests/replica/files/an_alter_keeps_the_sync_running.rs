//! A connection that has read `crsql_changes` keeps the former columns through an alter.

use super::replicas::{Replicas, alter};
use crate::common::Replica;

const RENAME: &str = "ALTER TABLE t RENAME n TO m";
const UPDATE: &str = "UPDATE t SET m = -1 WHERE id = 2";

fn stale_connection(scene: &Replicas) -> Replica {
    let application = scene.replica(0);
    application.count("SELECT count(*) FROM crsql_changes");
    application
}

/// Runs `file` on the peer too, which must then receive all writes.
#[track_caller]
fn assert_peer_follows(scene: &Replicas, file: &str) {
    scene.doctor(0).expect(0);
    scene.write_file(file);
    scene.with_extension("run", 1, &[]).expect_complete();
    scene.replicate();
    assert_eq!(scene.rows(0), scene.rows(1), "{file}");
}

fn repair(scene: &Replicas) {
    let found = scene.doctor(0).expect(1);
    let next = found.json["findings"][0]["next"].as_str().unwrap();
    scene.on(0, next.strip_prefix("with the extension loaded: ").unwrap());
}

#[test]
fn its_write_replicates_while_the_file_is_open() {
    let insert = "INSERT INTO t (id) VALUES (9999)";
    for (file, write, flags) in [
        (RENAME, UPDATE, &[][..]),
        (RENAME, UPDATE, &["--max-lock", "1ms"]),
        (RENAME, "INSERT INTO t VALUES (9999, 'new', 7)", &[]),
        ("ALTER TABLE t RENAME N TO k; ALTER TABLE t RENAME k TO m", UPDATE, &[]),
        ("ALTER TABLE t RENAME n TO N", "UPDATE t SET n = -1 WHERE id = 2", &[]),
        ("ALTER TABLE t DROP n", insert, &["--max-lock", "1ms"]),
        ("ALTER TABLE t DROP n; ALTER TABLE t DROP config", insert, &[]),
    ] {
        let scene = Replicas::new(2, if flags.is_empty() { 3 } else { 300 }, file);
        let application = stale_connection(&scene);
        scene.with_extension("run", 0, flags).expect_complete().expect_words(&["crsql_changes"]);
        application.run(write, []);
        assert_peer_follows(&scene, file);

        scene.command("close", 0, &[]).expect_complete();
        let ours =
            "SELECT count(*) FROM sqlite_schema WHERE type = 'trigger' AND name GLOB '_dot*'";
        assert_eq!(application.count(ours), 0);
    }
}

#[test]
fn afterwards_the_repair_of_doctor_records_only_that_write() {
    let scene = Replicas::new(2, 3, RENAME);
    let application = stale_connection(&scene);
    scene.with_extension("run", 0, &["--close"]).expect_complete();
    application.run(UPDATE, []);
    repair(&scene);
    assert_eq!(application.count("SELECT count(*) FROM crsql_changes WHERE col_version > 1"), 1);
    assert_peer_follows(&scene, RENAME);
}

#[test]
fn the_repair_also_follows_a_rollback_or_an_alter_by_hand() {
    let scene = Replicas::new(2, 3, RENAME);
    scene.with_extension("run", 0, &[]).expect_complete();
    let application = stale_connection(&scene);
    scene.with_extension("rollback", 0, &[]).expect_complete().expect_words(&["crsql_changes"]);
    application.run("UPDATE t SET n = -1 WHERE id = 2", []);
    repair(&scene);
    assert_peer_follows(&scene, "SELECT 1");

    let scene = Replicas::new(2, 3, "");
    let application = stale_connection(&scene);
    scene.on(0, &alter(RENAME));
    application.run(UPDATE, []);
    repair(&scene);
    assert_peer_follows(&scene, RENAME);
}

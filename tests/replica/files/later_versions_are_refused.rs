//! cr-sqlite 0.18 cannot be run here. Its second set of clock tables is imitated, and refused by
//! name; the timestamps that it requires are checked on 0.17, which has the same function.

use super::replicas::Replicas;

#[test]
fn the_second_set_of_clock_tables_is_refused() {
    for (later, name) in [
        ("CREATE TABLE t__crsql_v2_clock (cell_key INTEGER PRIMARY KEY)", "t__crsql_v2_clock"),
        ("CREATE TABLE t__crsql_other (a)", "t__crsql_other"),
        (
            "INSERT INTO crsql_master VALUES ('config.metadata-write-version', 2)",
            "metadata-write-version",
        ),
    ] {
        let scene = Replicas::new(1, 6, "ALTER TABLE t ADD c; UPDATE t SET c = n + 1");
        scene
            .other_file("run", "earlier.sql", "UPDATE t SET n = 0", &["--in-place"])
            .expect_complete();
        scene.on(0, later);
        let before = (scene.schema(0), scene.rows(0));

        for flags in [&[][..], &["--derive"]] {
            scene.with_extension("run", 0, flags).expect(2).expect_words(&[name]);
        }
        let rollback = scene.other_file("rollback", "earlier.sql", "UPDATE t SET n = 0", &[]);
        rollback.expect(2).expect_words(&[name]);
        scene.doctor(0).expect(1).expect_words(&[name]);
        assert_eq!((scene.schema(0), scene.rows(0)), before);
    }
}

#[test]
fn every_transaction_has_a_timestamp() {
    let scene = Replicas::new(1, 30, "UPDATE t SET n = -id; INSERT INTO t (id, n) VALUES (99, -1)");
    scene.on(0, "INSERT INTO crsql_master VALUES ('config.metadata-write-version', 1)");
    let recent = "SELECT count(*) FROM crsql_changes \
                  WHERE cid = 'n' AND abs((ts >> 32) - unixepoch()) < 600";

    scene
        .with_extension("run", 0, &["--in-place", "--records-per-transaction", "4"])
        .expect_complete();
    assert_eq!(scene.replica(0).count(recent), 31);
    scene.on(0, "UPDATE t__crsql_clock SET ts = '0'");
    scene.with_extension("rollback", 0, &[]).expect_complete();
    assert_eq!(scene.replica(0).count(recent), 30);
}

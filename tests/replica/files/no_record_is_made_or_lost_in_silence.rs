//! The change records around a rollback, an unfinished `crsql_as_crr`, and an ignored update.

use super::replicas::{OWNER, Replicas, alter};
use crate::common::eventually;

const CLOCKS: &str = "SELECT * FROM t__crsql_clock ORDER BY 1, 2";

#[test]
fn the_rollback_of_an_alter_without_records_makes_none() {
    let scene = Replicas::new(1, 300, &alter("UPDATE t SET config = upper(config), n = id"));
    let state = || (scene.rows(0), scene.replica(0).rows(CLOCKS, []));
    let before = state();
    scene.with_extension("run", 0, &[]).expect_complete();
    assert_ne!(state().0, before.0);
    let back = scene.with_extension("rollback", 0, &[]).expect_complete();
    assert!(!back.stderr.contains("change records"), "{}", back.stderr);
    assert_eq!(state(), before);
}

#[test]
fn any_other_rollback_of_an_alter_announces_its_records() {
    for write in
        ["DELETE FROM t WHERE id = 2", "INSERT INTO t VALUES (9, 'x', 9, 9)", "UPDATE t SET c = 1"]
    {
        let scene = Replicas::new(2, 3, &alter(write));
        scene.on_all(&alter("ALTER TABLE t ADD c"));
        scene.with_extension("run", 0, &[]).expect_complete();
        scene.replicate();
        let back = scene.with_extension("rollback", 0, &[]).expect_complete();
        back.expect_words(&["the rollback of line 1 makes change records"]);
        scene.replicate();
        assert_eq!(scene.rows(0), scene.rows(1), "{write}");
    }
}

#[test]
fn a_drop_waits_for_the_records_of_crsql_as_crr() {
    let scene = Replicas::new(1, 1, "SELECT crsql_as_crr('u')");
    scene.on(
        0,
        "CREATE TABLE u (id INTEGER NOT NULL PRIMARY KEY, v);
         WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 3000)
         INSERT INTO u SELECT i, i FROM c",
    );
    let switched = "SELECT count(*) FROM sqlite_schema WHERE name = 'u__crsql_itrig'";
    let library = crate::common::extension().to_str().unwrap();
    let running = scene.start("run", 0, &["--crsqlite", library, "--pause-when", switched]);
    let replica = scene.replica(0);
    eventually("the switch", || replica.count(switched) == 1);
    running.interrupt().expect(4);

    let drop = || scene.other_file("run", "drop.sql", "ALTER TABLE u DROP v", &[]);
    drop().expect(2).expect_words(&["no change record yet", "dotfill run"]);
    scene.with_extension("run", 0, &[]).expect_complete();
    drop().expect_complete();
    assert_eq!(replica.count("SELECT count(*) FROM u__crsql_clock WHERE db_version > 0"), 3000);
}

/// An alter makes cr-sqlite's triggers the newer ones, which changes the order in which they fire.
#[test]
fn only_an_update_that_takes_effect_moves_a_derived_cell() {
    for is_altered in [false, true] {
        let scene = Replicas::new(1, 3, OWNER);
        scene.derive_everywhere();
        if is_altered {
            scene.on(0, &alter("ALTER TABLE t ADD c"));
        }
        scene
            .on(0, "INSERT INTO t (id, n) VALUES (4, 4); UPDATE t SET owner = 'mine' WHERE id = 3");
        let before = scene.replica(0).rows(CLOCKS, []);
        scene.on(
            0,
            "UPDATE OR IGNORE t SET id = 2; UPDATE OR IGNORE t SET id = id + 9, config = NULL",
        );
        assert_eq!(scene.replica(0).rows(CLOCKS, []), before);

        scene.on(0, "UPDATE t SET id = id + 10");
        let recorded =
            "SELECT group_concat(val) FROM crsql_changes WHERE cid = 'owner' AND db_version > 0";
        scene.assert_everywhere(recorded, "mine");
        scene.on(0, "UPDATE t SET n = 0");
        scene.derive_everywhere();
        scene.assert_everywhere("SELECT group_concat(owner, ' ') FROM t", "o0 o0 mine o0");
    }
}

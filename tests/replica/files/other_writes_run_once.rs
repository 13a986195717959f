//! A write that travels in change records says so, and a second replica does not repeat it.

use super::replicas::Replicas;
use crate::common::{dotfill, extension};
use crate::crsqlite::fleet::Service;

#[test]
fn plan_and_run_name_the_cost_and_offer_to_derive() {
    for (value, is_derivable) in [("n", true), ("random()", false)] {
        let scene = Replicas::new(1, 30, &format!("ALTER TABLE t ADD c; UPDATE t SET c = {value}"));
        let plan = scene.with_extension("plan", 0, &[]).expect(0);
        assert_eq!(plan.json["statements"][1]["fleet"]["could_be_derived"], is_derivable);

        let run = scene.with_extension("run", 0, &[]).expect_complete();
        assert_eq!(run.stderr.contains("--derive"), is_derivable, "{}", run.stderr);
        for output in [plan, run] {
            output.expect_words(&["one replica only", "30 change records", "can overwrite"]);
        }
    }
}

#[test]
fn a_second_replica_makes_only_the_schema_change() {
    let scene = Replicas::new(2, 3, "ALTER TABLE t ADD c; UPDATE t SET n = n * 10");
    (0..2).for_each(|on| drop(Service::of("node", &scene.replica(on))));
    let values = "SELECT group_concat(n) || count(c) FROM t";

    for first in [0, 1] {
        for on in [first, 1 - first] {
            let run = scene.with_extension("run", on, &[]).expect_complete();
            assert_eq!(run.counter("rows_written"), if on == first { 3 } else { 0 });
            scene.replicate();
        }
        scene.assert_everywhere(values, "10,20,300");

        (0..2).for_each(|on| drop(scene.with_extension("rollback", on, &[]).expect_complete()));
        scene.replicate();
        scene.assert_everywhere("SELECT group_concat(n) FROM t", "1,2,3");
    }

    scene.with_extension("run", 0, &[]).expect_complete();
    scene.replicate();
    scene.write_file("UPDATE t SET n = n * 100");
    scene.with_extension("run", 1, &[]).expect(2).expect_words(&["--run-again"]);
}

#[test]
fn also_if_it_runs_the_file_in_a_group() {
    let scene = Replicas::new(2, 3, "UPDATE t SET n = n * 10");
    (0..2).for_each(|on| drop(Service::of("node", &scene.replica(on))));
    scene.with_extension("run", 0, &[]).expect_complete();
    scene.replicate();

    scene.folder.write("n.sql", "UPDATE t SET n = n + 1");
    let (folder, library) = (scene.folder.arg(""), extension().to_str().unwrap());
    for on in [1, 0] {
        dotfill(&["run", &folder, "--db", &scene.db(on), "--crsqlite", library, "--replicate"])
            .expect(0);
        scene.replicate();
    }
    scene.assert_everywhere("SELECT group_concat(n) FROM t", "11,21,31");
}

#[test]
fn a_file_repeats_only_on_the_replica_that_has_claimed_it() {
    let scene = Replicas::new(
        2,
        3,
        "-- dotfill: repeat\nUPDATE t SET n = n * 10; DELETE FROM t WHERE n > 250",
    );
    (0..2).for_each(|on| drop(Service::of("node", &scene.replica(on))));
    for expected in ["10,20,30", "100,200"] {
        for on in [0, 1] {
            scene.with_extension("run", on, &[]).expect_complete();
            scene.replicate();
        }
        scene.assert_everywhere("SELECT group_concat(n) FROM t", expected);
    }
}

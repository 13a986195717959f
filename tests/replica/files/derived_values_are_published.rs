//! `publish`: one record for each value, once, at the operator's pace, and never over a user's write.

use std::time::{Duration, Instant};

use super::replicas::{OWNER, Replicas};
use crate::common::{Records, Replica, dotfill, eventually, extension, merge};

const RECORDS: &str =
    "SELECT count(*) FROM t__crsql_clock WHERE col_name = 'owner' AND db_version > 0";

fn closed(rows: u32) -> Replicas {
    let scene = Replicas::new(2, rows, OWNER);
    scene.close_everywhere();
    scene
}

#[test]
fn as_plan_says_and_once_although_it_is_killed_and_continued_elsewhere() {
    let scene = Replicas::new(2, 10_000, OWNER);
    let estimate = scene.command("plan", 0, &["--derive", "--replicas", "3"]).expect(0).json;
    scene.derive_everywhere();
    let told =
        dotfill(&["close", &scene.folder.arg("m.sql"), "--db", &scene.db(0)]).expect(0).stdout;
    assert!(told.find("dotfill publish").is_some_and(|at| Some(at) < told.find("dotfill forget")));
    scene.command("close", 1, &[]).expect_complete();
    let counted = scene.command("plan", 0, &["--replicas", "3"]).expect(0).json;
    for key in ["change_records", "wire_bytes", "wire_bytes_per_replica"] {
        assert_eq!(estimate["publication"][key], counted["publication"][key]);
    }
    assert_eq!(counted["publication"]["change_records"], 9_999, "row 5 derives NULL");

    let library = extension().to_str().unwrap();
    let running = scene.start("publish", 0, &["--crsqlite", library, "--rows-per-second", "500"]);
    eventually("some records exist", || scene.replica(0).count(RECORDS) > 0);
    running.kill();
    let first = scene.replica(0).count(RECORDS);
    assert!(first < 9_999);
    let sent = scene.replicate();

    let rest = scene.with_extension("publish", 1, &[]).expect_complete();
    assert_eq!(rest.json["change_records_written"], 9_999 - first);
    assert_eq!(sent + scene.replicate(), 9_999);
    let again = scene.with_extension("publish", 0, &[]).expect_complete();
    assert_eq!(again.counter("change_records_written"), 0);

    let bytes = "SELECT sum(length(\"table\") + length(pk) + length(cid) + length(ts) + 48 \
                 + ifnull(length(val), 0)) FROM crsql_changes WHERE cid = 'owner'";
    let bytes = scene.replica(0).count(bytes);
    assert_eq!(counted["publication"]["wire_bytes_per_replica"], bytes);
    assert_eq!(counted["publication"]["wire_bytes"], 2 * bytes);
    scene.doctor(0).expect(0).expect_words(&["every value has a change record"]);
}

#[test]
fn in_small_transactions_within_the_rate() {
    let scene = closed(300);
    let began = Instant::now();
    let flags = ["--rows-per-second", "200", "--records-per-transaction", "7", "--stage", "80"];
    let stopped = scene.with_extension("publish", 0, &flags).expect(4);
    assert!(began.elapsed() > Duration::from_secs(1));
    assert_eq!(stopped.counter("change_records_written"), 245);
    assert_eq!(stopped.counter("rows_left"), 54);

    let largest = "SELECT max(seq) + 1 FROM t__crsql_clock WHERE col_name = 'owner'";
    assert_eq!(scene.replica(0).count(largest), 7);
}

#[test]
fn stop_names_the_command_that_continues() {
    let scene = closed(300);
    let library = extension().to_str().unwrap();
    let running = scene.start("publish", 0, &["--crsqlite", library, "--rows-per-second", "5"]);
    eventually("some records exist", || scene.replica(0).count(RECORDS) > 0);
    let told = dotfill(&["stop", "m", "--db", &scene.db(0)]).expect(0).stdout;
    assert!(told.contains("dotfill publish m") && told.contains("--rows-per-second 5"), "{told}");
    running.end().expect(4);
}

#[test]
fn forget_is_advised_with_a_warning_if_a_folder_would_run_the_file_again() {
    let scene = Replicas::new(2, 3, &format!("-- dotfill: derive\n{OWNER}"));
    let folder = scene.folder.arg("migrations");
    std::fs::create_dir(&folder).unwrap();
    std::fs::copy(scene.folder.arg("m.sql"), format!("{folder}/1_m.sql")).unwrap();
    for (on, name) in [folder.clone(), scene.folder.arg("m.sql")].into_iter().enumerate() {
        dotfill(&["run", &name, "--db", &scene.db(on)]).expect(0);
        let told = dotfill(&["close", &name, "--db", &scene.db(on)]).expect(0).stdout;
        assert_eq!(told.contains("would run it again"), name == folder, "{told}");
    }
}

#[test]
fn writes_that_are_on_their_way_win_and_a_new_replica_gets_everything() {
    let scene = closed(9);
    scene.on(1, "UPDATE t SET owner = 'ann' WHERE id = 1; UPDATE t SET owner = NULL WHERE id = 2");
    scene.on(1, "REPLACE INTO t (id, owner) VALUES (3, 'bob'); DELETE FROM t WHERE id = 4");
    scene.on(0, "UPDATE t SET owner = 'cy' WHERE id = 6");
    // cr-sqlite has never seen this row.
    scene.on(0, "SELECT crsql_internal_sync_bit(1); INSERT INTO t VALUES (20, '', 0, 'o0')");
    let published = scene.with_extension("publish", 0, &[]).expect_complete();
    assert_eq!(published.counter("change_records_written"), 8);

    scene.replicate();
    let owners = "SELECT group_concat(ifnull(owner, '-'), ' ') FROM t";
    let wanted = "ann - bob - cy o7 o8 o9 o0";
    scene.assert_everywhere(owners, wanted);
    let table = "CREATE TABLE t (id INTEGER NOT NULL PRIMARY KEY, config, n, owner)";
    let newcomer = Replica::with_tables(table, &["t"]);
    merge(&scene.replica(1), &newcomer);
    assert_eq!(newcomer.value::<String>(owners, []), wanted);
}

#[test]
fn what_would_lose_values_is_refused() {
    let scene = Replicas::new(2, 9, OWNER);
    scene.derive_everywhere();
    scene.with_extension("publish", 0, &[]).expect(2).expect_words(&["dotfill close"]);
    scene.command("close", 0, &[]).expect_complete();
    scene.command("publish", 0, &[]).expect(2).expect_words(&["--crsqlite"]);

    // The row reaches the closed replica without its value, which only the other one has.
    scene.on(1, "UPDATE t SET id = 20 WHERE id = 1");
    scene.replicate();
    scene.command("close", 1, &[]).expect_complete();
    let before = Records::of(&scene.replica(0));
    scene.with_extension("publish", 0, &[]).expect(2).expect_words(&["empty in 1 of"]);
    assert_eq!(Records::of(&scene.replica(0)), before);

    scene.on(1, "UPDATE t SET n = 0 WHERE id = 2");
    scene.with_extension("publish", 1, &[]).expect_complete().expect_words(&["changed in 1 of"]);
    scene.replicate();
    scene.assert_everywhere("SELECT group_concat(owner) FROM t WHERE id IN (2, 20)", "o2,o1");
}

#[test]
fn also_a_value_that_a_connection_with_an_old_list_of_columns_has_not_recorded() {
    let scene = Replicas::new(2, 1, OWNER);
    let stale = scene.replica(0);
    stale.rows("SELECT * FROM crsql_changes", []);
    scene.derive_everywhere();
    stale.run("INSERT INTO t (id, owner) VALUES (20, 'ann')", []);
    assert_eq!(scene.replica(0).count(RECORDS), 0, "premise");

    scene.replicate();
    for on in 0..2 {
        scene.command("close", on, &[]).expect_complete();
    }
    scene.with_extension("publish", 0, &[]).expect_complete();
    scene.replicate();
    scene.assert_everywhere("SELECT group_concat(owner) FROM t", "o1,ann");
}

#[test]
fn a_corrosion_node_is_never_written_behind_its_agent() {
    let scene = closed(9);
    scene.imitate_corrosion();
    scene.with_extension("publish", 0, &[]).expect(2).expect_words(&["--agent"]);
    assert_eq!(scene.replica(0).count(RECORDS), 0);
}

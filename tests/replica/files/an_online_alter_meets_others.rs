//! What happens around the copies of an online alter: other commands, late writes and a full disk.

use std::path::Path;
use std::time::Duration;

use dotfill::engine::{self, Outcome};
use dotfill::migration::Migration;
use rusqlite::Connection;

use super::scene::{OWNER, Scene, alter};
use crate::common::job::Job;
use crate::common::watch::AfterCommit;
use crate::common::{Replica, dotfill, extension};

const SHORT: [&str; 2] = ["--max-lock", "1ms"];
const COPIES: &str = "SELECT count(*) FROM sqlite_schema WHERE name GLOB '_dotfill_cut*'";

fn job(scene: &Scene, name: &str, sql: &str) -> Job {
    let mut job = Job::new(scene.db(0), Migration::parse(sql, Path::new(name)).unwrap());
    job.options.crsqlite = Some(extension().to_owned());
    job.options.sql.max_lock = Some(Duration::from_millis(1));
    job.options.tuning.batch_rows_max = 500;
    job
}

/// Acts between the proof and the switch, where only triggers can notice a write.
fn after_proof<'a>(scene: &'a Scene, act: impl FnOnce() + Send + 'a) -> AfterCommit<'a> {
    let is_proven =
        "SELECT 1 FROM _dotfill_scripts WHERE state ->> '$.cutover.proof.outcome' = 'passed'";
    let conn = Connection::open(scene.db(0)).unwrap();
    let mut act = Some(act);
    AfterCommit::new(move |_| {
        if conn.prepare(is_proven).is_ok_and(|mut query| query.exists([]).unwrap())
            && let Some(act) = act.take()
        {
            act();
        }
    })
}

#[test]
fn a_publication_beside_the_copy_is_kept() {
    let scene = Scene::new(1, 400, OWNER);
    scene.close_everywhere();
    let publish = || drop(scene.with_extension("publish", 0, &[]).expect_complete());
    job(&scene, "drop.sql", "ALTER TABLE t DROP config")
        .run_to(Outcome::Complete, &after_proof(&scene, publish));
    let records = "SELECT count(*) FROM crsql_changes WHERE cid = 'owner' AND db_version > 0";
    assert_eq!(scene.replica(0).count(records), 399);
}

#[test]
fn a_late_row_keeps_its_last_record() {
    let scene = Scene::new(1, 400, "");
    let merge = "INSERT INTO crsql_changes VALUES \
                 ('t', crsql_pack_columns(999), 'n', 4, 1, 8, zeroblob(16), 1, 0, '5')";
    job(&scene, "m.sql", "ALTER TABLE t DROP n")
        .run_to(Outcome::Complete, &after_proof(&scene, || scene.on(0, merge)));
    scene.assert_everywhere("SELECT cid FROM crsql_changes WHERE site_id = zeroblob(16)", "-1");
}

#[test]
fn a_column_that_is_written_during_its_rollback_stays() {
    let scene = Scene::new(1, 400, "");
    let job = job(&scene, "m.sql", "ALTER TABLE t ADD c");
    job.run();
    let write = after_proof(&scene, || scene.on(0, "UPDATE t SET c = 'late' WHERE id = 7"));
    engine::rollback(&job.db, &job.migration, &job.options, &write).unwrap();
    scene.assert_everywhere("SELECT val FROM crsql_changes WHERE cid = 'c'", "late");
    assert_eq!(scene.replica(0).count(COPIES), 0);
}

#[test]
fn half_a_copy_is_given_up_by_a_rollback_or_for_the_lock() {
    let scene = Scene::new(2, 400, "ALTER TABLE t DROP n");
    for (verb, flags, columns) in [("rollback", &[][..], 3), ("run", &["--in-place"], 2)] {
        scene.with_extension("run", 0, &[SHORT, ["--stage", "30"]].concat()).expect_code(4);
        assert!(scene.replica(0).count(COPIES) > 0, "premise");
        assert_eq!(scene.schema(0), scene.schema(1));
        scene.with_extension(verb, 0, flags).expect_complete();
        assert_eq!(scene.replica(0).count(COPIES), 0);
        assert_eq!(scene.rows(0)[0].len(), columns);
    }
}

#[test]
fn one_file_replicates_a_table_and_alters_it() {
    let file = format!("SELECT crsql_as_crr('t'); {}", alter("ALTER TABLE t DROP n"));
    let scene = Scene::new(1, 400, &file);
    scene.on(0, "SELECT crsql_as_table('t')");
    scene.with_extension("run", 0, &SHORT).expect_complete();
    assert_eq!(
        scene.replica(0).count("SELECT count(*) FROM crsql_changes WHERE db_version > 0"),
        400
    );
}

#[test]
fn without_disk_the_lock_is_taken_if_it_is_allowed() {
    let scene = Scene::new(1, 15_000, "ALTER TABLE t RENAME n TO m");
    let full = ["--disk-reserve", "900000GiB"];
    for (verb, name) in [("run", "m"), ("rollback", "n")] {
        let refused = scene.with_extension(verb, 0, &[SHORT, full].concat()).expect_code(6);
        refused.expect_words(&["of disk", "--max-lock"]);
        scene.with_extension(verb, 0, &[["--max-lock", "1h"], full].concat()).expect_complete();
        scene.assert_everywhere("SELECT max(col_name) FROM t__crsql_clock", name);
    }
}

#[test]
fn a_stored_alter_continues_and_owed_records_are_not_given_up() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases/fixtures");
    for name in ["alter-copying", "alter-publishing"] {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("app.db");
        let dump = std::fs::read_to_string(fixtures.join(format!("2027-01/{name}.sql"))).unwrap();
        Connection::open(&path).unwrap().execute_batch(&dump).unwrap();
        let replica = Replica::at(&path);
        let library = extension().to_str().unwrap();
        let command = |verb: &str, flags: &[&str]| {
            let own = [verb, "replicate", "--db", replica.db(), "--json", "--crsqlite", library];
            dotfill(&[&own, flags].concat())
        };
        for verb in ["rollback", "forget"].into_iter().filter(|_| name.ends_with("publishing")) {
            command(verb, &[]).expect_code(2).expect_words(&["no change record"]);
        }
        command("run", &["--records-per-transaction", "2", "--close"]).expect_complete();
        command("forget", &[]).expect_code(0);
        let replica = Replica::at(&path);
        assert_eq!(replica.count("SELECT count(*) FROM crsql_changes WHERE db_version > 0"), 30);
        assert_eq!(
            replica.count("SELECT count(*) FROM sqlite_schema WHERE name LIKE '%dotfill%'"),
            0
        );
    }
}

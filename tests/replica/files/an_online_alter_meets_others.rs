//! What happens around the copies of an online alter: other commands, late writes and a full disk.

use std::path::Path;
use std::time::Duration;

use dotfill::internal::engine::{self, Outcome};
use dotfill::migration::Migration;
use rusqlite::Connection;

use super::replicas::{OWNER, Replicas, alter};
use crate::common::job::Job;
use crate::common::watch::AfterCommit;
use crate::common::{Replica, dotfill, extension};

const SHORT: [&str; 2] = ["--max-lock", "1ms"];
const COPIES: &str = "SELECT count(*) FROM sqlite_schema WHERE name GLOB '_dotfill_cut*'";

fn job(scene: &Replicas, name: &str, sql: &str) -> Job {
    let mut job = Job::new(scene.db(0), Migration::parse(sql, Path::new(name)).unwrap());
    job.options.crsqlite = Some(extension().to_owned());
    job.options.sql.max_lock = Some(Duration::from_millis(1));
    job.options.sql.replicate = true;
    job.options.tuning.batch_rows_max = 500;
    job
}

/// Acts between the proof and the switch, where only triggers can notice a write.
fn after_proof<'a>(scene: &'a Replicas, act: impl FnOnce() + Send + 'a) -> AfterCommit<'a> {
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
    let scene = Replicas::new(1, 400, OWNER);
    scene.close_everywhere();
    let publish = || drop(scene.with_extension("publish", 0, &[]).expect_complete());
    job(&scene, "drop.sql", "ALTER TABLE t DROP config")
        .run_to(Outcome::Complete, &after_proof(&scene, publish));
    let records = "SELECT count(*) FROM crsql_changes WHERE cid = 'owner' AND db_version > 0";
    assert_eq!(scene.replica(0).count(records), 399);
}

#[test]
fn a_plan_advises_only_flags_that_the_run_accepts() {
    let scene = Replicas::new(1, 400, "");
    scene.on(0, "CREATE TABLE plain (id INTEGER PRIMARY KEY, n); INSERT INTO plain VALUES (1, 2)");
    let [file, db, library] =
        [Path::new(&scene.folder.arg("drop.sql")), Path::new(&scene.db(0)), extension()]
            .map(|path: &Path| path.display().to_string());
    for (table, is_accepted) in [("t", false), ("plain", true)] {
        std::fs::write(&file, format!("ALTER TABLE {table} DROP n")).unwrap();
        let plan = dotfill(&["plan", &file, "--db", &db, "--crsqlite", &library]).expect(0);
        for flag in ["--prepare", "--reversible"] {
            assert_eq!(plan.stdout.contains(flag), is_accepted, "{}", plan.stdout);
        }
    }
}

#[test]
fn a_late_row_keeps_its_last_record() {
    let scene = Replicas::new(1, 400, "");
    let merge = "INSERT INTO crsql_changes VALUES \
                 ('t', crsql_pack_columns(999), 'n', 4, 1, 8, zeroblob(16), 1, 0, '5')";
    job(&scene, "m.sql", "ALTER TABLE t DROP n")
        .run_to(Outcome::Complete, &after_proof(&scene, || scene.on(0, merge)));
    scene.assert_everywhere("SELECT cid FROM crsql_changes WHERE site_id = zeroblob(16)", "-1");
}

#[test]
fn a_column_that_is_written_during_its_rollback_stays() {
    let scene = Replicas::new(1, 400, "");
    let job = job(&scene, "m.sql", "ALTER TABLE t ADD c");
    job.run();
    let write = after_proof(&scene, || scene.on(0, "UPDATE t SET c = 'late' WHERE id = 7"));
    engine::rollback(&job.db, &job.migration, &job.options, &write).unwrap();
    scene.assert_everywhere("SELECT val FROM crsql_changes WHERE cid = 'c'", "late");
    assert_eq!(scene.replica(0).count(COPIES), 0);
}

#[test]
fn half_a_copy_is_given_up_by_a_rollback_or_for_the_lock() {
    let scene = Replicas::new(2, 400, "ALTER TABLE t DROP n");
    for (verb, flags, columns) in [("rollback", &[][..], 3), ("run", &["--in-place"], 2)] {
        scene.with_extension("run", 0, &[SHORT, ["--stage", "30"]].concat()).expect(4);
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
    let scene = Replicas::new(1, 400, &file);
    scene.on(0, "SELECT crsql_as_table('t')");
    scene.with_extension("run", 0, &SHORT).expect_complete();
    assert_eq!(
        scene.replica(0).count("SELECT count(*) FROM crsql_changes WHERE db_version > 0"),
        400
    );
}

#[test]
fn without_disk_the_lock_is_taken_if_it_is_allowed() {
    let scene = Replicas::new(1, 15_000, "ALTER TABLE t RENAME n TO m");
    let full = ["--disk-reserve", "900000GiB"];
    for (verb, name) in [("run", "m"), ("rollback", "n")] {
        let refused = scene.with_extension(verb, 0, &[SHORT, full].concat()).expect(6);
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
        if name.ends_with("publishing") {
            let status = dotfill(&["status", "replicate", "--db", replica.db(), "--json"]).json;
            assert_eq!(status["migrations"][0]["rows_passed"], 11);
        }
        for verb in ["rollback", "forget"].into_iter().filter(|_| name.ends_with("publishing")) {
            command(verb, &[]).expect(2).expect_words(&["no change record"]);
        }
        command("run", &["--records-per-transaction", "2", "--close"]).expect_complete();
        command("forget", &[]).expect(0);
        let replica = Replica::at(&path);
        assert_eq!(replica.count("SELECT count(*) FROM crsql_changes WHERE db_version > 0"), 30);
        assert_eq!(
            replica.count("SELECT count(*) FROM sqlite_schema WHERE name LIKE '%dotfill%'"),
            0
        );
    }
}

fn rebuild(columns: &str, values: &str) -> String {
    alter(&format!(
        "CREATE TABLE x ({columns}); INSERT INTO x SELECT {values} FROM t;
         DROP TABLE t; ALTER TABLE x RENAME TO t"
    ))
}

#[test]
#[ignore = "slow"]
fn an_alter_that_needs_the_lock_says_why_and_keeps_to_the_limit() {
    let key = "id INTEGER NOT NULL PRIMARY KEY";
    for (file, why) in [
        (alter("ALTER TABLE t ADD c; UPDATE t SET c = n"), "without a change record"),
        (rebuild(&format!("{key}, n, c"), "id, n, nullif(id = 77, 0)"), "without a change record"),
        (rebuild(&format!("{key}, n"), "iif(id = 77, 0, id), n"), "without a change record"),
        (rebuild("k INTEGER NOT NULL PRIMARY KEY, n", "id, n"), "primary key"),
        (alter("UPDATE t SET n = crsql_db_version()"), "uses the extension"),
    ] {
        let scene = Replicas::new(2, 1500, &file);
        scene.with_extension("run", 0, &SHORT).expect(6).expect_words(&[why, "--max-lock"]);
        assert_eq!(scene.schema(0), scene.schema(1));
        assert_eq!(scene.rows(0), scene.rows(1));
        assert_eq!(scene.replica(0).count(COPIES), 0);
        scene.with_extension("run", 0, &["--max-lock", "1h"]).expect_complete();
    }
}

#[test]
fn a_late_value_without_a_record_is_not_overlooked() {
    let scene = Replicas::new(1, 400, "");
    let file = rebuild("id INTEGER NOT NULL PRIMARY KEY, n, c", "id, n, nullif(n < 0, 0)");
    let mut job = job(&scene, "m.sql", &file);
    job.options.sql.max_lock = Some(Duration::from_micros(50));
    let write = after_proof(&scene, || scene.on(0, "UPDATE t SET n = -1 WHERE id = 7"));
    let error = engine::run(&job.db, &job.migration, &job.options, &write).unwrap_err();
    assert!(error.to_string().contains("without a change record"), "{error}");
}

#[test]
fn rows_that_an_online_alter_has_written_are_counted_and_need_a_down_migration() {
    let scene = Replicas::new(2, 400, &alter("UPDATE t SET n = -n WHERE id > 100"));
    let run = scene.with_extension("run", 0, &SHORT).expect_complete();
    assert_eq!(run.counter("rows_written"), 300);
    let written = scene.rows(0);
    scene.with_extension("rollback", 0, &SHORT).expect(2).expect_words(&["down migration"]);
    assert_eq!(scene.rows(0), written);
    assert_eq!(scene.replica(0).count(COPIES), 0);
}

#[test]
fn plan_and_status_include_the_clock_rows() {
    let scene = Replicas::new(1, 400, "ALTER TABLE t DROP n");
    let expect_status = |stage: &str, rows: &str| {
        let shown = dotfill(&["status", "--db", &scene.db(0)]).stdout;
        assert!(shown.contains(stage) && shown.contains(rows), "{shown}");
    };
    scene.with_extension("plan", 0, &SHORT).expect(0).expect_words(&["t__crsql_clock"]);
    scene.with_extension("run", 0, &[SHORT, ["--stage", "30"]].concat()).expect(4);
    expect_status("copying", "of 1,200");
    scene.with_extension("rollback", 0, &[]).expect_complete();

    scene.on(0, "SELECT crsql_as_table('t')");
    let mut job = job(&scene, "replicate.sql", "SELECT crsql_as_crr('t')");
    job.options.tuning.records_per_transaction = 100;
    let mut has_looked = false;
    let look = AfterCommit::new(|_| {
        let sent =
            scene.replica(0).count("SELECT count(*) FROM crsql_changes WHERE db_version > 0");
        if (1..800).contains(&sent) {
            expect_status("publishing", &format!("{sent} of 800"));
            has_looked = true;
        }
    });
    job.run_to(Outcome::Complete, &look);
    drop(look);
    assert!(has_looked);
}

#[test]
fn a_new_table_is_rolled_back_online_and_keeps_its_tombstones_if_it_gets_a_row() {
    let file = "CREATE TABLE u (id NOT NULL PRIMARY KEY, v); SELECT crsql_as_crr('u');
                INSERT INTO u SELECT id, n FROM t";
    for (write, records) in [("SELECT 1", 0), ("INSERT INTO u VALUES (999, 1)", 401)] {
        let scene = Replicas::new(1, 400, "");
        let job = job(&scene, "m.sql", file);
        job.run();
        let mut has_written = false;
        let application = AfterCommit::new(|_| {
            let is_due = "SELECT count(*) FROM _dotfill_scripts \
                          WHERE state ->> '$.cutover.stage' = 'catching_up'";
            if scene.replica(0).count(is_due) > 0 && !std::mem::replace(&mut has_written, true) {
                scene.on(0, write);
            }
        });
        engine::rollback(&job.db, &job.migration, &job.options, &application).unwrap();
        drop(application);
        assert!(has_written, "the rollback was not online");
        let replica = scene.replica(0);
        assert_eq!(
            replica.count("SELECT count(*) FROM crsql_changes WHERE [table] = 'u'"),
            records
        );
        assert_eq!(replica.count(COPIES), 0);
    }
}

#[test]
fn a_table_that_is_no_longer_replicated_is_dropped_or_altered_online() {
    for drop in ["DROP TABLE t", "ALTER TABLE t DROP n; PRAGMA user_version = 3"] {
        let file = format!("SELECT crsql_as_table('t'); {drop}");
        let scene = Replicas::new(2, 900, &file);
        let mut job = job(&scene, "m.sql", &file);
        job.options.sql.max_lock = Some(Duration::from_micros(1));
        job.run();
        scene.on(1, &file);
        assert_eq!(scene.schema(0), scene.schema(1));
        assert!(drop.starts_with("DROP") || scene.rows(0) == scene.rows(1));
        assert_eq!(scene.replica(0).count(COPIES), 0);
    }
}

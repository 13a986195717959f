//! A fill, its rollback and its publication write each page of the clock table about once, whatever
//! the order of the application's table. `plan` knows what they write.

use super::replicas::{OWNER, Replicas, alter};
use crate::common::{Output, eventually, is_long_run};

const ROWS: i64 = 6000;
const CLOCK_ROWS: &str = "SELECT count(*) FROM t__crsql_clock WHERE col_name = 'owner'";
/// With this, the machine's load does not decide the size of a transaction.
const BY_ROWS: [&str; 2] = ["--hold-ms", "1000"];
const SMALL_BATCHES: [&str; 4] = ["--hold-ms", "1000", "--batch-rows-max", "200"];

/// Tables that are stored in another order than their keys arrive in, and one that is not.
const SHAPES: [&str; 4] = [
    "(id TEXT NOT NULL PRIMARY KEY, config TEXT, n INT) WITHOUT ROWID",
    "(id INTEGER NOT NULL PRIMARY KEY, config TEXT, n INT)",
    "(id TEXT NOT NULL, config TEXT NOT NULL, n INT, PRIMARY KEY (config, id)) WITHOUT ROWID",
    "(id TEXT NOT NULL PRIMARY KEY, config TEXT, n INT)",
];

fn scene(shape: &str, file: &str) -> Replicas {
    let scene = Replicas::new(1, 1, file);
    scene.on(0, "SELECT crsql_as_table('t'); DROP TABLE t");
    scene.on(0, &format!("CREATE TABLE t {shape}; SELECT crsql_as_crr('t')"));
    scene
}

fn insert_rows(scene: &Replicas, rows: i64) {
    scene.on(
        0,
        &format!(
            "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < {rows})
             INSERT INTO t (id, config, n) SELECT i * 7919 % 20011, printf('%20d', i % 7), i FROM c"
        ),
    );
}

/// Runs a command, and returns the bytes that it adds to the WAL. A reader keeps that from restarting.
fn wal_bytes(scene: &Replicas, command: impl FnOnce() -> Output) -> u64 {
    let reader = scene.replica(0);
    reader.run("PRAGMA wal_checkpoint(TRUNCATE)", []);
    reader.execute_batch("BEGIN; SELECT count(*) FROM t").unwrap();
    command().expect_complete();
    std::fs::metadata(scene.db(0) + "-wal").unwrap().len()
}

/// The size of the table with cr-sqlite's tables and indexes.
fn stored_bytes(scene: &Replicas) -> u64 {
    scene.replica(0).value("SELECT sum(pgsize) FROM dbstat WHERE name GLOB 't*'", [])
}

#[track_caller]
fn assert_near(what: &str, planned: &serde_json::Value, written: u64) {
    let planned = planned.as_u64().unwrap();
    assert!(
        2 * planned <= 3 * written && 2 * written <= 3 * planned,
        "{what}: {planned} {written}"
    );
}

#[test]
#[ignore = "slow"]
fn by_a_fill_its_rollback_and_a_publication() {
    for shape in &SHAPES[..if is_long_run() { 4 } else { 2 }] {
        let scene = scene(shape, OWNER);
        insert_rows(&scene, ROWS);
        let fill = [&SMALL_BATCHES[..], &["--derive"]].concat();
        let filled = wal_bytes(&scene, || scene.command("run", 0, &fill));
        assert_eq!(scene.replica(0).count(CLOCK_ROWS), ROWS, "{shape}");
        let cleared = wal_bytes(&scene, || scene.command("rollback", 0, &SMALL_BATCHES));
        assert_eq!(scene.replica(0).count(CLOCK_ROWS), 0, "{shape}");
        scene.close_everywhere();
        let published = wal_bytes(&scene, || scene.with_extension("publish", 0, &BY_ROWS));

        let bytes = [filled, cleared, published];
        let most = 4 * stored_bytes(&scene);
        assert!(bytes.iter().all(|bytes| *bytes < most), "{shape}: {bytes:?}, at most {most}");
    }
}

#[test]
fn also_where_inserts_have_given_the_column_its_clock_rows() {
    let scene = scene(SHAPES[0], OWNER);
    scene.on(0, &alter("ALTER TABLE t ADD COLUMN owner TEXT"));
    scene.imitate_corrosion();
    insert_rows(&scene, ROWS);
    scene.on(0, "UPDATE t SET owner = 'ann' WHERE n % 100 = 0");
    let fill = [&SMALL_BATCHES[..], &["--derive"]].concat();
    let filled = wal_bytes(&scene, || scene.command("run", 0, &fill));
    assert!(filled < 4 * stored_bytes(&scene), "{filled}");

    let with = |condition: &str| scene.replica(0).count(&format!("{CLOCK_ROWS} AND {condition}"));
    assert_eq!([with("col_version = 2"), with("col_version + db_version = 0")], [60, ROWS - 60]);
}

#[test]
fn only_for_cells_that_get_a_value() {
    let scene = scene(SHAPES[0], &OWNER.replace("|| n", "|| n WHERE n % 10 = 1"));
    insert_rows(&scene, ROWS);
    scene.on(0, "DELETE FROM t WHERE n <= 100");
    scene.derive_everywhere();
    assert_eq!(scene.replica(0).count(CLOCK_ROWS), (ROWS - 100) / 10);
}

#[test]
fn also_if_the_sample_misses_the_few_cells_without_one() {
    // The writer evaluates the first expression, and readers the last.
    let fills = [
        ("100", "|| nullif(n, 2) || nullif(n, 3000) || nullif(n, 5999)"),
        ("50", "|| n WHERE n NOT IN (2, 3000, 5999)"),
        ("100", "|| length(hex(zeroblob(2000 + n % 2))) WHERE n NOT IN (2, 3000, 5999)"),
    ];
    for (stage, fill) in fills {
        let file = OWNER.replace("|| n", fill);
        let scene = scene(SHAPES[0], &file);
        insert_rows(&scene, ROWS);
        scene.command("run", 0, &[&SMALL_BATCHES[..], &["--derive", "--stage", stage]].concat());
        scene.derive_everywhere();
        assert_eq!(scene.replica(0).count(CLOCK_ROWS), ROWS - 3, "{fill}");
    }
}

#[test]
fn with_the_values_of_a_stage_if_the_table_has_about_their_order() {
    // Each run of rows has rising keys below those of the run before.
    for (run_rows, has_pass) in [(250, false), (16, false), (4, true)] {
        let scene = scene(SHAPES[1], OWNER);
        scene.on(
            0,
            &format!(
                "WITH RECURSIVE c(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM c WHERE i < 249)
                 INSERT INTO t (id, n) SELECT i % {run_rows} - i / {run_rows} * 1000, i FROM c"
            ),
        );
        let stage = ["--derive", "--batch-rows-max", "20", "--stage", "30"];
        scene.command("run", 0, &stage).expect(4);
        let filled = scene.replica(0).count("SELECT count(owner) FROM t");
        assert!(filled < 125);
        let expected = if has_pass { 250 } else { filled };
        assert_eq!(scene.replica(0).count(CLOCK_ROWS), expected, "{run_rows}");
        scene.derive_everywhere();
        assert_eq!(scene.replica(0).count(CLOCK_ROWS), 250);
    }
}

#[test]
fn before_the_values_and_a_rollback_removes_the_unused_ones() {
    let scene = scene(SHAPES[0], OWNER);
    insert_rows(&scene, ROWS);
    // cr-sqlite has never seen one row.
    scene.on(
        0,
        "DELETE FROM t__crsql_clock WHERE key = 7; DELETE FROM t__crsql_pks WHERE rowid = 7",
    );
    scene
        .command("run", 0, &[&SMALL_BATCHES[..], &["--derive", "--stage", "30"]].concat())
        .expect(4);
    assert!(scene.replica(0).count("SELECT count(owner) FROM t") < ROWS / 2);
    scene.on(0, &alter("ALTER TABLE t ADD COLUMN zone TEXT"));
    assert_eq!(scene.replica(0).count(&format!("{CLOCK_ROWS} AND col_version = 0")), ROWS);

    scene.command("rollback", 0, &[]).expect_complete();
    assert_eq!(scene.replica(0).count(CLOCK_ROWS), 0);
}

#[test]
#[ignore = "slow"]
fn while_rows_are_deleted_moved_and_written() {
    let scene = scene(SHAPES[1], OWNER);
    insert_rows(&scene, ROWS);
    // The readers have found every key by the time that the first batch has paused the job.
    let until_written = "SELECT NOT EXISTS (SELECT 1 FROM t WHERE n = 0) \
                         AND EXISTS (SELECT 1 FROM t__crsql_clock WHERE col_name = 'owner')";
    let flags = ["--derive", "--rows-per-second", "1000", "--pause-when", until_written];
    let running = scene.start("run", 0, &flags);
    eventually("the first clock row", || scene.replica(0).count(CLOCK_ROWS) > 0);
    scene.on(
        0,
        "BEGIN IMMEDIATE; DELETE FROM t WHERE n > 500; UPDATE t SET id = -id WHERE n = 500;
         UPDATE t SET owner = NULL WHERE n = 499; UPDATE t SET owner = 'ann' WHERE n = 498;
         INSERT INTO t (id, n) VALUES (-1, 0); COMMIT",
    );
    running.end().expect_complete();

    let with = |condition: &str| scene.replica(0).count(&format!("{CLOCK_ROWS} AND {condition}"));
    assert_eq!([with("col_version = 0"), with("col_version > 0")], [500, 1]);
    assert_eq!(scene.replica(0).count("SELECT count(*) FROM t WHERE owner = 'o' || n"), 500);
}

#[test]
#[ignore = "slow"]
fn as_plan_has_said() {
    let scene = scene(SHAPES[0], OWNER);
    insert_rows(&scene, 3 * ROWS);
    let planned = scene.command("plan", 0, &["--derive"]).expect(0).json;
    let fill = [&BY_ROWS[..], &["--derive", "--close"]].concat();
    let filled = scene.command("run", 0, &fill).expect_complete().json;
    assert_near("run", &planned["bytes_written"], filled["bytes_written"].as_u64().unwrap());
    assert!(planned["bytes_written_beside_writers"].as_u64() > planned["bytes_written"].as_u64());

    let closed = scene.command("plan", 0, &["--derive"]).expect(0).json;
    let published = wal_bytes(&scene, || scene.with_extension("publish", 0, &BY_ROWS));
    // Checkpoints write each page of the WAL once more.
    for plan in [planned, closed] {
        assert_near("publish", &plan["publication"]["bytes_written"], 2 * published);
    }
}

#[test]
fn and_plan_counts_the_relays_of_corrosion() {
    let scene = Replicas::new(1, 100, OWNER);
    scene.on(0, &alter("ALTER TABLE t ADD COLUMN owner TEXT"));
    let wire_bytes = || {
        let plan = scene.command("plan", 0, &["--derive", "--replicas", "3"]).expect(0).json;
        plan["publication"]["wire_bytes"].as_u64().unwrap()
    };
    let payload = wire_bytes();
    scene.imitate_corrosion();
    // Three agents sent 489 bytes for 203 of payload.
    assert_near("wire", &wire_bytes().into(), payload * 489 / 203);
}

//! A job works on behind a long read, waits for a long write lock, and says who holds either.

use crate::scene::{Running, Scene, eventually};

const DEFAULT_LIMIT: u64 = 64 << 20;

fn wal_bytes(folder: &Scene) -> u64 {
    folder.path("t.db-wal").metadata().unwrap().len()
}

fn wait_for_status(folder: &Scene, key: &str, words: &str) {
    eventually(words, || folder.status()[key].as_str().is_some_and(|text| text.contains(words)));
}

/// A table whose fill writes more than the default limit.
fn wide_table() -> Scene {
    let folder = Scene::with_rows(2000);
    let sql = "ALTER TABLE t ADD pad; UPDATE t SET pad = zeroblob(45000)";
    folder.conn().execute_batch(sql).unwrap();
    folder
}

fn expect_filled(folder: &Scene, running: Running) -> crate::scene::Output {
    let said = running.end().expect(0);
    assert_eq!(folder.number("SELECT count(*) FROM t WHERE label IS NOT 'l-' || a"), 0);
    said
}

#[test]
fn a_job_ends_behind_a_reader_and_says_what_it_leaves() {
    let folder = wide_table();
    let reader = folder.conn();
    reader.execute_batch("BEGIN; SELECT count(*) FROM t").unwrap();
    let named = format!("a long read by process {}", std::process::id());
    expect_filled(&folder, folder.start("run", &[])).says(&[&named, "wal_checkpoint"]);
    assert!(wal_bytes(&folder) > DEFAULT_LIMIT);
}

#[test]
fn a_limit_that_equals_the_default_holds_if_it_is_given() {
    let folder = wide_table();
    let reader = folder.conn();
    reader.execute_batch("BEGIN; SELECT count(*) FROM t").unwrap();
    let running = folder.start("run", &["--wal-bytes-max", "64MiB"]);
    wait_for_status(&folder, "pause_reason", "wal-bytes-max");
    assert!(wal_bytes(&folder) <= DEFAULT_LIMIT);
    reader.execute_batch("COMMIT").unwrap();
    expect_filled(&folder, running);
}

#[test]
fn the_end_of_its_window_stops_a_job_that_waits_for_a_reader() {
    let folder = wide_table();
    let reader = folder.conn();
    reader.execute_batch("BEGIN; SELECT count(*) FROM t").unwrap();
    let running = folder.start("run", &["--wal-bytes-max", "8MiB", "--rows-per-second", "20k"]);
    wait_for_status(&folder, "pause_reason", "wal-bytes-max");
    folder.run("tune", &[]).expect(0).prints("rows-per-second 20000");
    let hour = folder.number("SELECT (strftime('%H') + 3) % 24");
    folder.run("tune", &["--window", &format!("{hour:02}:00-{hour:02}:30[UTC]")]).expect(0);
    running.end().expect(4).prints("outside --window");
}

#[test]
fn a_wal_that_has_grown_behind_a_reader_is_truncated_beside_a_writer() {
    let folder = wide_table();
    let reader = folder.conn();
    let writer = folder.conn();
    writer.execute_batch("PRAGMA synchronous = NORMAL; CREATE TABLE visits (n)").unwrap();
    reader.execute_batch("BEGIN; SELECT count(*) FROM t").unwrap();
    // The job pauses near its end, until the read is over.
    let near_end = "SELECT max(rows_passed) > 1600 AND (SELECT user_version = 0 FROM \
                    pragma_user_version) FROM _dotfill_changes";
    folder.run("run", &["--stage", "1"]).expect(4);
    let running = folder.start("run", &["--pause-when", near_end, "--rows-per-second", "800"]);
    wait_for_status(&folder, "pause_reason", "pause-when");
    assert!(wal_bytes(&folder) > DEFAULT_LIMIT);
    reader.execute_batch("COMMIT; PRAGMA user_version = 1").unwrap();

    let visits = std::cell::Cell::new(0);
    eventually("the WAL is truncated", || {
        writer.execute_batch("INSERT INTO visits VALUES (1)").unwrap();
        visits.set(visits.get() + 1);
        wal_bytes(&folder) < DEFAULT_LIMIT
    });
    expect_filled(&folder, running);
    assert_eq!(folder.number("SELECT count(*) FROM visits"), visits.get());
    assert_eq!(folder.number("SELECT integrity_check = 'ok' FROM pragma_integrity_check"), 1);
}

#[test]
fn a_job_waits_for_a_write_lock_and_names_its_holder() {
    let folder = Scene::with_rows(100_000);
    let running = folder.start_with_clock(50, "run", &["--rows-per-second", "10"]);
    let has_column = "SELECT count(*) FROM pragma_table_info('t') WHERE name = 'label'";
    eventually("the fill begins", || folder.number(has_column) == 1);
    let app = folder.conn();
    app.execute_batch("BEGIN IMMEDIATE").unwrap();
    let named = format!("process {} holds the write lock", std::process::id());
    wait_for_status(&folder, "slow_reason", &named);
    // Commands that have not begun a job give up after 30 s.
    let seconds = if std::env::var_os("DOTFILL_TEST_LONG").is_some() { 35 } else { 2 };
    let time = std::time::Duration::from_secs(seconds);
    assert!(!crate::common::own_time::ends_within(running.id(), time));
    app.execute_batch("COMMIT").unwrap();

    folder.run("tune", &["--rows-per-second", "1000000"]).expect(0);
    expect_filled(&folder, running).says(&[&format!("slow: {named}")]);
    assert!(folder.status()["slow_reason"].is_null());
}

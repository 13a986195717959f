//! A Litestream that starts again skips frames if the WAL has restarted and still has frames from before. So beside its tables, a
//! job never leaves such a file. No Litestream runs here, as on a restored copy.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rusqlite::Connection;

use crate::scene::{Scene, call};

const FRAME_BYTES: u64 = 24 + 4096;
const TABLE: &str = "_litestream_seq";

/// Returns a database with this `table` and 12 MB to fill, and an application that never checkpoints.
fn create(table: &str) -> (Scene, Connection) {
    let folder = Scene::with_rows(30_000);
    let app = folder.conn();
    app.execute_batch(&format!(
        "PRAGMA synchronous = OFF; PRAGMA wal_autocheckpoint = 0; CREATE TABLE {table} (id, seq);
         CREATE TABLE visits (n); ALTER TABLE t ADD pad; UPDATE t SET pad = zeroblob(400);
         PRAGMA wal_checkpoint(TRUNCATE); INSERT INTO visits VALUES (zeroblob(2000000))"
    ))
    .unwrap();
    (folder, app)
}

/// Commits a row. Returns whether the last frame in the file then has another salt than its header.
fn write_and_find_old_frame(folder: &Scene, app: &Connection) -> bool {
    app.execute_batch("INSERT INTO visits VALUES (1); BEGIN IMMEDIATE").unwrap();
    let wal = File::open(folder.path("t.db-wal")).unwrap();
    let salt = |at| {
        let mut bytes = [0; 8];
        wal.read_exact_at(&mut bytes, at).unwrap();
        bytes
    };
    let frames = wal.metadata().unwrap().len() / FRAME_BYTES;
    let is_old = frames > 0 && salt(16) != salt(32 + (frames - 1) * FRAME_BYTES + 8);
    app.execute_batch("COMMIT").unwrap();
    is_old
}

#[test]
fn the_wal_keeps_its_limit_and_restarts_only_by_truncation() {
    for table in [TABLE, "other"] {
        let (folder, app) = create(table);
        let (folder, done) = (&folder, &AtomicBool::new(false));
        let (said, old_frames) = std::thread::scope(|scope| {
            let writer = scope.spawn(move || {
                let mut found = 0;
                while !done.load(Ordering::Relaxed) {
                    std::thread::sleep(Duration::from_millis(10));
                    found += u32::from(write_and_find_old_frame(folder, &app));
                }
                found + u32::from(write_and_find_old_frame(folder, &app))
            });
            let said = folder.run("run", &["--wal-bytes-max", "4MiB", "--json"]);
            done.store(true, Ordering::Relaxed);
            (said, writer.join().unwrap())
        });
        let report = said.expect(0).json();
        assert_eq!(report["rows_written"], 30_000);
        assert_eq!(old_frames > 0, table != TABLE, "{table}: {old_frames}");
        assert!(report["wal_bytes_max"].as_u64().unwrap() < 8 << 20, "{report}");
    }
}

#[test]
#[ignore = "slow"]
fn the_wal_keeps_its_limit_beside_reads_that_overlap() {
    // Only a job that stops committing lets reads of 300 ms move off the WAL.
    for (table, millis) in [(TABLE, 5), (TABLE, 100), ("other", 100)] {
        let (folder, _app) = create(table);
        let (readers, done) = ([(); 3].map(|()| folder.conn()), &AtomicBool::new(false));
        let said = std::thread::scope(|scope| {
            scope.spawn(move || {
                for reader in readers.iter().cycle().take_while(|_| !done.load(Ordering::Relaxed)) {
                    if !reader.is_autocommit() {
                        reader.execute_batch("COMMIT").unwrap();
                    }
                    reader.execute_batch("BEGIN; SELECT 1 FROM visits LIMIT 0").unwrap();
                    std::thread::sleep(Duration::from_millis(millis));
                }
            });
            let said = folder.run("run", &["--wal-bytes-max", "4MiB", "--json"]);
            done.store(true, Ordering::Relaxed);
            said
        });
        let report = said.expect(0).json();
        assert!(report["wal_bytes_max"].as_u64().unwrap() < 8 << 20, "{table}, {millis}: {report}");
    }
}

#[test]
fn no_command_lets_the_next_commit_restart_the_wal_in_place() {
    let (folder, app) = create(TABLE);
    folder.write("small.sql", "CREATE TABLE notes (body); PRAGMA wal_checkpoint(RESTART);");
    let (db, small, fill) = (folder.arg("t.db"), folder.arg("small.sql"), folder.arg("m.toml"));
    let commands: [&[&str]; 5] = [
        &["run", &small],
        &["run", &fill, "--stage", "2"],
        &["pause", &fill],
        &["rollback", &fill],
        &["shrink"],
    ];
    for command in commands {
        app.execute_batch("UPDATE visits SET n = randomblob(4500000) WHERE rowid = 1").unwrap();
        let said = call(&[command, &["--db", &db]].concat());
        assert!(!write_and_find_old_frame(&folder, &app), "{command:?}: {said:?}");
        if command[0] == "pause" {
            call(&["resume", &fill, "--db", &db]).expect(said.code);
        } else {
            said.expect(if command.contains(&"--stage") { 4 } else { 0 });
        }
    }
}

#[test]
fn a_job_removes_the_frames_that_a_restart_by_the_application_has_left() {
    let (folder, app) = create(TABLE);
    app.execute_batch("PRAGMA wal_checkpoint").unwrap();
    assert!(write_and_find_old_frame(&folder, &app), "premise");
    let running = folder.start("run", &["--rows-per-second", "10"]);
    crate::scene::eventually("a truncation", || !write_and_find_old_frame(&folder, &app));
    assert!(folder.number("SELECT count(*) FROM visits") < 400, "they were overwritten instead");
    drop(running);
}

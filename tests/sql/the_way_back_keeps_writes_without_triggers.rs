//! The rollback of a reversible file keeps a write that no trigger has logged, or stops for it.

use std::sync::atomic::Ordering::Relaxed;

use dotfill::internal::engine;
use parking_lot::Mutex;
use rusqlite::config::DbConfig;

use crate::a_reversible_file_goes_back::{POINTS, POINTS_DOWN, Trip};
use crate::sql_file::{AfterCommit, SqlFile, connect};

const DOCS: &str = "CREATE TABLE docs (id INTEGER PRIMARY KEY, size INT, body BLOB);
    INSERT INTO docs SELECT id, id, CAST('old' AS BLOB) FROM users";
const REBUILD: &str = "CREATE TABLE new (id INTEGER PRIMARY KEY, body BLOB NOT NULL);
    INSERT INTO new SELECT id, body FROM docs; DROP TABLE docs; ALTER TABLE new RENAME TO docs";

/// Writes the database and its mirror without triggers.
fn write_unseen(trip: Trip, sql: &str) -> Trip {
    for db in [&trip.scene.db, &trip.mirror] {
        let conn = connect(db);
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).unwrap();
        conn.execute_batch(sql).expect(sql);
    }
    trip
}

#[test]
fn a_cell_that_the_file_leaves_alone_stays() {
    for up in ["ALTER TABLE docs DROP size", "UPDATE docs SET size = size * 2", REBUILD] {
        let trip = Trip::new(DOCS, up).both("UPDATE docs SET body = x'00' WHERE id = 8");
        write_unseen(trip, "UPDATE docs SET body = x'01' WHERE id = 7").goes_back();
    }
}

#[test]
fn an_inserted_or_deleted_row_stops_the_rollback() {
    for write in ["INSERT INTO docs (id) VALUES (500)", "DELETE FROM docs WHERE id = 7"] {
        write_unseen(Trip::new(DOCS, "ALTER TABLE docs DROP size"), write).stops("triggers off");
    }
}

#[test]
fn a_converted_cell_stops_the_rollback() {
    let trip = Trip::new(DOCS, "UPDATE docs SET size = size * 2");
    write_unseen(trip, "UPDATE docs SET size = 0 WHERE id = 7").stops("column \"size\" of");

    let trip = Trip::new("", POINTS).down(POINTS_DOWN).write(
        "UPDATE users SET points = 50 WHERE id = 3",
        "UPDATE users SET score = 5 WHERE id = 3",
    );
    let conn = connect(&trip.scene.db);
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).unwrap();
    conn.execute_batch("UPDATE users SET points = 0 WHERE id = 6").unwrap();
    let trip = trip.stops("column \"points\" of");
    conn.execute_batch("UPDATE users SET points = 20 WHERE id = 6").unwrap();
    trip.goes_back();
}

#[test]
fn a_value_that_has_met_another_affinity_is_no_such_write() {
    let codes = "CREATE TABLE codes (id INTEGER PRIMARY KEY, code TEXT);
        INSERT INTO codes SELECT id, '00' || id FROM users";
    let up = "CREATE TEMP TABLE x (id INT, code INT); INSERT INTO x SELECT * FROM codes;
        DELETE FROM codes; INSERT INTO codes SELECT * FROM x";
    Trip::new(codes, up).goes_back();
}

#[test]
fn a_write_is_found_whatever_the_file_has_done_to_its_table() {
    let exchange = "UPDATE docs SET size = (SELECT sum(size) FROM docs WHERE id IN (7, 9)) - size WHERE id IN (7, 9)";
    for (up, write) in [
        ("DELETE FROM docs WHERE id > 100", "UPDATE docs SET body = x'01' WHERE id = 7"),
        ("UPDATE docs SET id = id + 1000", "DELETE FROM docs WHERE id = 1007"),
        ("UPDATE docs SET size = random() % 1000000", "UPDATE docs SET size = NULL WHERE id = 7"),
        ("UPDATE docs SET size = (SELECT score FROM users WHERE id = docs.id)", exchange),
        ("ALTER TABLE docs ADD seen INT", "UPDATE docs SET seen = 1 WHERE id = 7"),
    ] {
        let trip = Trip::new(DOCS, up).both("UPDATE docs SET body = x'00' WHERE id = 8");
        let conn = connect(&trip.scene.db);
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).unwrap();
        conn.execute_batch(write).unwrap();
        trip.stops("triggers off");
    }
}

#[test]
fn a_write_during_the_rollback_stays_or_stops_it() {
    for up in ["UPDATE docs SET size = size * 2", "DELETE FROM docs WHERE id > 100"] {
        // Each earlier commit is followed by a logged write to another row. One to the same row hides nothing.
        for moment in (2..).step_by(9) {
            let trip = Trip::new(DOCS, up);
            let (logged, unseen) = (connect(&trip.scene.db), connect(&trip.scene.db));
            unseen.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).unwrap();
            let mut commits = 0;
            let counter = &mut commits;
            let monitor = AfterCommit(Mutex::new(move || {
                *counter += 1;
                if *counter == moment {
                    unseen.execute_batch("UPDATE docs SET size = -1 WHERE id = 7").unwrap();
                    logged.execute_batch("UPDATE docs SET body = x'07' WHERE id = 7").unwrap();
                } else if *counter < moment {
                    logged.execute("UPDATE docs SET body = ?1 WHERE id = 8", [*counter]).unwrap();
                }
            }));
            let scene = &trip.scene;
            let ended = engine::rollback(&scene.db, &scene.migration(), &scene.options, &monitor);
            drop(monitor);
            if commits < moment {
                ended.expect("all writes are logged");
                assert!(moment > 5, "the rollback has had too few commits");
                break;
            }
            assert_eq!(scene.read("SELECT size FROM docs WHERE id = 7"), "-1", "{moment}: {up}");
            if let Err(error) = ended {
                assert!(error.to_string().contains("triggers off"), "{moment}: {error}");
            }
        }
    }
}

/// A reversible file on a table that is too large for the switch to add it up, unless it has few `rows`.
fn doubling(rows: u32) -> SqlFile {
    let schema = format!(
        "CREATE TABLE docs (id INTEGER PRIMARY KEY, size INT);
         WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < {rows}) INSERT INTO docs SELECT x, x FROM c"
    );
    let mut scene = SqlFile::reversible(&schema, "UPDATE docs SET size = size * 2");
    scene.options.tuning.batch_rows_max = 10_000;
    scene
}

/// Runs the file, and calls `act` right after the commit of its switch.
fn run_until_switch(scene: &SqlFile, mut act: impl FnMut() + Send) {
    let mut has_switched = false;
    let monitor = AfterCommit(Mutex::new(|| {
        if !has_switched && scene.read("SELECT size FROM docs WHERE id = 1") == "2" {
            has_switched = true;
            act();
        }
    }));
    engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).unwrap();
    scene.options.cancel.store(false, Relaxed);
    assert!(has_switched);
}

#[test]
fn a_write_right_after_the_switch_stops_the_rollback() {
    for (rows, stops) in [(100, false), (30_000, false), (30_000, true)] {
        let scene = doubling(rows);
        let unseen = Mutex::new(connect(&scene.db));
        unseen.lock().set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).unwrap();
        let set = |size: i64| {
            unseen.lock().execute("UPDATE docs SET size = ?1 WHERE id = 7", [size]).unwrap()
        };
        run_until_switch(&scene, || {
            set(-1);
            scene.write("DELETE FROM docs WHERE id = 8");
            scene.options.cancel.store(stops, Relaxed);
        });
        scene.run();
        let error = scene.try_rollback().unwrap_err();
        assert!(error.is_blocked() && error.to_string().contains("column \"size\" of"), "{error}");
        set(14);
        scene.try_rollback().unwrap();
        assert_eq!(scene.read("SELECT count(*) FROM docs WHERE size = id"), (rows - 1).to_string());
    }
}

#[test]
fn a_kill_before_the_checksums_are_stored_stops_the_rollback_of_a_large_table() {
    for (rows, is_known) in [(100, true), (30_000, false)] {
        let (scene, mut killed) = (doubling(rows), doubling(1));
        run_until_switch(&scene, || {
            std::fs::remove_file(&killed.db).unwrap();
            connect(&scene.db).execute("VACUUM INTO ?1", [killed.db.to_str()]).unwrap();
        });
        killed.write("PRAGMA journal_mode = WAL; DELETE FROM _dotfill_lease");
        killed.run();
        if !is_known {
            let error = killed.try_rollback().unwrap_err();
            assert!(error.is_blocked() && error.to_string().contains("--drop-anyway"), "{error}");
            killed.options.sql.drop_anyway = true;
        }
        killed.try_rollback().unwrap();
        assert_eq!(killed.read("SELECT count(*) FROM docs WHERE size = id"), rows.to_string());
    }
}

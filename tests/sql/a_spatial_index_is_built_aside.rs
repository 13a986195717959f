//! In place, an empty R-Tree is built aside, and gets the rows of the plain file.

use dotfill::internal::engine;
use parking_lot::Mutex;

use crate::nothing_grows_faster_than_its_table::{assert_plain_result, series, twins};
use crate::sql_file::{AfterCommit, SqlFile, assert_same, connect, contents};

const CREATE: &str = "CREATE VIRTUAL TABLE boxes USING rtree(id, x0, x1, y0, y1)";
const FILL: &str = "INSERT INTO boxes SELECT id, x, x, y, y FROM points";
const ASIDE: &str = "SELECT count(*) FROM sqlite_schema WHERE name GLOB '_dotfill_fill_*'";

/// Points in no spatial order.
fn points(rows: u64) -> String {
    format!(
        "CREATE TABLE points (id INTEGER PRIMARY KEY, x, y);
         {} INSERT INTO points SELECT x, x * 7919 % 10007, x * 104729 % 10009 FROM c",
        series(rows)
    )
}

fn scene(sql: &str) -> SqlFile {
    let mut scene = SqlFile::in_place(&points(5000), sql);
    scene.options.tuning.batch_rows_max = 500;
    scene
}

/// Runs the file, and calls `act` once, when a part of the R-Tree has been copied.
fn run_and_meanwhile(scene: &SqlFile, act: &(dyn Fn() + Sync)) {
    let (conn, mut has_acted) = (connect(&scene.db), false);
    let acted = &mut has_acted;
    let monitor = AfterCommit(Mutex::new(move || {
        if !*acted && conn.query_row(ASIDE, [], |row| row.get::<_, u64>(0)).unwrap() == 2 {
            act();
            *acted = true;
        }
    }));
    engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).unwrap();
    drop(monitor);
    assert!(has_acted);
}

#[test]
fn small_batches_do_not_write_the_index_again_and_again() {
    for (pragmas, sql) in [
        ("", format!("{CREATE}; {FILL}")),
        (
            "PRAGMA auto_vacuum = FULL; VACUUM;",
            "CREATE VIRTUAL TABLE \"a box\" USING rtree_i32(id, x0, x1, +name);
             INSERT OR REPLACE INTO \"a box\" SELECT id % 7000 - 50, x, x, 'p' || id FROM points ORDER BY y, id"
                .to_owned(),
        ),
    ] {
        let program = twins(&format!("{pragmas} {}", points(8000)), &sql);
        let line = "run m.sql --in-place --batch-rows-max 400 --hold-ms 1000 --json";
        let result = program.ends(0, line).json();
        assert_plain_result(&program, "");
        let size = std::fs::metadata(program.path("plain.db")).unwrap().len();
        assert!(result["bytes_written"].as_u64().unwrap() < 10 * size, "{size}: {result}");
        assert_eq!((&result["rows_written"], &*program.ask(ASIDE)), (&8000.into(), "0"));
    }
}

#[test]
fn a_row_that_the_application_adds_meanwhile_stays() {
    let (scene, write) =
        (scene(&format!("{CREATE}; {FILL}")), "INSERT INTO boxes VALUES (-1, 1, 2, 3, 4)");
    let wanted = SqlFile::new(&points(5000), &format!("{CREATE}; {write}; {FILL}")).in_one_go();
    run_and_meanwhile(&scene, &|| scene.write(write));
    assert_same(&contents(&scene.db), &wanted.unwrap(), &write);
    assert_eq!(scene.read(ASIDE), "0");
}

#[test]
fn an_entry_that_a_trigger_deletes_meanwhile_stays_deleted() {
    let trigger =
        "CREATE TRIGGER gone AFTER DELETE ON points BEGIN DELETE FROM Boxes WHERE id = old.id; END";
    let mut scene = SqlFile::in_place(&format!("{}; {CREATE}; {trigger}", points(5000)), FILL);
    scene.options.tuning.batch_rows_max = 500;
    let conn = connect(&scene.db);
    let has_begun = format!("SELECT ({ASIDE}) > 0 OR EXISTS (SELECT 1 FROM boxes)");
    let monitor = AfterCommit(Mutex::new(move || {
        if conn.query_row(&has_begun, [], |row| row.get(0)).unwrap() {
            conn.execute("DELETE FROM points WHERE id = 1", []).unwrap();
        }
    }));
    engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).unwrap();
    assert_eq!(scene.read("SELECT count(*) || ' ' || min(id) FROM boxes"), "4999 2");
}

#[test]
fn a_stopped_fill_begins_again_or_is_rolled_back() {
    use std::sync::atomic::Ordering::Relaxed;

    for continues in [true, false] {
        let scene = scene(&format!("{CREATE}; {FILL}"));
        let wanted = if continues { scene.in_one_go().unwrap() } else { contents(&scene.db) };
        run_and_meanwhile(&scene, &|| scene.options.cancel.store(true, Relaxed));
        assert_eq!(scene.read("SELECT count(*) || rtreecheck('boxes') FROM boxes"), "0ok");
        scene.options.cancel.store(false, Relaxed);
        if continues {
            scene.run();
        } else {
            scene.rollback();
        }
        assert_same(&contents(&scene.db), &wanted, &continues);
        assert_eq!(scene.read(ASIDE), "0");
    }
}

#[test]
fn a_failing_row_is_named_and_can_be_corrected() {
    let scene = scene(&format!("{CREATE}; {}", FILL.replace("x, x", "x, x - (y < 0)")));
    let wanted = scene.in_one_go().unwrap();
    scene.write("UPDATE points SET y = -y WHERE id = 4321");
    scene.fails(&["4321", "rtree constraint failed"]);
    scene.write("UPDATE points SET y = -y WHERE id = 4321");
    scene.run();
    assert_same(&contents(&scene.db), &wanted, &"after the correction");
}

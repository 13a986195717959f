//! After the switch, a rollback restores what it would restore in place, and gives no value to another row.

use dotfill::engine;

use crate::scene::{AfterCommit, Contents, Scene, contents};

/// The numbers from 1 to 120, as `i` of `n`. A table of so many rows is copied.
const N: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 120)";

/// Cuts over, and returns the former contents too.
#[track_caller]
fn switched(schema: &str, sql: &str) -> (Scene, Contents) {
    let mut scene = Scene::new(&schema.replace("$N", N), sql);
    (scene.options.sql.atomic, scene.options.tuning.batch_rows_max) = (true, 50);
    let before = contents(&scene.db);
    scene.run();
    (scene, before)
}

#[track_caller]
fn assert_restored(scene: &Scene, before: &Contents) {
    assert_eq!(scene.rollback().kept, [""; 0], "{}", scene.migration().text);
    assert!(contents(&scene.db) == *before, "{}", scene.migration().text);
}

const GAP: &str = "CREATE TABLE u (id TEXT PRIMARY KEY, email TEXT);
    $N INSERT INTO u SELECT 'k' || i, 'User' || i FROM n; DELETE FROM u WHERE id = 'k5'";
const LOWER: &str = "UPDATE u SET email = lower(email);";

#[test]
fn a_vacuum_shifts_no_former_value() {
    let (scene, before) = switched(GAP, LOWER);
    scene.write("VACUUM");
    assert_restored(&scene, &before);
    let (scene, before) = switched(GAP, &format!("{LOWER} VACUUM"));
    assert_restored(&scene, &before);
}

#[test]
fn rows_that_may_have_been_renumbered_are_refused() {
    let keyless = GAP.replace("PRIMARY KEY", "NOT NULL");
    for (schema, drops_index, writes) in
        [(GAP, true, "VACUUM"), (&keyless, false, "VACUUM; CREATE UNIQUE INDEX u_id ON u (id)")]
    {
        let (scene, _) = switched(schema, LOWER);
        if drops_index {
            // Earlier versions have left the former rows without one.
            let index =
                "SELECT name FROM sqlite_schema WHERE type = 'index' AND tbl_name GLOB '*_old*'";
            scene.write(&format!("DROP INDEX {}", scene.read(index)));
        }
        scene.write(writes);
        let after = contents(&scene.db);
        let error = scene.try_rollback().expect_err("a refusal").to_string();
        assert!(error.contains("may have renumbered") && contents(&scene.db) == after, "{error}");
    }
}

#[test]
fn a_vacuum_during_the_rollback_stops_it() {
    let schema =
        "CREATE TABLE u (id, n); $N INSERT INTO u SELECT i, i FROM n; DELETE FROM u WHERE id = 5";
    let (scene, _) = switched(schema, "UPDATE u SET n = -1");
    let monitor = AfterCommit(parking_lot::Mutex::new(|| {
        if scene.read("SELECT max(rowid) = 120 AND max(n) > 0 FROM u") == "1" {
            scene.write("VACUUM");
        }
    }));
    let done = engine::rollback(&scene.db, &scene.migration(), &scene.options, &monitor);
    assert!(done.expect_err("a refusal").to_string().contains("may have renumbered"));
    assert_eq!(scene.read("SELECT count(*) FROM u WHERE n NOT IN (id, -1)"), "0");
}

const CELLS: &str = "CREATE TABLE u (id INTEGER PRIMARY KEY, a TEXT, b TEXT);
    $N INSERT INTO u SELECT i, 'A' || i, 'B' || i FROM n";

#[test]
fn an_emptied_cell_is_restored_after_a_column_was_added() {
    let (scene, _) = switched(CELLS, "UPDATE u SET a = NULL WHERE id % 2");
    scene.write("ALTER TABLE u ADD z DEFAULT 1; UPDATE u SET z = 2 WHERE id = 3");
    assert_eq!(scene.rollback().kept, [""; 0]);
    assert_eq!(scene.read("SELECT count(*) FROM u WHERE a = 'A' || id"), "120");
}

#[test]
fn each_rollback_judges_a_row_with_an_emptied_cell_again() {
    for sql in ["UPDATE u SET a = NULL", "ALTER TABLE u RENAME b TO c; UPDATE u SET a = NULL"] {
        let (scene, before) = switched(CELLS, sql);
        scene.write("REPLACE INTO u VALUES (1, NULL, 'x'); DELETE FROM u WHERE id = 2");
        assert_eq!(scene.rollback().kept.len(), 2);
        scene.write("INSERT INTO u VALUES (2, NULL, 'new')");
        assert_eq!(scene.rollback().kept.len(), 2);
        assert_eq!(scene.read("SELECT id FROM u WHERE a IS NULL"), "1,2");
        scene.write("UPDATE u SET b = 'B' || id");
        assert_restored(&scene, &before);
    }
}

//! `--follow` applies an `UPDATE` again to what old clients write.

use crate::common::{dotfill, eventually, start};
use crate::scene::{HUNDRED, Scene};

#[test]
fn old_writes_are_converted_until_the_file_is_closed() {
    let scene = Scene::new(
        HUNDRED,
        "UPDATE t SET note = 'b' WHERE note = 'a'; UPDATE t SET note = 'c' || n WHERE note = 'b'",
    );
    let (file, db) = (scene.file.to_str().expect("a path"), scene.db.to_str().expect("a path"));
    let old = || scene.read("SELECT count(*) FROM t WHERE note <> 'c' || n");
    let running = start(&["run", file, "--db", db, "--follow", "--json"]);
    eventually("the first pass", || old() == "0");
    scene.write("INSERT INTO t VALUES (5, 7, 'a'); UPDATE t SET note = 'b' WHERE id = 10");
    eventually("the new rows", || old() == "0");
    running.interrupt().expect_code(4);
    scene.write("UPDATE t SET note = 'a' WHERE id < 100");
    dotfill(&["close", file, "--db", db, "--json"]).expect_code(0);
    assert_eq!(
        (old(), scene.read("SELECT count(*) FROM sqlite_schema WHERE type = 'trigger'")),
        ("0".into(), "0".into())
    );
}

#[test]
fn a_condition_that_a_written_row_still_matches_stops_it() {
    let mut scene = Scene::new(HUNDRED, "UPDATE t SET n = n * 100");
    scene.options.follow = true;
    scene.fails(&["m.sql:1", "needs a WHERE"]);
    scene.edit("UPDATE t SET n = n * 100 WHERE n > 0");
    scene.fails(&["row (10) still matches"]);
    scene.options.follow = false;
    scene.run();
    assert_eq!(scene.read("SELECT count(*) FROM t WHERE n = id * 10"), "100");
}

#[test]
fn a_row_that_is_converted_later_is_not_listed_as_left() {
    let mut scene = Scene::new(HUNDRED, "UPDATE t SET note = 'b' WHERE note = 'a'");
    scene.options.follow = true;
    scene.run_part(50.0);
    scene.options.follow = false;
    scene.write("INSERT INTO t VALUES (15, 7, 'a')");
    let left = scene.run().script.expect("a report").rows_left;
    assert_eq!((left, scene.read("SELECT DISTINCT note FROM t")), (0, "b".to_owned()));
}

//! `--follow` applies an `UPDATE` again to what old clients write.

use crate::sql_file::{AfterCommit, HUNDRED, SqlFile, connect};

#[test]
fn a_condition_that_a_written_row_still_matches_stops_it() {
    let mut scene = SqlFile::new(HUNDRED, "UPDATE t SET n = n * 100");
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
    let mut scene = SqlFile::new(HUNDRED, "UPDATE t SET note = 'b' WHERE note = 'a'");
    scene.options.follow = true;
    scene.run_part(50.0);
    scene.options.follow = false;
    scene.write("INSERT INTO t VALUES (15, 7, 'a')");
    let left = scene.run().script.expect("a report").rows_left;
    assert_eq!((left, scene.read("SELECT DISTINCT note FROM t")), (0, "b".to_owned()));
}

/// Runs half of a followed file. The next `run` finishes it, and catches up once.
fn half_followed(schema: &str, sql: &str) -> SqlFile {
    let mut scene = SqlFile::new(&format!("{HUNDRED} ALTER TABLE t ADD cents INT; {schema}"), sql);
    scene.options.follow = true;
    scene.run_part(50.0);
    scene.options.follow = false;
    scene
}

#[test]
fn a_stale_row_stays_listed_when_its_key_changes() {
    let scene = half_followed("", "UPDATE t SET cents = n * 100 WHERE cents IS NULL");
    scene.write("UPDATE t SET n = 7 WHERE id = 10");
    scene.run();
    scene.write("UPDATE t SET id = id + 1 WHERE id <= 20");
    scene.run();
    assert_eq!(scene.keys_left(), ["11"]);
}

#[test]
fn a_value_is_stale_once_the_follower_has_changed_its_source() {
    let sql = "UPDATE t SET cents = n * 100 WHERE cents IS NOT n * 100; UPDATE t SET note = cents WHERE note = 'a'";
    let scene = half_followed("", sql);
    scene.run();
    scene.write("UPDATE t SET n = 7 WHERE id = 10");
    scene.run();
    assert_eq!(scene.keys_left(), ["10"]);
}

#[test]
fn a_row_that_matches_again_because_its_lookup_has_changed_does_not_stop_it() {
    let rates =
        "CREATE TABLE rates (id INTEGER PRIMARY KEY, rate); INSERT INTO rates SELECT n, 1 FROM t";
    let value = "(SELECT rate FROM rates WHERE rates.id = n)";
    let scene =
        half_followed(rates, &format!("UPDATE t SET cents = {value} WHERE cents IS NOT {value}"));
    let conn = connect(&scene.db);
    let writer = AfterCommit(parking_lot::Mutex::new(move || {
        conn.execute("UPDATE rates SET rate = rate + 1", []).unwrap();
    }));
    dotfill::internal::engine::run(&scene.db, &scene.migration(), &scene.options, &writer).unwrap();
    assert_eq!(scene.read("SELECT count(cents) FROM t"), "100");
}

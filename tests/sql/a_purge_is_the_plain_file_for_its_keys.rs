//! Without flags, a batch of a purge treats the rows that the application has written as the plain file would.

use crate::sql_file::{SqlFile, assert_same, contents};

/// Owner `n` has the items `n`, `n + 100` and `n + 200`. The even owners are done.
const SCHEMA: &str = "CREATE TABLE owners (id INTEGER PRIMARY KEY, is_done INTEGER, note TEXT);
    CREATE TABLE items (id INTEGER PRIMARY KEY, owner INTEGER, at INTEGER, token UNIQUE, note TEXT);
    CREATE INDEX by_owner ON items (owner); CREATE TABLE archive (id INTEGER PRIMARY KEY, note TEXT);
    CREATE TABLE logs (at INTEGER); INSERT INTO logs VALUES (1), (9);
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 60)
    INSERT INTO owners SELECT x, x % 2 = 0, NULL FROM c;
    INSERT INTO items SELECT id + column1, id, column1, id + column1, NULL FROM owners, (VALUES (0), (100), (200));";
const DONE: &str = "owner IN (SELECT id FROM owners WHERE is_done)";
const CASCADE: &str =
    "CREATE TRIGGER gone BEFORE DELETE ON owners BEGIN DELETE FROM items WHERE owner = old.id; END";
const NEWEST: &str = "DELETE FROM items WHERE id NOT IN (SELECT id FROM
    (SELECT id, row_number() OVER w AS n FROM items WINDOW w AS (PARTITION BY owner ORDER BY at DESC)) WHERE n <= 1)";

/// Makes `writes`, which concern rows that no batch has reached, after the first batches.
fn assert_writes_come_first(more_schema: &str, sql: &str, writes: &str) {
    let [scene, plain] = [(); 2].map(|()| SqlFile::new(&format!("{SCHEMA} {more_schema}"), sql));
    scene.run_part(10.0);
    scene.write(writes);
    plain.write(writes);
    assert_eq!(scene.run().script.unwrap().way.as_deref(), Some("in place"), "{sql}");
    assert_same(&contents(&scene.db), &plain.in_one_go().unwrap(), &sql);
    assert_eq!(scene.keys_left(), [""; 0], "{sql}");
}

#[test]
fn a_written_row_goes_if_it_still_matches_under_any_key() {
    let writes =
        "UPDATE items SET note = 'a' WHERE id = 160; UPDATE items SET at = 500 WHERE id = 159;
        UPDATE items SET id = -1 WHERE id = 158; UPDATE items SET id = 900, at = 7 WHERE id = 157;
        UPDATE items SET at = 8 WHERE id = 155;
        DELETE FROM items WHERE id = 154; UPDATE items SET id = 154 WHERE id = 254";
    let archive = "INSERT INTO archive SELECT id, note FROM items WHERE at < 150;";
    for sql in [
        format!("{archive} DELETE FROM items WHERE at < 150"),
        format!("{archive} DELETE FROM items WHERE id IN (SELECT id FROM archive)"),
        "DELETE FROM items WHERE at < 150 AND at < unixepoch('now')".to_owned(),
    ] {
        let replacing = format!("{writes}; REPLACE INTO items VALUES (156, 56, 1, 'new', 'b')");
        assert_writes_come_first("", &sql, &replacing);
    }
    // This runs range by range, where a new row comes after the file.
    let inserting = format!("{writes}; INSERT INTO items VALUES (99, 1, 999, 'new', NULL)");
    assert_writes_come_first("", "DELETE FROM items WHERE at < 150", &inserting);
}

#[test]
fn a_parent_goes_with_the_children_that_it_has_by_then() {
    let writes =
        "UPDATE items SET note = 'a' WHERE owner = 60; UPDATE owners SET is_done = 0 WHERE id = 58;
        INSERT INTO items VALUES (900, 56, 1, 'new', NULL); UPDATE items SET id = -1 WHERE id = 54;
        UPDATE items SET owner = 52 WHERE id = 53; UPDATE items SET owner = 49 WHERE id = 50;
        DELETE FROM items WHERE id IN (48, 148); REPLACE INTO items VALUES (901, 48, 1, 248, NULL)";
    let exists = "EXISTS (SELECT 1 FROM owners o WHERE o.id = items.owner AND o.is_done)";
    for (schema, sql) in [
        ("", format!("DELETE FROM items WHERE {DONE}; DELETE FROM owners WHERE is_done")),
        (CASCADE, "DELETE FROM owners WHERE is_done".to_owned()),
        ("", format!("DELETE FROM items WHERE {DONE}")),
        ("", format!("DELETE FROM items WHERE {exists}")),
        (
            "",
            "DELETE FROM items WHERE owner NOT IN (SELECT id FROM owners WHERE NOT is_done)"
                .to_owned(),
        ),
    ] {
        assert_writes_come_first(schema, &sql, writes);
    }
}

#[test]
fn a_row_that_a_write_pushes_out_of_the_newest_goes_with_its_group() {
    let writes = "UPDATE items SET at = 999 WHERE id = 60; INSERT INTO items VALUES (900, 59, 999, 'new', NULL);
        DELETE FROM items WHERE id = 58; REPLACE INTO items VALUES (901, 58, 999, 158, NULL)";
    assert_writes_come_first("", NEWEST, writes);
}

#[test]
fn a_row_that_is_touched_after_the_files_instant_is_not_in_the_future() {
    let scene = SqlFile::new(
        &format!("{SCHEMA} UPDATE items SET at = 9e9"),
        "DELETE FROM items WHERE at > julianday('now')",
    );
    scene.run_part(10.0);
    scene.write("UPDATE items SET at = julianday('now') WHERE id = 260");
    scene.run();
    assert_eq!(scene.read("SELECT id FROM items"), "260");
}

#[test]
fn a_new_row_with_the_key_of_an_archived_one_stays() {
    let scene = SqlFile::new(
        SCHEMA,
        "INSERT INTO archive SELECT id, note FROM items WHERE at = 0; DELETE FROM items WHERE id IN (SELECT id FROM archive)",
    );
    scene.run_part(10.0);
    scene.write("INSERT INTO items VALUES (1, 1, 5, 'new', NULL)");
    scene.run();
    assert_eq!(scene.read("SELECT id FROM items WHERE id < 100"), "1");
}

#[test]
fn a_stopped_purge_keeps_its_rules() {
    let sql = format!("DELETE FROM items WHERE {DONE}; DELETE FROM owners WHERE is_done");
    for (is_in_place, left) in [(true, "60"), (false, "")] {
        let mut scene = SqlFile::new(SCHEMA, &sql);
        scene.options.sql.in_place = is_in_place;
        scene.run_part(10.0);
        scene.write("INSERT INTO items VALUES (900, 60, 1, 'new', NULL)");
        scene.options.sql.in_place = !is_in_place;
        scene.run();
        assert_eq!(scene.read("SELECT id FROM owners WHERE is_done"), left);
    }
}

#[test]
fn any_other_delete_cuts_over_unless_it_repeats_and_can_only_leave_rows() {
    let old = "DELETE FROM items WHERE at < 150;";
    let average =
        "INSERT INTO archive SELECT owner, avg(at) FROM items WHERE at < 150 GROUP BY owner;";
    for (sql, in_batches) in [
        (format!("{old} DELETE FROM logs WHERE at < 5"), [true, true]),
        (format!("{old} DELETE FROM items WHERE id > 250"), [false, true]),
        (
            format!("{old} DELETE FROM owners WHERE id NOT IN (SELECT owner FROM items)"),
            [false, true],
        ),
        (format!("{old} INSERT INTO logs VALUES (5)"), [false, true]),
        (format!("{average} {old}"), [false, true]),
        (format!("{old} DELETE FROM owners WHERE id IN (SELECT owner FROM items)"), [false, false]),
        (
            format!("INSERT INTO archive SELECT id, note FROM items WHERE at <= 149; {old}"),
            [false, false],
        ),
        (
            format!("DELETE FROM items WHERE {DONE}; DELETE FROM owners WHERE is_done = 1"),
            [false, false],
        ),
    ] {
        for (repeats, wanted) in [false, true].into_iter().zip(in_batches) {
            let mut scene = SqlFile::new(SCHEMA, &sql);
            (scene.options.sql.repeat, scene.options.tuning.batch_rows_max) = (repeats, 1000);
            let plain = scene.in_one_go().unwrap();
            let way = scene.run().script.unwrap().way.unwrap();
            assert_eq!(way == "in place", wanted, "{sql}, repeats: {repeats}");
            assert_same(&contents(&scene.db), &plain, &sql);
        }
    }
}

#[test]
fn a_parent_that_points_at_its_child_stays_in_batches() {
    let schema = "ALTER TABLE owners ADD last REFERENCES states ON DELETE SET NULL;
        CREATE TABLE states (id INTEGER PRIMARY KEY, owner REFERENCES owners ON DELETE CASCADE);
        INSERT INTO states SELECT id, id FROM owners; UPDATE owners SET last = id";
    let sql = format!(
        "PRAGMA foreign_keys = ON; DELETE FROM items WHERE {DONE}; DELETE FROM owners WHERE is_done"
    );
    assert_writes_come_first(schema, &sql, "UPDATE owners SET is_done = 0 WHERE id = 60");
}

#[test]
fn a_window_that_its_deletes_renumber_keeps_each_group_in_one_batch() {
    let sql = "DELETE FROM items WHERE id IN (SELECT id FROM (SELECT id, row_number() OVER w AS n FROM items
        WINDOW w AS (PARTITION BY owner ORDER BY id)) WHERE n % 7 > 0)";
    let writes =
        "INSERT INTO items VALUES (900, 1000, 1, 'new', NULL); DELETE FROM items WHERE id = 900";
    assert_writes_come_first("UPDATE items SET owner = owner % 2", sql, writes);
}

#[test]
fn costly_children_that_no_write_can_save_go_before_their_parent() {
    let schema = "CREATE TABLE lines (id INTEGER PRIMARY KEY, owner INTEGER REFERENCES owners);
        INSERT INTO lines SELECT id, 1 FROM items;
        CREATE TRIGGER gone AFTER DELETE ON lines BEGIN DELETE FROM items WHERE id = old.id; END";
    let scene = SqlFile::new(
        &format!("{SCHEMA} {schema}"),
        "DELETE FROM lines WHERE owner = 1; DELETE FROM owners WHERE id = 1",
    );
    let mut counts = vec![180];
    let monitor = crate::sql_file::AfterCommit(parking_lot::Mutex::new(|| {
        counts.push(scene.read("SELECT count(*) FROM lines").parse::<u64>().unwrap());
    }));
    dotfill::internal::engine::run(&scene.db, &scene.migration(), &scene.options, &monitor)
        .unwrap();
    assert!(counts.windows(2).all(|pair| pair[0] - pair[1] <= 7), "{counts:?}");
    assert_eq!(
        scene.read("SELECT count(*) FROM lines UNION ALL SELECT count(*) FROM owners"),
        "0,59"
    );
}

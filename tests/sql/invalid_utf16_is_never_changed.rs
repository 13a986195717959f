//! A text with half of a surrogate pair does not survive a conversion to UTF-8.

use crate::a_file_cuts_over::prepare;
use crate::sql_file::{HUNDRED, SqlFile, assert_same, connect, contents};

/// Half of a pair at the end of a text, and before another character.
const TEXTS: [&str; 2] = ["CAST(x'41003DD8' AS TEXT)", "CAST(x'3DD84100' AS TEXT)"];

fn scene(schema: &str, sql: &str) -> SqlFile {
    let mut scene = SqlFile::new("", sql);
    scene.db.set_file_name("wide.db");
    let all =
        format!("PRAGMA encoding = 'UTF-16le'; PRAGMA journal_mode = WAL; {HUNDRED} {schema}");
    connect(&scene.db).execute_batch(&all).unwrap();
    scene.options.sql.atomic = true;
    scene
}

#[test]
fn a_copy_refuses_such_a_text_until_it_is_corrected() {
    let groups = "CREATE TABLE w (note TEXT PRIMARY KEY, n); INSERT INTO w SELECT note, max(n) FROM t GROUP BY note";
    let largest = "CREATE TABLE w (n INT PRIMARY KEY, note); INSERT INTO w SELECT n, max(note) FROM t GROUP BY n";
    for (sql, text) in [("UPDATE t SET n = -n", TEXTS[0]), (groups, TEXTS[1]), (largest, TEXTS[0])]
    {
        for is_prepared in [false, true] {
            let mut scene = scene("", sql);
            let expected = scene.in_one_go();
            if is_prepared {
                prepare(&mut scene);
            }
            scene.write(&format!("UPDATE t SET note = {text} WHERE id = 40"));
            scene.fails(&["not valid UTF-16", "row (40)"]);
            scene.write("UPDATE t SET note = 'a' WHERE id = 40");
            scene.run();
            assert_same(&contents(&scene.db), &expected.expect("the plain file succeeds"), &sql);
        }
    }
}

#[test]
fn batches_refuse_such_a_text_until_it_is_corrected() {
    let files =
        ["UPDATE t SET n = note", "CREATE TABLE w (note); INSERT INTO w SELECT note FROM t"];
    for (sql, text) in files.into_iter().zip(TEXTS) {
        let mut scene = scene("", sql);
        (scene.options.sql.atomic, scene.options.sql.in_place) = (false, true);
        let expected = scene.in_one_go().expect("the plain file succeeds");
        scene.write(&format!("UPDATE t SET note = {text} WHERE id = 400"));
        scene.fails(&["not valid UTF-16", "row (400)"]);
        scene.write("UPDATE t SET note = 'a' WHERE id = 400");
        scene.run();
        assert_same(&contents(&scene.db), &expected, &sql);
    }
}

#[test]
fn a_unique_index_finds_such_duplicates() {
    for (text, is_prepared) in [(TEXTS[0], false), (TEXTS[1], true)] {
        let mut scene = scene("UPDATE t SET note = id", "CREATE UNIQUE INDEX i ON t (note)");
        if is_prepared {
            prepare(&mut scene);
        }
        scene.write(&format!("UPDATE t SET note = {text} WHERE id IN (40, 50)"));
        scene.fails(&["UNIQUE constraint failed", "row (50)"]);
        scene.write("DELETE FROM t WHERE id = 50");
        scene.run();
        assert!(contents(&scene.db).contains_key("'i'"));
    }
}

#[test]
fn such_a_key_is_refused() {
    let keyed =
        "CREATE TABLE k (id TEXT PRIMARY KEY, n) WITHOUT ROWID; INSERT INTO k SELECT id, n FROM t";
    for is_prepared in [false, true] {
        let mut scene = scene(keyed, "CREATE UNIQUE INDEX i ON k (n)");
        if is_prepared {
            prepare(&mut scene);
        }
        scene.write(&format!("INSERT INTO k VALUES ({}, 1)", TEXTS[1]));
        scene.fails(&["table \"k\"", "not valid UTF-16"]);
    }
}

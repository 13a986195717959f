//! The file inserts rows whose ids `SQLite` assigns, or rows that look up their own table, and the application writes before
//! the switch.

use std::time::Duration;

use crate::a_file_cuts_over::prepare;
use crate::sql_file::SqlFile;

fn scene(rows: u32, schema: &str, sql: &str) -> SqlFile {
    let numbers = format!(
        "CREATE TABLE n (i INTEGER PRIMARY KEY);
         WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < {rows}) INSERT INTO n SELECT i FROM c;"
    );
    SqlFile::new(&format!("{numbers} {schema}"), sql)
}

#[test]
fn an_id_that_the_application_has_spent_is_not_given_out_again() {
    let schema = "CREATE TABLE jobs (id INTEGER PRIMARY KEY AUTOINCREMENT, kind TEXT, user INT);
                  INSERT INTO jobs (kind, user) SELECT 'mail', i FROM n";
    let add = "INSERT INTO jobs (kind, user) SELECT 'mail', i FROM n WHERE i <= 25; DELETE FROM jobs WHERE id > 305";
    for (first, mails) in [("", "305"), ("DELETE FROM jobs;", "0")] {
        let sql = format!("{first} INSERT INTO jobs (kind, user) SELECT 'fill', i FROM n");
        let mut scene = scene(300, schema, &sql);
        for _ in 0..2 {
            prepare(&mut scene);
            scene.write(add);
        }
        scene.run();
        let fills = "SELECT min(id) || ' ' || count(*) || ' ' || count(DISTINCT user) FROM jobs WHERE kind = 'fill'";
        assert_eq!(scene.read(fills), "351 300 300", "{sql}");
        assert_eq!(scene.read("SELECT count(*) FROM jobs WHERE kind = 'mail'"), mails);
        assert_eq!(
            scene.read("SELECT seq >= (SELECT max(id) FROM jobs) FROM sqlite_sequence"),
            "1"
        );
    }
}

#[test]
fn a_new_row_does_not_take_the_id_of_a_row_that_it_looks_up() {
    let mut scene = scene(
        300,
        "CREATE TABLE users (id INTEGER PRIMARY KEY, name TEXT NOT NULL, org INT); INSERT INTO users SELECT i, 'u' || i, i FROM n;
         CREATE TABLE guests (id INTEGER PRIMARY KEY, name TEXT NOT NULL, host INT); INSERT INTO guests SELECT i, 'g' || i, i FROM n",
        "CREATE TABLE people (id INTEGER PRIMARY KEY, name TEXT, note TEXT);
         INSERT INTO people SELECT id, name, i FROM users JOIN n ON i = org;
         INSERT INTO people (name, note) SELECT g.name, u.name FROM guests g JOIN users u ON u.id = host",
    );
    prepare(&mut scene);
    scene.write(
        "INSERT INTO guests (name, host) SELECT 'new' || i, 3 + i % 2 * 4 FROM n WHERE i <= 10",
    );
    scene.run();
    assert_eq!(scene.read("SELECT count(*) FROM people WHERE name = 'u' || id"), "300");
    assert_eq!(scene.read("SELECT count(*) FROM people WHERE id > 300"), "310");
}

#[test]
fn a_row_that_is_to_get_a_new_id_loses_its_own() {
    let mut scene = scene(
        300,
        "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT NOT NULL, gone INT); INSERT INTO t SELECT i, 'u' || i, 0 FROM n",
        "CREATE TABLE r (id INTEGER PRIMARY KEY, name TEXT NOT NULL);
         INSERT INTO r SELECT id, name FROM t WHERE NOT gone; INSERT INTO r (name) SELECT name FROM t WHERE gone",
    );
    prepare(&mut scene);
    scene.write("UPDATE t SET gone = 1, name = 'new' WHERE id = 1");
    scene.run();
    assert_eq!(scene.read("SELECT id FROM r WHERE name = 'new'"), "301");
}

/// A slice also converts the parents of its rows, which fails unless it has their parents too.
#[test]
fn a_required_value_from_the_same_table_catches_up() {
    let mut scene = scene(
        2100,
        "CREATE TABLE t (id INTEGER PRIMARY KEY, up INT NOT NULL, name TEXT, data BLOB); CREATE INDEX t_up ON t (up);
         INSERT INTO t SELECT i, max(1, i / 8), 'n' || i, x'00' FROM n",
        "CREATE TABLE r (id INTEGER PRIMARY KEY, up_name TEXT NOT NULL, data BLOB);
         INSERT INTO r SELECT id, (SELECT name FROM t AS p WHERE p.id = t.up), data FROM t; DROP TABLE t",
    );
    scene.options.sql.max_lock = Some(Duration::ZERO);
    scene.switches_after("UPDATE t SET name = 'other' WHERE id = 200; INSERT INTO t VALUES (3000, 2000, 'new', NULL)");
}

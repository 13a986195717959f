//! A file must state the setting of foreign keys if their actions would reach the children of a key that it stores again.

use crate::sql_file::{SqlFile, assert_same, contents};

const SCHEMA: &str = "CREATE TABLE plan (id INTEGER PRIMARY KEY, name TEXT);
    CREATE TABLE member (plan REFERENCES plan ON DELETE CASCADE); CREATE TABLE source (id, name);
    INSERT INTO plan VALUES (1, 'a'), (2, 'b'), (3, 'c'); INSERT INTO member VALUES (1), (2);
    INSERT INTO source VALUES (2, 'x'), (3, 'y')";

#[test]
fn such_a_file_is_refused_until_it_does() {
    for sql in [
        "REPLACE INTO plan VALUES (7, 'x'), (1, 'y')",
        "INSERT OR REPLACE INTO plan (name, id) SELECT name, id FROM source",
        "DELETE FROM plan WHERE id = 2; INSERT INTO plan (name, id) VALUES ('x', 2)",
        "UPDATE OR REPLACE plan SET id = 2 WHERE id = 3",
        "DELETE FROM plan; INSERT INTO plan (name) VALUES ('x'), ('y')",
        "CREATE TEMP TABLE old AS SELECT * FROM plan; DELETE FROM plan; INSERT INTO plan SELECT * FROM old",
    ] {
        let mut scene = SqlFile::new(SCHEMA, sql);
        let before = contents(&scene.db);
        scene.fails(&["\"member\"", "--foreign-keys off"]);
        assert_same(&contents(&scene.db), &before, &sql);
        scene.options.sql.foreign_keys = Some(false);
        scene.run();
        assert_eq!(scene.read("SELECT plan FROM member"), "1,2", "{sql}");
    }
}

#[test]
fn other_files_run_with_foreign_keys() {
    for sql in [
        "REPLACE INTO plan VALUES (3, 'x'), (4, 'y')",
        "REPLACE INTO plan (name) VALUES ('x')",
        "UPDATE OR REPLACE plan SET name = 'x'",
        "REPLACE INTO plan SELECT * FROM source WHERE id = 3",
        "DELETE FROM plan WHERE id = 2; INSERT INTO plan VALUES (4, 'x')",
        "INSERT INTO plan VALUES (1, 'x') ON CONFLICT DO UPDATE SET name = 'x'",
        "PRAGMA foreign_keys = ON; REPLACE INTO plan VALUES (1, 'x')",
    ] {
        let scene = SqlFile::new(SCHEMA, sql);
        let wanted = scene.in_one_go().expect(sql);
        scene.run();
        assert_same(&contents(&scene.db), &wanted, &sql);
    }
}

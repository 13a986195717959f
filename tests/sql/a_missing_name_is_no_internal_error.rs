//! A column that the file or the application has dropped, renamed or not yet added makes none of
//! dotfill's own queries fail.

use crate::program::Program;

const SCHEMA: &str = "CREATE TABLE parent (id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (1);
    CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, n, parent_id REFERENCES parent);
    INSERT INTO t SELECT value, 'a' || value, 0, NULL FROM generate_series(1, 200);";
const WAYS: [&str; 2] = ["--in-place", "--atomic"];

#[test]
fn a_file_may_remove_the_column_that_it_has_matched() {
    for (condition, change) in
        [("name LIKE 'a1_'", "DROP name"), ("name GLOB 'a1?'", "RENAME name TO title")]
    {
        for way in WAYS {
            let program = Program::new(SCHEMA);
            program.write(
                "m.sql",
                &format!("UPDATE t SET n = 1 WHERE {condition}; ALTER TABLE t {change}"),
            );
            program.ends(0, &format!("run m.sql {way}"));
            assert_eq!(program.ask("SELECT sum(n) FROM t"), "10", "{change} {way}");
        }
    }
}

#[test]
fn only_a_referring_row_keeps_a_parent_whatever_its_key_is_called_later() {
    for (change, code) in [
        ("ADD other_id REFERENCES parent", 2),
        ("RENAME parent_id TO former_id", 2),
        ("RENAME TO u; ALTER TABLE U RENAME parent_id TO former_id", 6),
    ] {
        for way in WAYS {
            let program =
                Program::new(&format!("{SCHEMA} UPDATE t SET parent_id = 1 WHERE id = 7"));
            program.write(
                "m.sql",
                &format!("PRAGMA foreign_keys = ON; DROP TABLE parent; ALTER TABLE t {change}"),
            );
            let run = format!("run m.sql {way}");
            program.ends(code, &run).says(&["never cascades"]);
            assert_eq!(program.ask("SELECT id FROM parent"), "1", "{change} {way}");

            program.ask("UPDATE t SET parent_id = NULL");
            program.ends(0, &run);
            assert_eq!(program.ask("PRAGMA table_info(parent)"), "", "{change} {way}");
        }
    }
}

#[test]
fn a_rollback_is_blocked_until_the_application_restores_the_name() {
    const OBJECTS: &str = "SELECT name FROM sqlite_schema WHERE name IN ('i', 'v') ORDER BY 1";
    for (sql, obstacle, remedy) in [
        ("DROP INDEX i", "ALTER TABLE t RENAME n TO m", "ALTER TABLE t RENAME m TO n"),
        ("DROP VIEW v", "CREATE TABLE v (x)", "DROP TABLE v"),
        (
            "ALTER TABLE t RENAME n TO m",
            "ALTER TABLE t RENAME m TO k",
            "ALTER TABLE t RENAME k TO m",
        ),
    ] {
        let program =
            Program::new(&format!("{SCHEMA} CREATE INDEX i ON t (n); CREATE VIEW v AS SELECT 1"));
        program.write("m.sql", sql);
        program.ends(0, "run m.sql --in-place");
        program.ask(obstacle);
        program.ends(6, "rollback m.sql").says(&["remove the cause"]);
        program.ask(remedy);
        program.ends(0, "rollback m.sql");
        assert_eq!(
            program.ask(&format!("{OBJECTS}; SELECT count(n) FROM t")),
            "i\nv\n200",
            "{sql}"
        );
    }
}

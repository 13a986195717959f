//! A switch that renames many tables hides its own from the statements. No row and no page is lost by that.

use crate::program::Program;
use crate::sql_file::{assert_same, connect, contents};

const WRITES: &str = "UPDATE t1 SET n = -1 WHERE id = 7; DELETE FROM t4 WHERE id = 9";

fn numbered(tables: std::ops::Range<usize>, sql: &str) -> String {
    tables.map(|n| sql.replace('#', &n.to_string())).collect()
}

fn database(auto_vacuum: &str, tables: usize, rows: usize) -> Program {
    let table = format!(
        "CREATE TABLE t# (id INTEGER PRIMARY KEY AUTOINCREMENT, n INT, word TEXT UNIQUE); CREATE INDEX i# ON t# (n);
         INSERT INTO t# SELECT value, value * #, 'w' || value FROM generate_series(1, {rows});"
    );
    Program::new(&format!(
        "PRAGMA auto_vacuum = {auto_vacuum}; PRAGMA journal_mode = WAL; CREATE TABLE marks (name UNIQUE); {}",
        numbered(0..tables, &table)
    ))
}

fn rebuilds(tables: std::ops::Range<usize>) -> String {
    numbered(
        tables,
        "CREATE TABLE n# (id INTEGER PRIMARY KEY AUTOINCREMENT, n INT NOT NULL, word TEXT UNIQUE);
         INSERT INTO n# SELECT * FROM t#; DROP TABLE t#; ALTER TABLE n# RENAME TO t#;
         CREATE INDEX i# ON t# (n); CREATE INDEX j# ON t# (word, n);",
    )
}

#[test]
#[ignore = "slow"]
fn the_result_is_that_of_one_go() {
    let two_series =
        format!("{} INSERT INTO marks VALUES ('half'); {}", rebuilds(0..4), rebuilds(4..8));
    for (auto_vacuum, tables, rows, sql) in [
        ("NONE", 8, 150, two_series),
        ("FULL", 5, 150, rebuilds(0..5)),
        ("NONE", 5, 5000, rebuilds(0..5)),
    ] {
        let program = database(auto_vacuum, tables, rows);
        let (db, plain) = (program.path("a.db"), program.path("plain.db"));
        std::fs::copy(&db, &plain).unwrap();
        connect(&plain).execute_batch(&format!("{WRITES}; {sql}")).unwrap();
        program.write("m.sql", &sql);
        program.ends(4, "run m.sql --prepare");
        program.ask(WRITES);
        program.ends(0, "run m.sql");
        assert_same(&contents(&db), &contents(&plain), &format!("{auto_vacuum} {rows}"));
        let left = "PRAGMA integrity_check; SELECT name FROM sqlite_schema WHERE type = 'view'";
        assert_eq!(program.ask(left), "ok");
    }
}

#[test]
fn the_former_tables_come_back() {
    let program = database("NONE", 5, 150);
    let before = contents(&program.path("a.db"));
    program.write("m.sql", &rebuilds(0..5));
    program.ends(0, "run m.sql --reversible");
    program.ends(0, "rollback m.sql");
    assert_same(&contents(&program.path("a.db")), &before, &"");
    assert_eq!(program.ask("PRAGMA integrity_check"), "ok");
}

#[test]
fn a_failure_between_the_renames_keeps_the_copies() {
    let program = database("NONE", 5, 150);
    program.ask("CREATE TABLE few (v); INSERT INTO few VALUES (1)");
    let sql = format!("{} CREATE UNIQUE INDEX once ON few (v); {}", rebuilds(0..3), rebuilds(3..5));
    program.write("m.sql", &sql);
    program.ends(4, "run m.sql --prepare");
    program.ask("INSERT INTO few VALUES (1)");
    let before = contents(&program.path("a.db"));
    program.call("run m.sql").says(&["UNIQUE constraint failed"]);
    assert_same(&contents(&program.path("a.db")), &before, &"");
    assert_eq!(program.ask("DELETE FROM few; PRAGMA integrity_check"), "ok");
    program.ends(0, "run m.sql");
    assert_eq!(program.ask("SELECT count(*) FROM t0; PRAGMA integrity_check"), "150\nok");
}

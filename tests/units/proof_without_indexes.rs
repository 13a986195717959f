//! The statements that the proof runs without their indexes.

use dotfill_script::units::{BulkWrite, execute, explain};
use rusqlite::Connection;

use crate::db::{self, Sql};

const SCHEMA: &str = "PRAGMA foreign_keys = ON;
    CREATE TABLE s (k TEXT PRIMARY KEY, v INT); INSERT INTO s VALUES ('c', 1), ('a', 2), ('b', 2);
    CREATE TABLE t (k TEXT CONSTRAINT own PRIMARY KEY DESC, \"unique\" INT DEFAULT 'unique', UNIQUE (k, \"unique\"));
    CREATE TABLE n (id INTEGER PRIMARY KEY AUTOINCREMENT, k UNIQUE);
    CREATE TABLE strict (k TEXT PRIMARY KEY, v INT) STRICT;
    CREATE TABLE parent (k TEXT PRIMARY KEY, v INT); INSERT INTO parent VALUES ('a', 1);
    CREATE TABLE child (k REFERENCES parent); INSERT INTO child VALUES ('a');
    CREATE TABLE former (v CHECK (v > 0)); CREATE TABLE alike (v CHECK (v > 0)); CREATE UNIQUE INDEX i ON alike (v);
    PRAGMA ignore_check_constraints = ON; INSERT INTO former VALUES (0); PRAGMA ignore_check_constraints = OFF; BEGIN";

/// Whether the statement is a bulk write, and its error or all that it leaves.
fn outcome(table: &str, sql: &str, may_leave_out: bool) -> (bool, String) {
    let mut conn = Connection::open_in_memory().expect("a database");
    conn.execute_batch(SCHEMA).expect("a schema");
    let program = explain(&mut conn, sql).expect(sql).0;
    let bulk = BulkWrite::of(&conn, table, &program).expect(sql).filter(|_| may_leave_out);
    let ran = bulk.as_ref().map_or_else(|| execute(&conn, sql), |bulk| bulk.run(&conn, sql));
    let queries = [
        &format!("SELECT rowid, * FROM {table} ORDER BY 1"),
        "SELECT * FROM sqlite_schema",
        "PRAGMA integrity_check",
    ];
    let left = ran.map(|()| queries.map(|sql| conn.all("", sql, [], db::cells).expect(sql)));
    (bulk.is_some(), format!("{:?}", left.map_err(|error| error.to_string())))
}

#[test]
fn a_statement_ends_as_it_does_with_its_indexes() {
    for (table, sql, is_bulk) in [
        ("t", "INSERT INTO t (k) SELECT k || v FROM s", true),
        ("t", "INSERT INTO t SELECT v, k FROM s", true),
        ("n", "INSERT INTO n SELECT rowid * 5, k FROM s", true),
        ("strict", "INSERT INTO strict SELECT NULL, v FROM s", true),
        ("s", "INSERT INTO s VALUES ('a', 3)", true),
        ("s", "DELETE FROM s WHERE v = 2", true),
        ("alike", "INSERT INTO alike SELECT * FROM former", true),
        ("parent", "DELETE FROM parent WHERE v = 1", true),
        ("t", "INSERT OR IGNORE INTO t SELECT v, k FROM s", false),
        ("t", "REPLACE INTO t SELECT v, k FROM s", false),
        ("n", "REPLACE INTO n SELECT v, k FROM s", false),
        (
            "n",
            "INSERT INTO n SELECT v, k FROM s WHERE 1 ON CONFLICT (id) DO UPDATE SET k = 7",
            false,
        ),
        ("s", "DELETE FROM s WHERE k > 'a'", false),
        ("s", "DELETE FROM s WHERE v = unicode((SELECT k FROM s LIMIT 1)) - 95", false),
        ("s", "UPDATE s SET k = k || v", false),
    ] {
        assert_eq!(outcome(table, sql, true), (is_bulk, outcome(table, sql, false).1), "{sql}");
    }
}

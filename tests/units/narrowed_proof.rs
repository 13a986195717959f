//! The proof of statements that were narrowed to a few rows.

use dotfill_script::units::{NarrowedStep, is_unique_already};
use rusqlite::Connection;

use crate::db::Sql;
use crate::migration::script::ParsedSql;

fn database() -> Connection {
    let conn = Connection::open_in_memory().expect("a database");
    let schema = "CREATE TABLE t (a, b COLLATE NOCASE, c); BEGIN;
        INSERT INTO t VALUES ('x', 'x', NULL), ('X', 'X', NULL), ('y', 'y', 1)";
    conn.execute_batch(schema).expect("rows");
    conn
}

#[test]
fn other_rows_and_other_values_are_noticed() {
    let plain = ParsedSql::new("UPDATE t SET c = 7 WHERE b = 'x' -- two".to_owned());
    for (sql, is_same) in [
        ("UPDATE t SET c = 7 WHERE rowid < 3", true),
        ("UPDATE t SET c = 7 WHERE rowid < 2", false),
        ("UPDATE t SET c = 7", false),
        ("UPDATE t SET c = 7.0 WHERE rowid < 3", false),
    ] {
        let step = NarrowedStep { sql: ParsedSql::new(sql.to_owned()), rowid: "rowid".to_owned() };
        let conn = database();
        assert_eq!(step.run_both(&conn, &plain).expect(sql), is_same, "{sql}");
        assert_eq!(conn.value::<i64>("", "SELECT sum(c) FROM t", []).expect(sql), 15);
    }
}

#[test]
fn an_index_that_would_fail_is_not_left_out() {
    for terms in
        ["a", "b", "c", "a, b", "b, c", "a COLLATE NOCASE", "lower(a)", "1", "NULL IS NULL"]
    {
        let (conn, sql) = (database(), format!("CREATE UNIQUE INDEX i ON t ({terms})"));
        let is_left_out = is_unique_already(&conn, &ParsedSql::new(sql.clone()));
        assert_eq!(is_left_out, conn.execute_batch(&sql).is_ok(), "{terms}");
    }
}

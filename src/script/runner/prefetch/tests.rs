use rusqlite::{StatementStatus, ffi};

use super::*;
use crate::db::Sql;

const ROWS: i64 = 20_000;
const WRITES: i64 = 20;

/// Returns the pages that `conn` has read from its file since the last call.
#[expect(unsafe_code, reason = "SQLite tells it through its C interface only")]
fn take_cache_misses(conn: &Connection) -> i32 {
    let mut misses = 0;
    let mut most = 0;
    let counter = ffi::SQLITE_DBSTATUS_CACHE_MISS;
    // SAFETY: the connection is open, and the call only writes the two numbers.
    unsafe { ffi::sqlite3_db_status(conn.handle(), counter, &raw mut misses, &raw mut most, 1) };
    misses
}

/// Returns the pages that `write` must read itself, after `prefetch` has run on an empty cache.
fn count_cold_pages(conn: &Connection, prefetch: &Prefetch, write: &str) -> i32 {
    conn.execute_batch("PRAGMA shrink_memory; BEGIN").expect("a transaction");
    let writes = (0..WRITES).map(|n| [n * (ROWS / WRITES) + 1, n * 7919 % ROWS]);
    prefetch.read(conn, &writes.clone().map(|values| values.into_iter().map(ValueRef::Integer)));
    for sql in &prefetch.queries {
        let steps = conn.prepare_cached(sql).expect(sql).reset_status(StatementStatus::VmStep);
        assert!(i64::from(steps) < 200 * WRITES, "{steps} steps: {sql}");
    }
    take_cache_misses(conn);
    for values in writes {
        assert_eq!(conn.run("write", write, values).expect(write), 1);
    }
    let misses = take_cache_misses(conn);
    conn.execute_batch("ROLLBACK").expect("a rollback");
    misses
}

#[test]
fn a_write_finds_nearly_all_of_its_pages_in_the_cache() {
    for (key, options) in [("INTEGER", ""), ("INT", ""), ("INT", "WITHOUT ROWID")] {
        let folder = tempfile::tempdir().expect("a folder");
        let conn = Connection::open(folder.path().join("a.db")).expect("a database");
        // The last statement leaves room on each page, so that no write splits one.
        conn.execute_batch(&format!(
            "PRAGMA synchronous = OFF; PRAGMA cache_size = 9999;
             CREATE TABLE t (id {key} PRIMARY KEY, a INT, b TEXT COLLATE NOCASE) {options};
             CREATE TABLE child (parent INT REFERENCES t ON DELETE CASCADE, c);
             CREATE TABLE unindexed (parent INT REFERENCES t);
             WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {ROWS})
             INSERT INTO t SELECT i, i * 6007 % {ROWS}, iif(i % 3, 'same', NULL) FROM n;
             INSERT INTO child SELECT id, a FROM t;
             CREATE INDEX plain ON t (a DESC); CREATE INDEX few_values ON t (b);
             CREATE INDEX computed ON t (a * 3) WHERE a >= 0;
             CREATE INDEX parents ON child (parent); CREATE INDEX others ON child (c);
             PRAGMA foreign_keys = ON; DELETE FROM t WHERE id % 10 = 0"
        ))
        .expect("a schema");
        let table = Table::read_to_index(&conn, "t").expect("a table");
        let child = Table::read_to_index(&conn, "child").expect("a table");
        let foreign_keys = ForeignKey::all(&conn).expect("foreign keys");
        let at_key = table.scan.is_at();
        for (prefetch, write) in [
            (
                Prefetch::deleting(&conn, &table, &foreign_keys),
                format!("DELETE FROM t WHERE {at_key} AND ?2 NOT NULL"),
            ),
            (
                Prefetch::updating(&conn, &table, &["a".into()]),
                format!("UPDATE t SET a = ?2 WHERE {at_key}"),
            ),
            (
                Prefetch::inserting(&conn, &child, &["parent".into(), "c".into()]),
                "INSERT INTO child VALUES (?1, ?2)".to_owned(),
            ),
        ] {
            conn.pragma_update(None, "foreign_keys", write.starts_with("DELETE"))
                .expect("a pragma");
            let prefetch = prefetch.expect("queries").with_row(&conn, &table);
            assert!(prefetch.queries.iter().all(|sql| !sql.contains("unindexed")));
            let without = count_cold_pages(&conn, &Prefetch::default(), &write);
            let with = count_cold_pages(&conn, &prefetch, &write);
            assert!(with <= 6 && without > 30, "{key} {options}: {write}: {with} of {without}");
        }
    }
}

//! Creates many objects in a private database, in time that is linear in their number.
//!
//! After each `CREATE`, `SQLite` scans all of `sqlite_schema` for the new row, and adds it to the schema in memory. Only
//! that one is needed to compile the next statement. So the rows are set aside meanwhile, and the table stays short.

use rusqlite::{Connection, params_from_iter};

use super::{Datum, DbError, Doing, Sql, cells};

const WHAT: &str = "copy the schema";

/// The statements after which their rows are set aside.
const BATCH: usize = 64;

/// Runs `statements`, which create ordinary tables, indexes, views and triggers. One that fails is handed to `retry` with
/// its number, while `sqlite_schema` is complete.
pub fn create_all<'s>(
    conn: &Connection,
    statements: impl Iterator<Item = &'s str>,
    mut retry: impl FnMut(usize) -> Result<(), DbError>,
) -> Result<(), DbError> {
    let (mut aside, mut pending) = (Vec::new(), 0);
    for (at, sql) in statements.enumerate() {
        pending += 1;
        if conn.execute_batch(sql).is_err() {
            if !aside.is_empty() {
                put_back(conn, &mut aside)?;
                // A failure may have made SQLite read the schema from the incomplete table.
                conn.execute_batch("PRAGMA writable_schema = RESET").doing(WHAT)?;
            }
            retry(at)?;
            pending = 0;
        } else if pending == BATCH {
            writing_schema(conn, || set_aside(conn, &mut aside))?;
            pending = 0;
        }
    }
    if aside.is_empty() { Ok(()) } else { put_back(conn, &mut aside) }
}

fn set_aside(conn: &Connection, aside: &mut Vec<Vec<Datum>>) -> Result<(), DbError> {
    aside.extend(conn.all(WHAT, "SELECT * FROM main.sqlite_schema ORDER BY rowid", [], cells)?);
    conn.execute_batch("DELETE FROM main.sqlite_schema").doing(WHAT)
}

/// Stores all rows in the order in which they were created.
fn put_back(conn: &Connection, aside: &mut Vec<Vec<Datum>>) -> Result<(), DbError> {
    writing_schema(conn, || {
        set_aside(conn, aside)?;
        let sql = "INSERT INTO main.sqlite_schema VALUES (?, ?, ?, ?, ?)";
        aside.drain(..).try_for_each(|row| conn.run(WHAT, sql, params_from_iter(row)).map(drop))
    })
}

fn writing_schema(
    conn: &Connection,
    work: impl FnOnce() -> Result<(), DbError>,
) -> Result<(), DbError> {
    conn.execute_batch("PRAGMA writable_schema = ON").doing(WHAT)?;
    work()?;
    conn.execute_batch("PRAGMA writable_schema = OFF").doing(WHAT)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use super::*;

    fn schema(tables: usize) -> Vec<String> {
        let kinds = [
            "CREATE TABLE t# (id INTEGER PRIMARY KEY AUTOINCREMENT, a UNIQUE, b REFERENCES t0)",
            "CREATE INDEX i# ON t# (b)",
            "CREATE VIEW v# AS SELECT * FROM t#",
            "CREATE TRIGGER g# INSTEAD OF INSERT ON v# BEGIN INSERT INTO t# (a) VALUES (#); END",
        ];
        let numbered =
            |sql: &'static str| (0..tables).map(move |n| sql.replace('#', &n.to_string()));
        kinds.into_iter().flat_map(numbered).collect()
    }

    #[test]
    fn the_schema_is_that_of_one_statement_after_another() {
        for tables in [3, 70] {
            let mut statements = schema(tables);
            statements.insert(tables * 2, "CREATE INDEX wrong ON t0 (missing(a))".to_owned());
            let [bulk, plain] = [(); 2].map(|()| Connection::open_in_memory().expect("memory"));
            let mut failed = Vec::new();
            let retry = |at| {
                failed.push(at);
                Ok(())
            };
            create_all(&bulk, statements.iter().map(String::as_str), retry).expect("a schema");
            assert_eq!(failed, [tables * 2]);
            plain.execute_batch(&schema(tables).join(";")).expect("a schema");
            bulk.execute_batch("INSERT INTO v2 (a) VALUES (0)").expect("a trigger");
            let sql = "SELECT rowid, type, name, tbl_name, sql FROM sqlite_schema";
            let rows = |conn: &Connection| conn.all(WHAT, sql, [], cells).expect("rows");
            assert_eq!(rows(&bulk), rows(&plain));
            bulk.execute_batch("PRAGMA writable_schema = RESET").expect("a reset");
            assert_eq!(bulk.setting::<String>("integrity_check").expect("a check"), "ok");
            assert_eq!(bulk.value::<i64>(WHAT, "SELECT a FROM v2", []).expect("a row"), 2);
        }
    }

    #[test]
    fn instructions_are_linear_in_the_objects() {
        let [few, many] = [50, 500].map(|tables| {
            let mut conn = Connection::open_in_memory().expect("memory");
            let count = Arc::new(AtomicU64::new(0));
            let counted = Arc::clone(&count);
            let tick = move || {
                counted.fetch_add(1, Relaxed);
                false
            };
            conn.progress_handler(1, Some(tick)).expect("a handler");
            create_all(&conn, schema(tables).iter().map(String::as_str), |at| panic!("{at} fails"))
                .expect("a schema");
            count.load(Relaxed)
        });
        assert!(many < few * 12, "{few} and {many}");
    }
}

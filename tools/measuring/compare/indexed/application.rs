//! The application that writes beside a job, and the check of the result. Its writes are the same in every run, and give
//! the same rows before and after each migration. So the result must be the plain file's, with those writes applied.

use std::path::Path;

use rusqlite::Connection;

use super::jobs::{event_id, noise};
use crate::failed::{Outcome, fail};
use crate::sqlite;
use crate::writer::Note;

/// Makes write number `n` to a table of `rows` events.
pub fn write(conn: &Connection, rows: u64, n: u64) -> rusqlite::Result<()> {
    let sql = "UPDATE events SET body = printf('%080d', ?2) WHERE id = ?1";
    let row = noise(n, 11).cast_unsigned() % rows;
    conn.prepare_cached(sql)?.execute((event_id(row), noise(n, 12))).map(drop)
}

/// Makes the writes again that the application has noted, and the one before them.
pub fn replay(db: &Path, rows: u64, notes: &[Note]) -> Outcome<()> {
    let mut conn = sqlite::connect(db, None)?;
    let all = conn.transaction()?;
    let done = (1..).zip(notes).filter(|(_, note)| note.done).map(|(n, _)| n);
    std::iter::once(0).chain(done).try_for_each(|n| write(&all, rows, n))?;
    Ok(all.commit()?)
}

/// The application's objects in a schema, as one text.
fn schema(conn: &Connection, name: &str) -> Outcome<String> {
    let sql = format!(
        "SELECT group_concat(replace(replace(sql, '\"', ''), ' ', ''), ';' ORDER BY name) FROM {name}.sqlite_schema \
         WHERE name NOT GLOB '*_dotfill*' AND tbl_name NOT GLOB '_dotfill*' AND name NOT GLOB 'sqlite_*'"
    );
    Ok(conn.prepare_cached(&sql)?.query_row([], |row| row.get(0))?)
}

/// What differs between the schema and the rows of two databases, if anything does.
pub fn difference(ours: &Path, plain: &Path) -> Outcome<Option<String>> {
    let conn = sqlite::connect(ours, None)?;
    conn.execute("ATTACH ?1 AS plain", [plain.to_string_lossy()])?;
    if schema(&conn, "main")? != schema(&conn, "plain")? {
        return Ok(Some("the schemas differ".into()));
    }
    let tables = "SELECT name FROM pragma_table_list WHERE schema = 'plain' AND type = 'table' \
                  AND name NOT GLOB 'sqlite_*'";
    for table in texts(&conn, tables)? {
        let columns = texts(&conn, &format!("SELECT name FROM pragma_table_info('{table}')"))?;
        let same: Vec<_> = columns.iter().map(|name| format!("a.{name} IS b.{name}")).collect();
        let count = |from: &str| {
            conn.query_row(&format!("SELECT count(*) FROM {from}"), [], |row| row.get::<_, u64>(0))
        };
        let (a, b) = (format!("main.{table}"), format!("plain.{table}"));
        let pairs =
            format!("{a} AS a JOIN {b} AS b ON a.rowid = b.rowid AND {}", same.join(" AND "));
        // The join is faster, but new rowids may differ.
        let others = format!("(SELECT * FROM {b} EXCEPT SELECT * FROM {a})");
        let rows = count(&b)?;
        if count(&a)? != rows || count(&pairs)? != rows && count(&others)? > 0 {
            return Ok(Some(format!("the rows of {table} differ")));
        }
    }
    Ok(None)
}

/// Compares every index with its table.
pub fn check_indexes(db: &Path) -> Outcome<()> {
    let conn = sqlite::connect(db, None)?;
    conn.pragma_update(None, "cache_size", -500_000)?;
    match texts(&conn, "PRAGMA integrity_check(1)")?.concat().as_str() {
        "ok" => Ok(()),
        problem => fail(problem),
    }
}

fn texts(conn: &Connection, sql: &str) -> Outcome<Vec<String>> {
    Ok(conn.prepare(sql)?.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?)
}

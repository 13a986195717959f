//! Rows as lines of text, for comparisons.

use std::fmt::Write;

use rusqlite::Connection;
use rusqlite::types::ValueRef;
use xxhash_rust::xxh3::xxh3_128;

/// A line for each row of `sql`, which tells the types apart. Bytes that are not UTF-8 text appear as a hash.
pub fn row_lines(conn: &Connection, sql: &str) -> Vec<String> {
    let mut statement = conn.prepare(sql).expect(sql);
    let columns = statement.column_count();
    let lines = statement.query_map([], |row| {
        let mut line = String::with_capacity(128);
        for at in 0..columns {
            let value = row.get_ref(at)?;
            match value {
                ValueRef::Text(bytes) if let Ok(text) = str::from_utf8(bytes) => {
                    write!(line, "{text:?} ")
                }
                ValueRef::Text(bytes) | ValueRef::Blob(bytes) => {
                    let kind = value.data_type();
                    write!(line, "{kind}({} bytes, {:x}) ", bytes.len(), xxh3_128(bytes))
                }
                _ => write!(line, "{value:?} "),
            }
            .expect("a string takes any text");
        }
        Ok(line)
    });
    lines.expect(sql).collect::<Result<_, _>>().expect(sql)
}

//! Reads the same columns of many single rows, with SQL that is formatted once.

use rusqlite::Connection;

use crate::db::quote::{ident, list};
use crate::db::{self, Table};
use crate::statement::key::Key;

/// The queries for some columns of the row at a key. The widest tables need more than one.
#[derive(Debug)]
pub(crate) struct RowQuery(Vec<String>);

impl RowQuery {
    pub fn new(table: &Table, columns: &[String]) -> Self {
        let select_sql = |some: &[String]| {
            let names = list(some.iter().map(|name| ident(name)));
            format!("SELECT {names} FROM main.{} WHERE {}", table.sql(), table.scan.is_at())
        };
        Self(columns.chunks(db::COLUMNS_MAX).map(select_sql).collect())
    }

    /// The encoded cells, if there is a row at `key`.
    pub fn read(&self, conn: &Connection, key: &Key) -> rusqlite::Result<Option<Vec<u8>>> {
        let mut cells = Vec::with_capacity(128);
        for sql in &self.0 {
            let mut statement = conn.prepare_cached(sql)?;
            let columns = statement.column_count();
            key.bind(&mut statement)?;
            let mut rows = statement.raw_query();
            let Some(row) = rows.next()? else { return Ok(None) };
            for column in 0..columns {
                db::encode(row.get_ref(column)?, &mut cells);
            }
        }
        Ok(Some(cells))
    }
}

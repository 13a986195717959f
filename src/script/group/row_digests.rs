//! A digest of each row of a table, in a temporary database, to find the keys of rows that change.

use std::hash::{DefaultHasher, Hasher};

use rusqlite::Connection;

use crate::db::quote::literals;
use crate::db::{self, DbError, Doing, Sql, Table};

const WHAT: &str = "compare the rows of a table";

pub(crate) struct RowDigests {
    /// Selects the key and the compared columns.
    query: String,
    store: Connection,
}

impl RowDigests {
    /// `columns` is a list in SQL.
    pub(super) fn read(conn: &Connection, table: &str, columns: &str) -> Result<Self, DbError> {
        let table = Table::read_to_index(conn, table)?;
        let name = table.sql();
        let query = format!("SELECT {}, {columns} FROM {name}", literals(table.keys_of(&name)));
        let store = db::open_private("").doing(WHAT)?;
        store.execute_batch("CREATE TABLE seen (row_key, digest); BEGIN").doing(WHAT)?;
        let digests = Self { query, store };
        digests.add_rows(conn)?;
        Ok(digests)
    }

    /// At most `count` keys of rows that were added, changed or removed since.
    pub fn find_changed(self, conn: &Connection, count: usize) -> Result<Vec<String>, DbError> {
        self.add_rows(conn)?;
        let sql = format!(
            "SELECT DISTINCT row_key FROM seen GROUP BY row_key, digest HAVING count(*) = 1 LIMIT {count}"
        );
        self.store.all(WHAT, &sql, [], |row| row.get(0))
    }

    fn add_rows(&self, conn: &Connection) -> Result<(), DbError> {
        let mut insert = self.store.prepare("INSERT INTO seen VALUES (?1, ?2)").doing(WHAT)?;
        let mut bytes = Vec::new();
        db::each_row(conn, (WHAT, &self.query), [], &mut |row| {
            bytes.clear();
            db::encode_row(row, row.as_ref().column_count(), &mut bytes)?;
            let mut hasher = DefaultHasher::new();
            hasher.write(&bytes);
            insert.execute((row.get::<_, String>(0)?, hasher.finish().cast_signed()))?;
            Ok(true)
        })
    }
}

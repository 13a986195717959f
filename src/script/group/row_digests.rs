//! A digest of each row of a table, in a temporary database, to find the keys of rows that change.

use std::hash::{DefaultHasher, Hasher};

use rusqlite::Connection;

use crate::db::quote::literals;
use crate::db::{self, DbError, Doing, Sql, Table};

const WHAT: &str = "compare the rows of a table";

pub struct RowDigests {
    /// Selects the compared columns and the key.
    query: String,
    store: Connection,
}

impl RowDigests {
    /// `columns` is a list in SQL. Also returns the digest that a precondition has of them.
    pub(super) fn read(
        conn: &Connection,
        table: &str,
        columns: &str,
    ) -> Result<(Self, blake3::Hash), DbError> {
        let table = Table::read_to_index(conn, table)?;
        let name = table.sql();
        let query =
            format!("SELECT {columns}, {} FROM {name} NOT INDEXED", literals(table.keys_of(&name)));
        let store = db::open_private("").doing(WHAT)?;
        store.execute_batch("CREATE TABLE seen (row_key, digest); BEGIN").doing(WHAT)?;
        let digests = Self { query, store };
        let of_all = digests.add_rows(conn)?;
        Ok((digests, of_all))
    }

    /// At most `count` keys of rows that were added, changed or removed since.
    pub fn find_changed(self, conn: &Connection, count: usize) -> Result<Vec<String>, DbError> {
        self.add_rows(conn)?;
        let sql = format!(
            "SELECT DISTINCT row_key FROM seen GROUP BY row_key, digest HAVING count(*) = 1 LIMIT {count}"
        );
        self.store.all(WHAT, &sql, [], |row| row.get(0))
    }

    fn add_rows(&self, conn: &Connection) -> Result<blake3::Hash, DbError> {
        let mut insert = self.store.prepare("INSERT INTO seen VALUES (?1, ?2)").doing(WHAT)?;
        let (mut of_all, mut bytes) = (blake3::Hasher::new(), Vec::new());
        db::each_row(conn, (WHAT, &self.query), [], &mut |row| {
            bytes.clear();
            let columns = row.as_ref().column_count() - 1;
            db::encode_row(row, columns, &mut bytes)?;
            of_all.update(&bytes);
            let mut hasher = DefaultHasher::new();
            hasher.write(&bytes);
            insert.execute((row.get::<_, String>(columns)?, hasher.finish().cast_signed()))?;
            Ok(true)
        })?;
        Ok(of_all.finalize())
    }
}

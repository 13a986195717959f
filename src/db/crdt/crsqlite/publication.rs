//! Publishing a derived column: every cell without a record above version 0 gets one at version 1.
//!
//! # Invariants
//! - Only the clock table is written. A record carries the value that its cell holds when it is
//!   sent.
//! - Version 1 beats every derived value, and loses to every write of a user, which has 2 or more.
//! - The clock table is the only state. Published cells are skipped, so any replica can continue.

use rusqlite::{Connection, Row, params_from_iter};

use super::CrTable;
use super::record::{Records, measure};
use crate::db::keys::{row_keys, same};
use crate::db::quote::{ident, list, text};
use crate::db::{DbError, Range, Splitter, Sql, Table};

/// The rows that one snapshot reads.
pub(crate) const RANGE_ROWS: u64 = 8192;

/// The digits of a record's timestamp, whether a Corrosion agent or dotfill sets it.
const TIMESTAMP_BYTES: u64 = 19;

/// A cell that has no record above version 0.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unpublished {
    /// The number of its row's key; `None` if cr-sqlite has never seen the row.
    pub key: Option<i64>,
    /// The size that its record will have.
    pub bytes: u64,
}

/// The statements for one column.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Publication<'p> {
    pub cr: &'p CrTable,
    pub table: &'p Table,
    pub column: &'p str,
}

impl Publication<'_> {
    /// Returns the records that are still to be published.
    pub fn count(&self, conn: &Connection) -> Result<Records, DbError> {
        let mut records = Records::default();
        let mut splitter = Splitter::new(self.table, RANGE_ROWS, None);
        while let Some(range) = splitter.next_range(conn)? {
            for cell in self.cells(conn, &range)? {
                records += Records { count: 1, bytes: cell.bytes };
            }
        }
        Ok(records)
    }

    /// Returns the unpublished cells of a range.
    pub fn cells(&self, conn: &Connection, range: &Range) -> Result<Vec<Unpublished>, DbError> {
        let key = self.cr.key_of_row(self.table);
        let sql = format!(
            "SELECT {TIMESTAMP_BYTES}, {}, {}, {key} FROM {} AND NOT {}",
            ident(self.column),
            list(row_keys(self.table)),
            self.table.rows(range),
            self.is_published(&key),
        );

        let read = |row: &Row<'_>| {
            let bytes = measure(row, self.table, self.column)?;
            Ok(Unpublished { key: row.get(self.table.key.len() + 2)?, bytes })
        };
        conn.all("look for unpublished values", &sql, params_from_iter(range.parameters()), read)
    }

    /// Returns the statement that publishes the cells with these key numbers, in one version of the
    /// local site. It needs cr-sqlite's functions. It skips a row that was deleted, and a cell that
    /// was written or published, since the numbers were read.
    pub fn statement(&self, keys: &[i64]) -> String {
        let CrTable { clock, pks, .. } = self.cr;
        let table = self.table.sql();
        let stored = self.table.keys_of(pks);
        // The table's collation may take the key of a deleted row for that of another one.
        let is_exact = same(&stored, &self.table.keys_of(&format!("+{table}")));
        format!(
            "INSERT INTO {clock} (key, col_name, col_version, db_version, site_id, seq, ts) \
             SELECT __crsql_key, {}, 1, crsql_next_db_version(), 0, crsql_increment_and_get_seq(), \
             crsql_get_ts() FROM {pks} WHERE __crsql_key IN ({}) \
             AND EXISTS (SELECT 1 FROM {table} WHERE {} AND {is_exact}) AND NOT {} \
             ON CONFLICT (key, col_name) DO UPDATE SET col_version = max(col_version, 1), \
             db_version = excluded.db_version, site_id = 0, seq = excluded.seq, ts = excluded.ts",
            text(self.column),
            list(keys.iter().map(i64::to_string)),
            self.table.has_key_of(&table, &stored),
            self.is_published(&format!("{pks}.__crsql_key")),
        )
    }

    /// The condition that the cell of the row with the key number `key` has a record. A user's
    /// insert has a version but no record if its connection did not know the column yet.
    fn is_published(&self, key: &str) -> String {
        format!(
            "EXISTS (SELECT 1 FROM {} WHERE key = {key} AND col_name = {} AND col_version > 0 \
             AND db_version > 0)",
            self.cr.clock,
            text(self.column)
        )
    }
}

//! Finds the rows of an FTS5 copy by their partition key. FTS5 itself finds rows only by their rowids.

use rusqlite::{Connection, params_from_iter};

use crate::cutover::analyse::plan::{CopyLayout, CopyPlan};
use crate::cutover::tables::copy_table::WHAT;
use crate::db::keys::parameters;
use crate::db::quote::list;
use crate::db::{DbError, Doing, Position, Sql};

/// An ordinary table with the rowid and the partition key of each row of the copy.
#[derive(Clone, Debug)]
pub(crate) struct Finder {
    pub name: String,
}

impl Finder {
    /// The finder for `copy`, which is stored in `table`, if it needs one.
    pub fn of(copy: &CopyPlan, table: &str) -> Option<Self> {
        let is_found = copy.flow.is_whole() || copy.flow.partition_key == copy.shape.key();
        (matches!(copy.layout, CopyLayout::Search(_)) && !is_found)
            .then(|| Self { name: format!("{table}keys") })
    }

    pub fn create(&self, conn: &Connection, copy: &CopyPlan) -> Result<(), DbError> {
        let key = list(copy.flow.partition_key.iter().map(|at| copy.shape.column_sql(*at)));
        let sql = format!("CREATE TABLE {} (_dotfill_id INTEGER PRIMARY KEY, {key})", self.name);
        conn.execute_batch(&sql).doing(WHAT)
    }

    /// Turns a condition on the partition key into one on the copy's rowid.
    pub fn condition(&self, on_key: &str) -> String {
        format!("rowid IN (SELECT _dotfill_id FROM {} WHERE {on_key})", self.name)
    }

    pub fn record(&self, conn: &Connection, rowid: &[u8], partition: &[u8]) -> Result<(), DbError> {
        let values = Position::of_encoded(&[rowid, partition].concat()).0;
        let sql = format!("REPLACE INTO {} VALUES ({})", self.name, parameters(values.len()));
        conn.run(WHAT, &sql, params_from_iter(values)).map(drop)
    }

    pub fn forget(&self, conn: &Connection, rowid: &[u8]) -> Result<(), DbError> {
        let sql = format!("DELETE FROM {} WHERE _dotfill_id = ?1", self.name);
        conn.run(WHAT, &sql, params_from_iter(Position::of_encoded(rowid).0)).map(drop)
    }
}

//! Counts the cells of a closed column in a table of cr-sqlite that an insert has left without
//! their derived value. Verification takes them for a user's.

use std::sync::atomic::{AtomicBool, Ordering};

use rusqlite::{Connection, params_from_iter};

use super::Target;
use crate::db::keys::has_row_key;
use crate::db::quote::text;
use crate::db::{DbError, Range, Splitter, Sql, has_table};
use crate::job::error::{Result, RunError, Stop};

/// The rows that one snapshot reads.
const RANGE_ROWS: u64 = 8192;

impl Target {
    #[doc(hidden, alias = "internal")]
    pub fn count_late(&self, conn: &Connection, cancel: &AtomicBool) -> Result<u64> {
        let Some(condition) = self.is_late(conn)? else { return Ok(0) };
        let table = &self.table;
        let count = |range: &Range| {
            let sql = format!("SELECT count(*) FROM {} AND {condition}", table.rows(range));
            let bounds = params_from_iter(range.parameters());
            conn.value::<u64>("count rows without a value", &sql, bounds)
        };
        // A row whose expression fails derives no value.
        let or_none = |error: DbError| if error.is_row_error() { Ok(0) } else { Err(error) };

        let mut splitter = Splitter::new(table, RANGE_ROWS, None);
        let mut rows = 0;
        while let Some(range) = splitter.next_range(conn)? {
            if cancel.load(Ordering::Relaxed) {
                return Err(RunError::Stopped(Stop::Interrupted));
            }
            rows += match count(&range) {
                Err(error) if error.is_row_error() => range
                    .one_by_one(conn, table)?
                    .iter()
                    .map(|row| count(row).or_else(or_none))
                    .sum::<Result<u64, _>>()?,
                counted => counted?,
            };
        }
        Ok(rows)
    }

    /// The condition over a row of the table; `None` for a plain table.
    fn is_late(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        let Some(cr) = self.layout.crsqlite() else { return Ok(None) };
        let cell = self.column_sql();
        let which = format!(
            "{} AND EXISTS (SELECT 1 FROM {} WHERE key = {} AND col_name = {} AND col_version = 1)",
            self.is_unwritten(&cell),
            cr.clock,
            cr.key_of_row(&self.table),
            text(&self.column),
        );

        let refused = self.refused_table();
        let is_not_refused = if has_table(conn, &refused)? {
            let is_row = has_row_key(&refused, &self.table);
            format!("NOT EXISTS (SELECT 1 FROM {refused} WHERE {is_row})")
        } else {
            "1".to_owned()
        };
        let differs = self.differs_from(&self.derived());
        Ok(Some(format!("CASE WHEN {which} AND {is_not_refused} THEN {differs} END")))
    }
}

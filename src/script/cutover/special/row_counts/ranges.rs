//! Counts the rows of a table by ranges of its rowid, so that a write costs one short range.
//!
//! # Invariant
//! The number of a range is right, unless the range is stale or the log has a write to it. Counting a range again does no
//! harm, so it does not matter whether a logged write has inserted, deleted or replaced its row.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use rusqlite::Connection;

use crate::db::{DbError, Sql, Table};

/// The most rows that are counted at once.
const RANGE_ROWS: u64 = 128;

pub(super) struct RangeCounts {
    /// The query for the number of the first rows of a range, and for the last of their rowids.
    sql: String,
    /// The rows of each range, by its first rowid. It ends where the next one begins.
    ranges: BTreeMap<i64, u64>,
    stale: BTreeSet<i64>,
    sum: u64,
}

impl RangeCounts {
    pub fn new(table: &Table) -> Self {
        let (name, id) = (table.sql(), table.scan.columns());
        let sql = format!(
            "SELECT count(*), max(_dotfill_id) FROM (SELECT {id} AS _dotfill_id FROM main.{name} NOT INDEXED \
             WHERE {id} BETWEEN ?1 AND ?2 ORDER BY 1 LIMIT {RANGE_ROWS})"
        );
        Self { sql, ranges: [(i64::MIN, 0)].into(), stale: [i64::MIN].into(), sum: 0 }
    }

    /// The number of all rows, apart from the writes that are still in the log.
    pub fn total(&mut self, conn: &Connection) -> Result<u64, DbError> {
        self.refresh(conn, usize::MAX).map(|()| self.sum)
    }

    /// Takes in writes to the rows with these `ids`. A long run of new rows is counted over several calls.
    pub fn follow(
        &mut self,
        conn: &Connection,
        ids: impl Iterator<Item = i64>,
    ) -> Result<(), DbError> {
        let mut writes = 0;
        for id in ids {
            self.stale.extend(self.ranges.range(..=id).next_back().map(|(first, _)| *first));
            writes += 1;
        }
        // A write makes one range stale, and may split it.
        self.refresh(conn, 2 * writes)
    }

    /// Counts at most `ranges_max` stale ranges. What a range has beyond [`RANGE_ROWS`] becomes a new, stale one.
    fn refresh(&mut self, conn: &Connection, ranges_max: usize) -> Result<(), DbError> {
        for _ in 0..ranges_max {
            let Some(&first) = self.stale.first() else { break };
            let next = self.ranges.range((Excluded(first), Unbounded)).next();
            let last = next.map_or(i64::MAX, |(next, _)| next - 1);
            let counted =
                conn.first("count rows", &self.sql, (first, last), |row| row.try_into())?;
            let (rows, highest): (u64, Option<i64>) = counted.unwrap_or_default();
            self.sum = self.sum + rows - self.ranges.insert(first, rows).unwrap_or(0);
            self.stale.remove(&first);
            if let Some(highest) = highest.filter(|id| rows == RANGE_ROWS && *id < last) {
                self.ranges.insert(highest + 1, 0);
                self.stale.insert(highest + 1);
            }
        }
        Ok(())
    }
}

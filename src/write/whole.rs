//! A whole change in one transaction, for a small table: prepared, seeded and filled by the statements of the long way, in
//! the transaction of the caller.

use rusqlite::Connection;

use super::fill::Batch;
use super::prepare::create;
use super::{Prepared, Seeder};
use crate::error::Result;
use crate::layout::{FillSql, Subject};
use crate::plan::Resolved;
use crate::split::{Range, Splitter};
use crate::state::{Counters, Phase};

/// More rows than a table has.
pub(crate) const ALL_ROWS: u64 = 1 << 62;

/// What was done.
#[derive(Debug)]
pub struct Whole {
    /// The change, filled and following.
    pub prepared: Prepared,
    /// Cells that users own.
    pub users: u64,
    /// All rows, if there is one.
    pub rows: Option<Range>,
}

/// Does change number `position` of a migration. Nobody else may write meanwhile, and triggers must be off.
pub fn fill_whole(
    conn: &Connection,
    resolved: Resolved,
    migration: &str,
    position: usize,
) -> Result<Whole> {
    let Resolved { mut target, column_exists, .. } = resolved;
    let position = i64::try_from(position).unwrap_or(i64::MAX);
    let mut change = create(conn, &mut target, !column_exists, migration, position)?;
    target.recorded(&change);
    let rows = Splitter::new(conn, &target.table, ALL_ROWS, None).next_range()?;
    let mut users = 0;
    if let Some(rows) = &rows {
        if !change.seeded {
            users = Seeder::new(&target, &change).note(conn, rows)?;
        }
        if !change.filled {
            let batch =
                Batch { conn, target: &target, sql: &FillSql::new(&target), change: &change };
            change.counters = batch.update(rows)?;
        }
        change.rows_total = rows.rows;
        change.counters = Counters { rows_passed: rows.rows, ..change.counters };
    }
    (change.seeded, change.filled, change.phase) = (true, true, Phase::Following);
    change.save(conn)?;
    let subject = Subject::Column(Box::new(target));
    Ok(Whole { prepared: Prepared { subject, change }, users, rows })
}

//! The `AUTOINCREMENT` counters of the copies, which also count rows that the file leaves out or deletes.

use rusqlite::Connection;

use super::assigned_ids::kept::counter;
use crate::db::quote::ident;
use crate::db::{DbError, Sql, Table};
use crate::script::cutover::analyse::lineage::Role;
use crate::script::cutover::analyse::plan::CopyPlan;
use crate::script::cutover::slice::{SliceRunner, WHAT};

impl SliceRunner<'_> {
    /// The `AUTOINCREMENT` counter of `copy` in a slice, if the file has left out or deleted the row that it has counted last.
    pub fn lost_id(&self, copy: &CopyPlan, slice: &Connection) -> Result<Option<i64>, DbError> {
        let plan = self.plan;
        let statements = || {
            plan.operations
                .iter()
                .filter_map(|one| if let Role::Rows(rows) = &one.role { Some(rows) } else { None })
        };
        let counts = statements()
            .flat_map(|rows| &rows.counters)
            .any(|one| one.object == copy.object && one.source.is_none());
        // Slices do not run every statement that sets a counter.
        if !counts || statements().any(|rows| plan.is_internal(rows) && plan.sets_counter(rows)) {
            return Ok(None);
        }
        let highest = highest_id(slice, &ident(&copy.name), &copy.shape.table)?;
        Ok(Some(counter(slice, &copy.name)?).filter(|counted| *counted > highest))
    }
}

/// The highest id in the table with the quoted `name`, which has the key of `table`; 0 if it is empty.
pub(crate) fn highest_id(conn: &Connection, name: &str, table: &Table) -> Result<i64, DbError> {
    let sql = format!("SELECT coalesce(max({}), 0) FROM main.{name}", table.scan.columns());
    conn.value(WHAT, &sql, [])
}

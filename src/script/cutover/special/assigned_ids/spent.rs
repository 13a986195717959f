//! Keeps the file's new rows off the ids that the application takes from an `AUTOINCREMENT` counter meanwhile.
//!
//! Such an id is spent even if its row is gone again. The rows of a copy that have one are computed again, and those
//! that may have any id then get a new one.

use parking_lot::Mutex;
use rusqlite::Connection;

use super::kept::counter;
use crate::db::{Datum, DbError, Position, Range};
use crate::job::error::Result;
use crate::script::cutover::analyse::flow::IdOrigin;
use crate::script::cutover::analyse::lineage::{Operation, Role};
use crate::script::cutover::analyse::plan::{CopyPlan, Plan};
use crate::script::cutover::run::Cutover;
use crate::script::cutover::tables::CutoverTables;
use crate::script::cutover::tables::write_log::Dirty;

/// For each copy, [`crate::script::cutover::state::CopyProgress::spent_id`] as it was last stored.
pub(crate) type SpentIds = Mutex<Vec<Option<i64>>>;

/// The number of a copy, and the values of its counter before and after the application's latest inserts.
pub(crate) type Spent = (usize, i64, i64);

impl Plan {
    /// The table from whose counter, if it has one, the new rows of `copy` take ids that no statement reads.
    pub(crate) fn counted_table<'c>(&self, copy: &'c CopyPlan) -> Option<&'c String> {
        let sets =
            |one: &Operation| matches!(&one.role, Role::Rows(rows) if self.sets_counter(rows));
        let is_free = copy.flow.ids != IdOrigin::Given
            && !copy.flow.is_whole()
            && !self.operations.iter().any(sets);
        copy.former_name.as_ref().filter(|_| is_free)
    }
}

impl CutoverTables<'_> {
    /// The ids that were spent since the last round.
    pub fn spent(&self, conn: &Connection) -> Result<Vec<Spent>, DbError> {
        let (stored, mut all) = (self.spent_ids.lock().clone(), Vec::new());
        for (at, (copy_table, before)) in self.copies.iter().zip(stored).enumerate() {
            let (Some(table), Some(before)) = (copy_table.counted, before) else { continue };
            let now = counter(conn, table)?;
            all.extend((now > before).then_some((at, before, now)));
        }
        Ok(all)
    }

    /// Adds to `dirty` the rows that have ids which are `spent`.
    pub fn add_spent(
        &self,
        conn: &Connection,
        spent: &[Spent],
        dirty: &mut [Dirty],
    ) -> Result<(), DbError> {
        for &(at, before, now) in spent {
            let (copy_table, Dirty::Values(values)) = (&self.copies[at], &mut dirty[at]) else {
                continue;
            };
            let [after, through] = [before, now].map(|id| Position(vec![Datum::Integer(id)]));
            let rows = copy_table.read_range(
                conn,
                &copy_table.name,
                &Range { after: Some(after), through, rows: 0 },
            )?;
            rows.iter().for_each(|row| values.push(&copy_table.partition_of(row)));
        }
        Ok(())
    }
}

impl Cutover<'_, '_, '_> {
    /// Stores that no row of the file has an id which is `spent`.
    pub fn note_spent(&mut self, spent: &[Spent]) -> Result<()> {
        self.update(|state| {
            for &(at, _, now) in spent {
                state.copies[at].spent_id = Some(now);
            }
        })?;
        *self.tables.spent_ids.lock() =
            self.state().copies.iter().map(|copy| copy.spent_id).collect();
        Ok(())
    }
}

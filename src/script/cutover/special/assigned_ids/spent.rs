//! Keeps the file's new rows off the ids that the application takes from an `AUTOINCREMENT` counter meanwhile.
//!
//! Such an id is spent even if its row is gone again. The rows of a copy that have one are computed again, and those
//! that may have any id then get a new one.

use rusqlite::Connection;
use typed_index_collections::TiVec;

use crate::cutover::analyse::flow::IdOrigin;
use crate::cutover::analyse::plan::{CopyPlan, Plan};
use crate::cutover::special::autoincrement::{counter, sets_counter};
use crate::cutover::state::{self, State};
use crate::cutover::tables::copy_table::CopyTables;
use crate::cutover::tables::write_log::Dirty;
use crate::db::{Datum, DbError, Position, Range};
use crate::job::error::Result;
use crate::lineage::index_types::CopyId;
use crate::lineage::{Operation, Role};
use crate::runner::Runner;
use crate::text::name::SqlName;

/// The table from whose counter, if it has one, the new rows of `copy` take ids that no statement reads.
fn counted_table<'c>(plan: &Plan, copy: &'c CopyPlan) -> Option<&'c SqlName> {
    let sets = |one: &Operation| matches!(&one.role, Role::Rows(rows) if sets_counter(plan, rows));
    let is_free = copy.flow.ids != IdOrigin::Given
        && !copy.flow.is_whole()
        && !plan.operations.iter().any(sets);
    copy.former_name.as_ref().filter(|_| is_free)
}

/// The present value of that counter.
pub(crate) fn last_spent_id(
    conn: &Connection,
    plan: &Plan,
    copy: &CopyPlan,
) -> Result<Option<i64>, DbError> {
    counted_table(plan, copy).map(|table| counter(conn, table)).transpose()
}

/// The ids that the application has taken from the counter of one copy's table.
#[derive(Clone, Copy)]
pub(crate) struct SpentRange {
    copy: CopyId,
    after: i64,
    through: i64,
}

pub(crate) struct SpentIds<'c> {
    plan: &'c Plan,
    copies: &'c CopyTables<'c>,
    /// Each counter as the stored state has it.
    recorded: TiVec<CopyId, Option<i64>>,
}

impl<'c> SpentIds<'c> {
    pub(super) fn new(state: &State, plan: &'c Plan, copies: &'c CopyTables<'c>) -> Self {
        Self { plan, copies, recorded: state.copies.iter().map(|copy| copy.spent_id).collect() }
    }

    /// The ids that were spent since the last round.
    pub fn find_new(&self, conn: &Connection) -> Result<Vec<SpentRange>, DbError> {
        let mut all = Vec::new();
        for ((at, copy), recorded) in self.plan.copies.iter_enumerated().zip(&self.recorded) {
            if let Some(after) = *recorded
                && let Some(through) = last_spent_id(conn, self.plan, copy)?
                && through > after
            {
                all.push(SpentRange { copy: at, after, through });
            }
        }
        Ok(all)
    }

    /// Returns those ids, and adds the rows that have one of them to `dirty`.
    pub fn mark_dirty(
        &self,
        conn: &Connection,
        dirty: &mut TiVec<CopyId, Dirty>,
    ) -> Result<Vec<SpentRange>, DbError> {
        let spent = self.find_new(conn)?;
        for &SpentRange { copy, after, through } in &spent {
            let (copy_table, Dirty::Values(values)) = (&self.copies[copy], &mut dirty[copy]) else {
                continue;
            };
            let [after, through] = [after, through].map(|id| Position(vec![Datum::Integer(id)]));
            let range = Range { after: Some(after), through, rows: 0 };
            let rows = copy_table.read_range(conn, &copy_table.name, &range)?;
            rows.iter().for_each(|row| values.push(&copy_table.partition_of(row)));
        }
        Ok(spent)
    }

    /// Stores that no row of the file has an id which is `spent`.
    pub fn record(&mut self, runner: &mut Runner<'_, '_>, spent: &[SpentRange]) -> Result<()> {
        state::update(runner, |state| {
            for range in spent {
                state.copies[range.copy].spent_id = Some(range.through);
            }
        })?;
        *self = Self::new(state::of(runner), self.plan, self.copies);
        Ok(())
    }
}

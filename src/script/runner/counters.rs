//! Finds the row of counters of each statement, and the progress of the others, without reading all rows for each.

use rusqlite::Connection;

use super::Runner;
use crate::db::DbError;
use crate::job::error::{Result, RunError};
use crate::job::state::ChangeRow;

/// The statement that runs in batches, or that has done so last.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    /// The number of its row.
    n: i64,
    position: usize,
    /// The rows that the other statements have passed, and have in all.
    others: (u64, u64),
}

impl Runner<'_, '_> {
    /// The counters of the statement at `position`, and the rows that the others have passed and have in all.
    pub fn counters(&self, position: usize) -> Result<(ChangeRow, (u64, u64))> {
        let conn = self.job.conn();
        self.place.set(Place::find(conn, (self.job.id(), position), self.place.get())?);
        let place = self.place.get().ok_or(RunError::SchemaChanged)?;
        Ok((place.row(conn)?.ok_or(RunError::SchemaChanged)?, place.others))
    }

    /// Forgets where the counters are, after their rows were replaced.
    pub fn forget_counters(&self) {
        self.place.set(None);
    }
}

impl Place {
    /// The place of the statement at `position`, if that has counters. Rows are numbered in the order of the statements,
    /// so it usually follows from the `last` one.
    fn find(
        conn: &Connection,
        (id, position): (&str, usize),
        last: Option<Self>,
    ) -> Result<Option<Self>, DbError> {
        if last.is_some_and(|last| last.position == position) {
            return Ok(last);
        }
        if let Some(last) = last
            && let Some(finished) = last.row(conn)?
            && let Some(next) = ChangeRow::numbered(conn, last.n + 1)?
            && (next.migration.as_str(), next.position) == (id, position)
        {
            let (added, removed) = (share(&finished), share(&next));
            let others = (
                (last.others.0 + added.0).saturating_sub(removed.0),
                (last.others.1 + added.1).saturating_sub(removed.1),
            );
            return Ok(Some(Self { n: next.n, position, others }));
        }
        let Some(change) = ChangeRow::at(conn, id, position)? else { return Ok(None) };
        Ok(Some(Self { n: change.n, position, others: change.rows_of_others(conn)? }))
    }

    fn row(self, conn: &Connection) -> Result<Option<ChangeRow>, DbError> {
        ChangeRow::numbered(conn, self.n)
    }
}

/// What a row adds to [`ChangeRow::rows_of_others`].
fn share(change: &ChangeRow) -> (u64, u64) {
    (if change.filled { change.rows_total } else { change.counters.rows_passed }, change.rows_total)
}

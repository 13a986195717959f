//! Detects writes without triggers during a purge whose condition is costly. Such a condition is evaluated only once,
//! on a snapshot, and this module finds out whether such a write has outdated that snapshot.
//!
//! A cheap condition needs no watch: once another connection has committed, each batch evaluates the condition again
//! for its own keys.
//!
//! Terms in this file:
//!
//! - A *write without triggers* is one that dotfill's triggers miss, because the application has turned triggers off or
//!   has used a BLOB handle.
//! - The *watch* finds such writes by comparing the pages that the WAL names. A *sweep* of the watch does that without
//!   the write lock, and a *check* does the rest under the lock.

use std::collections::HashSet;

use rusqlite::Connection;

use super::plan::Sweep;
use crate::analyse::Batched;
use crate::db::DbError;
use crate::job::error::Result;
use crate::job::unlogged::{CellWatch, Changed, LoggedTable};
use crate::runner::Runner;
use crate::runner::conflicts::rules::RowStates;
use crate::statement::key::Key;

/// The most rows with changed cells that the watch remembers. With more, the snapshot counts as outdated.
const REWRITTEN_MAX: usize = 1 << 16;
/// How many consecutive checks may ask for a sweep before the snapshot counts as outdated.
const UNDECIDED_MAX: u32 = 3;
/// The watch has a list of tables, each with the columns to watch. This is the position of the entry for the columns
/// that the condition reads in the row to be deleted.
const OWN_CELLS: usize = 0;

/// Whether the condition's snapshot is still valid, as far as the watch can tell. The watch must have
/// [observed](ConditionWatch::observe) that snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Finding {
    Holds,
    /// The snapshot is outdated, or the watch cannot tell.
    Outdated,
    /// The watch cannot decide until [`ConditionWatch::sweep`] has run.
    Undecided,
}

pub(super) struct ConditionWatch {
    cells: CellWatch,
    /// The rows in which a cell that the condition reads has changed. The batch of such a row evaluates the condition
    /// for it again.
    pub rewritten: HashSet<Key>,
    undecided: u32,
}

impl ConditionWatch {
    /// Begins to watch the cells that the condition of `statement` reads, while the purge deletes the list of keys that
    /// `sweep` describes.
    pub fn begin(
        runner: &Runner<'_, '_>,
        statement: &Batched,
        sweep: &Sweep,
    ) -> Result<Option<Self>> {
        let own: Vec<String> = statement.own_reads.iter().cloned().collect();
        let mut tables = vec![LoggedTable::of_cells(&sweep.selection.table, &own)];
        for (name, columns) in &sweep.reads {
            let columns: Vec<String> = columns.iter().cloned().collect();
            let marks = RowStates::of(&runner.marks, name);
            tables.extend(marks.map(|marks| LoggedTable::of_cells(&marks.table, &columns)));
        }
        let equipment = runner.ledger.equipment(runner.job.options);
        let cells = CellWatch::begin(runner.job, &equipment, tables)?;
        Ok(cells.map(|cells| Self { cells, rewritten: HashSet::new(), undecided: 0 }))
    }

    /// Shows the watch the snapshot of `conn`, in which the condition is about to be evaluated. A cell may have another value
    /// there than before and after it.
    pub fn observe(&self, conn: &Connection) -> Result<()> {
        self.cells.observe(conn)
    }

    /// Reads the latest writes without the lock, so that the next check is short. A row that was appended after
    /// `last_rowid` cannot make the condition false for another row, so it does not outdate the snapshot.
    pub fn sweep(
        &mut self,
        runner: &mut Runner<'_, '_>,
        last_rowid: Option<i64>,
    ) -> Result<Finding> {
        let Some(changed) = self.cells.sweep(runner.job)? else { return Ok(Finding::Outdated) };
        Ok(self.judge(runner.job.conn(), changed, last_rowid)?)
    }

    /// Reads the writes since the last sweep. The batch calls this under the lock, before it writes.
    pub fn check(&mut self, conn: &Connection, last_rowid: Option<i64>) -> Result<Finding> {
        let Some(changed) = self.cells.check(conn)? else {
            self.undecided += 1;
            return Ok(if self.undecided > UNDECIDED_MAX {
                Finding::Outdated
            } else {
                Finding::Undecided
            });
        };
        self.undecided = 0;
        Ok(self.judge(conn, changed, last_rowid)?)
    }

    fn judge(
        &mut self,
        conn: &Connection,
        changed: Changed,
        last_rowid: Option<i64>,
    ) -> Result<Finding, DbError> {
        let is_appended =
            |key: Key| key.rowid().zip(last_rowid).is_some_and(|(id, last)| id > last);
        for (at, positions) in changed.into_iter().enumerate() {
            if at == OWN_CELLS {
                self.rewritten.extend(positions.iter().map(Key::at));
            } else if !positions.iter().map(Key::at).all(is_appended) {
                return Ok(Finding::Outdated);
            }
            self.cells.note(conn, at, positions)?;
        }
        Ok(if self.rewritten.len() > REWRITTEN_MAX { Finding::Outdated } else { Finding::Holds })
    }

    /// Tells the watch which rows a batch has `written` itself. Each row comes with the name of its table.
    pub fn note_own(&self, conn: &Connection, written: &[(&str, &Key)]) -> Result<(), DbError> {
        for (at, logged) in self.cells.tables().iter().enumerate() {
            let own = written.iter().filter(|(table, _)| *table == logged.table.name);
            self.cells.note(conn, at, own.map(|(_, key)| key.position()))?;
        }
        Ok(())
    }
}

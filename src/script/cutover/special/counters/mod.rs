//! The rows that each statement has written, which `status` and the report show.
//!
//! No statement runs once on all rows, so its count is put together from slices. It is saved with the progress of its
//! copy, in the transaction that stores the rows.
//!
//! A count is exact if its statement updates every row of a table, or is the only one to fill a new
//! table, and no later statement inserts or deletes there.

mod statements;
mod tally;

use rusqlite::Connection;
use typed_index_collections::TiVec;

use self::statements::emptied_table;
pub(crate) use self::tally::{Counts, Passed, Tally};
use super::autoincrement;
use crate::analyse::rehearse;
use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::slice::Slice;
use crate::cutover::state::{self, CopyProgress, State};
use crate::cutover::tables::copy_table::Applied;
use crate::cutover::tables::rows::RowChange;
use crate::cutover::tables::skipped::Heading;
use crate::cutover::tables::writer::Purpose;
use crate::db::{DbError, Sql};
use crate::job::error::Result;
use crate::job::pace::Batch;
use crate::job::state::{ChangeRow, Phase, next_change_number};
use crate::lineage::index_types::{CopyId, StepId};
use crate::locked;
use crate::migration::script::Action;
use crate::runner::Runner;
use crate::statement::ledger::Ledger;

/// The counters of all statements that copies stand for, as they were last committed.
#[derive(Clone)]
pub(crate) struct Counters<'c> {
    file: PlannedFile<'c>,
    statements: Vec<StatementCounters>,
    /// The counters of narrowed statements, which only the switch stores.
    narrowed: Vec<ChangeRow>,
}

#[derive(Clone)]
struct StatementCounters {
    step: StepId,
    /// The copy whose progress the statement shows.
    copy: CopyId,
    /// Whether the statement writes each row of that copy once, so that catching up can keep its count exact.
    follows_copy: bool,
    row: ChangeRow,
}

impl<'c> Counters<'c> {
    pub fn new(file: PlannedFile<'c>, state: &State) -> Self {
        Self { file, statements: statements::list_counters(file, state), narrowed: Vec::new() }
    }

    /// The counters that an earlier run has stored.
    pub fn read(conn: &Connection, file: PlannedFile<'c>, state: &State) -> Result<Self> {
        let stored = ChangeRow::of(conn, file.migration.id.as_str())?;
        let all = statements::list_counters(file, state).into_iter().filter_map(|new| {
            let row = stored.iter().find(|row| row.position == new.row.position)?.clone();
            Some(StatementCounters { row, ..new })
        });
        Ok(Self { file, statements: all.collect(), narrowed: Vec::new() })
    }

    /// Stores new counters. Those of an earlier attempt are removed, with the rows that it has skipped.
    pub fn create(&mut self, conn: &Connection, ledger: &Ledger) -> Result<()> {
        let unlist = format!("DELETE FROM {} WHERE position = ?1", ledger.table("left"));
        for old in ChangeRow::of(conn, self.file.migration.id.as_str())? {
            if self.file.steps.iter().any(|step| step.position == old.position) {
                old.remove(conn)?;
                conn.run("begin the copies", &unlist, [old.position])?;
            }
        }
        // An online alter counts only the statements of the file that write rows.
        let of_file = rehearse::statements(self.file.migration);
        self.statements.retain(|one| {
            !ledger.is_altering()
                || of_file.get(one.row.position).is_some_and(|own| own.action == Action::Rows)
        });
        for StatementCounters { row, .. } in &mut self.statements {
            row.n = next_change_number(conn)?;
            row.insert(conn)?;
        }
        Ok(())
    }

    /// Commits `body` as `batch`, with the progress of a copy and the counters of its statements.
    pub fn commit(
        &mut self,
        runner: &mut Runner<'_, '_>,
        (at, batch): (CopyId, Option<Batch>),
        body: impl FnOnce(&Connection, &Ledger, &mut Tally) -> Result<()>,
    ) -> Result<()> {
        let (PlannedFile { plan, steps, .. }, mut next) = (self.file, self.clone());
        let last = plan.last_step(&plan.copies[at]);
        let heading = Heading {
            position: steps[last].position,
            line: steps[last].statement.line,
            counters: self.statements.iter().find(|one| one.step == last).map(|one| one.row.n),
        };
        let progress = state::of(runner).copies[at].clone();
        let mut tally = Tally { progress, heading, written: TiVec::new(), totals: None };
        let done = runner.transact(|conn, ledger| {
            body(conn, ledger, &mut tally)?;
            let Tally { mut progress, written, totals, .. } = tally;
            progress.rows_total = progress.rows_total.max(progress.rows_done);
            for StatementCounters { step, row, .. } in
                next.statements.iter_mut().filter(|one| one.copy == at)
            {
                read_stored(conn, row)?;
                row.counters.rows_written = match &totals {
                    Some(totals) if emptied_table(plan, steps, *step).is_none() => totals[*step],
                    _ => row.counters.rows_written + written.get(*step).unwrap_or(&0),
                };
                (row.counters.rows_passed, row.rows_total) =
                    (progress.rows_done, progress.rows_total);
                row.save(conn)?;
            }
            if let Some(state) = ledger.cutover_mut() {
                state.copies[at] = progress;
            }
            Ok(())
        })?;
        self.adopt(runner, next);
        runner.job.pace.after_commit(done, batch);
        Ok(())
    }

    pub fn update_progress(
        &mut self,
        runner: &mut Runner<'_, '_>,
        at: CopyId,
        change: impl FnOnce(&mut CopyProgress),
    ) -> Result<()> {
        self.commit(runner, (at, Some(Batch::BOOKKEEPING)), |_, _, tally| {
            change(&mut tally.progress);
            Ok(())
        })
    }

    /// Forgets the checkpoint and the counts of a copy that stores no rows.
    pub fn start_again(&mut self, runner: &mut Runner<'_, '_>, at: CopyId) -> Result<()> {
        let totals = Some(vec![0; self.file.steps.len()].into());
        self.commit(runner, (at, None), |_, _, tally| {
            let progress = &mut tally.progress;
            (progress.checkpoint, progress.is_copied, progress.rows_done) = (None, false, 0);
            tally.totals = totals;
            Ok(())
        })
    }

    /// Records that a copy is about to get the rows of a `slice` that has all of them.
    pub fn begin_whole(
        &mut self,
        runner: &mut Runner<'_, '_>,
        at: CopyId,
        slice: &Slice,
        purpose: Purpose,
    ) -> Result<()> {
        let copy = &self.file.plan.copies[at];
        let lost_id = autoincrement::lost_id(self.file.plan, copy, &slice.conn)?;
        if purpose == Purpose::FirstCopy {
            let rows_total = copy.shape.table.count_rows(&slice.conn)?;
            self.update_progress(runner, at, |progress| {
                let spent_id = progress.spent_id;
                *progress =
                    CopyProgress { rows_total, lost_id, spent_id, ..CopyProgress::default() };
            })?;
        } else if lost_id != state::of(runner).copies[at].lost_id {
            self.update_progress(runner, at, |progress| progress.lost_id = lost_id)?;
        }
        Ok(())
    }

    /// Continues with the `committed` counters, and adds the difference to the rows that this process has written.
    pub fn adopt(&mut self, runner: &mut Runner<'_, '_>, committed: Self) {
        let sum = |all: &Self| {
            all.statements
                .iter()
                .map(|one| &one.row)
                .chain(&all.narrowed)
                .map(|row| row.counters.rows_written)
                .sum::<u64>()
        };
        let others = runner.rows_written.saturating_sub(runner.rows_in_copies);
        let own = (runner.rows_in_copies + sum(&committed)).saturating_sub(sum(self));
        let is_open = runner.ledger.cutover().is_some_and(State::is_open);
        (runner.rows_written, runner.rows_in_copies) =
            (others + own, if is_open { own } else { 0 });
        *self = committed;
    }

    /// Counts the rows of each table that a `DELETE` empties. No slice loads them, so none has counted them.
    pub fn count_emptied_tables(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        let (plan, steps) = (self.file.plan, self.file.steps);
        for StatementCounters { copy, step, row, .. } in self.statements.clone() {
            let Some(table) = emptied_table(plan, steps, step) else { continue };
            if row.counters.rows_written == 0 {
                let rows = table.count_rows(runner.job.conn())?;
                self.commit(runner, (copy, None), |_, _, tally| {
                    tally.written = vec![0; steps.len()].into();
                    tally.written[step] = rows;
                    Ok(())
                })?;
            }
        }
        Ok(())
    }

    /// Counts a change to the copy `at`, in the transaction that has `applied` it.
    pub fn count_change(
        &self,
        conn: &Connection,
        at: CopyId,
        change: &RowChange,
        applied: &Applied<'_>,
    ) -> Result<(), DbError> {
        let rows = match (change, applied) {
            (RowChange::Insert(_), Applied::Stored(_)) => 1,
            (RowChange::Delete(_), _) => -1,
            _ => return Ok(()),
        };
        self.add(conn, at, rows)
    }

    /// Corrects the counts for so many more skipped rows. Those of a table that is updated stay in its copy, unwritten.
    pub fn count_skipped(&self, conn: &Connection, at: CopyId, rows: i64) -> Result<(), DbError> {
        let stays = rows != 0 && self.file.plan.copies[at].former_name.is_some();
        if stays { self.add(conn, at, -rows) } else { Ok(()) }
    }

    fn add(&self, conn: &Connection, at: CopyId, rows: i64) -> Result<(), DbError> {
        let sql =
            "UPDATE _dotfill_changes SET rows_written = max(rows_written + ?2, 0) WHERE n = ?1";
        let mut counters = self.statements.iter().filter(|one| one.copy == at && one.follows_copy);
        counters.try_for_each(|one| conn.run("count a row", sql, (one.row.n, rows)).map(drop))
    }

    /// Counts the rows of the tables that narrowed statements write.
    pub fn add_narrowed(&mut self, conn: &Connection) -> Result<(), DbError> {
        let PlannedFile { plan, steps, migration } = self.file;
        let steps: Vec<_> =
            plan.shortened_steps().into_iter().map(|at| steps[at].clone()).collect();
        self.narrowed = locked::counters(conn, migration.id.as_str(), &steps)?;
        Ok(())
    }

    /// Marks the counters as complete, inside the switch. Narrowed steps have `written` so many rows there.
    pub fn complete(&mut self, conn: &Connection, written: &[u64]) -> Result<(), DbError> {
        if !self.narrowed.is_empty() {
            let file = (self.file.migration.id.as_str(), self.file.steps);
            locked::record(conn, file, &mut self.narrowed, written)?;
        }
        for StatementCounters { row, .. } in &mut self.statements {
            (row.filled, row.phase) = (true, Phase::Following);
            read_stored(conn, row)?;
            row.save(conn)?;
        }
        Ok(())
    }
}

/// Reads the rows that a statement has written and skipped, which the last round counts only in the database.
fn read_stored(conn: &Connection, change: &mut ChangeRow) -> Result<(), DbError> {
    let sql = "SELECT rows_written, rows_skipped FROM _dotfill_changes WHERE n = ?1";
    if let Some(stored) =
        conn.first("read the checkpoint", sql, [change.n], |row| row.try_into())?
    {
        (change.counters.rows_written, change.counters.rows_skipped) = stored;
    }
    Ok(())
}

//! The checkpoint of a purge, and the counters of its statements, which all advance together.

use rusqlite::Connection;

use super::plan::Purge;
use crate::db::{DbError, Position, Sql};
use crate::job::error::Result;
use crate::job::monitor::Deleted;
use crate::job::state::ChangeRow;
use crate::runner::Runner;
use crate::runner::replicated::records_per_row;
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;

#[derive(Clone)]
pub(super) struct Progress {
    /// One for each statement. The checkpoint of the first is the number of keys that the current sweep has dealt with.
    pub changes: Vec<ChangeRow>,
    /// The rows that the other statements of the file have passed, and have in all.
    others: (u64, u64),
    /// The sweep whose keys stand for all rows.
    pub main_sweep: usize,
    /// `PRAGMA data_version` before the keys were picked, if this process has picked them.
    pub data_version: Option<i64>,
}

impl Progress {
    pub fn read(runner: &Runner<'_, '_>, purge: &Purge<'_>) -> Result<Self> {
        let (first, mut others) = runner.counters(purge.steps[0].position)?;
        let mut changes = vec![first];
        for step in &purge.steps[1..] {
            let (change, _) = runner.counters(step.position)?;
            others.0 = others.0.saturating_sub(change.counters.rows_passed);
            others.1 = others.1.saturating_sub(change.rows_total);
            changes.push(change);
        }
        if changes.len() > 1 {
            runner.forget_counters();
        }
        let main_sweep = purge.sweeps.iter().position(|sweep| sweep.deleting == purge.last());
        Ok(Self { changes, others, main_sweep: main_sweep.unwrap_or_default(), data_version: None })
    }

    pub fn keys_done(&self) -> u64 {
        match self.changes[0]
            .checkpoint
            .as_deref()
            .and_then(Position::from_text)
            .as_ref()
            .map(Key::at)
        {
            Some(Key::Integer(keys)) => keys.cast_unsigned(),
            _ => 0,
        }
    }

    pub fn rows_written(&self) -> u64 {
        self.changes.iter().map(|change| change.counters.rows_written).sum()
    }

    pub fn rows_passed(&self) -> u64 {
        self.changes.iter().map(|change| change.counters.rows_passed).sum()
    }

    pub fn rows_total(&self) -> u64 {
        self.changes.iter().map(|change| change.rows_total).sum()
    }

    /// Counts the change records that an agent makes of the rows written since `before`.
    pub fn count_change_records(&mut self, before: &Self, purge: &Purge<'_>) {
        for ((change, before), one) in
            self.changes.iter_mut().zip(&before.changes).zip(&purge.statements)
        {
            let rows = change.counters.rows_written - before.counters.rows_written;
            change.counters.change_records_written += rows * records_per_row(one);
        }
    }

    /// Records that the first `done` keys are dealt with, and removes the frames that have only those.
    pub fn save(&mut self, conn: &Connection, ledger: &Ledger, done: u64) -> Result<(), DbError> {
        let Some(picks) = ledger.picks() else { return Ok(()) };
        self.changes[0].checkpoint = Some(Key::Integer(done.cast_signed()).position().to_text());
        for change in &mut self.changes {
            if picks.sweep == self.main_sweep {
                let share = (u128::from(change.rows_total) * u128::from(done))
                    .checked_div(picks.keys.into());
                let passed = share.and_then(|rows| u64::try_from(rows).ok());
                change.counters.rows_passed = passed.unwrap_or(change.rows_total);
            }
            change.save(conn)?;
        }
        let table = ledger.table("staged");
        let sql = format!(
            "DELETE FROM {table} WHERE first < (SELECT max(first) FROM {table} WHERE first <= ?1) + ?2"
        );
        conn.run("remove stored keys", &sql, (done, done == picks.keys)).map(drop)
    }

    /// Tells the monitor how far the current sweep is.
    pub fn report_deleted(&self, runner: &Runner<'_, '_>) {
        let total = runner.ledger.picks().map(|picks| picks.keys);
        runner.job.monitor.deleting(Some(Deleted { rows: self.keys_done(), total }));
    }

    /// Takes over what a transaction has committed, and reports it.
    pub fn advance_to(&mut self, runner: &mut Runner<'_, '_>, next: Self) {
        runner.rows_written += next.rows_written() - self.rows_written();
        next.report_deleted(runner);
        runner.job.pace.passed(next.rows_passed().saturating_sub(self.rows_passed()));
        *self = next;
        let (done, total) = (self.others.0 + self.rows_passed(), self.others.1 + self.rows_total());
        runner.job.pace.end_after_stage(done, total);
    }
}

//! The progress of the copies, saved with their rows, and the counters of the statements that `status` shows.

use rusqlite::Connection;

use super::copy::Failure;
use super::lineage::Use;
use super::run::Cutover;
use super::state::{Progress, State};
use crate::db::{DbError, Sql};
use crate::job::error::Result;
use crate::job::session::Committed;
use crate::job::state::{self, ChangeRow};
use crate::script::analyse::rebuild::REBUILD;
use crate::script::conflicts::left::LeftRow;
use crate::script::ledger::Ledger;

/// What a transaction has done for one copy.
pub(super) struct Tally {
    pub progress: Progress,
    /// For each step, the rows that it has written since the last transaction; or in all.
    pub written: Vec<u64>,
    pub total_written: Option<Vec<u64>>,
    /// The position and the line of the statement under which skipped rows are listed.
    listed_under: (usize, usize),
    skipped: u64,
}

impl Tally {
    pub fn skip(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        failure: &Failure,
    ) -> Result<(), DbError> {
        let line = failure
            .at
            .rsplit(':')
            .next()
            .and_then(|line| line.parse().ok())
            .unwrap_or(self.listed_under.1);
        let (table, key) = (failure.table.clone(), failure.key.clone().unwrap_or_default());
        let listed = format!(
            "SELECT 1 FROM {} WHERE (position, table_name, key) = (?1, ?2, ?3)",
            ledger.table("left")
        );
        self.skipped += u64::from(!conn.has(
            "list a skipped row",
            &listed,
            (self.listed_under.0, &table, &key),
        )?);
        ledger.leave(
            conn,
            self.listed_under.0,
            &LeftRow { line, table, key, reason: failure.message.clone(), matches: None },
        )
    }
}

impl Cutover<'_, '_, '_> {
    /// A row of counters for each statement that a copy computes.
    pub fn counters(&self, state: &State) -> Vec<(usize, ChangeRow)> {
        let (plan, mut changes): (_, Vec<(usize, ChangeRow)>) = (self.shop.plan, Vec::new());
        for (at, copy) in plan.copies.iter().enumerate() {
            let object = &plan.objects[copy.object];
            let writing = object.uses.iter().filter_map(|used| match used {
                Use::Operation(at) if plan.is_computed(&plan.operations[*at]) => {
                    Some(plan.operations[*at].step)
                }
                _ => None,
            });
            for step in writing.chain([plan.last_step(copy)]).map(|step| &self.shop.steps[step]) {
                let replaces = object.source.is_none()
                    && plan.roots_of(copy).iter().any(|root| root.eq_ignore_ascii_case(&copy.name));
                let verb = step
                    .batched()
                    .map(|batched| batched.verb.as_str())
                    .filter(|verb| *verb != "insert" || !replaces);
                let change = ChangeRow::for_statement(
                    self.runner.job.id(),
                    step.position,
                    &copy.name,
                    verb.unwrap_or(REBUILD),
                );
                let rows_total = state.copies.get(at).map_or(0, |progress| progress.rows_total);
                if changes.iter().all(|(_, other)| other.position != step.position) {
                    changes.push((at, ChangeRow { rows_total, ..change }));
                }
            }
        }
        changes
    }

    /// Runs `body` in a transaction that also saves the progress of copy number `at` and the counters of its statements.
    pub fn transact_copy(
        &mut self,
        at: usize,
        body: impl FnOnce(&Connection, &Ledger, &mut Tally) -> Result<()>,
    ) -> Result<Committed<()>> {
        let (steps, mut changes) = (self.shop.steps, self.changes.clone());
        let last = &steps[self.shop.plan.last_step(&self.shop.plan.copies[at])];
        let progress = self.state().copies[at].clone();
        let mut tally = Tally {
            progress,
            written: Vec::new(),
            total_written: None,
            listed_under: (last.position, last.statement.line),
            skipped: 0,
        };
        let done = self.runner.transact(|conn, ledger| {
            body(conn, ledger, &mut tally)?;
            tally.progress.rows_total = tally.progress.rows_total.max(tally.progress.rows_done);
            for (_, change) in changes.iter_mut().filter(|(copy, _)| *copy == at) {
                let (step, counters) = (change.position - steps[0].position, &mut change.counters);
                counters.rows_written += tally.written.get(step).copied().unwrap_or(0);
                counters.rows_written =
                    tally.total_written.as_ref().map_or(counters.rows_written, |all| all[step]);
                counters.rows_skipped +=
                    if change.position == last.position { tally.skipped } else { 0 };
                (counters.rows_passed, change.rows_total) =
                    (tally.progress.rows_done, tally.progress.rows_total);
                change.save(conn)?;
            }
            ledger.cutover.iter_mut().for_each(|state| state.copies[at] = tally.progress.clone());
            Ok(())
        })?;
        let sum = |changes: &[(usize, ChangeRow)]| {
            changes.iter().map(|(_, one)| one.counters.rows_written).sum::<u64>()
        };
        self.runner.rows_written += sum(&changes).saturating_sub(sum(&self.changes));
        self.changes = changes;
        Ok(done)
    }

    /// Marks the counters as complete, inside the switch.
    pub fn completed_changes(&self) -> Vec<ChangeRow> {
        let complete = |(_, change): &(usize, ChangeRow)| ChangeRow {
            filled: true,
            phase: state::Phase::Following,
            ..change.clone()
        };
        self.changes.iter().map(complete).collect()
    }
}

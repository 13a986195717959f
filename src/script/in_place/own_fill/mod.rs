//! Ends an *own fill*: a file whose `UPDATE`s only compute the columns that it adds, each from its own row.
//!
//! The batches of such a file pass over the rows that the application has written, and list none. Once its statements
//! are done, the file *catches up*: each of those rows gets the cells that all statements give it now, beginning with
//! the defaults. A cell that the application has set stays, because that write can only follow the plain file. The
//! transaction that finds no row left is the switch.
//!
//! The marks are the checkpoint: a row is [due](RowStates::is_due) until the transaction that stores its cells.

mod backlog;
mod effort;
mod fill;
pub(crate) mod one_pass;
mod scratch;

use std::time::Instant;

use rusqlite::Connection;

use self::effort::{Allowance, Effort};
use self::fill::{Failure, Fill};
use super::follow::analyse_again;
use super::plain;
use super::write::row_failure;
use crate::analyse::Refusal;
use crate::analyse::rehearse::{Step, copy_schema, refused, statements};
use crate::db::{self, DbError, Sql};
use crate::job::budget::TransactionBudget;
use crate::job::error::Result;
use crate::job::monitor::Stage;
use crate::job::pace::{Batch, BatchKind};
use crate::migration::script::Action;
use crate::runner::Runner;
use crate::runner::conflicts::drain::Drain;
use crate::runner::conflicts::rules::RowStates;
use crate::runner::conflicts::write_log::Role;
use crate::runner::reading::Reading;
use crate::statement::ledger::Ledger;

/// The most marks that the switch drops with their table. More are deleted in batches after it.
const DROPPED_MARKS_MAX: u64 = 4000;

/// Catches up and switches, unless that can wait for the first of the `later` statements. An index is built before
/// the switch, so that the rows which arrive meanwhile are filled. A new version number and a check come after it.
pub(crate) fn switch_before(runner: &mut Runner<'_, '_>, later: &[Step]) -> Result<()> {
    let Some(state) = runner.ledger.own_fill() else { return Ok(()) };
    let follows_switch =
        |step: &Step| matches!(step.statement.action, Action::Header(_) | Action::Afterwards(_));
    let mut next = later.iter().take(plain::neighbours(later).max(1));
    let is_time = later.is_empty()
        || next.any(follows_switch) && later.iter().all(|step| step.batched().is_none());
    if !is_time {
        return Ok(());
    }
    if !state.has_switched {
        catch_up(runner, &analyse_updates(runner, state.first)?)?;
    }
    remove_marks(runner)
}

/// The finished `UPDATE`s from position `first` on, for the schema as it is now.
fn analyse_updates(runner: &Runner<'_, '_>, first: usize) -> Result<Vec<Step>> {
    let migration = runner.job.migration;
    let mut schema = copy_schema(runner.job.conn(), &runner.ledger.equipment(runner.job.options))?;
    let done = statements(migration).iter().enumerate().take(runner.ledger.done.len());
    let mut steps = Vec::new();
    for (position, statement) in done.skip(first).filter(|(_, one)| one.action == Action::Rows) {
        let step = analyse_again(runner, &mut schema, position)?;
        let step = step.filter(|step| step.effects().is_some_and(|all| all.triggers.is_empty()));
        steps.push(step.ok_or_else(|| {
            let problem = format!(
                "this statement now fires a trigger, so it cannot catch up with the application's writes; {}, then \
                 run the file again",
                runner.ledger.advise_undo(runner.job.id())
            );
            refused(migration, statement, Refusal(problem))
        })?);
    }
    Ok(steps)
}

/// Stores the cells of the rows that are due, until a transaction has left none.
fn catch_up(runner: &mut Runner<'_, '_>, steps: &[Step]) -> Result<()> {
    let (reading, all) = (Reading::new(runner), runner.marks.clone());
    let mut fills = Vec::new();
    for marks in &all {
        fills.extend(Fill::new(runner, marks, steps)?);
    }
    let mut effort = Effort::new(fills.iter().map(Fill::waiting).sum());
    if effort.waiting > 0 {
        runner.job.pace.stage(Stage::Deriving, 0, 0);
    }
    db::fire_triggers(runner.job.conn(), true)?;
    loop {
        runner.job.turn_without_gap()?;
        runner.job.options.functions.limit(runner.job.pace.tuning().rows_per_second);
        fills.iter_mut().try_for_each(|fill| fill.prepare(&reading, effort.next_rows()))?;
        runner.job.pace.gap.finish();

        let (mut drain, id) = (runner.drain.clone(), runner.job.id());
        let allowance = effort.allowance(runner.job.pace.budget(), runner.job.pace.lock_max());
        let done = runner.transact(|conn, ledger| {
            let round = store_round(conn, ledger, (&all, &mut drain), &mut fills, allowance)?;
            fills.iter_mut().try_for_each(|fill| fill.record(conn, ledger, id))?;
            if round.is_last {
                switch(conn, ledger)?;
            }
            Ok(round)
        })?;
        let (written, notes_left) = (done.value.written, drain.backlog.left);
        (runner.drain, runner.rows_written) = (drain, runner.rows_written + written);
        let waiting = notes_left + fills.iter().map(Fill::waiting).sum::<u64>();
        runner.job.pace.report_backlog(effort.note_round(done.value.taken, waiting));
        let round = runner.job.pace.after_commit(done, Batch::new(BatchKind::Unsized, written));
        if let Some(Failure { step, key, error }) = round.failure {
            let driver = step.batched().and_then(|batched| batched.driver());
            return Err(row_failure(runner, step, (driver, &key), &error, false)?);
        } else if round.is_last {
            return Ok(());
        } else if let Some(warning) = effort.take_warning() {
            runner.job.monitor.warn(warning);
        }
    }
}

/// What one transaction has done.
#[derive(Default)]
struct Round<'s> {
    /// The rows that it has dealt with, and those of them that have got other cells.
    taken: u64,
    written: u64,
    /// The row at which the file stops.
    failure: Option<Failure<'s>>,
    /// Whether no row is left.
    is_last: bool,
}

fn store_round<'s>(
    conn: &Connection,
    ledger: &Ledger,
    (all, drain): (&[RowStates], &mut Drain),
    fills: &mut [Fill<'s>],
    allowance: Allowance,
) -> Result<Round<'s>> {
    let (began, mut round) = (Instant::now(), Round::default());
    let see = &mut |table: &str, key| {
        if let Some(fill) = fills.iter_mut().find(|fill| fill.is_of(table)) {
            fill.add(key);
        }
    };
    let Some(deadline) = drain.run_showing(conn, all, None, allowance.budget, see)? else {
        return Ok(round);
    };
    let deadline = deadline.min(began + allowance.time_max);
    for fill in fills {
        if !fill.store(conn, ledger, (allowance, deadline), &mut round)? {
            return Ok(round);
        }
    }
    Ok(Round { is_last: true, ..round })
}

/// Stops tracking, unless the marks are too many to be dropped now.
fn switch(conn: &Connection, ledger: &mut Ledger) -> Result<(), DbError> {
    ledger.switch_own_fill();
    let mut followed = Vec::new();
    for write_log in &ledger.write_logs {
        let sql = format!("SELECT 1 FROM {} LIMIT 1 OFFSET {DROPPED_MARKS_MAX}", write_log.marks());
        if ledger.settings.follows {
            followed.push((write_log.table.clone(), Role::Written));
        } else if conn.has("count the application's writes", &sql, [])? {
            return Ok(());
        }
    }
    ledger.stop_tracking(conn)?;
    ledger.track_writes(conn, &followed)
}

/// Removes the write logs that the switch has left, at the job's pace.
fn remove_marks(runner: &mut Runner<'_, '_>) -> Result<()> {
    if runner.ledger.own_fill().is_none() {
        return Ok(());
    }
    for marks in runner.marks.clone() {
        let (table, key) = (marks.write_log.marks(), marks.table.scan.over('k').columns());
        let sql =
            format!("DELETE FROM {table} WHERE ({key}) IN (SELECT {key} FROM {table} LIMIT ?1)");
        while marks.any(runner.job.conn(), "1")? {
            let budget = runner.job.pace.budget();
            let budget = TransactionBudget { rows: u64::MAX, time: budget.time / 2, ..budget };
            runner.job.commit(None, |conn| {
                Ok(budget
                    .spend(|rows| conn.run("forget the application's writes", &sql, [rows]))?)
            })?;
        }
    }
    runner.commit(None, |conn, ledger| Ok(ledger.stop_tracking(conn)?))
}

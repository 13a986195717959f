//! Recomputes the rows that the application has written during an own fill. The transactions grow until one of them
//! leaves no row to do, and that transaction *switches*: it gives the new columns their final names, so that the file
//! takes effect.
//!
//! Terms in this file:
//!
//! - A *mark* is a stored record that the application has written a certain row during the run, and how.
//! - A *write without triggers* is one that dotfill's triggers miss, because the application has turned triggers off or
//!   has used a BLOB handle.

use std::time::Instant;

use rusqlite::Connection;

use super::effort::{Allowance, Effort};
use super::fill::{Failure, Fill};
use super::inputs::Inputs;
use crate::analyse::rehearse::Step;
use crate::in_place::write::row_failure;
use crate::job::error::Result;
use crate::job::monitor::Stage;
use crate::job::pace::{Batch, BatchKind};
use crate::runner::Runner;
use crate::runner::conflicts::drain::Drain;
use crate::runner::conflicts::rules::RowStates;
use crate::statement::ledger::Ledger;

/// If at most this many rows are left, the next transaction also checks for writes without triggers, so that it can
/// switch.
const LAST_ROWS: u64 = 256;

/// Ends the fill, inside the transaction that has found every row filled.
type Switch<'s> = &'s dyn Fn(&Connection, &mut Ledger) -> Result<()>;

/// What one transaction has done.
#[derive(Default)]
pub(super) struct Round<'s> {
    /// The number of marks that the transaction has processed, and of rows that it has computed again.
    pub taken: u64,
    pub written: u64,
    /// The failed row that stops the migration.
    pub failure: Option<Failure<'s>>,
    /// Whether no row is left.
    is_last: bool,
}

/// Applies `updates`, whose batches are done, to every row that is *due* (marked as needing to be computed again), and
/// then calls `switch`.
pub(super) fn run(
    runner: &mut Runner<'_, '_>,
    updates: &[Step],
    mut inputs: Inputs,
    switch: Switch<'_>,
) -> Result<()> {
    let all = runner.marks.clone();
    let fills = all.iter().map(|marks| Fill::new(runner, marks, updates));
    let mut fills = fills.collect::<Result<Vec<_>>>()?;
    let mut effort = Effort::new(fills.iter().map(Fill::waiting).sum());
    if effort.waiting > 0 {
        runner.job.pace.stage(Stage::Deriving, 0, 0);
    }
    loop {
        runner.job.turn_without_gap()?;
        runner.job.options.functions.limit(runner.job.pace.tuning().rows_per_second);
        fills.iter_mut().try_for_each(|fill| fill.call_functions(runner.job.conn()))?;
        let may_be_last = effort.waiting <= LAST_ROWS;
        if may_be_last && inputs.sweep(runner)? {
            fills.iter_mut().try_for_each(|fill| fill.search_again(runner.job.conn()))?;
            effort.waiting = fills.iter().map(Fill::waiting).sum();
            runner.check_lag_with(effort.waiting, true)?;
            continue;
        }
        runner.job.pace.gap.finish();

        let (mut drain, id) = (runner.drain.clone(), runner.job.id());
        let allowance = effort.allowance(runner.job.pace.budget(), runner.job.pace.lock_max());
        let done = runner.transact(|conn, ledger| {
            let watch = Watch { inputs: &inputs, must_check: may_be_last };
            let round = store_round(conn, ledger, &all, &mut drain, &mut fills, watch, allowance)?;
            fills.iter_mut().try_for_each(|fill| fill.record(conn, ledger, id))?;
            if round.is_last {
                switch(conn, ledger)?;
            }
            Ok(round)
        })?;
        let (written, notes) = (done.value.written, drain.backlog);
        (runner.drain, runner.rows_written) = (drain, runner.rows_written + written);
        let waiting = notes.left + fills.iter().map(Fill::waiting).sum::<u64>();
        runner.job.pace.report_backlog(effort.note_round(done.value.taken, waiting));
        let round = runner.job.pace.after_commit(done, Batch::new(BatchKind::Unsized, written));
        if let Some(Failure { step, key, error }) = round.failure {
            let driver = step.batched().and_then(|batched| batched.driver());
            let is_editable = runner.ledger.has_reserved_columns();
            return Err(row_failure(runner, step, (driver, &key), &error, is_editable)?);
        } else if round.is_last {
            return Ok(());
        }
        runner.check_lag_with(waiting - notes.left, true)?;
    }
}

/// `inputs` detects changes to the cells that the fill reads. `must_check` says whether this transaction must ask it
/// for writes without triggers. Only a transaction that does so can switch.
#[derive(Clone, Copy)]
struct Watch<'w> {
    inputs: &'w Inputs,
    must_check: bool,
}

fn store_round<'s>(
    conn: &Connection,
    ledger: &Ledger,
    all: &[RowStates],
    drain: &mut Drain,
    fills: &mut [Fill<'s>],
    watch: Watch<'_>,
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
    let mut is_last = watch.must_check && watch.inputs.check(conn, see)?;
    for fill in fills {
        is_last &= fill.store(conn, ledger, watch.inputs, allowance, deadline, &mut round)?;
    }
    Ok(Round { is_last, ..round })
}

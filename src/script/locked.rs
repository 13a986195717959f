//! The locked way: runs statements as they are written, in one transaction, with the same records as the other ways.
//!
//! Without `--max-lock`, a locked file has no limit while no other process has the database open.
//! Any process counts, also `dotfill status`, and one that was seen once counts for the rest of the
//! job. An application in the same process is seen only by its commits.

pub(crate) mod afterwards;
pub mod estimate;
mod failed_index;
pub(crate) mod long;
mod search_merge;
pub mod statement;
pub(crate) mod trial;

use std::time::{Duration, Instant};

use rusqlite::Connection;

pub(crate) use self::estimate::estimate;
use super::runner::Runner;
use crate::analyse::counts::Counts;
use crate::analyse::rehearse::{Step, place, statements};
use crate::analyse::schema_edits::SchemaEdits;
use crate::analyse::{attached, settings};
use crate::connection;
use crate::db::{self, DbError};
use crate::job::deadline::{Limit, Timer};
use crate::job::error::Result;
use crate::job::lasting::LastingTriggers;
use crate::job::monitor::Stage;
use crate::job::state::{self, ChangeRow, Counters, Phase};
use crate::reversible::{Gate, SwitchBack};
use crate::runner::conflicts::virtual_tables;
use crate::runner::derived::CarriedTriggers;
use crate::runner::log::capture;
use crate::runner::replicated;
use crate::statement::history;
use crate::statement::ledger::Ledger;

/// How the locked way has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(crate) enum Locked {
    Done,
    /// The limit was reached, and everything was rolled back.
    TooLong,
}

/// Whether `steps` can run under the lock: none has begun in batches, calls the user's functions, or writes a
/// replicated table.
pub(crate) fn can_run(conn: &Connection, ledger: &Ledger, steps: &[Step]) -> Result<bool, DbError> {
    for step in steps {
        if step.calls_functions
            || replicated::begins_unit(conn, step)?
            || replicated::written(conn, step)?.is_some()
        {
            return Ok(false);
        }
    }
    Ok(ledger.current().is_none())
}

/// Runs `steps`, which are the ledger's next statements, in one transaction, and then those among them that run
/// afterwards. With a lenient `limit`, warns if the lock has lasted longer than `--max-lock`.
///
/// # Errors
/// [`RunError::Statement`] if a statement fails; nothing of `steps` has happened then.
pub(crate) fn run(runner: &mut Runner<'_, '_>, steps: &[Step], limit: Limit) -> Result<Locked> {
    let inside = steps.iter().rposition(|step| step.upkeep().is_none()).map_or(0, |last| last + 1);
    let attempts = |runner: &mut Runner<'_, '_>, gate: &mut Gate<'_>| loop {
        gate.catch_up(runner)?;
        if let Some(ended) = transact(runner, &steps[..inside], steps.len() - inside, limit, gate)?
        {
            return Ok(ended);
        }
    };
    if inside > 0 && Gate::around(runner, None, attempts)? == Locked::TooLong {
        return Ok(Locked::TooLong);
    }
    afterwards::run(runner, steps).map(|()| Locked::Done)
}

/// Runs `steps`, which `trailing` statements follow that run afterwards. Returns `None` if `gate` must
/// catch up first.
fn transact(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    trailing: usize,
    limit: Limit,
    gate: &mut Gate<'_>,
) -> Result<Option<Locked>> {
    let (migration, options) = (runner.job.migration, runner.job.options);
    let completes =
        runner.ledger.done.len() + steps.len() + trailing == statements(migration).len();
    runner.route(false)?;
    let mut changes = counters(runner.job.conn(), migration.id.as_str(), steps)?;
    runner.job.turn()?;
    runner.job.pace.stage(Stage::Preparing, 0, 0);
    db::fire_triggers(runner.job.conn(), true)?;
    runner.await_rows()?;
    let timer = Timer::new(limit, &runner.job.db);
    let (mut running, mut began) = (&steps[0], Instant::now());
    let done = runner.transact_drained(None, |conn, ledger| {
        began = Instant::now();
        if ledger.done.is_empty() {
            crate::job::precondition::check(
                conn,
                migration.id.as_str(),
                &options.sql.engine.preconditions,
            )?;
        }
        let awaited = options.sql.engine.awaited.as_ref().filter(|_| ledger.done.is_empty());
        if !gate.admits(conn)? || !awaited.map_or(Ok(true), |rows| rows.admits(conn))? {
            return Ok(None);
        }
        awaited.iter().try_for_each(|rows| rows.end(conn))?;
        ledger.settings.keeps_undo &= !(completes && ledger.closes_in_one_step());
        let back = SwitchBack::begin(conn, migration)?;
        let applied = timer.run(conn, &options.cancel, || {
            apply(conn, ledger, steps, &mut |step, ledger| {
                running = step;
                timer.check(&options.cancel)?;
                statement::check_drop(conn, (migration, options), ledger, step)
            })
        })?;
        let rows = record(conn, (migration.id.as_str(), steps), &mut changes, &applied)?;
        back.map_or(Ok(()), |back| back.finish(conn, gate))?;
        if completes {
            history::complete(conn, migration, options)?;
        }
        Ok(Some(rows))
    });
    let held = began.elapsed();
    // After an interruption, neither of these has happened.
    capture::take_events();
    settings::restore(runner.job.conn(), &running.statement)?;
    if steps.iter().any(Step::attaches) {
        attached::detach_all(runner.job.conn())?;
    }
    match done {
        Err(_) if timer.has_run_out() => return Ok(Some(Locked::TooLong)),
        Err(error) => return Err(statement::failure_of_all(migration, running, error)),
        Ok(None) => return Ok(None),
        Ok(Some(rows)) => runner.rows_written += rows,
    }
    runner.job.pace.note_lock(held);
    if limit.is_lenient() {
        warn_of_overrun(runner, &steps[0], held);
    }
    Ok(Some(Locked::Done))
}

/// Runs `steps` inside the caller's transaction, except those that run afterwards, and records all of them as done.
/// Calls `before` ahead of each. Returns how many rows each has written.
pub(crate) fn apply<'s>(
    conn: &Connection,
    ledger: &mut Ledger,
    steps: &'s [Step],
    before: &mut dyn FnMut(&'s Step, &Ledger) -> Result<()>,
) -> Result<Vec<u64>> {
    if steps.iter().any(|step| step.compares_now) && ledger.done.is_empty() {
        ledger.settings.now = connection::read_clock(0);
        connection::set_instant(conn, &ledger.settings.now)?;
    }

    let (mut counts, mut edits) = (Counts::new(steps), SchemaEdits::default());
    let keeps_undo = can_roll_back_after(ledger, steps);
    if steps.iter().any(|step| step.as_run().ddl().is_some()) {
        ledger.write_logs.iter().try_for_each(|write_log| write_log.drop_triggers(conn))?;
    }
    let mut written = Vec::new();
    let of_sets = LastingTriggers::read(conn)?;
    let of_columns = CarriedTriggers::read(conn, ledger)?;
    for step in steps {
        before(step, ledger)?;
        edits.before(conn, step)?;
        let rows = statement::run_whole(conn, ledger, step, (&mut counts, keeps_undo));
        written.push(rows.map_err(|error| failed_index::name_row(conn, step, error))?);
        settings::end_member(conn, &step.statement)?;
        virtual_tables::forget_removed(ledger, step);
        ledger.note_done(step);
    }
    edits.finish(conn)?;
    settings::drop_temporary_objects(conn)?;
    of_sets.restore(conn)?;
    of_columns.restore(conn)?;
    ledger.verified = ledger.last_record(conn)?;
    ledger.track_writes(conn, &[])?;
    Ok(written)
}

/// Whether the file can still be rolled back once `steps` have run. If not, their rows need no undo records.
pub(crate) fn can_roll_back_after(ledger: &Ledger, steps: &[Step]) -> bool {
    let mut after = ledger.clone();
    for step in steps.iter().filter(|step| step.is_effective) {
        if let Some(ddl) = step.schema_change() {
            after.note_schema_change(&ddl, step.statement.line, 0);
        }
    }
    // A reversible file has its way back instead.
    after.can_roll_back()
        && !ledger.settings.is_reversible
        && !steps.iter().any(Step::is_locked_only)
}

/// The rows of counters for the statements that the other ways run in batches. Counts before the lock is taken.
pub(super) fn counters(
    conn: &Connection,
    id: &str,
    steps: &[Step],
) -> Result<Vec<ChangeRow>, DbError> {
    let mut changes = Vec::new();
    for step in steps {
        let done = |change| ChangeRow { filled: true, phase: Phase::Following, ..change };
        changes.extend(step.counters(conn, id)?.map(done));
    }
    Ok(changes)
}

/// Stores `changes` with the rows that each of `steps` has `written`; returns their sum.
pub(super) fn record(
    conn: &Connection,
    (id, steps): (&str, &[Step]),
    changes: &mut [ChangeRow],
    written: &[u64],
) -> Result<u64, DbError> {
    let positions = steps[0].position..steps[0].position + steps.len();
    for old in ChangeRow::of(conn, id)?.iter().filter(|old| positions.contains(&old.position)) {
        old.remove(conn)?;
    }
    for change in changes.iter_mut() {
        let rows_written = written[change.position - positions.start];
        change.rows_total = change.rows_total.max(rows_written);
        change.counters =
            Counters { rows_passed: change.rows_total, rows_written, ..Counters::default() };
        change.n = state::next_change_number(conn)?;
        change.insert(conn)?;
        change.save(conn)?;
    }
    Ok(changes.iter().map(|change| change.counters.rows_written).sum())
}

/// Warns if `step` has `held` the lock for longer than `--max-lock`.
pub(crate) fn warn_of_overrun(runner: &mut Runner<'_, '_>, step: &Step, held: Duration) {
    let limit = runner.job.options.sql.effective_max_lock();
    if held > limit && !limit.is_zero() {
        runner.job.pace.note_lock(held);
        runner.job.monitor.warn(&format!(
            "{}: other writers were blocked for {} ms, longer than --max-lock ({} ms), because this has no online way",
            place(runner.job.migration, &step.statement),
            held.as_millis(),
            limit.as_millis()
        ));
    }
}

/// Whether `steps`, which are estimated to take `needed`, may fit `limit`. The estimate errs on the slow side.
pub(crate) fn is_worth_trying(steps: &[Step], needed: Duration, limit: Duration) -> bool {
    // It ignores conditions, and a check or an import often has one that leaves few rows.
    let may_be_few = |step: &Step| step.trial.is_some() || step.reads_attached;
    !limit.is_zero() && (needed < limit.saturating_mul(2) || steps.iter().any(may_be_few))
}

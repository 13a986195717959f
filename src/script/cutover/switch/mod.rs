//! The fifth stage: catches up until the last round fits under the write lock, and then makes the file take effect in
//! the same [transaction].

mod former;
mod hiding;
pub(super) mod substitute;
mod transaction;

use std::time::{Duration, Instant};

use rusqlite::Connection;

use self::transaction::Switch;
use super::analyse::file::PlannedFile;
use super::catch_up::{CatchUp, repeat};
use super::special::instant;
use crate::analyse::settings;
use crate::connection::read_clock;
use crate::db::{self, Doing, Sql};
use crate::job::deadline::{Limit, Timer};
use crate::job::diagnosis::Effect;
use crate::job::error::Result;
use crate::job::pace::Batch;
use crate::lineage::index_types::StepId;
use crate::locked::long::{self, LongLock};
use crate::locked::statement;
use crate::migration::script::Action;
use crate::reversible::{Gate, SwitchSums};
use crate::runner::Runner;
use crate::runner::log::capture;
use crate::statement::ledger::Ledger;

const WHAT: &str = "switch to the copies";

/// What a file that runs in place does around the switch of one of its rebuilds. It gets whether rows keep their keys, and
/// the switch; it returns false, and does not switch, if it must catch up first.
pub(crate) type Around<'f> = &'f dyn Fn(
    &Connection,
    &mut Ledger,
    bool,
    &mut dyn FnMut(&mut Ledger) -> Result<()>,
) -> Result<bool>;

/// Returns false if the copies never had every write. Nothing has changed then.
pub(super) fn switch(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    around: Option<Around<'_>>,
) -> Result<bool> {
    let plan = catch_up.slices.plan;
    let estimate = estimate_statements(runner, catch_up.slices.file())?;
    let mut sums = SwitchSums::prepare(runner)?;
    let is_switched = Gate::around(runner, Some(plan), |runner, gate| {
        repeat::converge(runner, catch_up, |runner, catch_up| {
            within_limit(runner, catch_up.slices.file(), estimate, |runner, timer| {
                try_switch(runner, catch_up, (gate, &mut sums, timer), around)
            })
        })
    })?;
    if is_switched {
        catch_up.tables.unlogged.end();
        sums.record(runner)?;
    }
    Ok(is_switched)
}

/// Switches and rolls that back, so that whatever would fail does so now. `look` sees the database as the file leaves it.
/// Returns the seconds under the lock; `None` if the copies never had every write.
pub(super) fn rehearse(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    look: &mut dyn FnMut(&Connection) -> Result<()>,
) -> Result<Option<f64>> {
    let (mut seconds, file) = (None, catch_up.slices.file());
    let estimate = estimate_statements(runner, file)?;
    repeat::converge(runner, catch_up, |runner, catch_up| {
        seconds = within_limit(runner, file, estimate, |runner, timer| {
            try_rehearsal(runner, catch_up, timer, look)
        })?;
        Ok(seconds.is_some())
    })?;
    Ok(seconds)
}

/// Whether step number `at` computes rows in the switch, as it is written.
fn runs_as_written(file: PlannedFile<'_>, at: usize) -> bool {
    let step = file.steps[at].as_run();
    matches!(step.statement.action, Action::Rows | Action::Other)
        && !file.plan.computes_step(at.into())
}

/// The time that was announced for such steps; `None` if the switch only changes the schema.
fn estimate_statements(runner: &Runner<'_, '_>, file: PlannedFile<'_>) -> Result<Option<Duration>> {
    if !(0..file.steps.len()).any(|at| runs_as_written(file, at)) {
        return Ok(None);
    }
    let (conn, options) = (runner.job.conn(), runner.job.options);
    let long = LongLock::find(conn, file.steps, options, &|at| runs_as_written(file, at))?;
    Ok(Some(long.map_or_default(|long| long.needed)))
}

/// Makes an `attempt` to switch, and refuses the file if its statements exceed the limit that follows from `estimate`.
fn within_limit<T>(
    runner: &mut Runner<'_, '_>,
    file: PlannedFile<'_>,
    estimate: Option<Duration>,
    attempt: impl FnOnce(&mut Runner<'_, '_>, &Timer) -> Result<T>,
) -> Result<T> {
    let limit = estimate.map_or(Limit::None, |time| Limit::announced(runner.job, time));
    let timer = Timer::new(limit, &runner.job.db);
    let done = attempt(runner, &timer);
    if done.is_ok() || !timer.has_run_out() {
        return done;
    }
    let inside = (0..file.steps.len()).filter(|at| runs_as_written(file, *at));
    let mut inside = inside.map(|at| &file.steps[at]);
    // After an interruption, a statement's settings may still be in force.
    inside.clone().try_for_each(|step| settings::restore(runner.job.conn(), &step.statement))?;
    let step = inside.next_back().unwrap_or(&file.steps[0]);
    let state = Effect::Other("the application's tables are unchanged, and the copies are kept");
    Err(long::refuse_overrun(runner, (file.steps, step), limit, state))
}

/// Switches, unless the copies must catch up first. Returns whether it has.
fn try_switch(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    (gate, sums, timer): (&mut Gate<'_>, &mut SwitchSums, &Timer),
    around: Option<Around<'_>>,
) -> Result<bool> {
    let (tables, file, options) = (catch_up.tables, catch_up.slices.file(), runner.job.options);
    let mut counters = catch_up.writer.counters.clone();
    let keeps_keys = file.plan.copies.iter().all(|copy| copy.flow.keeps_keys);
    gate.catch_up(runner)?;
    runner.job.turn()?;
    db::fire_triggers(runner.job.conn(), true)?;
    runner.await_rows()?;
    let (mut running, max_lock) = (StepId::FIRST, options.sql.effective_max_lock());
    let done = runner.transact(|conn, ledger| {
        let began = Instant::now();
        if !catch_up.last_round(conn)?
            || !gate.admits(conn)?
            || !catch_up.passes_whole_checks(max_lock)?
        {
            return Ok(false);
        }
        crate::job::precondition::check(
            conn,
            file.migration.id.as_str(),
            &options.sql.engine.preconditions,
        )?;
        options.sql.engine.awaited.iter().try_for_each(|rows| rows.end(conn))?;
        let mut switch = |ledger: &mut Ledger| {
            let mut switch = Switch::new(conn, tables, file, catch_up.substitute, &mut running);
            switch.now = instant::is_compared(file.steps).then(|| read_clock(0));
            let back = timer.run_uncancelled(conn, || switch.run(ledger))?;
            back.map_or(Ok(()), |back| back.finish(conn, gate))?;
            switch.record(ledger, options)?;
            counters.complete(conn, &switch.written)?;
            let now = conn.value(WHAT, "SELECT strftime('%Y-%m-%dT%H:%M:%fZ')", [])?;
            if let Some(state) = ledger.cutover_mut() {
                (state.switched_at, state.switch_seconds) =
                    (Some(now), Some(began.elapsed().as_secs_f64()));
            }
            Ok(sums.before_commit(conn, ledger)?)
        };
        match around {
            Some(around) => around(conn, ledger, keeps_keys, &mut switch),
            None => switch(ledger).map(|()| true),
        }
    });
    sums.after_commit();
    let done = after_failure(runner.job.conn(), file, done, running)?;
    catch_up.writer.counters.adopt(runner, counters);
    Ok(runner.job.pace.after_commit(done, Batch::BOOKKEEPING))
}

/// Returns `None` if the copies must catch up first.
fn try_rehearsal(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    timer: &Timer,
    look: &mut dyn FnMut(&Connection) -> Result<()>,
) -> Result<Option<f64>> {
    let (tables, file, options) = (catch_up.tables, catch_up.slices.file(), runner.job.options);
    let (mut ledger, mut running) = (runner.ledger.clone(), StepId::FIRST);
    db::fire_triggers(runner.job.conn(), true)?;
    runner.job.turn()?;
    let done = runner.job.session.transact_interruptible(|conn| {
        let began = Instant::now();
        if !catch_up.last_round(conn)? {
            return Ok(None);
        }
        conn.execute_batch("SAVEPOINT rehearsal").doing(WHAT)?;
        options.sql.engine.awaited.iter().try_for_each(|rows| rows.end(conn))?;
        let mut switch = Switch::new(conn, tables, file, catch_up.substitute, &mut running);
        timer.run_uncancelled(conn, || switch.run(&mut ledger))?;
        let looking = Instant::now();
        look(conn)?;
        let began = began + looking.elapsed();
        switch.record(&ledger, options)?;
        conn.execute_batch(
            "ROLLBACK TO rehearsal; RELEASE rehearsal; PRAGMA writable_schema = RESET",
        )
        .doing(WHAT)?;
        Ok(Some(began.elapsed().as_secs_f64()))
    });
    let done = after_failure(runner.job.conn(), file, done, running)?;
    Ok(runner.job.pace.after_commit(done, Batch::BOOKKEEPING))
}

/// Names the step that has failed, and makes the connection forget the schema that was rolled back.
fn after_failure<T>(
    conn: &Connection,
    file: PlannedFile<'_>,
    done: Result<T>,
    step: StepId,
) -> Result<T> {
    done.map_err(|error| {
        capture::take_events();
        let _ = conn.execute_batch("PRAGMA writable_schema = RESET");
        statement::failure_of_all(file.migration, &file.steps[step], error)
    })
}

//! The fifth stage: catches up until the last round fits under the write lock, and then makes the file take effect in
//! the same [transaction].

mod former;
mod hiding;
pub(super) mod substitute;
mod transaction;

use std::time::Instant;

use rusqlite::Connection;

use self::transaction::Switch;
use super::analyse::file::PlannedFile;
use super::catch_up::{CatchUp, repeat};
use super::special::instant;
use crate::connection::read_clock;
use crate::db::{self, Doing, Sql};
use crate::job::error::Result;
use crate::job::pace::Batch;
use crate::lineage::index_types::StepId;
use crate::locked::statement;
use crate::reversible::Gate;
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
    Gate::around(runner, Some(plan), |runner, gate| {
        repeat::converge(runner, catch_up, |runner, catch_up| {
            try_switch(runner, catch_up, gate, around)
        })
    })
}

/// Switches and rolls that back, so that whatever would fail does so now. `look` sees the database as the file leaves it.
/// Returns the seconds under the lock; `None` if the copies never had every write.
pub(super) fn rehearse(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    look: &mut dyn FnMut(&Connection) -> Result<()>,
) -> Result<Option<f64>> {
    let mut seconds = None;
    repeat::converge(runner, catch_up, |runner, catch_up| {
        seconds = try_rehearsal(runner, catch_up, look)?;
        Ok(seconds.is_some())
    })?;
    Ok(seconds)
}

/// Switches, unless the copies must catch up first. Returns whether it has.
fn try_switch(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    gate: &mut Gate<'_>,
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
            &options.sql.preconditions,
        )?;
        options.sql.awaited.iter().try_for_each(|rows| rows.end(conn))?;
        let mut switch = |ledger: &mut Ledger| {
            let mut switch = Switch::new(conn, tables, file, catch_up.substitute, &mut running);
            switch.now = instant::is_compared(file.steps).then(|| read_clock(0));
            switch.run(ledger)?.map_or(Ok(()), |back| back.finish(conn, gate))?;
            switch.record(ledger, options)?;
            counters.complete(conn, &switch.written)?;
            let now = conn.value(WHAT, "SELECT strftime('%Y-%m-%dT%H:%M:%fZ')", [])?;
            if let Some(state) = ledger.cutover_mut() {
                (state.switched_at, state.switch_seconds) =
                    (Some(now), Some(began.elapsed().as_secs_f64()));
            }
            Ok(())
        };
        match around {
            Some(around) => around(conn, ledger, keeps_keys, &mut switch),
            None => switch(ledger).map(|()| true),
        }
    });
    let done = after_failure(runner.job.conn(), file, done, running)?;
    catch_up.writer.counters.adopt(runner, counters);
    Ok(runner.job.pace.after_commit(done, Batch::BOOKKEEPING))
}

/// Returns `None` if the copies must catch up first.
fn try_rehearsal(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    look: &mut dyn FnMut(&Connection) -> Result<()>,
) -> Result<Option<f64>> {
    let (tables, file, options) = (catch_up.tables, catch_up.slices.file(), runner.job.options);
    let (mut ledger, mut running) = (runner.ledger.clone(), StepId::FIRST);
    db::fire_triggers(runner.job.conn(), true)?;
    runner.job.turn()?;
    let done = runner.job.session.transact(|conn| {
        let began = Instant::now();
        if !catch_up.last_round(conn)? {
            return Ok(None);
        }
        conn.execute_batch("SAVEPOINT rehearsal").doing(WHAT)?;
        options.sql.awaited.iter().try_for_each(|rows| rows.end(conn))?;
        let mut switch = Switch::new(conn, tables, file, catch_up.substitute, &mut running);
        switch.run(&mut ledger)?;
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

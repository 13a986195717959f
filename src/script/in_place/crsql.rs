//! Runs the statements that need cr-sqlite's extension. An alter is one transaction, so no other
//! connection ever finds a replicated table without its triggers.

use std::time::Duration;

use rusqlite::Connection;

use crate::db::crdt::crsqlite::column::{create_triggers, drop_triggers};
use crate::db::crdt::crsqlite::{CrTable, damage};
use crate::db::quote::{ident, text};
use crate::db::{self, DbError, Doing};
use crate::job::diagnosis::{Class, Effect, Kind};
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::options::RunOptions;
use crate::job::track;
use crate::locked::deadline::Timer;
use crate::locked::statement::{check_drop, failure, record};
use crate::locked::{self, Limit, long};
use crate::migration::Migration;
use crate::migration::script::Ddl;
use crate::migration::script::crsql::{Control, ControlCall};
use crate::runner::Runner;
use crate::runner::conflicts::write_log;
use crate::runner::log::capture;
use crate::runner::log::schema_undo::Inverse;
use crate::runner::replicated::{self, ReplicatedTables, Unit};
use crate::statement::analyse::rehearse::{Step, place, run_to_end};
use crate::statement::analyse::settings;
use crate::statement::ledger::Ledger;
use crate::statement::warning::Concern;

/// Warns of each unit that is expected to exceed `--max-lock`. Refuses the file before its first
/// write if one has no chance to keep to a limit that the user has given.
pub(crate) fn check_locks(
    conn: &Connection,
    migration: &Migration,
    steps: &mut [Step],
    options: &RunOptions,
) -> Result<()> {
    let (limit, mut at) = (options.sql.effective_max_lock(), 0);
    while at < steps.len() {
        if !replicated::begins_unit(conn, &steps[at])? {
            at += 1;
            continue;
        }

        let unit = Unit::first(conn, &steps[at..]);
        let (needed, count) = (unit.estimate(conn)?, unit.steps.len());
        if options.sql.max_lock.is_some() && needed > limit.saturating_mul(4) {
            return Err(too_long(migration, &steps[at], needed, Effect::Unchanged));
        }
        if needed > limit {
            let (line, time) = (steps[at].statement.line, needed.as_millis());
            let message = format!("{NO_ONLINE_WAY}, for up to about {time} ms");
            let remedy = format!("allow that with --max-lock {}", locked::sufficient(needed));
            steps[at].warnings.push(Concern::BlocksWriters.warning(line, message, remedy));
        }
        at += count;
    }
    Ok(())
}

const NO_ONLINE_WAY: &str = "cr-sqlite goes through the whole table while other writers wait";

fn too_long(migration: &Migration, step: &Step, needed: Duration, state: Effect) -> RunError {
    let cause = format!("{NO_ONLINE_WAY}, for longer than --max-lock allows");
    let remedy = format!("allow the pause with --max-lock {}", locked::sufficient(needed));
    let blocked = Class::Blocked.diagnose(place(migration, &step.statement), cause, remedy);
    blocked.of_kind(Kind::Lock).with_effect(state).into()
}

/// Runs the unit with which `steps` begin; returns the number of its statements.
pub fn run(runner: &mut Runner<'_, '_>, steps: &[Step]) -> Result<usize> {
    let (migration, options, id) = (runner.job.migration, runner.job.options, runner.job.id());
    let unit = Unit::first(runner.job.conn(), steps);
    let wanted = write_log::wanted(&steps[unit.steps.len()..]);
    let (needed, allowed) = (unit.estimate(runner.job.conn())?, options.sql.effective_max_lock());
    let mut changes = locked::counters(runner.job.conn(), id, unit.steps)?;

    runner.job.turn()?;
    runner.job.pace.stage(Stage::Preparing, 0, 0);
    replicated::record_own_writes(runner.job.conn())?;
    db::fire_triggers(runner.job.conn(), true)?;

    // A busy machine is no reason to refuse a short statement.
    let limit = if needed <= allowed { Limit::None } else { long::limit_of_file(runner) };
    let (timer, mut running) = (Timer::new(limit, &runner.job.db), &steps[0]);
    let done = runner.transact_drained(None, |conn, ledger| {
        let written = timer.run(conn, &options.cancel, || {
            apply(conn, ledger, &unit, &mut |step, ledger| {
                running = step;
                timer.check(&options.cancel)?;
                check_drop(conn, (migration, options), ledger, step)
            })
        })?;
        check_recording(conn, id, &unit)?;
        ledger.track_writes(conn, &wanted)?;
        Ok(locked::record(conn, (id, unit.steps), &mut changes, &written)?)
    });

    if done.is_err() && timer.has_run_out() {
        capture::take_events();
        settings::restore(runner.job.conn(), &running.statement)?;
        return Err(too_long(
            migration,
            &steps[0],
            needed,
            Effect::Other("earlier statements are kept"),
        ));
    }
    runner.rows_written += done.map_err(|error| failure(migration, running, error))?;
    runner.forget_counters();
    Ok(unit.steps.len())
}

/// As [`locked::apply`]. An `ALTER TABLE` outside of an alter gets one of its own.
fn apply<'s>(
    conn: &Connection,
    ledger: &mut Ledger,
    unit: &Unit<'s>,
    before: &mut dyn FnMut(&'s Step, &Ledger) -> Result<()>,
) -> Result<Vec<u64>> {
    let (mut tables, mut written) = (ReplicatedTables::read(conn)?, Vec::new());
    for step in unit.steps {
        before(step, ledger)?;
        let calls = step.statement.control_calls();

        if calls.is_empty() {
            let implied = tables.altered_without_call(step);
            implied.map_or(Ok(()), |table| call_implied(conn, unit, Control::BeginAlter, table))?;
            step.ddl().map_or(Ok(()), |ddl| replicated::release_target(conn, ddl))?;
            let alone = std::slice::from_ref(step);
            written.extend(locked::apply(conn, ledger, alone, &mut |_, _| Ok(()))?);
            replicated::follow_columns(conn, step)?;
            implied
                .map_or(Ok(()), |table| call_implied(conn, unit, Control::CommitAlter, table))?;
        } else {
            for one in &calls {
                note_permanent(conn, ledger, step, one)?;
                call(conn, unit, one)?;
            }
            ledger.done.push(step.statement.digest.clone());
            written.push(0);
        }

        // The clock rows now describe another table, and no rollback can bring theirs back.
        if matches!(step.ddl(), Some(Ddl::RenameTable { from, .. }) if tables.contains(from)) {
            ledger.dropped_at.get_or_insert(step.statement.line);
        }
        tables.follow(&step.statement);
    }
    ledger.verified = ledger.last_record(conn)?;
    Ok(written)
}

fn call_implied(conn: &Connection, unit: &Unit<'_>, control: Control, table: &str) -> Result<()> {
    // The extension derives its names from the spelling that it is given.
    let table = db::relation(conn, table)?.map_or_else(|| table.to_owned(), |[_, name, _]| name);
    let sql = format!("{control}({})", text(&table));
    Ok(call(conn, unit, &ControlCall { control, table, sql })?)
}

fn call(conn: &Connection, unit: &Unit<'_>, call: &ControlCall) -> Result<(), DbError> {
    match call.control {
        Control::BeginAlter if unit.keeps_clock_rows => drop_triggers(conn, &call.table),
        Control::CommitAlter if unit.keeps_clock_rows => create_triggers(conn, &call.table),
        // The job calls it when it ends.
        Control::Finalize => Ok(()),
        _ => {
            run_to_end(conn, &format!("SELECT {}", call.sql)).doing("call cr-sqlite")?;
            // The triggers of an open derived migration may name the clock table that has gone.
            if call.control == Control::AsTable { track::drop_broken(conn) } else { Ok(()) }
        }
    }
}

/// Records a call whose effect a rollback leaves: other replicas may rely on it by then.
fn note_permanent(
    conn: &Connection,
    ledger: &mut Ledger,
    step: &Step,
    ControlCall { control, table, .. }: &ControlCall,
) -> Result<(), DbError> {
    let is_replicated = CrTable::exists(conn, table)?;
    let what = match control {
        Control::AsOrdered => "keeps the view of its fractional index",
        _ if ledger.created_mut(table).is_some() => return Ok(()),
        Control::AsCrr if !is_replicated => "stays replicated",
        Control::AsTable if is_replicated => "is no longer replicated",
        _ => return Ok(()),
    };
    record(conn, ledger, step, &Inverse::Impossible(format!("table {} {what}", ident(table))))
}

/// Keeps the transaction from committing if it would leave a table whose writes are not recorded.
fn check_recording(conn: &Connection, id: &str, unit: &Unit<'_>) -> Result<()> {
    for table in &unit.tables {
        if CrTable::exists(conn, table)?
            && let Some(found) = damage::unrecorded_writes(conn, table)?
        {
            let line = unit.steps[0].statement.line;
            let problem = format!("line {line} was rolled back, because {}", found.problem);
            return Err(RunError::refused(id, problem, "correct the file"));
        }
    }
    Ok(())
}

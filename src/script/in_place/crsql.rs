//! Runs the statements that need cr-sqlite's extension. An alter is one transaction, so no other
//! connection ever finds a replicated table without its triggers.

mod changes;
mod online;
pub(super) mod plain_drops;

use std::time::Duration;

use rusqlite::Connection;

use self::changes::UnitWay;
use self::online::UnitInSwitch;
use crate::alter::{self, Altered, Cost};
use crate::analyse::rehearse::{Step, place, run_to_end};
use crate::analyse::settings;
use crate::cutover::{Prepared, State};
use crate::db::crdt::crsqlite::column::{create_triggers, drop_triggers};
use crate::db::crdt::crsqlite::{CrTable, damage};
use crate::db::quote::{ident, text};
use crate::db::{self, DbError, Doing, Sql};
use crate::job::deadline::Timer;
use crate::job::diagnosis::{Class, Effect, Kind};
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::options::RunOptions;
use crate::job::track;
use crate::job::trial::with_margin;
use crate::locked::statement::{check_drop, failure, record};
use crate::locked::{self, long};
use crate::migration::Migration;
use crate::migration::script::crsql::{Control, ControlCall};
use crate::migration::script::{Action, Ddl};
use crate::runner::Runner;
use crate::runner::conflicts::write_log::{self, Role};
use crate::runner::log::capture;
use crate::runner::log::schema_undo::Inverse;
use crate::runner::replicated::{self, ReplicatedTables, Unit};
use crate::statement::ledger::Ledger;
use crate::text::name::SqlName;
use crate::warning::Concern;

/// Marks the units that run online, and warns of each other one that is expected to exceed
/// `--max-lock`. Refuses the file before its first write if one has no chance to keep to a limit
/// that the user has given.
pub(crate) fn check_locks(
    conn: &Connection,
    migration: &Migration,
    ledger: &Ledger,
    steps: &mut [Step],
    options: &RunOptions,
) -> Result<()> {
    let (limit, mut at) = (options.sql.effective_max_lock(), 0);
    let mut fresh: Vec<SqlName> = Vec::new();
    let mut tables = ReplicatedTables::read(conn)?;
    let runs_in_place = ledger.is_altering()
        || steps.iter().any(|step| replicated::begins_unit(conn, step).unwrap_or(false));
    while at < steps.len() && runs_in_place {
        let changed = steps[at].ddl().and_then(Ddl::changed_table);
        if !changed.map_or(steps[at].statement.needs_crsqlite(), |table| tables.contains(table)) {
            steps[at].online_alter = plain_drops::plan(conn, ledger, &steps[at], options)?;
            at += 1;
            continue;
        }

        let unit = Unit::first_after(conn, &steps[at..], &fresh);
        for step in unit.steps {
            tables.follow(&step.statement);
        }
        for call in steps[at].statement.control_calls() {
            match call.control {
                Control::AsCrr => fresh.push(call.table),
                Control::AsTable => fresh.retain(|table| table != call.table),
                _ => {}
            }
        }
        let (needed, count) = (unit.estimate(conn)?, unit.steps.len());
        let why = match online::choose(conn, &unit, needed, options)? {
            UnitWay::Locked(why) => why,
            UnitWay::Online(changes) => {
                let cost = Cost::of(conn, &changes)?;
                let why = cost.why_unaffordable(conn)?.filter(|_| !ledger.is_altering());
                if why.is_none() {
                    let mut cost = cost.describe(conn)?;
                    for step in &mut steps[at..at + count] {
                        step.online_alter = Some(std::mem::take(&mut cost));
                    }
                    at += count;
                    continue;
                }
                why
            }
        };
        steps[at].alter_lock = needed;
        if options.sql.max_lock.is_some() && needed > limit.saturating_mul(4) {
            return Err(too_long(migration, &steps[at], needed, why, Effect::Unchanged));
        }
        if needed > limit {
            let (line, time) = (steps[at].statement.line, needed.as_millis());
            let message = format!("{NO_ONLINE_WAY}, for up to about {time} ms{}", explain(why));
            let remedy = format!("allow that with --max-lock {}", with_margin(needed));
            steps[at].warnings.push(Concern::BlocksWriters.warning(line, message, remedy));
        }
        at += count;
    }
    Ok(())
}

const NO_ONLINE_WAY: &str = "cr-sqlite goes through the whole table while other writers wait";

/// The end of a sentence that says `why` a unit does not take its online way.
fn explain(why: Option<String>) -> String {
    why.map_or_default(|why| format!(", because {why}"))
}

fn too_long(
    migration: &Migration,
    step: &Step,
    needed: Duration,
    why: Option<String>,
    state: Effect,
) -> RunError {
    let cause = format!("{NO_ONLINE_WAY}, for longer than --max-lock allows{}", explain(why));
    let remedy = format!("allow the pause with --max-lock {}", with_margin(needed));
    let blocked = Class::Blocked.diagnose(place(migration, &step.statement), cause, remedy);
    blocked.of_kind(Kind::Lock).with_effect(state).into()
}

/// Before the statements that are left: finishes or gives up an online alter that an earlier run has
/// begun, unless the first of `steps` continues it.
pub(crate) fn resume(runner: &mut Runner<'_, '_>, steps: &[Step]) -> Result<()> {
    let conn = runner.job.conn();
    let is_copying =
        runner.ledger.is_altering() && runner.ledger.cutover().is_some_and(State::is_open);
    let group = &steps[..super::plain::neighbours(steps)];
    let continues = steps.first().map_or(Ok(false), |step| replicated::begins_unit(conn, step))?
        || is_copying && plain_drops::is_long(conn, group, runner.job.options)?;
    if !continues || !runner.ledger.owed.unpublished.is_empty() {
        alter::clean_up(runner)?;
    }
    alter::records::publish(runner)
}

/// Runs the unit with which `steps` begin; returns the number of its statements.
pub(crate) fn run(runner: &mut Runner<'_, '_>, steps: &[Step]) -> Result<usize> {
    let unit = Unit::first(runner.job.conn(), steps);
    run_unit(runner, &unit, steps)?;
    replicated::warn_of_stale_connections(runner.job, unit.steps.iter().filter_map(Step::ddl))?;
    Ok(unit.steps.len())
}

fn run_unit(runner: &mut Runner<'_, '_>, unit: &Unit<'_>, steps: &[Step]) -> Result<()> {
    let migration = runner.job.migration;
    let options = runner.job.options;
    let wanted = &write_log::wanted(&steps[unit.steps.len()..]);
    let mut needed = unit.estimate(runner.job.conn())?;
    let way = online::choose(runner.job.conn(), unit, needed, options)?;
    let mut why = if let UnitWay::Locked(why) = &way { why.clone() } else { None };
    if let UnitWay::Online(changes) = &way {
        let locked = UnitInSwitch { unit, changes, wanted, migration, options };
        // Another migration may have begun to derive from a column while its table was copied.
        if runner.ledger.is_altering() {
            locked.check_sources(runner.job.conn())?;
        }
        replicated::record_own_writes(runner.job.conn())?;
        match alter::run(runner, changes, &[], &locked)? {
            Altered::Done => return alter::records::publish(runner),
            Altered::NeedsLock(reason) => why = Some(reason),
            Altered::NeedsNoCopy => needed = Duration::ZERO,
            Altered::Contradicted => {}
        }
    }
    if let Some(why) = &why {
        let at = place(migration, &steps[0].statement);
        runner.job.monitor.note(&format!("{at}: this needs the write lock, because {why}"));
    }
    alter::clean_up(runner)?;
    run_locked(runner, unit, wanted, needed, why)
}

/// Runs `unit` in one transaction, after which the tables `wanted` are tracked.
fn run_locked(
    runner: &mut Runner<'_, '_>,
    unit: &Unit<'_>,
    wanted: &[(String, Role)],
    needed: Duration,
    why: Option<String>,
) -> Result<()> {
    let (migration, options, id) = (runner.job.migration, runner.job.options, runner.job.id());
    let steps = unit.steps;
    let allowed = options.sql.effective_max_lock();
    let mut changes = locked::counters(runner.job.conn(), id, unit.steps)?;

    runner.job.turn()?;
    runner.job.pace.stage(Stage::Preparing, 0, 0);
    replicated::record_own_writes(runner.job.conn())?;
    db::fire_triggers(runner.job.conn(), true)?;

    // A busy machine is no reason to refuse a short statement.
    let limit =
        if needed <= allowed { long::limit_of_short(runner) } else { long::limit_of_file(runner) };
    let (timer, mut running) = (Timer::new(limit, &runner.job.db), &steps[0]);
    let done = runner.transact_drained(None, |conn, ledger| {
        let written = timer.run(conn, &options.cancel, || {
            apply(conn, ledger, unit, None, &mut |step, ledger| {
                running = step;
                timer.check(&options.cancel)?;
                check_drop(conn, (migration, options), ledger, step)
            })
        })?;
        check_recording(conn, id, unit)?;
        ledger.track_writes(conn, wanted)?;
        Ok(locked::record(conn, (id, unit.steps), &mut changes, &written)?)
    });

    if done.is_err() && timer.has_run_out() {
        capture::take_events();
        settings::restore(runner.job.conn(), &running.statement)?;
        return Err(too_long(
            migration,
            &steps[0],
            needed.max(limit.time().saturating_mul(2)),
            why,
            Effect::Other("earlier statements are kept"),
        ));
    }
    runner.rows_written += done.map_err(|error| failure(migration, running, error))?;
    runner.forget_counters();
    Ok(())
}

/// As [`locked::apply`]. An `ALTER TABLE` outside of an alter gets one of its own.
fn apply<'s>(
    conn: &Connection,
    ledger: &mut Ledger,
    unit: &Unit<'s>,
    mut prepared: Option<&mut dyn Prepared>,
    before: &mut dyn FnMut(&'s Step, &Ledger) -> Result<()>,
) -> Result<Vec<u64>> {
    let (mut tables, mut written) = (ReplicatedTables::read(conn)?, Vec::new());
    let writes = unit.steps.iter().filter(|step| step.statement.action == Action::Rows);
    let writes: Vec<usize> = writes.map(|step| step.position).collect();
    let records_before = if writes.is_empty() { None } else { count_records(conn) };
    for step in unit.steps {
        before(step, ledger)?;
        let calls = step.statement.control_calls();

        if calls.is_empty()
            && let Some(prepared) = &mut prepared
            && prepared.replace(ledger, step)?
        {
            ledger.note_reads(&step.reads());
            ledger.done.push(step.statement.digest.clone());
            written.push(0);
        } else if calls.is_empty() {
            let implied = tables.altered_without_call(step);
            implied.map_or(Ok(()), |table| call_implied(conn, unit, Control::BeginAlter, table))?;
            step.ddl().map_or(Ok(()), |ddl| replicated::release_target(conn, ddl))?;
            let alone = std::slice::from_ref(step);
            written.extend(locked::apply(conn, ledger, alone, &mut |_, _| Ok(()))?);
            replicated::follow_columns(conn, ledger, step)?;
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
            ledger.undo.dropped_at.get_or_insert(step.statement.line);
        }
        tables.follow(&step.statement);
    }
    if records_before.is_some() && count_records(conn) == records_before {
        ledger.undo.unrecorded.extend(writes);
    }
    ledger.verified = ledger.last_record(conn)?;
    Ok(written)
}

/// How many change records this transaction has made, if the extension says so.
fn count_records(conn: &Connection) -> Option<i64> {
    conn.value("count the change records", "SELECT crsql_get_seq()", []).ok()
}

fn call_implied(conn: &Connection, unit: &Unit<'_>, control: Control, table: &str) -> Result<()> {
    // The extension derives its names from the spelling that it is given.
    let table = db::relation(conn, table)?.map_or_else(|| table.to_owned(), |[_, name, _]| name);
    let sql = format!("{control}({})", text(&table));
    Ok(call(conn, unit, &ControlCall { control, table: table.into(), sql })?)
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

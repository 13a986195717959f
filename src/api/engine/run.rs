//! `run`: gives the migration to its engine, or waits for the process that already runs it.
//!
//! A migration's *record* is what dotfill's own tables store about it, and to *forget* the migration is to delete that
//! record. A migration is *open* while it can be rolled back, and *closed* once it has been made permanent.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::attach::{Ended, Waiting, looking, stopped, told};
use super::attest;
use super::choice::{Call, Findings, engine_of};
use super::forget::{Purpose, drop_unused_tables, forget_for};
use super::member_names::{self, NamingMonitor};
use super::switched::CommandError;
use crate::db::{self, Access, DbError, Doing};
use crate::derived::pipeline::rule;
use crate::job::claim::{Claiming, held_by};
use crate::job::diagnosis::Class;
use crate::job::error::{Result, RunError, Stop};
use crate::job::known::check_same;
use crate::job::monitor::Monitor;
use crate::job::options::RunOptions;
use crate::job::panics::caught;
use crate::job::report::{FullReport, Outcome, RunReport};
use crate::job::state::lease::Holder;
use crate::job::state::{MigrationRow, Phase};
use crate::job::throttle::{Clock, SystemClock};
use crate::job::{Unclaimed, session, triggers};
use crate::migration::Migration;
use crate::migration::script::sealed::is_sealed;
use crate::script::list_unmarked;

/// How often a run may start again because another program has altered one of its tables.
const ALTERED_MAX: u32 = 1000;

/// How often a run looks again for a table that has disappeared. The attempts are 0.1 s apart.
const MISSED_MAX: u32 = 5;

/// Runs a migration on one replica: fills its rows, verifies them, and leaves the migration open or closed. If another
/// process is already running it, this call waits for that process's result, and takes over if it dies.
///
/// # Errors
/// [`RunError`]. What was committed stays, and the same call continues from there. A requested stop is not an error:
/// see [`RunReport::outcome`].
pub fn run(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<RunReport> {
    let ran = run_diagnosed(db, migration, options, monitor);
    ran.map(|full| full.report).map_err(|failed| failed.error.released())
}

/// Like [`run`], but returns the full report, and an error that keeps its [diagnosis](crate::job::diagnosis).
pub(crate) fn run_diagnosed(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<FullReport, CommandError> {
    let options = &*super::group::without_skipping(migration, options);
    let naming = NamingMonitor(migration, monitor);
    let monitor: &dyn Monitor = if migration.roster().is_some() { &naming } else { monitor };
    let run = || {
        let full = run_or_wait(db, migration, options, monitor)?;
        if full.report.outcome == Outcome::Complete {
            super::history::record_derived(db, migration, options)?;
        }
        Ok(full)
    };
    match caught("running a migration", run) {
        Err(RunError::Panicked { doing }) => {
            let stage = caught(doing, || engine_of(migration).stage_after_panic(db, migration));
            Err(RunError::Panicked { doing: stage.ok().flatten().unwrap_or(doing) }.into())
        }
        done => done
            .map_err(|error| member_names::in_error(migration, error))
            .map_err(|error| super::switched::after_run(db, migration, monitor, error)),
    }
}

fn run_or_wait(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<FullReport> {
    let began = Instant::now();
    let engine = engine_of(migration);
    engine.check_options(migration, options)?;
    super::revert::check_is_guarded(db, migration.id.as_str(), options)?;
    if migration.is_sealed() {
        let conn = db::open(db, Access::Read)?;
        let is_once = !crate::script::repeats(&conn, migration.id.as_str())?;
        let report = if is_once { settled(&conn, db, migration, options, monitor)? } else { None };
        if let Some(report) = report {
            return Ok(report.timed(began).into());
        }
        // A refusal must come now, before the steps below forget the migration's record.
        engine.check(db, migration, options)?;
    }
    let claiming = first_claim(db, migration, options)?;
    engine.reconcile(Call { db, migration, options, monitor })?;
    begin_again_after_rollback(Call { db, migration, options, monitor }, |options| {
        check_and_claim(Call { db, migration, options, monitor }, claiming, began)
    })
}

/// Returns the migration's result if that needs no lease, for example because an earlier run has closed it. Otherwise
/// takes the lease, and runs the migration.
fn check_and_claim(
    Call { db, migration, options, monitor }: Call<'_>,
    claiming: Claiming,
    began: Instant,
) -> Result<FullReport> {
    let engine = engine_of(migration);
    let migration = &*engine.local_share(Call { db, migration, options, monitor })?;
    let mut findings = Findings::default();
    if let Some(report) =
        engine.run_without_lease(Call { db, migration, options, monitor }, &mut findings)?
    {
        return Ok(report.into());
    }
    // A result that is already known is reported even if the database cannot be written.
    let conn = match session::open(db) {
        Err(DbError::Unusable { .. }) => None,
        conn => Some(conn?),
    };
    let settled = |conn: &Connection| settled(conn, db, migration, options, monitor);
    if let Some(report) =
        conn.as_ref().map_or_else(|| settled(&db::open(db, Access::Read)?), settled)?
    {
        return Ok(report.timed(began).into());
    }
    let is_new_file = migration.script().is_some()
        && options.sql.engine.rollback.is_none()
        && conn
            .as_ref()
            .is_some_and(|conn| matches!(Phase::of(conn, migration.id.as_str()), Ok(None)));
    let call = || Call { db, migration, options, monitor };
    let unmarked = conn.as_ref().map(|conn| list_unmarked(conn, migration.id.as_str()));
    let unmarked = unmarked.transpose()?.unwrap_or_default();
    let result = claim_or_wait(call(), conn, findings, claiming, began);
    if result.as_ref().is_ok_and(|full| full.report.outcome == Outcome::Complete) {
        for id in unmarked {
            if let Err(error) = derive_again(&call(), &id) {
                monitor.warn(&format!("{id} has outdated cells until it runs again: {error}"));
            }
        }
    }
    if is_new_file && result.as_ref().is_err_and(is_refusal) {
        super::forget::forget_refused(&call());
    }
    if options.close && migration.script().is_none() && result.as_ref().is_err_and(is_refusal) {
        // Another process may have closed the migration since the check above. Then this run's goal is reached.
        let conn = db::open(db, Access::Read)?;
        let row = MigrationRow::read(&conn, migration.id.as_str())?;
        if row.is_some_and(|row| row.phase == Phase::Closed && row.digest == migration.digest) {
            return Ok(report_closed(&conn, &call())?.timed(began).into());
        }
    }
    result
}

/// Runs the migration `id`, which maintains a derived column, once more to bring its values up to date. Does nothing if
/// another process holds its lease.
///
/// This is needed if the SQL file of `call` was interrupted after its switch, before it had marked the derived cells
/// that it made stale. A run of `id` in that interval may have reported those cells as up to date.
fn derive_again(call: &Call<'_>, id: &str) -> Result<()> {
    let conn = db::open(call.db, Access::Read)?;
    let row = MigrationRow::read(&conn, id)?.filter(|row| row.phase == Phase::Following);
    let (Some(row), None) = (row, held_by(&conn, id)?) else { return Ok(()) };
    drop(conn);
    let (derived, sql) =
        (Migration::parse(&row.text, Path::new(id))?, call.options.sql.for_toml_files());
    let options = RunOptions { sql, close: false, follow: false, ..call.options.clone() };
    let stop = run_or_wait(call.db, &derived, &options, call.monitor)?.stop;
    stop.map_or(Ok(()), |stop| Err(RunError::Stopped(stop)))
}

fn is_refusal(error: &RunError) -> bool {
    matches!(error.class(), Some(Class::Blocked | Class::Refused | Class::Migration))
}

/// Decides how the run first tries to take the lease. A file that may run repeatedly takes the lease only if no other
/// process has held it since this call began. Otherwise the run reports that process's result, so two simultaneous runs
/// do the work once.
fn first_claim(db: &Path, migration: &Migration, options: &RunOptions) -> Result<Claiming> {
    /// Placeholder values for a lease's fencing token and heartbeat time, which no real lease has.
    const NO_HOLDER: (i64, i64) = (0, 0);
    if !options.sql.repeats(migration) {
        return Ok(Claiming::Now(None));
    }
    let holder = Holder::read(&db::open(db, Access::Read)?, migration.id.as_str())?;
    let free = holder.filter(Holder::is_free).map(|holder| (holder.token, holder.heartbeat));
    Ok(Claiming::Now(Some(free.unwrap_or(NO_HOLDER))))
}

/// Runs the migration under its lease. Waits while another process holds the lease, and starts again if one of the
/// migration's tables is altered.
fn claim_or_wait(
    Call { db, migration, options, monitor }: Call<'_>,
    mut conn: Option<Connection>,
    mut findings: Findings,
    mut claiming: Claiming,
    began: Instant,
) -> Result<FullReport> {
    let (engine, clock) = (engine_of(migration), SystemClock::new());
    let (mut first, mut altered, mut missed) = (None, 0, 0);
    loop {
        let opened = conn.take().map_or_else(|| session::open(db), Ok).map_err(RunError::from);
        let job = opened.and_then(|conn| Unclaimed::with_connection(conn, db, migration, options));
        // Only the first attempt gets the results of the earlier checks, because a wait or a change of the schema
        // outdates them.
        let findings = std::mem::take(&mut findings);
        match job.and_then(|job| engine.run(job, claiming, findings, monitor)) {
            // The next attempt reads the table's definition again, and restores any triggers that were dropped with a
            // former table.
            Err(RunError::Altered { table, .. }) if altered < ALTERED_MAX => {
                monitor.warn(&format!("table {table} was altered: reading its definition again"));
                (altered, missed) = (altered + 1, 0);
                claiming = Claiming::Now(None);
                continue;
            }
            // If a program rebuilds a table outside a transaction, no table has that name for a moment.
            Err(RunError::Unfit { .. }) if altered > 0 && missed < MISSED_MAX => {
                missed += 1;
                clock.sleep(Duration::from_millis(100));
                continue;
            }
            Err(RunError::Held { .. }) if !options.no_wait => {}
            Err(RunError::Replaced) if !options.no_wait => {
                monitor.warn("another process has taken over; this process has stopped writing");
            }
            Err(RunError::Db(DbError::Interrupted { .. })) => {
                let report = stopped(db, migration, &Stop::Interrupted)?;
                return Ok(RunReport { attached: false, ..report }.timed(began).into());
            }
            other => return other,
        }
        let waiting = Waiting { db, migration, options, clock: &clock, monitor };
        match waiting.wait(&mut first)? {
            Ended::Free(expired) => claiming = Claiming::Now(expired),
            Ended::Told(report) => return Ok(report.timed(began).into()),
        }
    }
}

/// Calls `run`. If the migration was rolled back completely, first deletes its record, so that it can run again, even
/// from an edited file. The new run keeps the earlier run's choice whether to skip triggers, and its record of the
/// application's `SQLite` version.
pub(super) fn begin_again_after_rollback(
    Call { db, migration, options, monitor }: Call<'_>,
    run: impl FnOnce(&RunOptions) -> Result<FullReport>,
) -> Result<FullReport> {
    options.check()?;
    let (id, mut options) = (migration.id.as_str(), options.clone());
    let conn = match session::open(db) {
        // The run itself reports an unusable database, unless its result is already known.
        Err(DbError::Unusable { .. }) => return run(&options),
        conn => conn?,
    };
    let is_rolled_back = || Phase::of(&conn, id).map(|phase| phase == Some(Phase::RolledBack));
    let mut forgets = false;
    let snapshot = conn.unchecked_transaction().doing("begin a snapshot")?;
    if is_rolled_back()? {
        options.user_triggers_skipped = triggers::are_skipped(&conn, id, &options)?;
        options.sql.engine.is_sqlite_version_found |= options.sql.sqlite_version.is_none();
        options.sql.sqlite_version = crate::job::application::sqlite_version(&conn, &options)?;
        forgets = !engine_of(migration).keeps_values_after_rollback(&conn, id)?;
    }
    drop(snapshot);
    let may_wait = || !options.no_wait && !options.cancel.load(Ordering::Relaxed);
    while forgets && is_rolled_back()? {
        match forget_for(Purpose::Restart, db, id, &options) {
            // Another process is forgetting the migration.
            Err(RunError::Held { .. } | RunError::Replaced) if may_wait() => {
                SystemClock::new().sleep(Duration::from_millis(20));
            }
            Err(error) if is_rolled_back()? => return Err(error),
            _ => break,
        }
    }
    drop(conn);
    let result = run(&options);
    let is_unknown = || Phase::of(&db::open(db, Access::Read)?, id).map(|phase| phase.is_none());
    if forgets
        && result.is_err()
        && matches!(is_unknown(), Ok(true))
        && let Err(error) = super::history::write(db, &options, drop_unused_tables)
    {
        monitor.warn(&format!("dotfill's empty tables stay in the database: {error}"));
    }
    result
}

/// Returns the result of a migration that needs no more work, and thus no lease: it has failed permanently, or it is
/// closed and the options ask for nothing more. Returns `None` for any other migration.
fn settled(
    conn: &Connection,
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<Option<RunReport>> {
    let id = migration.id.as_str();
    let row = MigrationRow::read(conn, id)?;
    let Some(row) = row else { return Ok(None) };
    check_same(&row, migration)?;
    if Holder::read(conn, id)?.is_some_and(|holder| !holder.is_free()) {
        return Ok(None);
    }
    match row.phase {
        Phase::Failed if !options.retry => {
            engine_of(migration).check_may_resume(conn, &row, migration).map(|()| None)
        }
        Phase::Closed if options.follow && migration.script().is_some() => Err(RunError::refused(
            id,
            "it is closed, so dotfill has not seen the writes since its run",
            "put its updates into a new file, and run that with --follow",
        )),
        Phase::Closed if is_sealed(&row.text) && !options.sql.repeats(migration) => {
            if !conn.is_readonly("main").unwrap_or(true) && super::is_lease_abandoned(conn, id)? {
                return Ok(None);
            }
            let report = report_closed(conn, &Call { db, migration, options, monitor })?;
            Ok(Some(RunReport { attached: false, ..report }))
        }
        Phase::Closed if options.close && migration.script().is_none() => {
            if !conn.is_readonly("main").unwrap_or(true) {
                rule::restore(conn, db, options)?;
            }
            report_closed(conn, &Call { db, migration, options, monitor }).map(Some)
        }
        _ => Ok(None),
    }
}

fn report_closed(conn: &Connection, call: &Call<'_>) -> Result<RunReport> {
    let mut report = told(attest(call.db, call.migration, &looking(call.options), call.monitor)?);
    engine_of(call.migration).report_earlier_run(conn, call.migration, &mut report)?;
    Ok(report)
}

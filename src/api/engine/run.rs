//! `run`: each change in order is prepared, seeded, filled, drained and verified; then the migration
//! is open, is followed where that was asked for, and closed where that was.

mod follow;
mod published;
mod record;

use std::path::Path;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::attach::{Ended, Waiting, looking, stopped, told};
use super::revert::{failed, outstanding};
use super::{at_once, attest, close, revert};
use crate::compat::Release;
use crate::db::{self, Access, DbError, Doing};
use crate::derived::kind::column::Target;
use crate::derived::pipeline::change::{Ready, Verified};
use crate::derived::pipeline::check::{Purpose, check_may_run, check_same, rolled_back};
use crate::derived::pipeline::fill::fill;
use crate::derived::pipeline::together::{SharedPass, fill_together};
use crate::derived::pipeline::verify::Findings;
use crate::derived::pipeline::{index, seed};
use crate::job::claim::Claiming;
use crate::job::error::{Result, RunError, Stop, apart};
use crate::job::monitor::Monitor;
use crate::job::options::RunOptions;
use crate::job::report::{ChangeReport, IndexReport, Outcome, RunReport};
use crate::job::state::lease::Holder;
use crate::job::state::{self, ChangeRow, MigrationRow, ModeRow, Phase, ShippedRow};
use crate::job::throttle::{Clock, SystemClock};
use crate::job::{Job, Planned};
use crate::job::{session, triggers};
use crate::migration::Migration;
use crate::replica::epoch::Follower;
use crate::replica::replicas::export::Destination;
use crate::replica::replicas::fed;
use crate::replica::replicas::ship::{self, Ship};
use crate::script::copy as rebuild;

/// How often a run begins again because others altered a table of it.
const ALTERED_MAX: u32 = 1000;

/// How often a table that was there is looked for again, 0.1 s apart.
const MISSED_MAX: u32 = 5;

/// Runs a migration on one replica: fills, verifies, and leaves it open or closed. Where another
/// process does that already, waits for its proof, and takes over when it dies.
///
/// # Errors
/// [`RunError`]. What was committed stays, and the same call continues from there. An early end
/// that was asked for is no error: see [`RunReport::outcome`].
pub fn run(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<RunReport> {
    let clock = SystemClock::new();
    let began = Instant::now();
    super::preflight::check_options(migration, options)?;
    super::preflight::accept_correction(db, migration, options)?;
    let options = &begin_again_after_rollback(db, migration, options)?;
    if migration.script().is_some() {
        crate::script::check(db, migration, options)?.iter().for_each(|one| monitor.warn(one));
    } else if let Some(report) = at_once::run(db, migration, options, monitor)? {
        return Ok(report);
    }
    // What is settled is told also of a file that cannot be written.
    let mut conn = match session::open(db) {
        Err(DbError::Unusable { .. }) => None,
        conn => Some(conn?),
    };
    let settled = |conn: &Connection| settled(conn, db, migration, options, monitor);
    if let Some(report) =
        conn.as_ref().map_or_else(|| settled(&db::open(db, Access::Read)?), settled)?
    {
        return Ok(report.timed(began));
    }
    let mut options = options.clone();
    let mut claiming = Claiming::Now(None);
    let (mut first, mut altered, mut missed) = (None, 0, 0);
    loop {
        let planned = match conn.take() {
            Some(conn) => Planned::on(conn, Purpose::Derive, db, migration, &options),
            None => Planned::new(Purpose::Derive, db, migration, &options),
        };
        match planned.and_then(|planned| run_job(planned.claim(claiming, monitor)?, None)) {
            // The table is looked at again, and triggers that went with an old one are put back.
            Err(RunError::Altered { table, .. }) if altered < ALTERED_MAX => {
                monitor.warn(&format!("table {table} was altered: reading its definition again"));
                (altered, missed) = (altered + 1, 0);
                claiming = Claiming::Now(None);
                continue;
            }
            // Who builds a table anew without a transaction has none of that name for a moment.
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
                return Ok(RunReport { attached: false, ..report }.timed(began));
            }
            other => return other,
        }
        // What fails from now on has failed for everybody.
        options.retry = false;
        let waiting = Waiting { db, migration, options: &options, clock: &clock, monitor };
        match waiting.wait(&mut first)? {
            Ended::Free(expired) => claiming = Claiming::Now(expired),
            Ended::Told(report) => return Ok(report.timed(began)),
        }
    }
}

/// Forgets the migration if it was rolled back completely, so that it can run again, also from an edited
/// file. Returns the options for that run, which keeps the earlier choice about triggers, and the
/// application's version of `SQLite`.
fn begin_again_after_rollback(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
) -> Result<RunOptions> {
    options.check()?;
    let (id, mut options) = (migration.id.as_str(), options.clone());
    let conn = match session::open(db) {
        // The run reports that, unless its result is already known.
        Err(DbError::Unusable { .. }) => return Ok(options),
        conn => conn?,
    };
    if Phase::of(&conn, id)? != Some(Phase::RolledBack) {
        return Ok(options);
    }
    if Release::Second.is_selected() && migration.script().is_none() {
        return Err(rolled_back(id));
    }
    options.user_triggers_skipped = triggers::are_skipped(&conn, id, &options)?;
    options.sql.sqlite_version = crate::job::application::sqlite_version(&conn, &options)?;
    match super::forget_with(db, id, &options) {
        Err(error) if Phase::of(&conn, id)? == Some(Phase::RolledBack) => Err(error),
        // Another process may have been first.
        _ => Ok(options),
    }
}

/// What is known without a lease: that the migration has failed for good, or is closed already where
/// that was asked for. Writes nothing.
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
    let is_over = row.proof.is_none() && outstanding(conn, migration)?.is_empty();
    match row.phase {
        Phase::Failed if is_over && !options.retry && migration.script().is_none() => {
            Err(failed(conn, id)?)
        }
        Phase::Closed if options.close => {
            Ok(Some(told(attest(db, migration, &looking(options), monitor)?)))
        }
        _ => Ok(None),
    }
}

/// As [`crate::api::engine::run()`] if nobody else has the lease, and exports the values once they are verified: the folder
/// or stream has every managed cell when the run is complete. A folder is continued where an earlier run was
/// stopped; a stream begins anew, with all rows.
///
/// # Errors
/// As [`crate::api::engine::run()`]; [`RunError::Held`] where another process runs the migration: its chain would not be
/// ours; [`RunError::Refused`] if the destination holds something else, or nothing has to be
/// shipped: nothing is written to the database then. Where the destination fails, what was filled
/// stays, and the same call continues.
pub fn run_with_deltas(
    db: &Path,
    migration: &Migration,
    destination: Destination,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<RunReport> {
    if migration.script().is_some() {
        return Err(RunError::not_for_sql(migration.id.as_str()));
    }
    super::preflight::check_options(migration, options)?;
    let options = &begin_again_after_rollback(db, migration, options)?;
    let planned = Planned::new(Purpose::Derive, db, migration, options)?;
    let ship = ship::open(&planned, destination, monitor)?;
    run_job(planned.begin(monitor)?, Some(ship))
}

/// Runs a migration as the one who has its lease: fills, verifies, and leaves it open or closed.
fn run_job<'a>(mut job: Job<'a>, ship: Option<Ship<'a>>) -> Result<RunReport> {
    if job.migration.script().is_some() {
        return super::script::run_job(job);
    }
    job.ships = ship.is_some();
    let report = RunReport::new(job.id());
    let result = (Run { job: &mut job, report, verified: Vec::new(), ship }).run();
    let result = match result.map_err(|error| job.blame_triggers(error)) {
        Err(
            error @ (RunError::Row { .. }
            | RunError::TakenBack { .. }
            | RunError::Malformed { .. }
            | RunError::Index { .. }),
        ) => Err(revert::fail(&mut job, &error).unwrap_or_else(|error| error)),
        other => other,
    };
    let report = job.end(result)?;
    Ok(RunReport { wal_bytes_max: job.pace.wal.peak_bytes(), ..report }.timed(job.started))
}

/// One run, as it goes.
struct Run<'r, 'a> {
    job: &'r mut Job<'a>,
    report: RunReport,
    /// What was found of each change, in order.
    verified: Vec<Verified>,
    /// The chain of deltas that it writes.
    ship: Option<Ship<'a>>,
}

impl Run<'_, '_> {
    fn run(mut self) -> Result<RunReport> {
        if self.check_phase()? == Some(Phase::Closed) {
            let changes = ChangeRow::of(self.job.conn(), self.job.id())?;
            self.report.rows_total = changes.iter().map(|change| change.rows_total).sum();
            let completed = apart(self.complete_chain())?;
            return self.finish(&[], completed.err());
        }
        match &self.ship {
            Some(ship) => ship.begin(self.job)?,
            None => ship::forget_stream(self.job)?,
        }
        fed::adopt(self.job)?;
        let mut prepared = Vec::new();
        let order = self.job.order.changes.clone();
        let done = apart(self.work(&order, &mut prepared))?;
        let changes = std::mem::take(&mut self.report.changes);
        let mut changes: Vec<_> = order.iter().zip(changes).collect();
        changes.sort_by_cached_key(|(index, _)| **index);
        self.report.changes = changes.into_iter().map(|(_, change)| change).collect();
        self.finish(&prepared, done.err())
    }

    /// Does each change, then what follows.
    fn work(&mut self, order: &[usize], prepared: &mut Vec<Ready>) -> Result<()> {
        let mut passes = Vec::new();
        for (at, &index) in order.iter().enumerate() {
            if passes.is_empty() {
                passes = fill_together(self.job, &order[at..])?;
                for pass in &passes {
                    self.count(pass.counters.0, pass.counters.1);
                }
            }
            let pass = passes.extract_if(.., |pass| pass.position == index).next();
            self.change(index, pass, prepared)?;
        }
        self.verify_until_open(prepared)?;
        self.after_proof(prepared)
    }

    /// What is left to do once every change is verified.
    fn after_proof(&mut self, prepared: &mut [Ready]) -> Result<()> {
        let mut follower = Follower::new(self.job)?;
        self.settle(&mut follower)?;
        let shipped = self.ship.as_mut().map_or(Ok(()), |ship| ship.all(self.job, prepared));
        if self.job.options.follow {
            let stopped = shipped.and_then(|()| self.follow(prepared, &mut follower));
            if let (Some(ship), Err(RunError::Stopped(_))) = (&mut self.ship, &stopped) {
                ship.end_followed(self.job)?;
            }
            return stopped;
        }
        shipped?;
        if self.job.options.close {
            close::close_open(self.job, prepared)?;
            return self.complete_chain();
        }
        self.ship.as_mut().map_or(Ok(()), |ship| ship.finish(self.job))
    }

    /// The migration is closed, and its chain lacks what was derived last.
    fn complete_chain(&mut self) -> Result<()> {
        let Some(ship) = &mut self.ship else { return Ok(()) };
        ship.all(self.job, &mut [])?;
        ship.finish(self.job)
    }

    /// Refuses what cannot be run; begins anew what is to be tried again.
    fn check_phase(&mut self) -> Result<Option<Phase>> {
        let id = self.job.id();
        let row = MigrationRow::read(self.job.conn(), id)?;
        let phase = row.as_ref().map(|row| row.phase);
        if phase == Some(Phase::Failed) {
            // What an earlier runner could not take back any more.
            revert::revert(self.job)?;
            if !self.job.options.retry && row.is_some_and(|row| row.proof.is_none()) {
                return Err(revert::failed(self.job.conn(), id)?);
            }
            self.job.session.transact_again(|conn| {
                state::event(conn, id, "retry", "the run continues")?;
                Ok(MigrationRow::set_phase(conn, id, Phase::Filling, None)?)
            })?;
        }
        let conn = self.job.conn();
        let feeds = self.ship.is_some() && ShippedRow::read(conn, id)?.is_some();
        check_may_run(id, phase, feeds)?;
        Ok(phase)
    }

    /// One change from where it stands to its proof.
    /// `pass` is what was done for it together with other changes.
    fn change(
        &mut self,
        index: usize,
        pass: Option<SharedPass>,
        prepared: &mut Vec<Ready>,
    ) -> Result<()> {
        let began = Instant::now();
        let mut ready = Ready::prepare(self.job, index)?;
        let change = ready.change();
        let mut report = ChangeReport {
            table: change.table.clone(),
            column: change.column.clone(),
            strategy: ready.subject().map_or("index", |_| change.strategy.as_str()).to_owned(),
            evaluated_by: "nobody".to_owned(),
            column_added: change.column_added,
            empty: ready.subject().and_then(|subject| subject.as_column()?.empty_words()),
            prepare_ms: began.elapsed().as_secs_f64() * 1000.0,
            ..ChangeReport::default()
        };
        let before = change.counters;
        if let Some(pass) = &pass {
            report.evaluated(false, Some(pass.cost));
        }
        let found = match pass.filter(|pass| pass.is_complete) {
            Some(pass) => Ok(pass.findings),
            None => self.fill(&mut ready, &mut report),
        };
        let result = found.and_then(|found| {
            let verified = ready.verify(self.job, found)?;
            self.record_proof(&mut ready, verified, &mut report)
        });
        self.count(before, ready.change().counters);
        self.report.rows_total += record::rows_total(&report, &ready);
        self.report.changes.push(report);
        prepared.push(ready);
        result
    }

    /// Fills what is not filled yet; returns what was verified on the way.
    fn fill(&mut self, ready: &mut Ready, report: &mut ChangeReport) -> Result<Option<Findings>> {
        let ready = match ready {
            Ready::Values(ready) => ready,
            Ready::Index(ready) => {
                let is_online = self.job.options.sql.online_indexes;
                let swapped = if is_online { rebuild::build_index(self.job, ready)? } else { None };
                rebuild::clean_up(self.job, true)?;
                let build_seconds = index::fill(self.job, ready)?.or(swapped);
                report.index = Some(IndexReport { build_seconds, entries: 0 });
                return Ok(None);
            }
        };
        seed::seed(self.job, ready)?;
        if !ready.change.filled {
            return fill(self.job, ready, report);
        }
        if let Some(skipping) = ready
            .subject
            .as_column()
            .and_then(Target::skipping)
            .filter(|_| ready.subject.is_followed())
        {
            let what = "note rows whose value was refused";
            self.job
                .session
                .transact_again(|conn| Ok(conn.execute_batch(&skipping.retry).doing(what)?))?;
        }
        Ok(None)
    }

    fn finish(mut self, prepared: &[Ready], stop: Option<Stop>) -> Result<RunReport> {
        let conn = self.job.conn();
        self.report.phase = MigrationRow::read(conn, self.job.id())?
            .map_or_else(String::new, |row| row.phase.to_string());
        self.report.mode = ModeRow::read(conn, self.job.id())?.mode;
        self.report.outcome = match &stop {
            None => Outcome::Complete,
            Some(Stop::Budget(_)) => Outcome::Budget,
            Some(_) => Outcome::Interrupted,
        };
        if stop.is_none() {
            let skipped = prepared.iter().map(|ready| ready.change().counters.rows_skipped);
            self.report.rows_skipped = skipped.sum();
        }
        match stop {
            None => self.report.sum_up(),
            Some(stop) => self.report.reason = Some(stop.reason()),
        }
        if let Some(ship) = &self.ship {
            ship.report(&mut self.report);
        }
        self.report.batches = self.job.pace.batches();
        self.report.paused_seconds = self.job.pace.paused().as_secs_f64();
        self.report.throttled_seconds = self.job.pace.throttled().as_secs_f64();
        if self.report.change_records_written > 0 {
            self.report.wire_bytes = published::wire_bytes(self.job, prepared)?;
        }
        Ok(self.report)
    }
}

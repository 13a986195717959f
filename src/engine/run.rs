//! `run`: each change in order is prepared, seeded, filled, drained and proven; then the migration
//! is open, is followed where that was asked for, and closed where that was.

mod follow;
mod record;

use std::path::Path;
use std::time::Instant;

use rusqlite::Connection;

use super::claim::Claiming;
use super::fill::fill;
use super::job::{Job, Purpose};
use super::proof::{Findings, try_refused};
use super::ready::{Proven, Ready};
use super::ship::{self, Ship};
use super::{
    ChangeReport, Destination, IndexReport, Outcome, RunOptions, RunReport, close, fed, index,
    revert, seed,
};
use crate::db::DbError;
use crate::epoch::{Follower, pending_of};
use crate::error::{Result, RunError, Stop, apart};
use crate::layout::Subject;
use crate::layout::crsqlite::Publisher;
use crate::migration::Migration;
use crate::monitor::Monitor;
use crate::plan::{ResolvedChange, record_bytes};
use crate::state::{self, ChangeRow, Counters, MigrationRow, Phase, ShippedRow};
use crate::throttle::{Clock, SystemClock};
use crate::write::{Prepared, rows_dirty};

/// Runs a migration as the one who has its lease: fills, proves, and leaves it open or closed.
pub(super) fn run_alone(
    claiming: Claiming,
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    clock: &dyn Clock,
    monitor: &dyn Monitor,
) -> Result<RunReport> {
    let claim = (Purpose::Derive, claiming);
    let mut job = Job::begin_as(claim, db, migration, options, clock, monitor)?;
    let result = Run::new(&mut job).run();
    conclude(job, result)
}

/// As [`super::run`] if nobody else has the lease, and exports the values once they are verified: the folder
/// or stream has every managed cell when the run is complete. A folder is continued where an earlier run was
/// stopped; a stream begins anew, with all rows.
///
/// # Errors
/// As [`super::run`]; [`RunError::Held`] where another process runs the migration: its chain would not be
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
    let clock = SystemClock::new();
    let open = |conn: &Connection, resolved: &[ResolvedChange]| {
        ship::open((db, conn), migration, resolved, destination, options, monitor)
    };
    let claiming = if options.no_wait { Claiming::Now(None) } else { Claiming::Watch };
    let claim = (Purpose::Derive, claiming);
    let (mut job, ship) =
        Job::begin_with(claim, db, migration, options, &clock, monitor, Some(open))?;
    job.ships = true;
    let result = Run { ship, ..Run::new(&mut job) }.run();
    conclude(job, result)
}

/// Ends a job, whatever came of it.
fn conclude(mut job: Job<'_>, result: Result<RunReport>) -> Result<RunReport> {
    let result = match result {
        Err(
            error @ (RunError::Row { .. }
            | RunError::TakenBack { .. }
            | RunError::Malformed { .. }
            | RunError::Index { .. }),
        ) => Err(revert::fail(&mut job, &error).unwrap_or_else(|error| error)),
        other => other,
    };
    let ended = match &result {
        // Somebody else has the lease now: nothing of it is ours to give back.
        Err(RunError::Replaced) => Ok(()),
        _ => job.end(),
    };
    let mut report = result?;
    ended?;
    report.wal_bytes_max = job.pace.wal.peak_bytes();
    report.seconds = job.started.elapsed().as_secs_f64();
    Ok(finished(report))
}

#[expect(clippy::cast_precision_loss, reason = "a rate for people")]
pub(super) fn finished(mut report: RunReport) -> RunReport {
    let proven: u64 = report.changes.iter().map(|c| c.rows_verified).sum();
    let rows = if report.rows_written > 0 { report.rows_written } else { proven };
    report.rows_per_second = rows as f64 / report.seconds.max(1e-9);
    report
}

/// Keys that others have noted of a migration and that wait to be derived again, and writes of the old
/// form that arrived in a closed epoch and wait to be settled.
pub(super) fn pending(conn: &rusqlite::Connection, id: &str) -> Result<u64, DbError> {
    let mut rows = pending_of(conn, id)?;
    for change in ChangeRow::of(conn, id)? {
        rows += rows_dirty(conn, change.n)?;
    }
    Ok(rows)
}

/// Says that a migration was rolled back.
pub(super) fn rolled_back(id: &str) -> RunError {
    RunError::refused(
        id,
        "it was rolled back here",
        format!("`dotfill forget {id} --db FILE` removes its traces, then run it again"),
    )
}

/// Why the budget of the migration is passed, where it is.
pub(super) fn over_budget(job: &Job<'_>, counters: &Counters) -> Option<String> {
    let budget = &job.migration.budget;
    #[expect(clippy::cast_precision_loss, reason = "a ratio")]
    if let Some(most) = budget.change_records_per_row_max {
        let seen = counters.change_records_written as f64 / counters.rows_passed.max(1) as f64;
        if seen > most {
            return Some(format!("change_records_per_row_max {seen:.3} > {most}"));
        }
    }
    let most = budget.wire_bytes_max?;
    if counters.change_records_written == 0 {
        return None;
    }
    let seen = counters.change_records_written.saturating_mul(RECORD_BYTES);
    (seen > most).then(|| format!("wire_bytes_max {seen} > {most} (estimated while running)"))
}

/// Refuses what cannot be run from this phase. One that is closed can where a chain of deltas is
/// still to be completed (`feeds`).
pub(super) fn check_may_run(id: &str, phase: Option<Phase>, feeds: bool) -> Result<()> {
    match phase {
        Some(Phase::RollingBack | Phase::RolledBack) => Err(rolled_back(id)),
        Some(Phase::Closed) if !feeds => Err(RunError::refused(
            id,
            "it is closed: its rows were verified, and are no longer followed",
            format!(
                "`dotfill status {id} --db FILE` shows the result; to begin again, `dotfill \
                 forget {id} --db FILE`, then run it, on a plain table with overwrite = true in \
                 the file: dotfill no longer knows which of its values were derived"
            ),
        )),
        // A replica that was fed by deltas may derive for itself from now on.
        Some(
            Phase::Filling
            | Phase::Following
            | Phase::Closed
            | Phase::Failed
            | Phase::Applying
            | Phase::Applied,
        )
        | None => Ok(()),
    }
}

/// What a change record weighs at least, for the budget: table, key, column, value and clocks.
const RECORD_BYTES: u64 = 64;

impl RunReport {
    /// The report of a run that has done nothing yet.
    pub(super) fn new(migration: &str) -> Self {
        Self {
            migration: migration.to_owned(),
            outcome: Outcome::Failed,
            reason: None,
            attached: false,
            phase: Phase::Filling.to_string(),
            rows_total: 0,
            rows_written: 0,
            rows_user_owned: 0,
            rows_overwritable: 0,
            rows_unchanged: 0,
            rows_skipped: 0,
            rows_dirty: 0,
            change_records_written: 0,
            wire_bytes: 0,
            batches: 0,
            wal_bytes_max: 0,
            delta_rows: 0,
            delta_bytes: 0,
            delta_digest: None,
            paused_seconds: 0.0,
            seconds: 0.0,
            rows_per_second: 0.0,
            digest: None,
            changes: Vec::new(),
        }
    }

    /// Says what became of the rows that were not written, once all are done.
    pub(super) fn sum_up(&mut self) {
        let done = self.rows_written + self.rows_user_owned + self.rows_skipped;
        self.rows_unchanged = self.rows_total.saturating_sub(done);
        self.reason = self.all_kept();
    }

    /// Why nothing was written, where every cell is a user's.
    fn all_kept(&self) -> Option<String> {
        let all = self.rows_total > 0 && self.rows_user_owned >= self.rows_total;
        (all && self.rows_written == 0)
            .then(|| format!("each of the {} cells counts as user-owned", self.rows_user_owned))
    }
}

/// One run, as it goes.
struct Run<'r, 'a> {
    job: &'r mut Job<'a>,
    report: RunReport,
    /// What was found of each change, in order.
    proven: Vec<Proven>,
    /// The chain of deltas that it writes.
    ship: Option<Ship<'a>>,
}

impl<'r, 'a> Run<'r, 'a> {
    fn new(job: &'r mut Job<'a>) -> Self {
        let report = RunReport::new(job.id());
        Self { job, report, proven: Vec::new(), ship: None }
    }

    fn run(mut self) -> Result<RunReport> {
        if self.check_phase()? == Some(Phase::Closed) {
            let changes = ChangeRow::of(self.job.session.conn(), self.job.id())?;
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
        changes.sort_by_key(|(index, _)| **index);
        self.report.changes = changes.into_iter().map(|(_, change)| change).collect();
        self.finish(&prepared, done.err())
    }

    /// Does each change, then what follows.
    fn work(&mut self, order: &[usize], prepared: &mut Vec<Ready>) -> Result<()> {
        for &index in order {
            self.change(index, prepared)?;
        }
        self.prove_until_open(prepared)?;
        self.after_proof(prepared)
    }

    /// What is left to do once every change is proven.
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
        let id = self.job.id().to_owned();
        let row = MigrationRow::read(self.job.session.conn(), &id)?;
        let phase = row.as_ref().map(|row| row.phase);
        if phase == Some(Phase::Failed) {
            // What an earlier runner could not take back any more.
            revert::revert(self.job)?;
            if !self.job.options.retry && row.is_some_and(|row| row.proof.is_none()) {
                return Err(revert::failed(self.job.session.conn(), &id)?);
            }
            self.job.session.transact_again(|conn| {
                state::event(conn, &id, "retry", "the run continues")?;
                Ok(MigrationRow::set_phase(conn, &id, Phase::Filling, None)?)
            })?;
        }
        let conn = self.job.session.conn();
        let feeds = self.ship.is_some() && ShippedRow::read(conn, &id)?.is_some();
        check_may_run(&id, phase, feeds)?;
        Ok(phase)
    }

    /// One change from where it stands to its proof.
    fn change(&mut self, index: usize, prepared: &mut Vec<Ready>) -> Result<()> {
        let began = Instant::now();
        let mut ready = Ready::prepare(self.job, index)?;
        let change = ready.change();
        let mut report = ChangeReport {
            table: change.table.clone(),
            column: change.column.clone(),
            strategy: match &ready {
                Ready::Index(_) => "index".to_owned(),
                Ready::Values(_) => change.strategy.clone(),
            },
            evaluated_by: "nobody".to_owned(),
            column_added: change.column_added,
            empty: match &ready {
                Ready::Values(Prepared { subject: Subject::Column(target), .. }) => {
                    target.empty_words()
                }
                Ready::Values(_) | Ready::Index(_) => None,
            },
            prepare_ms: began.elapsed().as_secs_f64() * 1000.0,
            ..ChangeReport::default()
        };
        let before = change.counters;
        let result = self.fill_and_prove(&mut ready, &mut report);
        self.count(before, ready.change().counters);
        self.report.rows_total += record::rows_total(&report, &ready);
        self.report.changes.push(report);
        prepared.push(ready);
        result
    }

    fn fill_and_prove(&mut self, ready: &mut Ready, report: &mut ChangeReport) -> Result<()> {
        let findings = self.fill(ready, report)?;
        let proven = ready.prove(self.job, findings)?;
        self.record_proof(ready, proven, report)
    }

    /// Fills what is not filled yet; returns what was proven on the way.
    fn fill(&mut self, ready: &mut Ready, report: &mut ChangeReport) -> Result<Option<Findings>> {
        let ready = match ready {
            Ready::Values(ready) => ready,
            Ready::Index(ready) => {
                let build_seconds = index::fill(self.job, ready)?;
                report.index = Some(IndexReport { build_seconds, entries: 0 });
                return Ok(None);
            }
        };
        seed::seed(self.job, ready)?;
        if !ready.change.filled {
            return fill(self.job, ready, report);
        }
        if let Subject::Column(target) = &ready.subject {
            try_refused(self.job, target)?;
        }
        Ok(None)
    }

    fn finish(mut self, prepared: &[Ready], stop: Option<Stop>) -> Result<RunReport> {
        let conn = self.job.session.conn();
        self.report.phase = MigrationRow::read(conn, self.job.id())?
            .map_or_else(String::new, |row| row.phase.to_string());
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
        if self.report.change_records_written > 0 {
            self.report.wire_bytes = self.wire_bytes(prepared)?;
        }
        Ok(self.report)
    }

    /// The bytes of the records that this migration's publisher has published from here.
    fn wire_bytes(&self, prepared: &[Ready]) -> Result<u64> {
        let conn = self.job.session.conn();
        let publishers = Publisher::ordinals(conn, self.job.id())?;
        let mut bytes = 0;
        for ready in prepared {
            let Ready::Values(Prepared { subject: Subject::Column(target), .. }) = ready else {
                continue;
            };
            for ordinal in &publishers {
                bytes += record_bytes(conn, target, *ordinal, 0)?.bytes;
            }
        }
        Ok(bytes)
    }
}

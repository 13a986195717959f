//! Runs the changes of a TOML file: each in order is prepared, seeded, filled, drained and verified. Then the migration
//! is open, and is followed or closed if the options ask for that.

mod follow;
mod published;
mod record;

use std::time::Instant;

use super::{close, revert};
use crate::db::Doing;
use crate::derived::kind::column::Target;
use crate::derived::pipeline::DerivedJob;
use crate::derived::pipeline::change::{Ready, Verified};
use crate::derived::pipeline::check::check_may_run;
use crate::derived::pipeline::fill::fill;
use crate::derived::pipeline::together::{SharedPass, fill_together};
use crate::derived::pipeline::verify::Findings;
use crate::derived::pipeline::wire::WireMeter;
use crate::derived::pipeline::{index, seed};
use crate::job::error::{Result, RunError, Stop, split_stop};
use crate::job::report::{ChangeReport, FullReport, IndexReport, RunReport};
use crate::job::state::{self, ChangeRow, MigrationRow, ModeRow, Phase, ShippedRow};
use crate::replica::epoch::Follower;
use crate::replica::replicas::fed;
use crate::replica::replicas::ship::{self, Ship};

/// Runs a migration as the one who has its lease: fills, verifies, and leaves it open or closed.
pub fn run_job<'a>(mut job: DerivedJob<'a>, ship: Option<Ship<'a>>) -> Result<FullReport> {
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
    job.end_run(result)
}

/// One run, as it goes.
struct Run<'r, 'a> {
    job: &'r mut DerivedJob<'a>,
    report: RunReport,
    /// What was found of each change, in order.
    verified: Vec<Verified>,
    /// The chain of deltas that it writes.
    ship: Option<Ship<'a>>,
}

impl Run<'_, '_> {
    fn run(mut self) -> Result<(RunReport, Option<Stop>)> {
        if self.check_phase()? == Some(Phase::Closed) {
            let changes = ChangeRow::of(self.job.conn(), self.job.id())?;
            self.report.rows_total = changes.iter().map(|change| change.rows_total).sum();
            let completed = split_stop(self.complete_chain())?;
            return self.finish(&[], completed.err());
        }
        match &self.ship {
            Some(ship) => ship.begin(self.job)?,
            None => ship::forget_stream(self.job)?,
        }
        fed::adopt(self.job)?;
        let mut prepared = Vec::new();
        let order = self.job.order.changes.clone();
        let done = split_stop(self.work(&order, &mut prepared))?;
        let changes = std::mem::take(&mut self.report.changes);
        let mut changes: Vec<_> = order.iter().zip(changes).collect();
        changes.sort_by_key(|(index, _)| **index);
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
        self.settle(&mut follower, &WireMeter::default())?;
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

    /// Refuses what cannot be run; starts again what is to be tried again.
    fn check_phase(&mut self) -> Result<Option<Phase>> {
        let id = self.job.id();
        let row = MigrationRow::read(self.job.conn(), id)?;
        let phase = row.as_ref().map(|row| row.phase);
        if phase == Some(Phase::Failed) {
            // What an earlier runner could not roll back any more.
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
            crate::derived::pipeline::fill::record_evaluation(&mut report, false, Some(pass.cost));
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
                crate::job::earlier::rebuilds::discard(self.job)?;
                let build_seconds = index::fill(self.job, ready)?;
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

    fn finish(
        mut self,
        prepared: &[Ready],
        stop: Option<Stop>,
    ) -> Result<(RunReport, Option<Stop>)> {
        let conn = self.job.conn();
        self.report.phase = MigrationRow::read(conn, self.job.id())?
            .map_or_else(String::new, |row| row.phase.to_string());
        self.report.mode = ModeRow::read(conn, self.job.id())?.mode;
        if stop.is_none() {
            let skipped = prepared.iter().map(|ready| ready.change().counters.rows_skipped);
            self.report.rows_skipped = skipped.sum();
            self.report.sum_up();
        }
        if let Some(ship) = &self.ship {
            ship.report(&mut self.report);
        }
        if self.report.change_records_written > 0 {
            self.report.wire_bytes = published::wire_bytes(self.job, prepared)?;
        }
        Ok((self.report, stop))
    }
}

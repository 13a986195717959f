//! `publish`: turns the values of closed derived columns and sets into ordinary replicated data.
//!
//! Until then, each replica has computed those values for itself, and cr-sqlite does not send them. A *change record*
//! (or just *record*) is the entry in cr-sqlite's *clock table* that makes it send one cell to the other replicas. A
//! cell is *pending* while it still needs a record.
//!
//! [`crate::db::crdt::crsqlite::publication`] has the statement that writes the change records. This job reads the rows
//! once, and then runs that statement in batches, in the order of the clock table. It stores no checkpoint, because the
//! clock table of any replica shows what is left.

mod adds;
mod check;
mod route;
mod scan;

use std::path::Path;

use serde::Serialize;

pub(super) use self::check::check_may_forget;
use self::route::{Route, Versions};
use self::scan::{Pending, find_pending};
use crate::db::cluster::Milestone;
use crate::db::crdt::crsqlite::publication::{CellSet, Publication, Survey};
use crate::db::crdt::crsqlite::record::Records;
use crate::derived::pipeline::rule;
use crate::job::claim::Claiming;
use crate::job::error::{Result, RunError, Stop, split_stop};
use crate::job::monitor::{Monitor, Stage};
use crate::job::options::RunOptions;
use crate::job::pace::{Batch, BatchKind};
use crate::job::panics::caught;
use crate::job::report::Outcome;
use crate::job::{Job, Start, Unclaimed, publication};
use crate::migration::Migration;
use dotfill_fleet::commands::others;

/// How many passes over the tables the job makes before it gives up. The second pass normally finds nothing.
const PASSES_MAX: u32 = 10;

/// The result of [`publish`].
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct PublishReport {
    /// The migration's id.
    #[serde(skip)]
    pub migration: String,
    /// How the job has ended.
    #[serde(skip)]
    pub outcome: Outcome,
    /// Why the job has ended early, if it has.
    #[serde(skip)]
    pub reason: Option<String>,
    #[serde(skip)]
    pub(crate) stop: Option<Stop>,
    /// The number of change records that this call has written.
    pub change_records_written: u64,
    /// The size of those records, which every other replica receives.
    pub wire_bytes: u64,
    /// The number of values that still lack a change record.
    pub rows_left: u64,
    /// The number of rows that arrived after the migration was closed, and so have no derived value. Nothing is
    /// published for them.
    pub rows_late: u64,
    /// Whether dotfill has removed its triggers from this replica. They made the application's writes win over derived
    /// values in a replication conflict, and are not needed once the publication is complete.
    pub triggers_removed: bool,
    /// The number of transactions that wrote the records.
    pub batches: u64,
    /// The total time of the job, in seconds.
    pub seconds: f64,
}

/// Gives every derived value of a closed migration one change record. Call it on one replica, after all replicas have
/// closed the migration; see the guide's page on [publishing](crate::guide::publishing).
///
/// # Errors
/// [`RunError`]. What was published stays, and the same call continues on any replica.
pub fn publish(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<PublishReport> {
    run_job(db, migration, options, monitor, false)
}

/// Like [`publish`], but does not check whether the other replicas have closed the migration. The cluster's service
/// calls this once the nodes have agreed that this node has received all of their writes.
pub(crate) fn publish_as_agreed(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<PublishReport> {
    run_job(db, migration, options, monitor, true)
}

fn run_job(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
    is_agreed: bool,
) -> Result<PublishReport> {
    caught("publishing derived values", || {
        let job = Unclaimed::open_known(db, migration, options)?;
        let (mut columns, adds) = check::values(&job.conn, migration)?;
        for column in &mut columns {
            column.repeats |= options.sql.publish_again;
        }
        let route = Route::of(&job)?;

        let mut job = job.claim(Claiming::of(options), Start::default(), monitor)?;
        let mut publisher = Publisher {
            job: &mut job,
            route,
            is_agreed,
            sent: Records::default(),
            total: 0,
            survey: Survey::default(),
            warned: Vec::new(),
        };
        let result = split_stop(publisher.run(&columns).and_then(|()| publisher.send_adds(&adds)));
        let Publisher { sent, total, survey, .. } = publisher;
        let stop = job.end(result)?.err();
        Ok(PublishReport {
            migration: job.id().to_owned(),
            outcome: match stop {
                None => Outcome::Complete,
                Some(Stop::Budget(_)) => Outcome::Budget,
                Some(_) => Outcome::Interrupted,
            },
            reason: stop.as_ref().map(Stop::reason),
            stop,
            change_records_written: sent.count,
            wire_bytes: sent.bytes,
            rows_left: total.saturating_sub(sent.count) + survey.missing.count,
            rows_late: survey.missing.count + survey.inserted.count,
            triggers_removed: publication::has_rule_ended(job.conn(), job.id())?,
            batches: job.pace.batches,
            seconds: job.started.elapsed().as_secs_f64(),
        })
    })
}

/// The state of a running publication.
struct Publisher<'p, 'a> {
    job: &'p mut Job<'a>,
    route: Route,
    is_agreed: bool,
    sent: Records,
    /// The expected number of records in all: those sent before the last scan of the tables, plus the pending cells
    /// that the scan found.
    total: u64,
    /// The counts of cells from the last scan of the tables, summed over all columns: how many are pending, already
    /// published, without a derived value, and so on.
    survey: Survey,
    warned: Vec<String>,
}

impl Publisher<'_, '_> {
    fn run(&mut self, columns: &[Publication]) -> Result<()> {
        rule::restore_for(self.job)?;
        let mut sent: Vec<CellSet> = columns.iter().map(|_| CellSet::default()).collect();
        for pass in 0..PASSES_MAX {
            let surveyed = Versions::now(self.job.conn())?;
            let pending = self.scan(columns, &sent)?;
            if self.survey.pending.count == 0 {
                return self.finish();
            }
            if pass == 0 {
                self.begin(columns)?;
            }

            self.job.pace.stage(Stage::Exporting, self.sent.count, self.total);
            self.job.pace.wal.checkpointer().beside(|| {
                for ((column, pending), sent) in columns.iter().zip(pending).zip(&mut sent) {
                    sent.add_all(&pending.cells);
                    self.send(column, pending, surveyed)?;
                }
                Ok(())
            })?;
            // If no other connection has written since the last scan and every pending cell was sent, no further scan
            // is needed.
            let is_unchanged = Versions::now(self.job.conn())? == surveyed;
            if is_unchanged && self.sent.count == self.total && self.survey.weak == 0 {
                self.survey.pending = Records::default();
                return self.finish();
            }
        }
        Err(RunError::Failed {
            migration: self.job.id().to_owned(),
            message: "rows without a record keep arriving; close the migration on every replica, \
                      then repeat the command"
                .to_owned(),
        })
    }

    fn scan(&mut self, columns: &[Publication], sent: &[CellSet]) -> Result<Vec<Pending>> {
        let pending =
            columns.iter().zip(sent).map(|(column, sent)| find_pending(self.job, column, sent));
        let pending = pending.collect::<Result<Vec<_>>>()?;
        self.survey = Survey::default();
        for column in &pending {
            self.survey += column.survey.clone();
        }
        self.total = self.sent.count + self.survey.pending.count;
        Ok(pending)
    }

    /// Checks that the other replicas have closed the migration, and that no rows lack their derived value. Then
    /// records that the publication has begun.
    fn begin(&mut self, columns: &[Publication]) -> Result<()> {
        if !self.is_agreed {
            let is_raised = self.survey.raised > 0;
            others::check(
                self.job,
                if is_raised { Milestone::Protected } else { Milestone::Closed },
            )?;
            if is_raised && columns.iter().any(|column| column.repeats) {
                self.job.monitor.warn(
                    "values are published at version 2, and can overwrite a write that is still \
                     on its way from a replica with the triggers of an earlier release; repeating \
                     `close` there replaces them",
                );
            }
        }
        self.check_rows()?;

        let (id, detail) = (self.job.id(), format!("{} values lack a change record", self.total));
        self.job
            .session
            .transact_again(|conn| Ok(publication::record_start(conn, id, &detail)?))?;
        // An earlier publication may have removed the triggers that let the application's writes win over derived
        // values, so they are created again.
        rule::restore_for(self.job)
    }

    fn finish(&mut self) -> Result<()> {
        self.check_rows()?;
        let (id, survey) = (self.job.id(), &self.survey);
        // Record the end only if the publication has begun. If this replica has neither sent nor received a value, the
        // publication may still be to come.
        if survey.published > 0 || publication::has_begun(self.job.conn(), id)? {
            self.job
                .session
                .transact_again(|conn| Ok(publication::record_end(conn, id, survey)?))?;
        }
        Ok(())
    }

    fn check_rows(&mut self) -> Result<()> {
        check::late_rows(self.job, &self.survey)?;
        for warning in self.survey.warnings() {
            if !self.warned.contains(&warning) {
                self.job.monitor.warn(&warning);
                self.warned.push(warning);
            }
        }
        Ok(())
    }

    /// Publishes the pending cells of one column. The clock table refers to a row by a number from cr-sqlite's table of
    /// keys. A row without such a number gets one here, and is published by the next pass.
    fn send(&mut self, column: &Publication, pending: Pending, surveyed: Versions) -> Result<()> {
        for range in &pending.unnumbered {
            let sql = column.cr.create_keys(&column.table, range);
            self.job.turn()?;
            self.job.session.transact_again(|conn| Ok(range.run(conn, "number keys", &sql)?))?;
        }

        let mut left = pending.survey.pending;
        let mut cells = pending.cells;
        while !cells.is_empty() {
            let allowed =
                usize::try_from(self.route.wait_for_turn(self.job)?).unwrap_or(usize::MAX);
            let batch = cells.take_first(allowed);
            let rows = batch.len() as u64;
            let done = self.route.publish(self.job, column, &batch, surveyed)?;
            // Fewer records than cells may have been written, because a cell that the application has just written is
            // skipped.
            let count = done.value.min(left.count);
            let bytes = left.bytes.saturating_mul(count) / left.count.max(1);
            left = Records { count: left.count - count, bytes: left.bytes - bytes };
            self.sent += Records { count, bytes };
            self.job.pace.count_records(count);

            let (pace, batch) = (&mut self.job.pace, Batch::new(BatchKind::Ordered, rows));
            pace.after_commit(done, Batch { bytes, passed: count, ..batch });
            pace.end_after_stage(self.sent.count, self.total);
        }
        Ok(())
    }
}

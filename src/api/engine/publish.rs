//! `publish`: turns the values of closed derived columns into ordinary replicated data.
//!
//! [`crate::db::crdt::crsqlite::publication`] has the statement. This job sends it in batches at
//! its pace, and stores no checkpoint: the clock table shows what is left, on every replica.

mod check;
mod route;

use std::path::Path;

use serde::Serialize;

use self::route::Route;
use crate::db::Splitter;
use crate::db::cluster::Milestone;
use crate::db::crdt::crsqlite::publication::{Publication, RANGE_ROWS, Unpublished};
use crate::db::crdt::crsqlite::record::Records;
use crate::derived::commands::others;
use crate::derived::pipeline::rule::{self, DerivedColumn};
use crate::job::claim::Claiming;
use crate::job::error::{Result, RunError, Stop, split_stop};
use crate::job::monitor::{Monitor, Stage};
use crate::job::options::RunOptions;
use crate::job::panics::caught;
use crate::job::report::Outcome;
use crate::job::{Job, Start, Unclaimed, state};
use crate::migration::Migration;

/// Passes over the tables before the job gives up. The second one normally finds nothing.
const PASSES_MAX: u32 = 10;

/// What publishing did.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct PublishReport {
    /// The migration.
    #[serde(skip)]
    pub migration: String,
    /// How it ended.
    #[serde(skip)]
    pub outcome: Outcome,
    /// Why it ended early, if it did.
    #[serde(skip)]
    pub reason: Option<String>,
    /// The change records that this call has written.
    pub change_records_written: u64,
    /// The size of those records, which every other replica receives.
    pub wire_bytes: u64,
    /// The values that still lack a record.
    pub rows_left: u64,
    /// The transactions that wrote the records.
    pub batches: u64,
    /// Seconds in all.
    pub seconds: f64,
}

/// Gives every derived value of a closed migration one change record. Call it on one replica, after
/// all have closed; see the guide's page on [publishing](crate::guide::publishing).
///
/// # Errors
/// [`RunError`]. What was published stays, and the same call continues on any replica.
pub fn publish(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<PublishReport> {
    caught("publishing derived values", || {
        let job = Unclaimed::open_known(db, migration, options)?;
        let columns = check::columns(&job.conn, migration)?;
        let route = Route::of(&job)?;

        let mut job = job.claim(Claiming::of(options), Start::default(), monitor)?;
        let mut publisher = Publisher { job: &mut job, route, sent: Records::default(), total: 0 };
        let result = split_stop(publisher.run(&columns));
        let Publisher { sent, total, .. } = publisher;
        let stop = job.end(result)?.err();
        Ok(PublishReport {
            migration: job.id().to_owned(),
            outcome: match stop {
                None => Outcome::Complete,
                Some(Stop::Budget(_)) => Outcome::Budget,
                Some(_) => Outcome::Interrupted,
            },
            reason: stop.as_ref().map(Stop::reason),
            change_records_written: sent.count,
            wire_bytes: sent.bytes,
            rows_left: if stop.is_some() { total.saturating_sub(sent.count) } else { 0 },
            batches: job.pace.batches(),
            seconds: job.started.elapsed().as_secs_f64(),
        })
    })
}

/// One publication, as it goes.
struct Publisher<'p, 'a> {
    job: &'p mut Job<'a>,
    route: Route,
    sent: Records,
    /// The values that lacked a record at the start.
    total: u64,
}

impl Publisher<'_, '_> {
    fn run(&mut self, columns: &[DerivedColumn]) -> Result<()> {
        rule::restore_for(self.job)?;
        self.total = rule::count_unpublished(self.job.conn(), columns)?.count;
        if self.total == 0 {
            return Ok(());
        }
        others::check(self.job, Milestone::Closed)?;
        check::values(self.job)?;
        self.record(rule::PUBLISHING, &format!("{} values lack a change record", self.total))?;

        self.job.pace.stage(Stage::Exporting, 0, self.total);
        for _ in 0..PASSES_MAX {
            let mut found = 0;
            for column in columns {
                found += self.pass(column.publication())?;
            }
            if found == 0 {
                let detail = format!("{} change records; every value has one now", self.sent.count);
                return self.record("published", &detail);
            }
        }
        Err(RunError::Failed {
            migration: self.job.id().to_owned(),
            message: "rows without a record keep arriving; close the migration on every replica, \
                      then repeat the command"
                .to_owned(),
        })
    }

    /// Publishes one column from its first row to its last. Returns how many cells lacked a record.
    fn pass(&mut self, publication: Publication<'_>) -> Result<usize> {
        let mut found = 0;
        let mut splitter = Splitter::new(publication.table, RANGE_ROWS, None);
        while let Some(range) = splitter.next_range(self.job.conn())? {
            let mut cells = publication.cells(self.job.conn(), &range)?;
            if cells.iter().any(|cell| cell.key.is_none()) {
                let sql = publication.cr.create_keys(publication.table, &range);
                self.job.turn()?;
                self.job
                    .session
                    .transact_again(|conn| Ok(range.run(conn, "number keys", &sql)?))?;
                cells = publication.cells(self.job.conn(), &range)?;
            }

            found += cells.len();
            let mut left = cells.as_slice();
            while !left.is_empty() {
                let published = self.batch(publication, left)?;
                left = &left[published..];
            }
        }
        Ok(found)
    }

    /// Publishes the first of `cells` in one transaction. Returns how many it took.
    fn batch(&mut self, publication: Publication<'_>, cells: &[Unpublished]) -> Result<usize> {
        self.job.turn()?;
        let pace = &self.job.pace;
        let most = pace.budget().rows.min(pace.tuning().records_per_transaction);
        let cells = &cells[..cells.len().min(usize::try_from(most).unwrap_or(1)).max(1)];
        let keys: Vec<i64> = cells.iter().filter_map(|cell| cell.key).collect();

        let done = self.route.execute(self.job, &publication.statement(&keys))?;
        let count = done.value;
        // A cell that a user has just written gets no record.
        let bytes = cells.iter().map(|cell| cell.bytes).sum::<u64>() * count / cells.len() as u64;
        self.sent += Records { count, bytes };

        let pace = &mut self.job.pace;
        pace.after_batch(done, cells.len() as u64, bytes);
        pace.passed(count);
        pace.end_after_stage(self.sent.count, self.total);
        Ok(cells.len())
    }

    fn record(&mut self, kind: &str, detail: &str) -> Result<()> {
        let id = self.job.id();
        self.job.session.transact_again(|conn| Ok(state::event(conn, id, kind, detail)?))?;
        Ok(())
    }
}

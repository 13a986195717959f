//! The engine for TOML files, put together from [`crate::derived`] and [`crate::replica`].

use std::path::Path;

use rusqlite::Connection;

use super::choice::{Call, Engine, Findings};
use super::run::begin_again_after_rollback;
use super::{CloseReport, RollbackReport};
use crate::db::{self, Access};
use crate::derived::pipeline::check::{Purpose, check_has_changes};
use crate::derived::pipeline::{Planned, gone, sources};
use crate::derived::plan::{self, Plan, PlanOptions};
use crate::job::Unclaimed;
use crate::job::claim::Claiming;
use crate::job::error::Result;
use crate::job::monitor::Monitor;
use crate::job::options::RunOptions;
use crate::job::panics::caught;
use crate::job::progress::LookOptions;
use crate::job::report::{Cleared, FullReport, RunReport};
use crate::job::state::proof::{is_unchanged, recorded};
use crate::job::state::{MigrationRow, Phase};
use crate::migration::Migration;
use crate::replica::compare::verify::{VerifyReport, verify};
use crate::replica::replicas::export::Destination;
use crate::replica::replicas::ship;
use crate::script::make_way;
use crate::script::statement::history;
use dotfill_fleet::commands::{at_once, close, preflight, revert, rollback, run};

/// As [`crate::api::engine::run()`] if nobody else has the lease, and exports the values once they are verified: the folder
/// or stream has every managed cell when the run is complete. A folder is continued where an earlier run was
/// stopped; a stream starts again, with all rows.
///
/// # Errors
/// As [`crate::api::engine::run()`]; [`super::RunError::Held`] where another process runs the migration: its chain would not be
/// ours; [`super::RunError::Refused`] if the destination holds something else, or nothing has to be
/// shipped: nothing is written to the database then. Where the destination fails, what was filled
/// stays, and the same call continues.
pub fn run_with_deltas(
    db: &Path,
    migration: &Migration,
    destination: Destination,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<RunReport> {
    run_exporting(db, migration, destination, options, monitor).map(|full| full.report)
}

/// As [`run_with_deltas`], with the full report.
pub(crate) fn run_exporting(
    db: &Path,
    migration: &Migration,
    destination: Destination,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<FullReport> {
    caught("running a migration", || {
        check_has_changes(migration)?;
        preflight::check_options(migration, options)?;
        begin_again_after_rollback(Call { db, migration, options, monitor }, |options| {
            let planned = Planned::new(Purpose::Derive, db, migration, options)?;
            let ship = ship::open(&planned, destination, monitor)?;
            run::run_job(planned.begin(monitor)?, Some(ship))
        })
    })
}

/// Derives columns and sets, and builds indexes.
pub(super) struct DerivedEngine;

impl Engine for DerivedEngine {
    fn check_options(&self, migration: &Migration, options: &RunOptions) -> Result<()> {
        preflight::check_options(migration, options)
    }

    fn check(&self, db: &Path, migration: &Migration, options: &RunOptions) -> Result<Vec<String>> {
        preflight::check_runnable(db, migration, options)
    }

    fn plan(&self, call: Call<'_>, options: &PlanOptions) -> Result<Plan> {
        plan::plan(call.db, call.migration, options)
    }

    fn reconcile(&self, call: Call<'_>) -> Result<()> {
        if call.options.sql.engine.folder.is_some() {
            super::way_back::close_earlier(&call)
        } else {
            Ok(())
        }
    }

    fn run_without_lease(&self, call: Call<'_>, _: &mut Findings) -> Result<Option<RunReport>> {
        preflight::accept_correction(call.db, call.migration, call.options)?;
        self.run_at_once(call)
    }

    fn run_at_once(&self, call: Call<'_>) -> Result<Option<RunReport>> {
        at_once::run(call.db, call.migration, call.options, call.monitor)
    }

    fn run<'a>(
        &self,
        job: Unclaimed<'a>,
        claiming: Claiming,
        _: Findings,
        monitor: &'a dyn Monitor,
    ) -> Result<FullReport> {
        let mut job = Planned::check(job, Purpose::Derive)?.claim(claiming, monitor)?;
        if let Err(error) = make_way(&mut job, &[]) {
            return job.end(Err(error));
        }
        run::run_job(job, None)
    }

    fn verify(&self, call: Call<'_, LookOptions>) -> Result<VerifyReport> {
        verify(call.db, call.migration, call.options, call.monitor)
    }

    fn roll_back(&self, call: Call<'_>, cleared: &mut Cleared) -> Result<RollbackReport> {
        let planned = Planned::new(Purpose::RollBack, call.db, call.migration, call.options)?;
        let mut job = planned.begin(call.monitor)?;
        let result = make_way(&mut job, &[])
            .and_then(|_| rollback::roll_back(&mut job, cleared, history::roll_back))
            .map_err(|error| job.blame_triggers(error));
        super::rollback::end(&mut job, result, cleared)
    }

    fn close(&self, call: Call<'_>) -> Result<CloseReport> {
        if sources::closes_unverified(
            &db::open(call.db, Access::Read)?,
            call.migration.id.as_str(),
        )? {
            // As for a rollback, the changes need not fit their tables.
            let planned = Planned::new(Purpose::RollBack, call.db, call.migration, call.options)?;
            let mut job = planned.begin(call.monitor)?;
            let result = close::close_unverified(&mut job);
            return super::close::end(&mut job, result, 0);
        }
        let planned = Planned::new(Purpose::Tend, call.db, call.migration, call.options)?;
        let (mut job, mut rows) = (planned.begin(call.monitor)?, 0);
        let result = close::close(&mut job, &mut rows).map_err(|error| job.blame_triggers(error));
        super::close::end(&mut job, result, rows)
    }

    fn check_may_resume(
        &self,
        conn: &Connection,
        row: &MigrationRow,
        migration: &Migration,
    ) -> Result<()> {
        if row.proof.is_none() && revert::outstanding(conn, migration)?.is_empty() {
            return Err(revert::failed(conn, &row.id)?);
        }
        Ok(())
    }

    fn proof_holds(&self, conn: &Connection, row: &MigrationRow, _: &Migration) -> Result<bool> {
        match (recorded(row), row.phase) {
            (Some(proof), Phase::Following) => Ok(is_unchanged(conn, &row.id, &proof)?),
            // Nothing promises that rows stay as they were when the migration was closed.
            _ => Ok(true),
        }
    }

    fn why_only_forget(
        &self,
        conn: &mut Connection,
        migration: &Migration,
    ) -> Result<Option<String>> {
        gone::unfit(conn, migration.id.as_str())
    }
}

//! Chooses the engine of a migration. The rest of the library calls that engine through [`Engine`].
//!
//! A migration is *open* from its first run until it is *closed*. While it is open, it keeps its undo data and its
//! triggers, and can be rolled back. Closing makes it permanent.

use std::borrow::Cow;
use std::path::Path;

use rusqlite::Connection;

use super::derived::DerivedEngine;
use super::script::ScriptEngine;
use super::{CloseReport, RollbackReport, VerifyReport};
use crate::derived::plan::{Plan, PlanOptions};
use crate::job::Unclaimed;
use crate::job::claim::Claiming;
use crate::job::error::{Result, RunError};
use crate::job::monitor::{Monitor, Quiet};
use crate::job::options::RunOptions;
use crate::job::panics::caught;
use crate::job::progress::LookOptions;
use crate::job::report::{Cleared, FullReport, RunReport};
use crate::job::state::{MigrationRow, Phase};
use crate::migration::Migration;

/// The arguments of a command.
pub(super) struct Call<'a, Options = RunOptions> {
    pub db: &'a Path,
    pub migration: &'a Migration,
    pub options: &'a Options,
    pub monitor: &'a dyn Monitor,
}

/// What [`Engine::run_without_lease`] has found out about a SQL file (its warnings, and the way in which it will run),
/// so that [`Engine::run`] need not repeat that work.
#[derive(Default)]
pub(super) struct Findings(pub crate::script::Checked);

/// The operations that an engine provides for the commands.
pub(super) trait Engine {
    /// Refuses any option that this engine does not support.
    fn check_options(&self, _: &Migration, _: &RunOptions) -> Result<()> {
        Ok(())
    }

    /// Returns the error with which a run would refuse the migration, or else the run's warnings. Writes nothing.
    fn check(&self, db: &Path, migration: &Migration, options: &RunOptions) -> Result<Vec<String>>;

    /// Estimates the cost of a run. Writes nothing.
    fn plan(&self, call: Call<'_>, options: &PlanOptions) -> Result<Plan>;

    /// Before a run, updates dotfill's record of the migration to agree with the history table of the application's own
    /// migration tool.
    fn reconcile(&self, _: Call<'_>) -> Result<()> {
        Ok(())
    }

    /// Returns the migration without the statements that this replica must skip, because another replica or the
    /// Corrosion agent has already made their change.
    fn local_share<'a>(&self, call: Call<'a>) -> Result<Cow<'a, Migration>> {
        Ok(Cow::Borrowed(call.migration))
    }

    /// The first step of a run, before the lease is taken. It may refuse the migration, or complete it and return the
    /// report. If it returns `None`, the caller continues with [`Self::run`], and passes it the results of the checks
    /// in `findings`.
    fn run_without_lease(
        &self,
        call: Call<'_>,
        findings: &mut Findings,
    ) -> Result<Option<RunReport>>;

    /// Completes a run on a small, idle database in one transaction, if the engine can do that for a single migration.
    fn run_at_once(&self, _: Call<'_>) -> Result<Option<RunReport>> {
        Ok(None)
    }

    /// Takes the lease, writes the migration's changes, and verifies them.
    fn run<'a>(
        &self,
        job: Unclaimed<'a>,
        claiming: Claiming,
        findings: Findings,
        monitor: &'a dyn Monitor,
    ) -> Result<FullReport>;

    /// Adds what only this engine knows to the `report` of a migration that was closed before this run began.
    fn report_earlier_run(&self, _: &Connection, _: &Migration, _: &mut RunReport) -> Result<()> {
        Ok(())
    }

    /// Describes what a run was doing when it panicked, and what that means for the application's tables.
    fn stage_after_panic(&self, _: &Path, _: &Migration) -> Result<Option<&'static str>> {
        Ok(None)
    }

    /// Whether a rollback of the migration has left undo records that the next run must take over. If so, that run must
    /// not begin by deleting what dotfill has stored about the migration.
    fn keeps_values_after_rollback(&self, _: &Connection, _: &str) -> Result<bool> {
        Ok(false)
    }

    /// The error for a command that needs a finished migration, and has found an unfinished one.
    fn not_finished(&self, _: &Connection, id: &str, phase: Phase) -> Result<RunError> {
        Ok(RunError::not_verified(id, phase))
    }

    /// Verifies a finished migration again. Writes nothing.
    fn verify(&self, call: Call<'_, LookOptions>) -> Result<VerifyReport>;

    /// Undoes a migration that is not closed.
    fn roll_back(&self, call: Call<'_>, cleared: &mut Cleared) -> Result<RollbackReport>;

    /// Makes a migration permanent, and removes its undo data and its triggers.
    fn close(&self, call: Call<'_>) -> Result<CloseReport>;

    /// Fails with the recorded error of a failed migration, unless that migration may continue without `--retry`.
    fn check_may_resume(&self, _: &Connection, _: &MigrationRow, _: &Migration) -> Result<()> {
        Ok(())
    }

    /// Whether the migration's recorded verification can still be trusted, without reading the rows again.
    fn proof_holds(
        &self,
        conn: &Connection,
        row: &MigrationRow,
        migration: &Migration,
    ) -> Result<bool>;

    /// The reason why an open migration can be neither closed nor rolled back. Returns `None` if there is no such
    /// reason.
    fn why_only_forget(
        &self,
        conn: &mut Connection,
        migration: &Migration,
    ) -> Result<Option<String>>;
}

pub(super) fn engine_of(migration: &Migration) -> &'static dyn Engine {
    if migration.script().is_some() { &ScriptEngine } else { &DerivedEngine }
}

/// Refuses any option that this kind of migration does not support.
pub(crate) fn check_options(migration: &Migration, options: &RunOptions) -> Result<()> {
    engine_of(migration).check_options(migration, options)
}

/// Returns the error with which `run` would refuse these options and this migration, or else its warnings. Writes
/// nothing.
pub(crate) fn check_runnable(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
) -> Result<Vec<String>> {
    engine_of(migration).check(db, migration, options)
}

/// Runs a migration in one transaction. Returns `None`, and has written nothing, if that is not possible, so that the
/// caller must run it as an ordinary job.
pub(crate) fn run_at_once(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<Option<RunReport>> {
    engine_of(migration).run_at_once(Call { db, migration, options, monitor })
}

/// Estimates what a run with `options` will cost. Writes nothing.
pub(crate) fn plan(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    plan: &PlanOptions,
) -> Result<Plan> {
    caught("planning, which writes nothing", || {
        check_options(migration, options)?;
        crate::db::reserved::check_file(db)?;
        engine_of(migration).plan(Call { db, migration, options, monitor: &Quiet }, plan)
    })
}

/// Compares every row with what it should hold. Writes nothing; a run may continue at the same time.
///
/// For a SQL file, it checks the stored record of the verification instead, and counts the rows that have changed
/// since.
///
/// # Errors
/// [`RunError::Refused`] if the migration is not finished; [`RunError::Interrupted`]; otherwise if rows
/// cannot be read.
pub fn verify(
    db: &Path,
    migration: &Migration,
    options: &LookOptions,
    monitor: &dyn Monitor,
) -> Result<VerifyReport> {
    caught("verifying, which writes nothing", || {
        engine_of(migration).verify(Call { db, migration, options, monitor })
    })
    .map_err(RunError::released)
}

//! The functions that applications call, re-exported at the crate's root. They add one rule to the engine:
//! `Ok` means that the work is finished and verified.

mod deploy;
mod options;
mod replica;
mod rollout;

use std::borrow::Cow;
use std::path::Path;

pub use deploy::run_all;
pub use options::Options;
pub use replica::Replica;
pub use rollout::Rollout;

use crate::api::engine::form::{self, Use};
use crate::api::engine::{
    self, CloseReport, ForgetReport, Outcome, RollbackReport, RunOptions, RunReport, Verdict,
    VerifyReport,
};
use crate::api::inspect::standing::has_abandoned_rows;
use crate::api::inspect::status::{MigrationStatus, StatusReader};
use crate::db::pause_readers_as_guest;
use crate::derived::plan::Plan;
use crate::job::error::{Result, RunError, Stop};
use crate::job::panics::caught;
use crate::migration::Migration;
use crate::shrink::ShrinkReport;

/// Estimates what a migration will cost. Writes nothing.
///
/// # Errors
/// Fails if the migration does not fit the database, or the database cannot be read.
pub fn plan(db: impl AsRef<Path>, migration: &Migration, options: &Options) -> Result<Plan> {
    let (migration, run) = in_form(db.as_ref(), migration, options, Use::Start)?;
    engine::plan(db.as_ref(), &migration, &run, &options.plan).map_err(RunError::released)
}

/// Runs a migration, and returns `Ok` only when every row is verified.
///
/// Any number of processes may call this at once: one does the work, and the others wait for its result.
///
/// A SQL file that adds a column to a replicated table and fills it is [derived](crate::guide::replicas), as by
/// the program: call this on every replica. It then stays open until [`close`].
///
/// # Errors
/// A run that was cancelled, stopped or over budget is an error too. If
/// [`Error::is_resumable`](crate::Error::is_resumable) is true, the same call continues from the last checkpoint.
pub fn run(db: impl AsRef<Path>, migration: &Migration, options: &Options) -> Result<RunReport> {
    pause_readers_as_guest();
    let usage =
        if options.run.sql.engine.folder.is_some() { Use::StartAmongOthers } else { Use::Start };
    let (migration, run) = in_form(db.as_ref(), migration, options, usage)?;
    let report = engine::run(db.as_ref(), &migration, &run, options.monitor.as_ref())?;
    require_complete(&report.migration, report.outcome, report.reason.as_deref()).map_err(
        |error| {
            engine::switched::after_run(db.as_ref(), &migration, options.monitor.as_ref(), error)
        },
    )?;
    Ok(report)
}

/// `migration` as this database runs it, and the options that apply to that form.
fn in_form<'a>(
    db: &Path,
    migration: &'a Migration,
    options: &Options,
    usage: Use,
) -> Result<(Cow<'a, Migration>, RunOptions)> {
    let mut run = options.run.clone();
    let translation = caught("translating a file, which writes nothing", || {
        form::translation(db, migration, &run.sql, usage)
    });
    let migration =
        translation.map_err(RunError::released)?.map_or(Cow::Borrowed(migration), Cow::Owned);
    if migration.script().is_none() && usage == Use::StartAmongOthers {
        run.sql = run.sql.for_toml_file_among_others();
    }
    run.sql.narrow_for(&migration);
    Ok((migration, run))
}

/// Verifies every row again. Writes nothing.
///
/// # Errors
/// [`Error::Unverified`](crate::Error::Unverified) if rows differ, or if dotfill cannot tell whether they do.
/// [`Error::Stopped`](crate::Error::Stopped) if rows wait to be derived again, and no process is doing that.
pub fn verify(
    db: impl AsRef<Path>,
    migration: &Migration,
    options: &Options,
) -> Result<VerifyReport> {
    let group = engine::group::of_member(db.as_ref(), migration.id.as_str())?;
    let (migration, _) = in_form(db.as_ref(), migration, options, Use::Continue)?;
    let migration = group.as_ref().unwrap_or(&migration);
    let report = engine::verify(db.as_ref(), migration, &options.look(), options.monitor.as_ref())?;
    require_current(db.as_ref(), migration, &report)?;
    require_equal(report, "run the migration again")
}

fn require_current(db: &Path, migration: &Migration, report: &VerifyReport) -> Result<()> {
    if !has_abandoned_rows(db, migration, report)? {
        return Ok(());
    }
    let reason = "no process derives the rows that have changed; run the migration again";
    require_complete(&report.migration, Outcome::Interrupted, Some(reason))
}

/// Turns every other verdict into an error. `remedy` serves if the report has none.
fn require_equal(report: VerifyReport, remedy: &str) -> Result<VerifyReport> {
    if report.verdict == Verdict::Equal {
        return Ok(report);
    }
    Err(RunError::Unverified {
        migration: report.migration,
        rows: report.rows_different,
        example: report.examples.into_iter().next(),
        diverged: report.verdict == Verdict::Diverged,
        remedy: report.reason.unwrap_or_else(|| remedy.to_owned()),
    })
}

/// Translates a SQL file as `--derive` does; see the guide's page on [replicas](crate::guide::replicas).
/// Pass the result to [`run`]. A file that adds its column to a replicated table needs no such call. Writes nothing.
///
/// # Errors
/// Fails with its line if a statement cannot be derived on each replica.
pub fn derive(db: impl AsRef<Path>, file: &Migration) -> Result<Migration> {
    if file.script().is_none() {
        return Ok(file.clone());
    }
    caught("translating a file, which writes nothing", || {
        crate::script::derive(&crate::db::crdt::reader(db.as_ref())?, file, false)
    })
}

/// Returns the state of every migration that the database knows, ordered by id. Writes nothing.
///
/// # Errors
/// Fails if the database cannot be read.
pub fn status(db: impl AsRef<Path>) -> Result<Vec<MigrationStatus>> {
    caught("reading the status, which writes nothing", || {
        Ok(StatusReader::open(db.as_ref())?.all()?)
    })
}

/// Finishes a migration permanently, and deletes its undo data. A SQL file does so by itself, unless an option keeps it open.
///
/// # Errors
/// If this fails or is cancelled, the migration stays open and the call can be repeated.
pub fn close(
    db: impl AsRef<Path>,
    migration: &Migration,
    options: &Options,
) -> Result<CloseReport> {
    pause_readers_as_guest();
    let group =
        engine::group::of_member(db.as_ref(), migration.id.as_str()).map_err(RunError::released)?;
    let (migration, run) = in_form(db.as_ref(), migration, options, Use::Continue)?;
    let migration = group.as_ref().unwrap_or(&migration);
    let report = engine::close(db.as_ref(), migration, &run, options.monitor.as_ref())?;
    require_complete(migration.id.as_str(), report.outcome, report.reason.as_deref())?;
    Ok(report)
}

/// Gives every derived value of a closed migration one change record, so that it becomes ordinary
/// replicated data; see the guide's page on [publishing](crate::guide::publishing).
///
/// # Errors
/// If this fails or is cancelled, the same call continues, on any replica.
pub fn publish(
    db: impl AsRef<Path>,
    migration: &Migration,
    options: &Options,
) -> Result<engine::PublishReport> {
    pause_readers_as_guest();
    let (migration, run) = in_form(db.as_ref(), migration, options, Use::Continue)?;
    let report = engine::publish(db.as_ref(), &migration, &run, options.monitor.as_ref())?;
    match report.stop {
        Some(stop) => Err(RunError::Stopped(stop)),
        None => Ok(report),
    }
}

/// Undoes a migration, or refuses and changes nothing.
///
/// A SQL file goes back by the first of these that it has: the way back of [`Options::reversible`], the undo log of
/// [`Options::in_place`], or a down migration. That is [`Options::down`], or else the one in or beside the file. Failing those, what
/// a file that only adds has created is dropped. See the guide's page on [rollbacks](crate::guide::rollback).
///
/// # Errors
/// If this fails or is cancelled, the same call continues the rollback.
pub fn rollback(
    db: impl AsRef<Path>,
    migration: &Migration,
    options: &Options,
) -> Result<RollbackReport> {
    pause_readers_as_guest();
    let group = engine::group::to_roll_back(db.as_ref(), migration.id.as_str())
        .map_err(RunError::released)?;
    let (migration, run) = in_form(db.as_ref(), migration, options, Use::Continue)?;
    let migration = group.as_ref().unwrap_or(&migration);
    let report = engine::rollback(db.as_ref(), migration, &run, options.monitor.as_ref())?;
    require_complete(migration.id.as_str(), report.outcome, report.reason.as_deref()).map_err(
        |error| {
            engine::switched::after_rollback(
                db.as_ref(),
                migration,
                options.monitor.as_ref(),
                error,
            )
        },
    )?;
    Ok(report)
}

/// Removes dotfill's bookkeeping for a migration that is closed or rolled back. The data stays.
///
/// # Errors
/// Refuses a migration that is still open or running, and changes nothing then.
pub fn forget(db: impl AsRef<Path>, id: &str, options: &Options) -> Result<ForgetReport> {
    pause_readers_as_guest();
    engine::group::forget(db.as_ref(), id, &options.run)
}

/// Returns the free pages of a database to the file system, beside its application and without a
/// second copy. No row changes. The options of pace apply, with pages in place of rows.
///
/// # Errors
/// Refuses a damaged file, and a build without `sqlite_dbpage`; see the guide's page on
/// [disk space](crate::guide::disk_space). If this fails or is cancelled, the same call continues.
pub fn shrink(db: impl AsRef<Path>, options: &Options) -> Result<ShrinkReport> {
    pause_readers_as_guest();
    caught("shrinking the file", || {
        crate::shrink::run(
            db.as_ref(),
            options.shrink,
            &options.run,
            &std::sync::Arc::default(),
            options.monitor.as_ref(),
        )
    })
}

/// Turns an early end, which the engine returns as a report, into an error.
fn require_complete(migration: &str, outcome: Outcome, reason: Option<&str>) -> Result<()> {
    let reason = reason.unwrap_or_default().to_owned();
    let stop = match outcome {
        Outcome::Complete => return Ok(()),
        Outcome::Failed => {
            return Err(RunError::Failed { migration: migration.to_owned(), message: reason });
        }
        Outcome::Budget => Stop::Budget(reason),
        // `Options` offers no stage, so the only other early end is the time window.
        Outcome::Interrupted => Stop::from_reason(reason),
    };
    Err(RunError::Stopped(stop))
}

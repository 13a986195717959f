//! Rolls a reversible file back, by running the migration that [`crate::script::reversible`] writes for it.
//!
//! That migration has its own id, lease and record while it exists. The job of the reversible file holds its lease meanwhile.

use std::path::Path;

use super::choice::{Call, engine_of};
use crate::db::violation::Violation;
use crate::db::{self, Access};
use crate::job::Job;
use crate::job::diagnosis::Kind;
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor::{Monitor, Progress};
use crate::job::options::{RunOptions, SqlOptions};
use crate::job::report::{Cleared, Outcome};
use crate::job::state::{MigrationRow, Phase};
use crate::migration::Migration;
use crate::script;
use crate::script::reversible;
use crate::text::message::first_clause;

/// Rolls a SQL file back under its lease: by its way back if it has one, else by its undo log.
pub(super) fn roll_back(job: &mut Job<'_>, cleared: &mut Cleared) -> Result<()> {
    let (id, phase, sql) = (job.id(), job.phase()?, &job.options.sql);
    if phase == Some(Phase::Closed) || !reversible::is_kept(job.conn(), id)? {
        if (sql.down.is_some() || sql.prepare)
            && !matches!(phase, Some(Phase::RolledBack | Phase::Closed))
        {
            let problem =
                "--down is for a finished file, and --prepare for one that has no undo log";
            return Err(RunError::refused(id, problem, "leave the flag out"));
        }
        // An earlier command may have been killed while it freed the former rows.
        if phase == Some(Phase::RolledBack) && reversible::was_reversible(job.conn(), id)? {
            return script::finish_way_back(job, cleared);
        }
        return script::repack_after(job, |job| script::rollback(job, script::make_way, cleared));
    }
    if let Err(error) = switch_back(job, cleared) {
        let mut error = explained(id, error);
        if error.is_blocked() {
            if error.violation() == Some(Violation::Unique) {
                error = reversible::blame_taken_keys(job)?.unwrap_or(error);
            }
            give_up(job)?;
        }
        return Err(error);
    }
    remove_migration(job)?;
    script::finish_way_back(job, cleared)
}

fn switch_back(job: &mut Job<'_>, cleared: &mut Cleared) -> Result<()> {
    let rollback = if let Some(rollback) = reversible::prepared(job)? {
        rollback
    } else {
        remove_migration(job)?;
        reversible::prepare(job)?
    };
    let migration = reversible::migration(job.id(), &rollback.sql)?;
    if rollback.has_switched && Phase::of(job.conn(), migration.id.as_str())?.is_none() {
        return Ok(());
    }
    let mut options = own_options(job.options);
    (options.sql.engine.now, options.sql.double_quoted_text) =
        (Some(rollback.now.clone()), rollback.double_quoted_text);
    options.sql.engine.rollback = Some(job.options.clone().into());
    options.sql.prepare = job.options.sql.prepare && !rollback.has_switched;
    run_back(job, &migration, &options)?;
    if !options.sql.prepare {
        return Ok(());
    }

    reversible::confirm(job, &rollback)?;
    cleared.is_prepared = true;
    let reason = "prepared: the same command without --prepare switches back";
    Err(RunError::Stopped(Stop::Stage(reason.to_owned())))
}

/// Runs the migration that goes back until it is complete, or prepared if `options` asks for that.
fn run_back(job: &Job<'_>, migration: &Migration, options: &RunOptions) -> Result<()> {
    let report =
        super::run_diagnosed(&job.db, migration, options, &WithoutWarnings(job.monitor))?.report;
    let is_prepared = options.sql.prepare && report.script.is_some_and(|script| script.prepared);
    if report.outcome == Outcome::Complete || is_prepared {
        return Ok(());
    }
    Err(RunError::Stopped(Stop::Stage(report.reason.unwrap_or_default())))
}

/// The options of the migration that goes back.
fn own_options(options: &RunOptions) -> RunOptions {
    let mut sql =
        literal!(SqlOptions { atomic: true, run_again: true, ..options.sql.for_toml_files() });
    sql.engine.is_transient = true;
    RunOptions { sql, close: false, follow: false, user_triggers_skipped: false, ..options.clone() }
}

/// Passes progress on. Warnings would be about statements that the user has not written.
struct WithoutWarnings<'m>(&'m dyn Monitor);

impl Monitor for WithoutWarnings<'_> {
    fn progress(&self, progress: &Progress) {
        self.0.progress(progress);
    }

    fn indexing(&self, names: &[&str]) {
        self.0.indexing(names);
    }

    fn slow(&self, reason: &str) {
        self.0.slow(reason);
    }

    fn note(&self, text: &str) {
        self.0.note(text);
    }

    fn warn(&self, text: &str) {
        self.0.note(text);
    }

    fn commit(&self, done: bool) {
        self.0.commit(done);
    }
}

/// Blames the file `id` for a row or a statement that its way back refuses.
fn explained(id: &str, error: RunError) -> RunError {
    let own = reversible::path(id).display().to_string();
    let is_own = error.place().is_some_and(|at| at.starts_with(&own));
    let Some(problem) = error.problem().filter(|_| is_own) else { return error };
    // Another migration is in the way, or the disk is too small.
    let has_own_remedy =
        ["migration ", script::LACK_OF_DISK].map(|words| problem.starts_with(words));
    if let Some((cause, remedy)) =
        problem.split_once("; ").filter(|_| has_own_remedy.contains(&true))
    {
        return reversible::blocked(id, cause, remedy.to_owned());
    }
    let remedy = if error.kind() == Kind::Lock {
        "simplify the down file, raise --max-lock, or repeat the command while the application writes nothing"
    } else {
        "correct that row, or pass --down FILE with SQL that gives it a valid former form"
    };
    reversible::blocked(id, format!("in the former schema, {}", first_clause(&problem)), remedy)
}

/// Removes what a rollback of the job's file has prepared, if there is one. The file stays reversible.
pub(super) fn give_up(job: &mut Job<'_>) -> Result<()> {
    if job.phase()? != Some(Phase::RolledBack) && reversible::is_kept(job.conn(), job.id())? {
        remove_migration(job)?;
        reversible::abandon(job)?;
    }
    Ok(())
}

/// Ends the migration that takes the job's file back, and removes its record.
fn remove_migration(job: &mut Job<'_>) -> Result<()> {
    let (path, options) = (reversible::path(job.id()), own_options(job.options));
    let id = reversible::migration(job.id(), "")?.id;
    let Some(row) = MigrationRow::read(job.conn(), id.as_str())? else { return Ok(()) };
    if !reversible::is_way_back(&row.text) {
        return Ok(());
    }
    let (migration, monitor) = (Migration::parse(&row.text, &path)?, WithoutWarnings(job.monitor));
    let (outcome, reason) = if matches!(row.phase, Phase::Following | Phase::Closed) {
        super::close(&job.db, &migration, &options, &monitor)
            .map(|report| (report.outcome, report.reason))
    } else {
        super::rollback(&job.db, &migration, &options, &monitor)
            .map(|report| (report.outcome, report.reason))
    }?;
    if outcome != Outcome::Complete {
        return Err(RunError::Stopped(Stop::Stage(reason.unwrap_or_default())));
    }
    super::forget_with(&job.db, id.as_str(), &options)?;
    Ok(job.session.accept_schema()?)
}

/// Before a file of a folder runs: closes the earlier files whose way back it would destroy.
pub(super) fn close_earlier(call: &Call<'_>) -> Result<()> {
    let ids = script::ways_back_in_the_way(call.db, call.migration, call.options);
    // The run reports why a SQL file is refused. Nothing is closed for a file that cannot run.
    let is_sql = call.migration.script().is_some();
    for id in if is_sql { ids.unwrap_or_default() } else { ids? } {
        if !is_sql {
            engine_of(call.migration).check(call.db, call.migration, call.options)?;
        }
        let Some(row) = MigrationRow::read(&db::open(call.db, Access::Read)?, &id)? else {
            continue;
        };
        let mut earlier = Migration::parse(&row.text, Path::new("earlier.sql"))?;
        earlier.id = crate::migration::MigrationId::new(&id).unwrap_or(earlier.id);
        let options = RunOptions { sql: call.options.sql.for_toml_files(), ..call.options.clone() };
        super::close(call.db, &earlier, &options, call.monitor)?;
        call.monitor.warn(&format!(
            "migration {id} is closed, and can no longer be rolled back: {} changes its tables",
            call.migration.id
        ));
    }
    Ok(())
}

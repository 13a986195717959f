//! Runs several migrations, as the program runs a folder.

use std::path::Path;

use super::{Options, run};
use crate::api::engine::{self, RunReport};
use crate::api::inspect::standing;
use crate::job::error::{Result, RunError};
use crate::job::panics::caught;
use crate::job::state::Phase;
use crate::migration::Migration;
use crate::script::group::{self, Group};

/// Runs those of `migrations` that are pending, in the given order, and returns a report for each
/// of those. SQL files that depend on each other take effect at one moment, so that no write of the
/// application is lost between them; with [`Options::together`], all do. Calling [`run`] for one file
/// after another gives no such guarantee.
///
/// ```
/// use dotfill::{Migration, Options};
///
/// # let folder = tempfile::tempdir()?;
/// # let db = &folder.path().join("app.db");
/// # rusqlite::Connection::open(db)?.execute_batch("CREATE TABLE users(id INTEGER PRIMARY KEY, name TEXT)")?;
/// let migrations = [
///     Migration::parse("ALTER TABLE users ADD COLUMN slug TEXT;", "1-add.sql".as_ref())?,
///     Migration::parse("UPDATE users SET slug = lower(name);", "2-fill.sql".as_ref())?,
/// ];
/// assert_eq!(dotfill::run_all(db, &migrations, &Options::new())?.len(), 2);
/// // At the next start, none is pending.
/// assert!(dotfill::run_all(db, &migrations, &Options::new())?.is_empty());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
/// As [`run`]. If a statement fails, the migrations before its own are applied, except with
/// [`Options::together`].
pub fn run_all(
    db: impl AsRef<Path>,
    migrations: &[Migration],
    options: &Options,
) -> Result<Vec<RunReport>> {
    let ids: Vec<String> = migrations.iter().map(|file| file.id.to_string()).collect();
    if let Some(at) = (1..ids.len()).find(|at| ids[..*at].contains(&ids[*at])) {
        return Err(RunError::refused(&ids[at], "two migrations have this id", "rename one"));
    }

    let mut options = options.clone();
    options.run.sql.engine.folder = Some(ids.into());
    options.run.sql.engine.deploy = Some(group::digest(migrations.iter()));
    options.run.sql.atomic |= options.run.sql.together;
    caught("running migrations", || run_pending(db.as_ref(), migrations.iter().collect(), &options))
        .map_err(RunError::released)
}

fn run_pending(db: &Path, mut files: Vec<&Migration>, options: &Options) -> Result<Vec<RunReport>> {
    let mut reports = Vec::new();
    loop {
        files = pending(db, files, options)?;
        if files.is_empty() {
            return Ok(reports);
        }

        let division = crate::script::divide(db, &files, &options.run)?;
        if let Some(error) = division.error_before_drop {
            return Err(error);
        }
        division.warnings.iter().for_each(|warning| options.monitor.warn(warning));

        for (at, file) in files.iter().enumerate().take(division.judged) {
            match division.groups.iter().find(|group| group.files.contains(&at)) {
                Some(group) if group.files.start == at => {
                    reports.extend(run_group(db, group, options)?);
                }
                Some(_) => {}
                None => reports.push(run(db, file, options)?),
            }
        }
        files.drain(..division.judged);
    }
}

/// Leaves out the files that are finished and do not repeat. One that was edited since stays: its run judges the edit.
fn pending<'m>(
    db: &Path,
    files: Vec<&'m Migration>,
    options: &Options,
) -> Result<Vec<&'m Migration>> {
    let ids: Vec<String> = files.iter().map(|file| file.id.to_string()).collect();
    let unfinished = files.into_iter().zip(standing::read(db, &ids)?).filter(|(file, standing)| {
        options.run.sql.repeats(file)
            || standing.as_ref().is_none_or(|known| {
                !matches!(known.phase, Phase::Following | Phase::Closed)
                    || known.digest != file.digest
                    // Its run may have been killed just before it closed.
                    || file.script().is_some() && known.group.is_none() && !known.is_current
            })
    });
    Ok(unfinished.map(|(file, _)| file).collect())
}

fn run_group(db: &Path, group: &Group, options: &Options) -> Result<Vec<RunReport>> {
    let (whole, mut options) = (&group.migration, options.clone());
    options.run.sql.reversible |= group.is_reversible;
    let error = match run(db, whole, &options) {
        Ok(report) => return Ok(engine::member_reports(whole, &report)),
        Err(error) => error,
    };

    let (message, monitor) = (error.to_string(), options.monitor.as_ref());
    if let Some(failed) = group::failed_member(whole, &error)
        && engine::group::give_up(db, whole, (failed, &message), &options.run, monitor)?
    {
        options.run.sql.precede_failed_file();
        let earlier = whole.members()[..failed].iter().map(|member| &member.file);
        run_pending(db, earlier.collect(), &options)?;
    }
    Err(error)
}

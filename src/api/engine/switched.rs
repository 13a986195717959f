//! Has an error say that its SQL file has switched, or that its rollback has taken effect.
//!
//! Callers match on the variant of an error, so only its text changes.

use std::path::Path;

use crate::db::{self, Access, DbError};
use crate::job::diagnosis::Class;
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor::Monitor;
use crate::job::state::Phase;
use crate::migration::Migration;
use crate::script::{self, reversible};

pub(crate) const SWITCHED: &str = "the file has switched, so the application's tables have changed";
pub(crate) const ROLLED_BACK: &str = "the rollback has taken effect";

/// The error of a run or a rollback, and whether it says that the command has taken effect.
pub(crate) struct CommandError {
    pub error: Box<RunError>,
    pub states_fact: bool,
}

impl From<RunError> for CommandError {
    fn from(error: RunError) -> Self {
        Self { error: Box::new(error), states_fact: false }
    }
}

impl From<CommandError> for RunError {
    fn from(failed: CommandError) -> Self {
        *failed.error
    }
}

/// Whether a SQL file has taken effect at one moment, and is not rolled back. After an error of
/// [`run`](super::run()), this tells which version of the application fits the tables.
///
/// # Errors
/// [`RunError::Db`] if the database cannot be read.
pub fn has_switched(db: &Path, migration: &Migration) -> Result<bool> {
    Ok(script::has_switched(&db::open(db, Access::Read)?, migration.id.as_str())?)
}

/// Completes the `error` of a run.
pub(crate) fn after_run(
    db: &Path,
    migration: &Migration,
    monitor: &dyn Monitor,
    error: RunError,
) -> CommandError {
    let applies = is_about_file(migration, &error) && has_switched(db, migration).unwrap_or(false);
    if applies { with_fact(error, SWITCHED, monitor) } else { error.into() }
}

/// Completes the `error` of a rollback.
pub(crate) fn after_rollback(
    db: &Path,
    migration: &Migration,
    monitor: &dyn Monitor,
    error: RunError,
) -> CommandError {
    let phase = || Phase::of(&db::open(db, Access::Read)?, migration.id.as_str());
    let applies =
        is_about_file(migration, &error) && matches!(phase(), Ok(Some(Phase::RolledBack)));
    if applies { with_fact(error, ROLLED_BACK, monitor) } else { error.into() }
}

/// A refused file may not be the one that has switched.
fn is_about_file(migration: &Migration, error: &RunError) -> bool {
    use RunError::{Db, Held, Tuning, Unfit};
    let is_refusal =
        matches!(error, Db(DbError::Unusable { .. }) | Held { .. } | Tuning(_) | Unfit { .. })
            || matches!(error.class(), Some(Class::Migration | Class::Refused));
    !is_refusal && migration.script().is_some() && !reversible::is_way_back(&migration.text)
}

/// If the error has no text of its own, the fact becomes a warning.
fn with_fact(mut error: RunError, fact: &'static str, monitor: &dyn Monitor) -> CommandError {
    match &mut error {
        RunError::Diagnosed { 0: diagnosis, .. } => diagnosis.facts.push(fact),
        RunError::Statement { problem: text, .. }
        | RunError::Blocked { problem: text, .. }
        | RunError::Index { problem: text, .. }
        | RunError::Failed { message: text, .. }
        | RunError::Unverified { remedy: text, .. }
        | RunError::Stopped(Stop::Window(text) | Stop::Stage(text) | Stop::Budget(text))
        | RunError::Db(DbError::LowDisk { problem: text, .. }) => *text = format!("{text}; {fact}"),
        RunError::Db(
            DbError::Sql { doing, .. }
            | DbError::Busy { doing, .. }
            | DbError::Interrupted { doing },
        ) => {
            *doing = format!("{doing} ({fact})");
        }
        _ => {
            monitor.warn(fact);
            return error.into();
        }
    }
    CommandError { error: Box::new(error), states_fact: true }
}

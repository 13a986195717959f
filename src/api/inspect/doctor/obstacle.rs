//! What `run` would refuse on this database, whatever the migration is. Each check is the one that `run` makes.

use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::{Finding, Severity};
use crate::db::{self, Access, DbError};
use crate::job::journal;

/// A program that has the database open for less than this is taken to close it in time.
const PATIENCE: Duration = Duration::from_millis(500);

pub(super) fn find(path: &Path) -> Result<Vec<Finding>, DbError> {
    let journal = if db::is_in_wal_mode(path) {
        Ok(())
    } else {
        journal::check_can_return(path, PATIENCE, &AtomicBool::new(false))
    };
    // Another user or a flag of `run` overcomes the last two, and `doctor` cannot know which the operator has.
    let checks = [
        (Severity::Owed, "journal", journal),
        (Severity::Ok, "access", db::check_file(path, Access::Write)),
        (Severity::Ok, "names", db::check_single(path, "--linked")),
    ];
    let to_finding =
        |(severity, what, checked): (Severity, &str, Result<(), DbError>)| match checked {
            Ok(()) => None,
            Err(DbError::Unusable { problem, remedy, .. }) => {
                let detail = format!("`dotfill run` would refuse this database: {problem}");
                Some(Ok(Finding { severity, ..Finding::owed(what, detail, remedy) }))
            }
            Err(error) => Some(Err(error)),
        };
    checks.into_iter().filter_map(to_finding).collect()
}

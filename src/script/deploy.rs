//! Divides the pending files of a deploy into groups, by whether a whole group has an online way.

use std::path::Path;

use super::check::judge;
use super::group::{self, Division};
use super::way::Way;
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::migration::Migration;

/// Divides `files`, which are pending and in their order. Writes nothing.
///
/// # Errors
/// [`crate::job::error::RunError::Blocked`] if files depend on each other, and cannot be a group.
pub fn divide(db: &Path, files: &[&Migration], options: &RunOptions) -> Result<Division> {
    // A file that repeats joins no group, and must not separate files that would form one.
    let once = files.iter().take_while(|file| !options.sql.repeats(file)).count();
    let (files, rest) = files.split_at(once);
    if let Some(repeating) = rest.first() {
        super::check::check_may_repeat(repeating, options)?;
        if files.is_empty() {
            return Ok(Division {
                groups: Vec::new(),
                judged: 1,
                error_before_drop: None,
                warnings: Vec::new(),
            });
        }
        if !rest.iter().all(|file| options.sql.repeats(file)) {
            return Err(RunError::refused(
                repeating.id.as_str(),
                "it repeats, and stands between migrations that may have to take effect together",
                "run it with a command of its own",
            ));
        }
    }
    group::divide(db, files, options, |conn, mut schema, group, options| {
        let way = judge(conn, &mut schema, group, options).ok().and_then(|(ledger, ..)| ledger.way);
        way.is_some_and(|recorded| recorded.way != Way::Locked)
    })
}

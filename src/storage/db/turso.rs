//! Keeps dotfill away from a database that Turso has open with `multiprocess_wal`.
//!
//! Turso then locks only the file `DATABASE-tshm`, and takes none of `SQLite`'s locks. Each of the two would take itself for the only
//! user of the WAL, overwrite the other's commits, and delete that file at its end. Even a connection that only reads does the latter.

use std::path::{Path, PathBuf};

use super::vfs::find_lock_holder;
use super::{DbError, beside, file, holders, locks};

const REMEDY: &str =
    "stop every process of that application, and start them again after dotfill has ended";

/// The file that each Turso process of one database keeps locked.
#[derive(Debug)]
pub struct TursoLock(PathBuf);

impl TursoLock {
    pub fn of(db: &Path) -> Self {
        Self(beside(db, "-tshm"))
    }

    /// Describes who has the database open in that way, and gives the remedy.
    pub fn find_problem(&self) -> Option<(String, &'static str)> {
        let holder = match file::open(&self.0) {
            Ok(file) => {
                // A length of 0 reaches beyond the end of the file.
                let pid = find_lock_holder(&file, (0, 0), true)?;
                let found = Some(pid).filter(|pid| *pid > 0);
                locks::name(
                    found
                        .or_else(|| holders::find_lock_owner(&file, 0..u64::MAX, true))
                        .unwrap_or(0),
                )
            }
            Err(_) if !self.0.is_file() => return None,
            Err(error) => format!("possibly, because its -tshm file cannot be read: {error}"),
        };
        let problem = format!(
            "Turso has this database open with multiprocess_wal ({holder}); it does not take SQLite's locks, so commits would be lost"
        );
        Some((problem, REMEDY))
    }

    /// Fails if Turso has opened `db` while a job was running.
    pub(super) fn check_still_free(&self, db: &Path) -> Result<(), DbError> {
        let Some((problem, _)) = self.find_problem() else { return Ok(()) };
        let remedy = "it was started during this job: stop it at once, run `PRAGMA integrity_check`, \
                      look for its latest commits, and then repeat the command";
        Err(DbError::unusable(db, problem, remedy))
    }
}

pub(super) fn check_is_absent(db: &Path) -> Result<(), DbError> {
    let found = TursoLock::of(db).find_problem();
    found.map_or(Ok(()), |(problem, remedy)| Err(DbError::unusable(db, problem, remedy)))
}

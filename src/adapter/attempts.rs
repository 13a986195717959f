//! Runs a migration's file, and removes what a failed, killed or withdrawn attempt has left.
//!
//! An attempt is an ordinary SQL file in dotfill's ledger. Its history row is written in its switch, so the framework's
//! history alone says whether the migration has taken effect.
//!
//! A killed migration starts again if it has a default that differs each time, such as Django's
//! `timezone.now`.

use std::path::Path;
use std::time::Duration;

use rusqlite::Connection;

use super::context::Context;
use super::earlier;
use super::file;
use crate::api::engine::{self, RunError, RunOptions};
use crate::db::{self, Access, DbError};
use crate::ending::Failure;
use crate::ending::outcome::Outcome;
use crate::job::state::lease::Holder;
use crate::job::state::{MigrationRow, Phase};
use crate::migration::Migration;
use crate::script::statement::history;

/// A file that an adapter has begun, and that dotfill still knows.
pub(super) struct Attempt {
    pub id: String,
    /// The framework's names of its migrations; at least one.
    pub migrations: Vec<String>,
    pub has_taken_effect: bool,
    pub is_running: bool,
}

pub(super) struct Attempts<'c>(pub &'c Context<'c>);

impl Attempts<'_> {
    pub fn reader(&self) -> Result<Connection, DbError> {
        db::open(&self.0.db, Access::Read)
    }

    pub fn list(&self) -> Result<Vec<Attempt>, DbError> {
        let conn = self.reader()?;
        let (earlier, mut attempts) = (earlier::files(&conn)?, Vec::new());
        for row in MigrationRow::all(&conn)? {
            let earlier = earlier.iter().find(|file| file.id == row.id);
            let mut migrations = file::migration_names(&row.text, &row.id);
            migrations.extend(earlier.map(|file| file.migration.clone()));
            if !migrations.is_empty() {
                let has_taken_effect = matches!(row.phase, Phase::Following | Phase::Closed)
                    || history::is_written(&conn, &row.id)?
                    || earlier.is_some_and(|file| file.is_done);
                let is_running = Holder::read(&conn, &row.id)?.is_some_and(|one| !one.is_free());
                attempts.push(Attempt { id: row.id, migrations, has_taken_effect, is_running });
            }
        }
        Ok(attempts)
    }

    /// Waits for attempts that another process is running, and removes those that have taken effect.
    pub fn settle(&self) -> Result<(), Failure> {
        for attempt in self.list()? {
            self.wait_for(&attempt.id)?;
        }
        let finished = self.list()?.into_iter().filter(|attempt| attempt.has_taken_effect);
        finished.into_iter().try_for_each(|attempt| self.finish(&attempt.id))
    }

    /// Waits while a live process holds the lease, and still writes or pauses.
    pub fn wait_for(&self, id: &str) -> Result<(), Failure> {
        let (conn, lease) = (self.reader()?, self.0.host.options()?.lease);
        let held = || Ok::<_, DbError>(Holder::read(&conn, id)?.filter(|one| !one.is_free()));
        let (mut seen, mut silent, step) = (held()?, Duration::ZERO, Duration::from_millis(50));
        // One that only prepares the file may keep doing so until the next run takes over.
        while seen.is_some() && silent < lease && !crate::script::is_prepared(&conn, id)? {
            if self.0.is_cancelled() {
                return Err(Failure::new(Outcome::Stopped, "interrupted by a signal"));
            }
            std::thread::sleep(step);
            let now = held()?;
            silent = if now == seen { silent + step } else { Duration::ZERO };
            seen = now;
        }
        Ok(())
    }

    /// Rolls back the unfinished attempts that `is_kept` does not name.
    pub fn abandon(&self, is_kept: impl Fn(&Attempt) -> bool) -> Result<(), Failure> {
        for attempt in self.list()?.into_iter().filter(|attempt| !is_kept(attempt)) {
            if attempt.has_taken_effect {
                self.finish(&attempt.id)?;
            } else {
                log::warn!(
                    "rolling back the unfinished attempt at {}",
                    attempt.migrations.join(", ")
                );
                self.roll_back(&attempt.id)?;
            }
        }
        Ok(())
    }

    /// Runs what is left of a stored file, and removes its record.
    pub fn finish(&self, id: &str) -> Result<(), Failure> {
        let _lock = self.lock_records()?;
        let Some(migration) = self.stored(id)? else { return Ok(()) };
        let mut options = self.plain_options()?;
        options.close = true;
        let report =
            self.0.show(None, |show| engine::run(&self.0.db, &migration, &options, show))?;
        check_ended(report.outcome, report.reason)?;
        self.remove_record(id)
    }

    pub fn roll_back(&self, id: &str) -> Result<(), Failure> {
        let Some(migration) = self.stored(id)? else { return Ok(()) };
        let options = self.plain_options()?;
        let report =
            self.0.show(None, |show| engine::rollback(&self.0.db, &migration, &options, show))?;
        check_ended(report.outcome, report.reason)?;
        report.kept.iter().for_each(|kept| log::warn!("not restored: {kept}"));
        self.forget(id)
    }

    pub fn forget(&self, id: &str) -> Result<(), Failure> {
        let _lock = self.lock_records()?;
        self.remove_record(id)
    }

    /// Keeps other adapters from forgetting a file: the engine would run a forgotten one again from its start.
    /// The lock is on the folder, because closing the database's own file would release the locks of its connections.
    fn lock_records(&self) -> Result<std::fs::File, Failure> {
        let lock = || -> std::io::Result<std::fs::File> {
            let mut path = std::fs::canonicalize(&self.0.db)?;
            path.pop();
            let folder = std::fs::File::open(path)?;
            folder.lock()?;
            Ok(folder)
        };
        lock().map_err(|error| {
            Failure::failed(format!(
                "cannot lock the database's folder: {error}; let this user read it"
            ))
        })
    }

    fn remove_record(&self, id: &str) -> Result<(), Failure> {
        match engine::forget_with(&self.0.db, id, &self.plain_options()?) {
            // Another command may have been first.
            Err(error) if self.stored(id)?.is_some() => Err(error.into()),
            _ => Ok(()),
        }
    }

    fn stored(&self, id: &str) -> Result<Option<Migration>, Failure> {
        let row = MigrationRow::read(&self.reader()?, id)?;
        Ok(row.map(|row| Migration::parse(&row.text, Path::new(id))).transpose()?)
    }

    /// The command's options, without those that choose a way or an early end.
    fn plain_options(&self) -> Result<RunOptions, RunError> {
        let mut options = self.0.host.options()?;
        (options.sql.atomic, options.sql.prepare, options.sql.in_place) = (false, false, false);
        (options.tuning.stage_percent, options.sql.engine.is_transient) = (None, true);
        Ok(options)
    }
}

pub(super) fn check_ended(outcome: engine::Outcome, reason: Option<String>) -> Result<(), Failure> {
    match Outcome::from(outcome) {
        Outcome::Done => Ok(()),
        outcome => {
            let reason = reason.unwrap_or_default();
            Err(Failure::new(outcome, format!("{reason}; repeat the command to continue")))
        }
    }
}

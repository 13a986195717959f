//! The commands for the modes of a set, with the [`Options`] and the results of the root functions.

use std::path::{Path, PathBuf};

use super::{Options, require_complete};
use crate::api::engine::{
    self, AckOptions, AckReport, AdvanceOptions, AdvanceReport, BackReport, Condition, Readiness,
};
use crate::db::pause_readers_as_guest;
use crate::job::error::{Result, RunError};
use crate::job::state::Mode;
use crate::migration::Migration;

/// The rollout of a set migration on one replica. As with [`run`](crate::run), `Ok` means that the step was taken. Each
/// setter corresponds to the command-line flag of the same name.
///
/// ```
/// use dotfill::sets::{Mode, Rollout};
/// use dotfill::{Migration, Options};
///
/// # let folder = tempfile::tempdir()?;
/// # let db = &folder.path().join("app.db");
/// # let app = rusqlite::Connection::open(db)?;
/// # app.execute_batch(
/// #     "CREATE TABLE tasks(id INTEGER PRIMARY KEY, tags TEXT); INSERT INTO tasks VALUES (1, 'a,b')",
/// # )?;
/// let text = r#"
///     id = "tags"
///     epoch = "tags-v2"
///     [[change]]
///     kind = "or_set"
///     table = "tasks"
///     source = "tags"
///     format = "csv"
///     adds = "tag_adds"
///     removes = "tag_removes"
///     view = "task_tags"
/// "#;
/// let migration = Migration::parse(text, "tags.toml".as_ref())?;
/// let options = Options::new();
/// dotfill::run(db, &migration, &options)?;
///
/// let rollout = Rollout::new(db, &migration, &options).alone(true);
/// assert_eq!(rollout.advance(Mode::ReadNewWriteOld)?.mode, Mode::ReadNewWriteOld);
/// assert!(rollout.advance(Mode::ReadNewWriteNew).is_err(), "no mode may be skipped");
/// assert_eq!(rollout.roll_back_to(Mode::ReadOldWriteOld)?.mode, Mode::ReadOldWriteOld);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Rollout<'a> {
    db: PathBuf,
    migration: &'a Migration,
    options: &'a Options,
    step: AdvanceOptions,
    replica: Option<String>,
    oldest_client: Option<String>,
}

impl<'a> Rollout<'a> {
    /// Names the database and the migration, and opens nothing yet.
    pub fn new(db: impl AsRef<Path>, migration: &'a Migration, options: &'a Options) -> Self {
        let step = AdvanceOptions {
            to: Mode::default(),
            fleet: None,
            alone: false,
            percent: None,
            export: None,
            no_export: false,
        };
        Self {
            db: db.as_ref().to_owned(),
            migration,
            options,
            step,
            replica: None,
            oldest_client: None,
        }
    }

    /// The folder in which the replicas report their state.
    pub fn fleet(mut self, folder: impl Into<PathBuf>) -> Self {
        self.step.fleet = Some(folder.into());
        self
    }

    /// States that there is no other replica.
    pub fn alone(mut self, alone: bool) -> Self {
        self.step.alone = alone;
        self
    }

    /// This replica's name in the fleet. On cr-sqlite the default is its site id.
    pub fn replica(mut self, name: impl Into<String>) -> Self {
        self.replica = Some(name.into());
        self
    }

    /// The oldest version of the application that this replica has seen.
    pub fn oldest_client(mut self, version: impl Into<String>) -> Self {
        self.oldest_client = Some(version.into());
        self
    }

    /// Lets only this share of the objects enter [`Mode::ReadNewWriteNew`].
    pub fn percent(mut self, percent: u8) -> Self {
        self.step.percent = Some(percent);
        self
    }

    /// Where [`Mode::CompactOld`] first saves what it removes.
    pub fn export(mut self, file: impl Into<PathBuf>) -> Self {
        self.step.export = Some(file.into());
        self
    }

    /// Lets [`Mode::CompactOld`] remove the old form without saving it.
    pub fn no_export(mut self, no_export: bool) -> Self {
        self.step.no_export = no_export;
        self
    }

    /// Reports this replica's mode and digests to the fleet. Only compaction needs more than the default `readiness`.
    ///
    /// # Errors
    /// Refuses a rollout without [`Self::fleet`]. After an error nothing is reported.
    pub fn acknowledge(&self, readiness: Readiness) -> Result<AckReport> {
        let Some(fleet) = self.step.fleet.clone() else {
            let id = self.migration.id.as_str();
            return Err(RunError::refused(id, "no fleet is named", "call `Rollout::fleet` first"));
        };
        let asked = AckOptions {
            fleet,
            replica: self.replica.clone(),
            oldest_client: self.oldest_client.clone(),
            readiness,
        };
        engine::acknowledge(&self.db, self.migration, &asked, &self.options.run.cancel)
    }

    /// Moves one mode forward.
    ///
    /// # Errors
    /// [`Error::Refused`](crate::Error::Refused) names each condition that does not hold. After a stop, the same call continues.
    pub fn advance(&self, to: Mode) -> Result<AdvanceReport> {
        pause_readers_as_guest();
        let step = AdvanceOptions { to, ..self.step.clone() };
        let monitor = self.options.monitor.as_ref();
        let report = engine::advance(&self.db, self.migration, &step, &self.options.run, monitor)?;
        require_complete(&report.migration, report.outcome, report.reason.as_deref())?;
        if report.gate { Ok(report) } else { Err(refusal(&report.migration, &report.conditions)) }
    }

    /// Returns to an earlier mode, if that loses nothing.
    ///
    /// # Errors
    /// As [`Self::advance`].
    pub fn roll_back_to(&self, to: Mode) -> Result<BackReport> {
        pause_readers_as_guest();
        let monitor = self.options.monitor.as_ref();
        let report =
            engine::roll_back_to(&self.db, self.migration, to, &self.options.run, monitor)?;
        require_complete(&report.migration, report.outcome, report.reason.as_deref())?;
        if report.safe { Ok(report) } else { Err(refusal(&report.migration, &report.conditions)) }
    }
}

fn refusal(migration: &str, conditions: &[Condition]) -> RunError {
    let failed = conditions.iter().filter(|condition| !condition.holds);
    let problems: Vec<_> = failed.clone().map(|condition| condition.evidence.as_str()).collect();
    let remedies: Vec<_> = failed.filter_map(|condition| condition.remedy.as_deref()).collect();
    RunError::refused(migration, problems.join("; "), remedies.join("; "))
}

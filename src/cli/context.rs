//! What every command may use: its arguments, the migration and the database that it is about, and how it hears of
//! signals.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use indicatif::MultiProgress;
use serde_json::{Map, Value, json};

use super::Failure;
use super::args::Cli;
use super::front::front_of;
use super::part::Part;
use crate::api::engine::{SqlOptions, check_options};
use crate::api::inspect::doctor::shell::word;
use crate::compat::Release;
use crate::db::{self, Access, DbError};
use crate::derived::pipeline::check::check_has_changes;
use crate::function::Functions;
use crate::job::error::RunError;
use crate::job::options::RunOptions;
use crate::job::progress::LookOptions;
use crate::job::state::MigrationRow;
use crate::job::throttle::{Limits, Tuning, Window};
use crate::migration::{Migration, MigrationId};
use crate::replica::epoch::Readiness;

/// What every command may use.
#[derive(Clone)]
pub struct Context {
    /// The command and its arguments.
    pub cli: Cli,
    /// The database that it works on; of several, the one whose turn it is. Empty if it needs none.
    pub db: PathBuf,
    /// Where bars are drawn.
    pub bars: MultiProgress,
    /// Set by the first signal.
    pub cancel: Arc<AtomicBool>,
    /// Set if that was SIGTERM.
    pub terminate: Arc<AtomicBool>,
    /// The user's own functions, whose workers serve every database of the command.
    pub(super) functions: Functions,
    /// Set where this is one database of many, or one migration of several.
    pub(super) part: Part,
}

impl Context {
    /// Whether a flag was given.
    pub fn flag(&self, name: &str) -> bool {
        self.part.follow.filter(|_| name == "follow").unwrap_or_else(|| self.cli.flag(name))
    }

    /// The value of an argument, if it was given or has a default.
    pub fn get<T: Clone + Send + Sync + 'static>(&self, name: &str) -> Option<T> {
        self.cli.get(name).cloned()
    }

    /// The migration as it was named: by a file, or by an id that the database knows.
    pub fn name(&self) -> &str {
        self.part.name.as_deref().or(self.cli.migration()).unwrap_or_default()
    }

    /// The id of the migration.
    pub fn id(&self) -> Result<String, Failure> {
        self.part.group.as_ref().map_or_else(|| id(self.name()), |group| Ok(group.id.to_string()))
    }

    /// The id of the migration, if the command is about one.
    pub fn id_if_any(&self) -> Result<Option<String>, Failure> {
        let is_about_one = self.cli.migration().is_some() && self.part.sequence.is_none();
        is_about_one.then(|| self.id()).transpose()
    }

    /// The ids of the migrations that the command is about, in their order.
    pub(super) fn ids(&self) -> Result<Vec<String>, Failure> {
        match &self.part.sequence {
            Some(sequence) => Ok(sequence.ids.to_vec()),
            None => Ok(self.id_if_any()?.into_iter().collect()),
        }
    }

    /// The migrations that the command is about, in their order.
    pub(super) fn migrations(&self) -> Result<Vec<Migration>, Failure> {
        match &self.part.sequence {
            Some(sequence) => Ok(sequence.migrations().cloned().collect()),
            None => Ok(vec![self.migration()?]),
        }
    }

    /// Whether the migration is read from the database instead of a file.
    pub(super) fn is_named_by_id(&self) -> bool {
        self.part.sequence.is_none() && is_id(self.name())
    }

    /// The migration; for an id, the file as it was when the database first ran it.
    pub fn migration(&self) -> Result<Migration, Failure> {
        let migration = self.load_migration()?;
        let verb = self.cli.verb.split(' ').next().unwrap_or_default();
        if self.is_named_by_id()
            && let Some(state) = super::adapter::why_only_framework(&self.db, self.name(), verb)
        {
            return Err(Failure::refused(state));
        }
        let is_for_replicas = ["digest", "export", "advance", "ack", "fleet"].contains(&verb);
        if is_for_replicas {
            check_has_changes(&migration)?;
        }
        // Among several files, a flag applies to those that have it.
        if let Some((problem, remedy)) = front_of(&migration).foreign_flag(self)
            && self.part.name.is_none()
            && !Release::Third.is_selected()
        {
            return Err(RunError::refused(migration.id.as_str(), problem, remedy).into());
        }
        Ok(migration)
    }

    /// `options` for one migration. Among several files, the flags for SQL files apply to those alone.
    pub(super) fn narrowed(&self, migration: &Migration, mut options: RunOptions) -> RunOptions {
        // The translation of a SQL file has this flag in its changes.
        options.sql.skip_errors &= !migration.is_translated();
        if self.part.name.is_none() {
            return options;
        }
        let history = options.sql.history.clone().filter(|_| migration.is_translated());
        let mut options = front_of(migration).narrow(options);
        options.sql.history = options.sql.history.or(history);
        options
    }

    /// Refuses flags for SQL files if none of several files is one.
    pub(super) fn check_flags_apply(&self) -> Result<(), RunError> {
        let Some(sequence) = &self.part.sequence else { return Ok(()) };
        let sql = SqlOptions { run_again: false, ..super::script::options(self) };
        let options = RunOptions { sql, ..RunOptions::default() };
        let checks = sequence.migrations().map(|file| check_options(file, &options));
        checks.reduce(|first, next| if next.is_ok() { next } else { first }).unwrap_or(Ok(()))
    }

    fn load_migration(&self) -> Result<Migration, Failure> {
        if let Some(group) = &self.part.group {
            return Ok(Migration::clone(group));
        }
        let (name, path) = (self.name(), Path::new(self.name()));
        if !is_id(name) {
            return super::derive::translate_if_asked(self, Migration::load(path)?);
        }
        let conn = db::open(&self.db, Access::Read)?;
        let row = MigrationRow::read(&conn, name)?;
        match row {
            Some(row) => Ok(Migration::parse(&row.text, path)?),
            None => Err(self.unknown(name)),
        }
    }

    /// Says that the database does not know a migration.
    pub fn unknown(&self, id: &str) -> Failure {
        if id == "-" {
            let problem = "a migration is not read from standard input, because its name is its id";
            return Failure::refused(format!("{problem}; save it in a file that ends in .sql"))
                .of(id);
        }
        let db = self.db.display();
        Failure::refused(format!(
            "migration {id}: {db} does not know it; `dotfill status --db {}` lists the known \
             migrations; to start a new one, give its file",
            word(&db.to_string())
        ))
        .of(id)
    }

    /// Whether no progress is to be shown: of one database of many, only what all come to.
    pub fn is_quiet(&self) -> bool {
        self.flag("quiet") || self.part.is_one_of_many
    }

    /// Whether a signal has come.
    pub fn is_cancelled(&self) -> bool {
        self.cancel.load(Ordering::Relaxed)
    }

    /// Refuses to write a file that has other names, unless that is allowed.
    pub fn check_names(&self, db: &Path) -> Result<(), DbError> {
        match self.get("linked") {
            Some(false) => db::check_single(db, "--linked"),
            _ => Ok(()),
        }
    }

    /// The limits that were given, by the names of their flags.
    pub fn limits(&self) -> Map<String, Value> {
        let numbers = [
            "hold-ms",
            "batch-rows-max",
            "records-per-transaction",
            "rows-per-second",
            "bytes-per-second",
            "wal-bytes-max",
        ];
        let numbers = numbers.map(|name| (name, self.get::<u64>(name).map(Value::from)));
        let query = ("pause-when", self.get::<String>("pause-when").map(Value::from));
        let window = ("window", self.get::<Window>("window").map(|window| json!(window)));
        let all = numbers.into_iter().chain([query, window]);
        let given = all.filter_map(|(name, value)| Some((name.to_owned(), value?)));
        given.chain(self.part.limits.clone()).collect()
    }

    /// The options of a job.
    pub fn options(&self) -> Result<RunOptions, RunError> {
        // Of many databases several are worked on side by side.
        let threads = if self.part.is_one_of_many { Some(1) } else { self.get("threads") };
        let limits = Limits(self.limits()).over(&Tuning::default())?;
        let (threads, stage_percent) = (threads.unwrap_or_default(), self.get("stage"));
        let triggers = self.get::<String>("user-triggers");
        Ok(RunOptions {
            tuning: Tuning { threads, stage_percent, ..limits },
            crsqlite: self.get("crsqlite"),
            agent: self.get("agent"),
            user_triggers_allowed: triggers.as_deref() == Some("allow"),
            user_triggers_skipped: triggers.as_deref() == Some("skip"),
            lease: Duration::from_secs(self.get("lease-seconds").unwrap_or_default()),
            no_wait: self.flag("no-wait"),
            sql: super::script::options(self),
            functions: self.functions.clone(),
            cancel: Arc::clone(&self.cancel),
            ..RunOptions::default()
        })
    }

    /// The options of a command that looks at rows.
    pub fn look(&self) -> LookOptions {
        let threads = self.get("threads").unwrap_or_default();
        LookOptions { threads, integrity: false, cancel: Arc::clone(&self.cancel) }
    }

    /// What is said of the time after the old form.
    pub fn readiness(&self) -> Readiness {
        Readiness {
            writers_on_new_form: self.flag("writers-on-new-form"),
            old_clients_blocked: self.flag("old-clients-blocked"),
            repair_tools_moved: self.flag("repair-tools-moved"),
            snapshots_moved: self.flag("snapshots-moved"),
            dashboards_moved: self.flag("dashboards-moved"),
        }
    }
}

/// The id of the migration that an argument names.
pub fn id(name: &str) -> Result<String, Failure> {
    if is_id(name) {
        return Ok(name.to_owned());
    }
    Ok(Migration::load(Path::new(name))?.id.to_string())
}

/// Whether a name can be an id and is not a file.
fn is_id(name: &str) -> bool {
    MigrationId::new(name).is_ok() && !Path::new(name).is_file()
}

//! How a job works.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use crate::db::SqliteVersion;
use crate::exchange::segment::SegmentSize;
use crate::function::Functions;
use crate::job::error::Result;
use crate::job::throttle::{Limits, Tuning, TuningError};
use crate::migration::tools::ForeignKeys;

/// The default of [`SqlOptions::max_lock`].
pub(super) const MAX_LOCK: Duration = Duration::from_millis(100);
/// The least that [`SqlOptions::statement_lock`] allows.
const STATEMENT_LOCK_MIN: Duration = Duration::from_millis(25);

/// How a job works.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent choices")]
pub struct RunOptions {
    /// How fast it may go, and when it waits for others.
    pub tuning: Tuning,
    /// The cr-sqlite extension to load. Without it, cr-sqlite's tables are written directly.
    pub crsqlite: Option<PathBuf>,
    /// The configuration file of the Corrosion agent that has the database open, if it is not to be looked for.
    pub agent: Option<PathBuf>,
    /// What operators ask for, as `dotfill tune` does; `None` leaves that as it is.
    pub asked: Option<Limits>,
    /// What `plan` said, for who compares it with what came to pass.
    pub estimate: Option<String>,
    /// Goes on deriving dirty rows until it is stopped.
    pub follow: bool,
    /// Closes the migration when its rows are verified. A SQL file does so anyway, unless it is reversible, runs
    /// with [`SqlOptions::in_place`], or is followed.
    pub close: bool,
    /// Allows the application's triggers to fire even if they write replicated tables.
    pub user_triggers_allowed: bool,
    /// Keeps the application's triggers from firing for dotfill's writes. The migration remembers this for
    /// later jobs, until one sets `user_triggers_allowed`.
    pub user_triggers_skipped: bool,
    /// How long the heartbeat of a process may stand still before another one takes over: this
    /// one's, and at least that of others. 10 s by default, from 1 s to 1 h.
    pub lease: Duration,
    /// The size of the blocks and segments of deltas that a run writes.
    pub segments: SegmentSize,
    /// If another process runs the migration, `run` fails with [`crate::job::error::RunError::Held`] instead of
    /// waiting for its result.
    pub no_wait: bool,
    /// `run` tries a migration again that has failed permanently.
    pub retry: bool,
    /// The caller's own functions and extensions, for the statements of a `.sql` file.
    pub functions: Functions,
    /// Choices that only a SQL file has.
    pub sql: SqlOptions,
    /// Set it to true, for example from a signal handler, and the job ends after its batch; the
    /// same call continues.
    pub cancel: Arc<AtomicBool>,
}

/// The limits that the user has set. A [`Tuning`] cannot tell that for a default value.
#[derive(Clone, Copy, Debug, Default)]
pub struct FixedLimits {
    /// `--hold-ms`.
    pub hold: bool,
    /// `--wal-bytes-max`.
    pub wal: bool,
}

/// Choices that only a SQL file has.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "independent choices")]
pub struct SqlOptions {
    /// Keeps no copy of old values, so the file cannot be rolled back.
    pub no_undo: bool,
    /// Leaves a row as it is if the statement fails for it, and continues.
    pub skip_errors: bool,
    /// Runs a file although the same statements have run under another id.
    pub run_again: bool,
    /// Lets the file update or insert rows of replicated tables. This replica alone runs it, and
    /// sends a change record for each value.
    pub replicate: bool,
    /// Runs the file afresh although it has finished before, and discards the undo log of that run.
    /// A run that was interrupted is finished first.
    pub repeat: bool,
    /// Drops a table or a column although it holds writes that the file has not carried over.
    pub drop_anyway: bool,
    /// Builds each index in batches, even if its lock would be within `max_lock`. Also for TOML files.
    pub online_indexes: bool,
    /// Records the file in the history table of the application's own migration tool.
    pub history: Option<crate::migration::HistoryRow>,
    /// Cuts over, even for a purge or a fill of new columns, which otherwise run in batches.
    pub atomic: bool,
    /// Does everything but the switch, and stops. Implies `atomic`.
    pub prepare: bool,
    /// Switches without running the file in one go on a snapshot of all rows, and comparing the copies with that.
    pub no_proof: bool,
    /// Writes copies and indexes row by row instead of placing finished pages, and deletes the rows
    /// of former tables. Also for TOML files.
    pub no_pages: bool,
    /// Proves the copies again although `prepare` has proven them. Excludes `no_proof`.
    pub prove: bool,
    /// Keeps the former tables and a log of the application's writes until `close`, so that a rollback loses nothing,
    /// also after drops. Implies `atomic`.
    pub reversible: bool,
    /// The down migration for a rollback. For a reversible file, it translates later writes to the former schema. See
    /// [`Migration::load_down`](crate::migration::Migration::load_down).
    pub down: Option<crate::migration::Migration>,
    /// For the rollback of a reversible file: whether the application enforces foreign keys, so that
    /// their actions apply to restored rows. Without it, the rollback stops where that is in doubt.
    pub assume_foreign_keys: Option<bool>,
    /// Runs the statements one after another on the application's tables, so the application sees each batch.
    /// Excludes `atomic` and `prepare`.
    pub in_place: bool,
    /// How long one statement or file may block other writers; `None` is 100 ms. Zero never falls back to the
    /// locked way.
    pub max_lock: Option<Duration>,
    /// Whether foreign keys are enforced until the file says otherwise. `None` is what the file began with, or on.
    pub foreign_keys: Option<bool>,
    /// Reads a word in double quotes as a text if no column has that name, as most of `SQLite`'s drivers do.
    pub double_quoted_text: bool,
    /// Lets the file `ATTACH` and read any database that this process can read. The command line always allows that.
    pub allow_attach: bool,
    /// Stops a run once it has written this many bytes to the database, its WAL and temporary files. The next run
    /// continues, and counts from 0. Also for TOML files.
    pub bytes_written_max: Option<u64>,
    /// The limits that do not follow the application. Also for TOML files.
    #[doc(hidden, alias = "internal")]
    pub fixed: FixedLimits,
    /// The version of the application's `SQLite`; by default the one that last wrote the database's
    /// header. Also for TOML files.
    pub sqlite_version: Option<SqliteVersion>,
    /// Only warns of a definition or an index that this version cannot use. Also for TOML files.
    pub ignore_sqlite_version: bool,
    /// Closes or publishes derived columns although this or another replica is known to be behind,
    /// so that replicas may end with different values. Also forgets a migration whose values are not
    /// published. For a SQL file, a rollback accepts the rows that it cannot restore, and `close` and
    /// `forget` discard them.
    pub anyway: bool,
    /// Has `publish` also send the values again whose records can lose to the column's default.
    pub publish_again: bool,
    /// Makes one group of all pending files.
    #[doc(hidden, alias = "internal")]
    pub together: bool,
    /// What dotfill has found out or decided for this run. The user sets none of it.
    #[doc(hidden, alias = "internal")]
    pub engine: EngineState,
}

/// What one part of dotfill tells another about a run. The user's choices are the other fields of [`SqlOptions`].
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct EngineState {
    /// The command line that the job stores. Also for TOML files.
    pub request: Option<Arc<super::request::Request>>,
    /// Whether dotfill has detected [`SqlOptions::sqlite_version`] itself. If so, the user has not vouched for a
    /// version that dotfill does not know. Also for TOML files.
    pub is_sqlite_version_found: bool,

    /// The ids of all files in the migration's folder.
    pub folder: Option<Arc<[String]>>,
    /// A digest of all files of the command. The command has already grouped those that depend on each other.
    pub deploy: Option<String>,
    /// For a group: the history row of each member, by the member's id.
    pub member_history: std::collections::BTreeMap<String, crate::migration::HistoryRow>,
    /// What is known about foreign keys in the file's own tool, if dotfill only assumes that they are off.
    pub foreign_keys_doubt: Option<ForeignKeys>,
    /// The ids of the files whose `PRAGMA foreign_keys` has no effect in their tool.
    pub ignored_key_pragmas: Arc<[String]>,

    /// For a rollback: how the file's own tool runs its down migration.
    pub down_rules: crate::migration::tools::DownRules,
    /// For the migration that rolls back a reversible file: the options of that rollback.
    pub rollback: Option<Arc<RunOptions>>,
    /// The time that a new run of a file uses as "now", instead of the clock's.
    pub now: Option<String>,

    /// Query results that must still hold at the switch.
    pub preconditions: Vec<super::precondition::Precondition>,
    /// A framework's loop. The switch waits until the loop has handled the rows that were noted for it.
    pub awaited: Option<super::awaited::Awaited>,
    /// The state in which the caller saw the migration when it decided to end it. The job takes the lease only if the
    /// migration is still in that state.
    pub expected: Option<super::state::lease::Sighting>,
    /// Whether the caller will forget the file once it is closed. Until then, the caller needs its stored text.
    pub is_transient: bool,
    /// Whether the run keeps tracking writes as with [`RunOptions::follow`], but returns once it has caught up.
    pub tracks_writes: bool,
    /// For sets: whether the caller writes the acknowledgements itself, so that no message asks the user for one.
    pub writes_acks: bool,
}

impl SqlOptions {
    /// Adapts them to the members of a group before one that has failed. Until such a file has
    /// taken effect, the next command can join it with the failed one again.
    #[doc(hidden, alias = "internal")]
    pub fn precede_failed_file(&mut self) {
        (self.engine.deploy, self.atomic) = (None, !self.in_place);
    }

    /// Whether each run of `file` does the work afresh, by these options or by the file's comment.
    #[doc(hidden, alias = "internal")]
    pub fn repeats(&self, file: &crate::migration::Migration) -> bool {
        file.script().is_some_and(|script| script.repeats || self.repeat)
    }

    /// Whether the file is one of many that a database will run.
    #[doc(hidden, alias = "internal")]
    pub fn is_part_of_history(&self) -> bool {
        self.engine.folder.is_some() || self.history.is_some()
    }

    /// [`Self::max_lock`], or its default.
    pub fn effective_max_lock(&self) -> Duration {
        self.max_lock.unwrap_or(MAX_LOCK)
    }

    /// The limit for a statement that has no online way and runs as written. Zero only rules out the locked way for a whole
    /// file, and dotfill's own records need some milliseconds.
    #[doc(hidden, alias = "internal")]
    pub fn statement_lock(&self) -> Duration {
        let given = self.max_lock.filter(|limit| !limit.is_zero());
        given.map_or(MAX_LOCK, |limit| limit.max(STATEMENT_LOCK_MIN))
    }

    /// Whether such a statement is refused if it exceeds that limit. Otherwise it runs after a warning.
    #[doc(hidden, alias = "internal")]
    pub fn binds_every_lock(&self) -> bool {
        self.max_lock.is_some()
    }

    /// Only the choices that a TOML file has too.
    #[doc(hidden, alias = "internal")]
    pub fn for_toml_files(&self) -> Self {
        Self {
            anyway: self.anyway,
            online_indexes: self.online_indexes,
            no_pages: self.no_pages,
            max_lock: self.max_lock,
            bytes_written_max: self.bytes_written_max,
            fixed: self.fixed,
            sqlite_version: self.sqlite_version,
            ignore_sqlite_version: self.ignore_sqlite_version,
            engine: EngineState {
                request: self.engine.request.clone(),
                is_sqlite_version_found: self.engine.is_sqlite_version_found,
                ..EngineState::default()
            },
            ..Self::default()
        }
    }

    /// The same for a TOML file among other files, which still knows its folder.
    #[doc(hidden, alias = "internal")]
    pub fn for_toml_file_among_others(&self) -> Self {
        let mut options = self.for_toml_files();
        options.engine.folder.clone_from(&self.engine.folder);
        options
    }

    /// Removes what does not apply to `migration` if it is a translation. That has `skip_errors` in
    /// its changes and needs no undo log, and its user may not know that it is derived.
    #[doc(hidden, alias = "internal")]
    pub fn narrow_for(&mut self, migration: &crate::migration::Migration) {
        self.skip_errors &= !migration.is_translated();
        self.no_undo &= !migration.is_translated();
    }

    /// Whether a cut-over was asked for.
    pub fn is_atomic(&self) -> bool {
        self.atomic || self.prepare || self.reversible
    }
}

impl Default for RunOptions {
    fn default() -> Self {
        Self {
            tuning: Tuning::default(),
            crsqlite: None,
            agent: None,
            asked: None,
            estimate: None,
            follow: false,
            close: false,
            user_triggers_allowed: false,
            user_triggers_skipped: false,
            lease: Duration::from_secs(10),
            segments: SegmentSize::default(),
            no_wait: false,
            retry: false,
            sql: SqlOptions::default(),
            functions: Functions::default(),
            cancel: Arc::new(AtomicBool::new(false)),
        }
    }
}

/// The shortest and the longest lease period.
const LEASE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_hours(1));

impl RunOptions {
    /// Whether the updates of a SQL file are applied again to rows that the application writes. With `prepare`, following
    /// means that the copies keep catching up.
    #[doc(hidden, alias = "internal")]
    pub fn follows_rows(&self) -> bool {
        (self.follow || self.sql.engine.tracks_writes) && !self.sql.prepare
    }

    /// Whether they ask that a finished SQL file keeps what its rollback needs, or keeps following.
    #[doc(hidden, alias = "internal")]
    pub fn keep_file_open(&self) -> bool {
        let sql = &self.sql;
        let is_in_place = sql.in_place || sql.drop_anyway && !sql.is_atomic();
        // The way back of a reversible file is closed by that file's rollback.
        let is_way_back = sql.engine.rollback.is_some();
        sql.reversible || is_in_place || self.follows_rows() || is_way_back
    }

    /// Whether `--prepare` or `--stage` ends the run before its files take effect.
    #[doc(hidden, alias = "internal")]
    pub fn stops_early(&self) -> bool {
        self.sql.prepare || self.tuning.stage_percent.is_some_and(|percent| percent < 100.0)
    }

    #[doc(hidden, alias = "internal")]
    pub fn check(&self) -> Result<()> {
        self.tuning.validate()?;
        if self.sql.reversible && (self.sql.in_place || self.sql.no_undo || self.close) {
            let problem = "excludes --in-place, --no-undo and --close; choose one".to_owned();
            return Err(TuningError::Flag { flag: "reversible", problem }.into());
        }
        if self.sql.in_place && self.sql.is_atomic() {
            let problem = "excludes --atomic and --prepare; choose one".to_owned();
            return Err(TuningError::Flag { flag: "in-place", problem }.into());
        }
        if self.sql.prove && self.sql.no_proof {
            let problem = "excludes --no-proof; choose one".to_owned();
            return Err(TuningError::Flag { flag: "prove", problem }.into());
        }
        if !(LEASE.0..=LEASE.1).contains(&self.lease) {
            let problem = format!("is {} s; write 1 to 3600", self.lease.as_secs_f64());
            return Err(TuningError::Flag { flag: "lease-seconds", problem }.into());
        }
        Ok(())
    }
}

//! The builder for the options of the root functions. Its fields are private, so new options break no caller.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use crate::api::engine::{LookOptions, RunOptions};
use crate::db::SqliteVersion;
use crate::derived::plan::PlanOptions;
use crate::function::Functions;
use crate::job::monitor::{Monitor, Quiet};
use crate::job::throttle::Window;
use crate::migration::Migration;

/// Options for [`run`](crate::run) and the other root functions. Each method corresponds to the command-line flag
/// of the same name, and has the same default. Values are checked when a function is called, before it writes.
///
/// ```
/// let options = dotfill::Options::new().rows_per_second(20_000).close(true);
/// ```
#[derive(Clone)]
#[must_use]
pub struct Options {
    pub(super) run: RunOptions,
    pub(super) plan: PlanOptions,
    pub(super) monitor: Arc<dyn Monitor>,
    integrity: bool,
    pub(super) shrink: crate::shrink::Tasks,
}

impl Options {
    /// The defaults: all cores, no rate limit but 5,000 change records a second, no progress reports.
    pub fn new() -> Self {
        let (run, plan) = (RunOptions::default(), PlanOptions::default());
        Self {
            run,
            plan,
            monitor: Arc::new(Quiet),
            integrity: false,
            shrink: crate::shrink::Tasks::default(),
        }
    }

    /// Sends progress and log messages to `monitor`.
    pub fn monitor(mut self, monitor: Arc<dyn Monitor>) -> Self {
        self.monitor = monitor;
        self
    }

    /// Stops the work after the current batch once `flag` is true, for example from a signal handler.
    pub fn cancel(mut self, flag: Arc<AtomicBool>) -> Self {
        self.run.cancel = flag;
        self
    }

    /// Lets the statements of a `.sql` migration call these functions, and loads these extensions.
    pub fn functions(mut self, functions: Functions) -> Self {
        self.run.functions = functions;
        self
    }

    /// Closes the migration as soon as it is verified.
    pub fn close(mut self, close: bool) -> Self {
        self.run.close = close;
        self
    }

    /// Keeps processing the rows that the application changes. `run` then returns only when it is cancelled or
    /// stopped, with [`Error::Stopped`](crate::Error::Stopped).
    pub fn follow(mut self, follow: bool) -> Self {
        self.run.follow = follow;
        self
    }

    /// Retries a migration that has failed permanently.
    pub fn retry(mut self, retry: bool) -> Self {
        self.run.retry = retry;
        self
    }

    /// Keeps no undo log for a SQL file, which then cannot be rolled back.
    pub fn no_undo(mut self, no_undo: bool) -> Self {
        self.run.sql.no_undo = no_undo;
        self
    }

    /// Builds each index in batches, even if its lock would be within `max_lock`.
    pub fn online_indexes(mut self, online_indexes: bool) -> Self {
        self.run.sql.online_indexes = online_indexes;
        self
    }

    /// Skips and counts the rows for which a statement of a SQL file fails.
    pub fn skip_errors(mut self, skip_errors: bool) -> Self {
        self.run.sql.skip_errors = skip_errors;
        self
    }

    /// Runs a SQL file afresh on each call, as for a nightly purge.
    pub fn repeat(mut self, repeat: bool) -> Self {
        self.run.sql.repeat = repeat;
        self
    }

    /// Runs a SQL file even if the same statements have already run under another id.
    pub fn run_again(mut self, run_again: bool) -> Self {
        self.run.sql.run_again = run_again;
        self
    }

    /// Lets a SQL file update or insert rows of replicated tables, instead of being derived or refused. Run it on this
    /// replica alone.
    pub fn replicate(mut self, replicate: bool) -> Self {
        self.run.sql.replicate = replicate;
        self
    }

    /// Lets a SQL file drop a table or column that the application has written since the file read it, and lets
    /// a rollback drop values that the file has not computed.
    pub fn drop_anyway(mut self, drop_anyway: bool) -> Self {
        self.run.sql.drop_anyway = drop_anyway;
        self
    }

    /// Lets a rollback succeed although rows are not restored, and lets `close` and `forget` discard those rows.
    /// It has all other effects of the flag `--anyway` too.
    pub fn anyway(mut self, anyway: bool) -> Self {
        self.run.sql.anyway = anyway;
        self
    }

    /// Makes a SQL file take effect at one moment, even if it could run in place.
    pub fn atomic(mut self, atomic: bool) -> Self {
        self.run.sql.atomic = atomic;
        self
    }

    /// Makes all pending files of [`run_all`](crate::run_all) take effect at one moment, or none.
    pub fn together(mut self, together: bool) -> Self {
        self.run.sql.together = together;
        self
    }

    /// Keeps the former tables of a SQL file and a log of later writes until `close`, so that [`rollback`](crate::rollback)
    /// loses nothing, also after drops. Implies [`Self::atomic`].
    pub fn reversible(mut self, reversible: bool) -> Self {
        self.run.sql.reversible = reversible;
        self
    }

    /// Gives a rollback its down migration. For a reversible file, that translates later writes to the former schema. See
    /// [`Migration::load_down`](crate::Migration::load_down).
    pub fn down(mut self, down: Migration) -> Self {
        self.run.sql.down = Some(down);
        self
    }

    /// Does all the work of a SQL file, or of the rollback of a reversible one, but the switch, which the next call makes.
    /// Implies [`Self::atomic`].
    pub fn prepare(mut self, prepare: bool) -> Self {
        self.run.sql.prepare = prepare;
        self
    }

    /// Runs the statements of a SQL file one after another, so the application sees each batch.
    pub fn in_place(mut self, in_place: bool) -> Self {
        self.run.sql.in_place = in_place;
        self
    }

    /// How long one statement or file may block other writers: 100 ms by default.
    pub fn max_lock(mut self, time: Duration) -> Self {
        self.run.sql.max_lock = Some(time);
        self
    }

    /// Whether a SQL file begins with foreign keys enforced, as it does by default.
    pub fn foreign_keys(mut self, on: bool) -> Self {
        self.run.sql.foreign_keys = Some(on);
        self
    }

    /// Reads a word in double quotes as a text if no column has that name.
    pub fn double_quoted_text(mut self, double_quoted_text: bool) -> Self {
        self.run.sql.double_quoted_text = double_quoted_text;
        self
    }

    /// Lets a SQL file `ATTACH` and read any database that this process can read.
    pub fn allow_attach(mut self, allow_attach: bool) -> Self {
        self.run.sql.allow_attach = allow_attach;
        self
    }

    /// Returns [`Error::Held`](crate::Error::Held) instead of waiting for another process that runs the migration.
    pub fn no_wait(mut self, no_wait: bool) -> Self {
        self.run.no_wait = no_wait;
        self
    }

    /// Takes over from a process that has sent no heartbeat for this long: 1 s to 1 h, 10 s by default.
    pub fn lease(mut self, lease: Duration) -> Self {
        self.run.lease = lease;
        self
    }

    /// The number of threads that read and compute; 0, the default, is one per core.
    pub fn threads(mut self, threads: usize) -> Self {
        self.run.tuning.threads = threads;
        self
    }

    /// How long one transaction may hold the write lock while other connections write: 1 to 1000 ms.
    /// By default 1 ms, and up to 18 ms beside a busy application.
    pub fn hold_ms(mut self, milliseconds: u64) -> Self {
        self.run.tuning.hold_ms = milliseconds;
        self.run.sql.fixed.hold = true;
        self
    }

    /// Stops `run` with [`Stop::Budget`](crate::Stop::Budget) once it has written this many bytes to the database, its WAL
    /// and temporary files. The next call continues, and counts from 0.
    pub fn bytes_written_max(mut self, bytes: u64) -> Self {
        self.run.sql.bytes_written_max = Some(bytes);
        self
    }

    /// The maximum number of rows in one transaction.
    pub fn batch_rows_max(mut self, rows: u64) -> Self {
        self.run.tuning.batch_rows_max = rows;
        self
    }

    /// The maximum number of rows written per second.
    pub fn rows_per_second(mut self, rows: u64) -> Self {
        self.run.tuning.rows_per_second = Some(rows);
        self
    }

    /// The maximum number of bytes written per second.
    pub fn bytes_per_second(mut self, bytes: u64) -> Self {
        self.run.tuning.bytes_per_second = Some(bytes);
        self
    }

    /// The maximum size of the write-ahead log: at least 4 MiB. By default 64 MiB, and more behind a
    /// long read.
    pub fn wal_bytes_max(mut self, bytes: u64) -> Self {
        self.run.tuning.wal_bytes_max = bytes;
        self.run.sql.fixed.wal = true;
        self
    }

    /// The maximum number of change records in one transaction on a replicated table: 1 to 1000, 200 by default.
    pub fn records_per_transaction(mut self, records: u64) -> Self {
        self.run.tuning.records_per_transaction = records;
        self.plan.records_per_transaction = records;
        self
    }

    /// Pauses while `query`, which returns one value, is true.
    pub fn pause_when(mut self, query: impl Into<String>) -> Self {
        self.run.tuning.pause_when = Some(query.into());
        self
    }

    /// Writes only at these times of day, such as `"01:00-05:00[Europe/Berlin]".parse()?`.
    pub fn window(mut self, window: Window) -> Self {
        self.run.tuning.window = Some(window);
        self
    }

    /// Loads the cr-sqlite extension from `path`.
    pub fn crsqlite(mut self, path: impl Into<PathBuf>) -> Self {
        self.run.crsqlite = Some(path.into());
        self
    }

    /// Reads the Corrosion agent's configuration from `path` instead of detecting it.
    pub fn agent(mut self, path: impl Into<PathBuf>) -> Self {
        self.run.agent = Some(path.into());
        self
    }

    /// Fires the application's triggers even if they write to replicated tables (`--user-triggers allow`).
    pub fn user_triggers(mut self, allow: bool) -> Self {
        self.run.user_triggers_allowed = allow;
        self
    }

    /// Does not fire the application's triggers for dotfill's writes (`--user-triggers skip`).
    pub fn skip_user_triggers(mut self, skip_user_triggers: bool) -> Self {
        self.run.user_triggers_skipped = skip_user_triggers;
        self
    }

    /// States the version of the application's `SQLite`, such as `"3.40.1".parse()?`. By default it is read
    /// from the database's header.
    pub fn sqlite_version(mut self, version: SqliteVersion) -> Self {
        self.run.sql.sqlite_version = Some(version);
        self
    }

    /// Only warns of a definition that the application's `SQLite` cannot read, or of an index that it
    /// computes differently.
    pub fn ignore_sqlite_version(mut self, ignore: bool) -> Self {
        self.run.sql.ignore_sqlite_version = ignore;
        self
    }

    /// Makes `plan` estimate the cost for this many replicas.
    pub fn replicas(mut self, replicas: u64) -> Self {
        self.plan.replicas = replicas;
        self
    }

    /// Makes `plan` count all rows instead of sampling them.
    pub fn exact(mut self, exact: bool) -> Self {
        self.plan.exact = exact;
        self
    }

    /// Makes `verify` look up every row in each index instead of counting the entries.
    pub fn integrity(mut self, integrity: bool) -> Self {
        self.integrity = integrity;
        self
    }

    /// Makes [`shrink`](crate::shrink()) merge partly empty pages first, like an online `VACUUM`.
    pub fn pack(mut self, pack: bool) -> Self {
        self.shrink.packs = pack;
        self
    }

    /// Makes [`shrink`](crate::shrink()) remove deleted entries from FTS5 indexes first.
    pub fn optimize_fts(mut self, optimize_fts: bool) -> Self {
        self.shrink.optimizes_fts = optimize_fts;
        self
    }

    /// The same options in the form that the functions of [`sets`](crate::sets) and [`deltas`](crate::deltas) take.
    pub fn run_options(&self) -> &RunOptions {
        &self.run
    }

    pub(super) fn look(&self) -> LookOptions {
        let (threads, cancel) = (self.run.tuning.threads, Arc::clone(&self.run.cancel));
        LookOptions { threads, integrity: self.integrity, cancel }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("run", &self.run)
            .field("plan", &self.plan)
            .finish_non_exhaustive()
    }
}

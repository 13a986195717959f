//! Turns the flags of a command, and what its folder adds, into the options of the library.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::args::Command;
use super::{Context, Failure};
use crate::api::engine::SqlOptions;
use crate::db;
use crate::job::error::RunError;
use crate::job::options::RunOptions;
use crate::job::progress::LookOptions;
use crate::job::throttle::{Limits, Tuning};
use crate::job::triggers;
use crate::migration::{HistoryRow, Migration};
use crate::replica::epoch::Readiness;

impl Context {
    /// The limits that were given, by the names of their flags.
    pub fn limits(&self) -> Map<String, Value> {
        let all = json!(self.flags().job.limits).as_object().cloned().unwrap_or_default();
        let given = all.into_iter().filter(|(_, value)| !value.is_null());
        given.chain(self.part.limits.clone()).collect()
    }

    /// The options of a job.
    pub fn options(&self) -> Result<RunOptions, RunError> {
        let job = &self.flags().job;
        let threads = if self.part.is_one_of_many { self.part.threads } else { job.threads };
        let limits = Limits(self.limits()).over(&Tuning::default())?;
        Ok(RunOptions {
            tuning: Tuning { threads, stage_percent: job.stage, ..limits },
            crsqlite: self.crsqlite(job.crsqlite.as_deref()),
            agent: job.agent.clone(),
            user_triggers_allowed: job.user_triggers.as_deref() == Some("allow"),
            user_triggers_skipped: job.user_triggers.as_deref() == Some("skip"),
            lease: Duration::from_secs(job.lease_seconds),
            no_wait: job.no_wait,
            sql: self.sql_options(),
            functions: self.functions.clone(),
            cancel: Arc::clone(&self.cancel),
            ..RunOptions::default()
        })
    }

    /// The extension that a flag has `given`, or else the one in `DOTFILL_CRSQLITE` if the database
    /// needs one. A database does not remember the path: whoever can write it could then run code here.
    pub(super) fn crsqlite(&self, given: Option<&Path>) -> Option<PathBuf> {
        let is_needed = |_: &OsString| {
            let found = db::crdt::reader(&self.db).and_then(|conn| db::crdt::environment(&conn));
            found.is_ok_and(|found| found.crsqlite && !found.corrosion)
        };
        given.map(Path::to_owned).or_else(|| {
            let named = std::env::var_os("DOTFILL_CRSQLITE").filter(|path| !path.is_empty());
            named.filter(is_needed).map(PathBuf::from)
        })
    }

    /// Whether each run of `file` does the work afresh.
    pub(super) fn repeats(&self, file: &Migration) -> bool {
        literal!(SqlOptions { repeat: self.flags().waivers.repeat, ..SqlOptions::default() })
            .repeats(file)
    }

    /// The options of a command that looks at rows.
    pub fn look(&self) -> LookOptions {
        let threads = self.flags().job.threads;
        LookOptions { threads, integrity: false, cancel: Arc::clone(&self.cancel) }
    }

    /// What is said of the time after the old form.
    pub fn readiness(&self) -> Readiness {
        let said = match &self.args.command {
            Command::Ack(ack) => &ack.readiness,
            Command::FleetMode(mode) => &mode.readiness,
            _ => return Readiness::default(),
        };
        Readiness {
            writers_on_new_form: said.writers_on_new_form,
            old_clients_blocked: said.old_clients_blocked,
            repair_tools_moved: said.repair_tools_moved,
            snapshots_moved: said.snapshots_moved,
            dashboards_moved: said.dashboards_moved,
        }
    }

    /// The choices for SQL files that the flags make.
    pub(super) fn sql_options(&self) -> SqlOptions {
        let flags = self.flags();
        let mut options = literal!(SqlOptions {
            anyway: match &self.args.command {
                Command::Close(close) => close.anyway,
                Command::Publish(publish) => publish.anyway,
                Command::Rollback(rollback) => rollback.anyway,
                _ => false,
            },
            publish_again: matches!(&self.args.command, Command::Publish(args) if args.again),
            fixed: crate::job::options::FixedLimits {
                hold: self.limits().contains_key("hold-ms"),
                wal: self.limits().contains_key("wal-bytes-max")
            },
            no_undo: flags.waivers.no_undo,
            skip_errors: flags.waivers.skip_errors,
            run_again: flags.waivers.run_again,
            replicate: flags.replicate,
            repeat: flags.waivers.repeat,
            drop_anyway: flags.waivers.drop_anyway,
            online_indexes: flags.online_indexes,
            history: None,
            together: flags.ways.together,
            atomic: flags.ways.atomic || flags.ways.together,
            prepare: flags.ways.prepare,
            no_proof: flags.ways.no_proof,
            no_pages: flags.ways.no_pages,
            prove: flags.ways.prove,
            reversible: flags.ways.reversible,
            down: None,
            assume_foreign_keys: self
                .args
                .rollback()
                .and_then(|rollback| rollback.way_back.assume_foreign_keys.as_ref())
                .map(|setting| setting == "on"),
            in_place: flags.ways.in_place,
            max_lock: flags.ways.max_lock,
            foreign_keys: flags.ways.foreign_keys.as_ref().map(|setting| setting == "on"),
            double_quoted_text: flags.ways.double_quoted_text,
            allow_attach: true,
            bytes_written_max: flags.job.bytes_written_max,
            sqlite_version: flags.application.sqlite_version,
            ignore_sqlite_version: flags.application.ignore_sqlite_version,
        });
        // Over many databases, `--follow` is a series of short runs.
        options.engine.tracks_writes = flags.follow;
        options.engine.request = super::advice::to_remember(&self.args);
        self.with_history(options)
    }

    /// Adds the history row and the tool's settings to the options of the file that the command runs. Flags come first.
    fn with_history(&self, mut options: SqlOptions) -> SqlOptions {
        let delete = self.flags().unrecord.clone();
        let exists = self.flags().recorded_if.clone();
        options.history = self
            .flags()
            .record
            .clone()
            .map(|insert| literal!(HistoryRow { insert, delete, exists }));
        if let Some(folder) = self.part.in_folder.clone() {
            options.history = folder.history;
            let is_assumed = options.foreign_keys.is_none() && folder.foreign_keys.is_some();
            options.engine.foreign_keys_doubt = folder.foreign_keys_doubt.filter(|_| is_assumed);
            if is_assumed {
                options.engine.ignored_key_pragmas = folder.ignored_key_pragmas;
            }
            options.foreign_keys = options.foreign_keys.or(folder.foreign_keys);
            options.double_quoted_text |= folder.double_quoted_text;
            options.engine.folder = Some(folder.ids);
            options.engine.deploy = Some(folder.digest);
            options.engine.member_history = folder.member_history;
            options.reversible |= folder.is_reversible;
        }
        if self.part.precedes_failed_file {
            options.precede_failed_file();
        }
        options
    }
}

/// The options of the run that is planned. `plan` does not ask for the flags
/// that only give access, such as `--crsqlite`, nor for `--replicate`, whose cost it shows.
pub(super) fn run_options(context: &Context, id: &str) -> Result<RunOptions, Failure> {
    let user_triggers_skipped = match &context.flags().job.user_triggers {
        Some(policy) => policy == "skip",
        None => triggers::was_skipped(&db::open(&context.db, db::Access::Read)?, id)?,
    };
    let close = context.flags().close;
    let mut options = RunOptions { close, user_triggers_skipped, ..context.options()? };
    options.check()?;
    options.crsqlite.get_or_insert_default();
    options.user_triggers_allowed = true;
    options.sql.replicate = true;
    Ok(options)
}

//! How `status`, `stop`, `pause`, `resume` and `tune` reach a shrink, under the name `shrink`.
//!
//! A shrink stores nothing in its database, so it announces itself in the file system as a run over
//! many databases does. Requests last as long as its process.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::cli::args::{Command, Verb};
use crate::cli::files::Files;
use crate::cli::files::control::{Announced, Control};
use crate::cli::outcome::{Ending, Outcome};
use crate::cli::{Context, Failure, settings, units};
use crate::db::crdt::reader;
use crate::db::threads;
use crate::job::error::RunError;
use crate::job::settings::asker;
use crate::job::state::MigrationRow;
use crate::job::state::lease::this_host;
use crate::job::throttle::{Limits, Tuning};

/// What the commands take in place of a migration.
const NAME: &str = "shrink";
/// The id of a command that shrinks many databases. No migration can have it.
const ALL: &str = "shrink:all";
const POLL: Duration = Duration::from_millis(50);
/// How long `stop` waits, and how often `status --watch` looks.
const PATIENCE: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// What `status` shows of a running shrink.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::cli) struct Standing {
    pub owner: String,
    pub stage: String,
    pub pages_done: u64,
    pub pages_total: u64,
    pub pause_reason: Option<String>,
}

impl Standing {
    /// The shrink of `db`, if one is running.
    pub fn read(db: &Path) -> Option<Self> {
        standings(&control(&[db.to_owned()], false)).pop()
    }

    pub fn line(&self) -> String {
        let pause = self
            .pause_reason
            .as_ref()
            .map(|reason| format!(", {}", crate::cli::way::pause(reason)));
        format!("{NAME}: {}, {}{}\n", self.owner, pages(self), pause.unwrap_or_default())
    }
}

fn standings(control: &Control) -> Vec<Standing> {
    control.states().iter().filter_map(|state| serde_json::from_str(state).ok()).collect()
}

/// Reaches the shrinks of `dbs`, by whichever names they were started.
fn control(dbs: &[PathBuf], are_many: bool) -> Control {
    let dbs: Vec<PathBuf> = dbs.iter().filter_map(|db| db.canonicalize().ok()).collect();
    let ids = dbs.iter().filter_map(|db| Some(format!("shrink:{}", db.metadata().ok()?.ino())));
    let ids = ids.chain(are_many.then(|| ALL.to_owned())).collect();
    Control::above(ids, dbs.iter().map(PathBuf::as_path))
}

/// A shrink must also work on a disk that has no room for this.
fn announce(control: &Control) -> Option<Announced> {
    let warn = |error: &_| {
        log::warn!("`dotfill status`, `stop` and `tune` cannot reach this shrink: {error}");
    };
    control.announce().inspect_err(warn).ok()
}

/// Announces a command that shrinks many databases, so that requests also reach the later ones.
pub(in crate::cli) fn announce_all<'p>(
    dbs: impl Iterator<Item = &'p Path>,
) -> Option<Arc<Announced>> {
    announce(&Control::above(vec![ALL.to_owned()], dbs)).map(Arc::new)
}

/// The side of a running shrink.
#[derive(Default)]
pub(super) struct Steered {
    /// Set by a signal or by `stop`.
    pub cancel: Arc<AtomicBool>,
    pub is_asked_to_stop: AtomicBool,
    pub limits: Arc<Mutex<Limits>>,
    pub standing: Mutex<Standing>,
}

impl Steered {
    /// Announces the shrink, and exchanges requests and progress while `work` runs.
    pub fn during<T>(
        &self,
        context: &Context,
        work: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let owner = format!("{}:{}", this_host(), std::process::id());
        *self.standing.lock() =
            Standing { owner, stage: "checking".to_owned(), ..Standing::default() };
        let control = control(std::slice::from_ref(&context.db), false);
        let own = context.db.is_file().then(|| announce(&control)).flatten();
        let exchange = || {
            let [all, one] = [context.part.shrinks_all.as_deref(), own.as_ref()]
                .map(|run| control.requests(run));
            context.cancel.fetch_or(all.stop, Ordering::Relaxed);
            self.is_asked_to_stop.fetch_or(all.stop || one.stop, Ordering::Relaxed);
            self.cancel.fetch_or(one.stop || context.is_cancelled(), Ordering::Relaxed);
            *self.limits.lock() = Limits(all.limits.into_iter().chain(one.limits).collect());
            if let Some(own) = &own {
                own.publish(&json!(*self.standing.lock()).to_string());
            }
        };

        exchange();
        threads::poll_during(POLL, exchange, work)?
    }
}

/// Carries out a command that names `shrink`. `None` for any other, and if a migration has that name.
pub(in crate::cli) fn command(
    context: &Context,
    files: Option<&Files>,
) -> Result<Option<Outcome>, Failure> {
    let verb = context.args.verb;
    if !matches!(verb, Verb::Status | Verb::Stop | Verb::Pause | Verb::Resume | Verb::Tune)
        || context.flags().migration != [NAME]
        || matches!(&context.args.command, Command::Status(args) if args.url.is_some())
    {
        return Ok(None);
    }
    let dbs = match files {
        Some(files) => files.list(&|_| false)?.files.into_iter().map(|file| file.path).collect(),
        None => vec![context.db.clone()],
    };
    let control = control(&dbs, files.is_some());
    let Some(first) = dbs.first() else { return Ok(None) };
    if !control.has_run() {
        if files.is_some()
            || Path::new(NAME).exists()
            || MigrationRow::read(&reader(first)?, NAME)?.is_some()
        {
            return Ok(None);
        }
        return Err(Failure::refused(
            "no process is shrinking this database; `dotfill shrink --db FILE` starts or continues",
        ));
    }
    match &context.args.command {
        Command::Status(args) => status(&control, args.watch, context),
        Command::Stop(_) => stop(&control, context),
        _ => tune(&control, first, context),
    }
    .map(Some)
}

fn status(control: &Control, watches: bool, context: &Context) -> Result<Outcome, Failure> {
    while control.has_run() {
        let (all, ending) = (
            standings(control),
            Ending::new(NAME, Outcome::InProgress, Some("a shrink is running")),
        );
        let told = context.tell(&ending, &json!({ "shrinks": all }), || {
            all.iter().map(Standing::line).collect()
        })?;
        if !watches || context.is_cancelled() {
            return Ok(told);
        }
        threads::rest(LOOK_EVERY, &context.cancel);
    }
    context.tell(&Ending::done(NAME), &json!({ "shrinks": [] }), || {
        format!("{NAME}: no longer running\n")
    })
}

fn stop(control: &Control, context: &Context) -> Result<Outcome, Failure> {
    control.request_stop()?;
    let began = Instant::now();
    while control.has_run() {
        if began.elapsed() > PATIENCE || context.is_cancelled() {
            let message = "the shrink was asked to stop, and is still finishing its batch";
            return Err(Failure::new(Outcome::InProgress, message));
        }
        std::thread::sleep(POLL);
    }
    context.tell(&Ending::done(NAME), &json!({}), || {
        format!("{NAME}: stopped; `dotfill shrink` continues\n")
    })
}

/// Runs `pause`, `resume` or `tune`.
fn tune(control: &Control, db: &Path, context: &Context) -> Result<Outcome, Failure> {
    let conn = reader(db)?;
    let paused = |by: Value| Map::from_iter([("paused".to_owned(), by)]);
    let (asked, resets) = match context.args.verb {
        Verb::Pause => {
            (paused(asker(&conn).map(|(by, at)| format!("{by} at {at}"))?.into()), false)
        }
        Verb::Resume => (paused(Value::Null), false),
        _ => (settings::asked(context), context.args.resets_limits()),
    };
    let tuning = Limits(asked.clone()).over(&Tuning::default()).map_err(RunError::from)?;
    if let Some(sql) = tuning.pause_when {
        crate::job::ask::check(&conn, &sql).map_err(RunError::from)?;
    }
    if resets || !asked.is_empty() {
        control.request_limits(asked, resets)?;
    }

    let mut limits = Limits(control.requested_limits());
    limits.0.retain(|name, value| name != "paused" || !value.is_null());
    context.tell(&Ending::done(NAME), &json!({ "limits": limits }), || {
        if limits.0.is_empty() {
            format!("{NAME}: running; the flags of its command apply\n")
        } else {
            format!("{NAME}: {limits}\n")
        }
    })
}

pub(super) fn pages(Standing { stage, pages_done, pages_total, .. }: &Standing) -> String {
    match *pages_total {
        0 => "starting".to_owned(),
        total => format!(
            "{stage} {} of {} pages",
            units::percent(*pages_done, total),
            units::count(total)
        ),
    }
}

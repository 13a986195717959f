//! The log: lines on standard error that do not tear the bar. It also keeps the warnings for the JSON of `run` and `plan`.

use std::cell::RefCell;
use std::io::{self, Write};
use std::path::Path;

use indicatif::MultiProgress;
use log::{Level, LevelFilter, Log, Metadata, Record};
use parking_lot::Mutex;
use serde::Serialize;

use super::args::{Args, Verb};
use super::{output, terminal};
use crate::job::report::planned::Warning;

/// The different warnings that are kept. A command that follows may never end.
const KEPT_MAX: usize = 1000;

/// The databases that are kept for one warning. The line of each database has its own warnings too.
const DATABASES_MAX: usize = 1000;

thread_local! {
    /// The database that this thread's lines are about, if it is one of many.
    static SUBJECT: RefCell<Option<String>> = const { RefCell::new(None) };
    /// The warnings of this thread's job that `--quiet` has hidden, and that its result shows instead.
    static HIDDEN: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// A warning in the JSON of a result.
#[derive(Clone, Serialize)]
pub struct Kept {
    #[serde(flatten)]
    warning: Warning,
    /// The databases that have it, among many.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    dbs: Vec<String>,
}

/// The level up to which lines are written.
static SHOWN: Mutex<LevelFilter> = Mutex::new(LevelFilter::Warn);
/// The warnings so far; `None` unless the result is to list them.
static KEPT: Mutex<Option<Vec<Kept>>> = Mutex::new(None);
/// The same for each of many databases, until its line is printed.
static OF_DATABASES: Mutex<Vec<(String, Warning)>> = Mutex::new(Vec::new());

/// Starts the log at the level that was asked for; `RUST_LOG` (`info`, or `dotfill=info`) overrides it.
pub fn start(args: &Args, bars: &MultiProgress) {
    let level = match args.output.verbose {
        _ if args.output.quiet => LevelFilter::Error,
        0 => LevelFilter::Warn,
        1 => LevelFilter::Info,
        _ => LevelFilter::Debug,
    };
    let asked = std::env::var("RUST_LOG").unwrap_or_default();
    let asked = asked.rsplit(',').find_map(|one| one.trim_start_matches("dotfill=").parse().ok());
    let shown = asked.unwrap_or(level);
    let keeps = args.output.json && matches!(args.verb, Verb::Run | Verb::Plan);
    *KEPT.lock() = keeps.then(Vec::new);
    log::set_max_level(if keeps { shown.max(LevelFilter::Warn) } else { shown });
    *SHOWN.lock() = shown;
    // A second log in one process (a test) is refused, and the first one stays.
    let _ = log::set_boxed_logger(Box::new(BesideBars(bars.clone())));
}

/// The warnings of the command, shown or not, in the form of a plan's. `None` unless its result lists them.
pub(super) fn warnings() -> Option<Vec<Kept>> {
    KEPT.lock().clone()
}

/// Removes and returns the warnings of one of many databases.
pub(super) fn take_warnings_of(db: &Path) -> Vec<Warning> {
    let db = db.to_string_lossy();
    let mut all = OF_DATABASES.lock();
    all.extract_if(.., |(own, _)| *own == db).map(|(_, warning)| warning).collect()
}

/// Keeps a warning for [`take_hidden`], unless the log shows it.
pub(super) fn keep_if_hidden(message: &str) {
    HIDDEN.with_borrow_mut(|hidden| {
        let is_new = hidden.len() < KEPT_MAX && !hidden.iter().any(|known| known == message);
        if is_new && *SHOWN.lock() < LevelFilter::Warn {
            hidden.push(message.to_owned());
        }
    });
}

pub(super) fn take_hidden() -> Vec<String> {
    HIDDEN.take()
}

/// Has the lines that this thread writes during `work` name the database `db`.
pub(super) fn naming<T>(db: &Path, work: impl FnOnce() -> T) -> T {
    let outer = SUBJECT.replace(Some(db.to_string_lossy().into_owned()));
    let done = work();
    SUBJECT.set(outer);
    done
}

fn keep(message: String, db: Option<&str>) {
    let mut kept = KEPT.lock();
    let Some(kept) = &mut *kept else { return };
    let warning = literal!(Warning { name: "log".to_owned(), message, ..Warning::default() });
    if let Some(own) = db.map(|db| (db.to_owned(), warning.clone())) {
        let mut all = OF_DATABASES.lock();
        if all.len() < KEPT_MAX && !all.contains(&own) {
            all.push(own);
        }
    }
    let at = kept.iter().position(|known| known.warning == warning).unwrap_or(kept.len());
    if at == kept.len() && at < KEPT_MAX {
        kept.push(Kept { warning, dbs: Vec::new() });
    }
    if let Some((Kept { dbs, .. }, db)) = kept.get_mut(at).zip(db)
        && dbs.len() < DATABASES_MAX
        && !dbs.iter().any(|known| known == db)
    {
        dbs.push(db.to_owned());
    }
}

struct BesideBars(MultiProgress);

impl Log for BesideBars {
    fn enabled(&self, about: &Metadata<'_>) -> bool {
        about.target().starts_with("dotfill") && about.level() <= *SHOWN.lock()
    }

    fn log(&self, record: &Record<'_>) {
        let db = SUBJECT.with_borrow(Clone::clone);
        if record.level() == Level::Warn && record.target().starts_with("dotfill") {
            keep(record.args().to_string(), db.as_deref());
        }
        if self.enabled(record.metadata()) {
            let message = record.args().to_string();
            let name = db.map(|db| db + ": ").filter(|name| !message.starts_with(name));
            let line = format!("{:>5} {}{message}", record.level(), name.unwrap_or_default());
            // A line break inside a line is text of somebody else's: what follows must not pass for ours.
            let line = output::visible(line.trim_end()).replace('\n', "\n    ") + "\n";
            let line = terminal::fit(io::stderr(), &line);
            // Nobody can be told that standard error is gone.
            let _ = self.0.suspend(|| io::stderr().write_all(line.as_bytes()));
        }
    }

    fn flush(&self) {}
}

//! The log: lines on standard error that do not tear the bar. It also keeps the warnings for the JSON of `run` and `plan`.

use std::io::{self, Write};

use indicatif::MultiProgress;
use log::{Level, LevelFilter, Log, Metadata, Record};
use parking_lot::Mutex;

use super::args::{Args, Verb};
use super::output;
use crate::job::report::planned::Warning;

/// The different warnings that are kept. A command that follows may never end.
const KEPT_MAX: usize = 1000;

/// The level up to which lines are written.
static SHOWN: Mutex<LevelFilter> = Mutex::new(LevelFilter::Warn);
/// The warnings so far; `None` unless the result is to list them.
static KEPT: Mutex<Option<Vec<String>>> = Mutex::new(None);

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
pub(super) fn warnings() -> Option<Vec<Warning>> {
    let warning = |message: &String| {
        literal!(Warning { name: "log".to_owned(), message: message.clone(), ..Warning::default() })
    };
    KEPT.lock().as_ref().map(|kept| kept.iter().map(warning).collect())
}

fn keep(message: String) {
    if let Some(kept) = &mut *KEPT.lock()
        && kept.len() < KEPT_MAX
        && !kept.contains(&message)
    {
        kept.push(message);
    }
}

struct BesideBars(MultiProgress);

impl Log for BesideBars {
    fn enabled(&self, about: &Metadata<'_>) -> bool {
        about.target().starts_with("dotfill") && about.level() <= *SHOWN.lock()
    }

    fn log(&self, record: &Record<'_>) {
        if record.level() == Level::Warn && record.target().starts_with("dotfill") {
            keep(record.args().to_string());
        }
        if self.enabled(record.metadata()) {
            let line = format!("{:>5} {}", record.level(), record.args());
            // A line break inside a line is text of somebody else's: what follows must not pass for ours.
            let line = output::visible(line.trim_end()).replace('\n', "\n    ") + "\n";
            // Nobody can be told that standard error is gone.
            let _ = self.0.suspend(|| io::stderr().write_all(line.as_bytes()));
        }
    }

    fn flush(&self) {}
}

//! The log: lines on standard error that do not tear the bar.

use std::io::{self, Write};

use indicatif::MultiProgress;
use log::{LevelFilter, Log, Metadata, Record};

use super::args::Args;
use super::output;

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
    log::set_max_level(asked.unwrap_or(level));
    // A second log in one process (a test) is refused, and the first one stays.
    let _ = log::set_boxed_logger(Box::new(BesideBars(bars.clone())));
}

struct BesideBars(MultiProgress);

impl Log for BesideBars {
    fn enabled(&self, about: &Metadata<'_>) -> bool {
        about.target().starts_with("dotfill")
    }

    fn log(&self, record: &Record<'_>) {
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

//! `shrink`, `ensure`, and the commands that explain dotfill.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Args, value_parser};
use clap_complete::Shell;

use super::pace::WriteLimits;
use super::shared::Databases;
use super::{text, time};
use crate::guide::PAGES;
use crate::migration::parse_bytes;

#[derive(Args)]
#[command(after_help = text::SHRINK_HELP)]
pub struct Shrink {
    #[command(flatten)]
    pub db: Databases,
    /// First merge partly empty pages, which returns about as much as VACUUM
    #[arg(long)]
    pub pack: bool,
    /// First remove deleted entries from FTS5 indexes, by merging their segments in short steps
    #[arg(long, id = "optimize-fts")]
    pub optimize_fts: bool,
    /// List the free and the packable bytes of each table; writes nothing
    #[arg(long, id = "dry-run")]
    pub dry_run: bool,
    #[command(flatten)]
    pub job: ShrinkJob,
}

/// The flags of a job that also apply to `shrink`.
#[derive(Args)]
#[command(next_help_heading = "Tuning")]
pub struct ShrinkJob {
    #[arg(long, id = "hold-ms", value_name = "MS", help = text::HOLD_MS)]
    pub hold_ms: Option<u64>,
    #[command(flatten)]
    pub writes: WriteLimits,
    #[arg(long, id = "pause-readers", help = text::PAUSE_READERS)]
    pub pause_readers: bool,
    #[arg(long, id = "no-pause-readers", conflicts_with = "pause-readers")]
    #[arg(help = text::NO_PAUSE_READERS)]
    pub no_pause_readers: bool,
    #[arg(long, id = "bytes-written-max", value_name = "SIZE", value_parser = parse_bytes)]
    #[arg(help = text::BYTES_WRITTEN_MAX)]
    pub bytes_written_max: Option<u64>,
    #[arg(long, help = text::LINKED)]
    pub linked: bool,
    #[arg(long, id = "disk-reserve", value_name = "SIZE", value_parser = parse_bytes)]
    #[arg(help = text::DISK_RESERVE)]
    pub disk_reserve: Option<u64>,
    /// Databases to shrink at once; 0 chooses by the cores
    #[arg(long, value_name = "N", default_value = "0", display_order = 2)]
    pub threads: usize,
}

#[derive(Args)]
#[command(after_help = text::ENSURE_HELP)]
pub struct Ensure {
    /// A SQL or TOML file with indexes, checks and foreign keys
    pub migration: String,
    #[arg(long)]
    #[arg(help = "postgres://USER@HOST:PORT/DATABASE, or env:NAME for an environment variable")]
    pub url: String,
    /// Give up after this long, such as 90s, 10m or 2h; a running build continues
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    pub timeout: Option<Duration>,
    /// Exit with 5 instead of waiting for another process
    #[arg(long, id = "no-wait")]
    pub no_wait: bool,
    /// Retry a migration that has failed permanently
    #[arg(long)]
    pub retry: bool,
    /// Keep the indexes of finished partitions, even if the rows of another partition make the build fail
    #[arg(long, id = "keep-partitions")]
    pub keep_partitions: bool,
    #[command(flatten)]
    pub file: ServerFile,
}

// How `ensure` and `status --url` read a SQL file.
#[derive(Args)]
pub struct ServerFile {
    /// Run only the indexes and constraints of a SQL file, and list its other statements; implies --as-written
    #[arg(long, requires = "url")]
    pub mixed: bool,
    /// Do not validate a NOT VALID constraint, or build the partitions of an ON ONLY index
    #[arg(long, id = "as-written", requires = "url")]
    pub as_written: bool,
}

#[derive(Args)]
pub struct Demo {
    /// fleet: migrate three cr-sqlite replicas instead
    #[arg(value_parser = ["fleet"], hide_possible_values = true, conflicts_with = "files")]
    pub scene: Option<String>,
    /// The cr-sqlite extension
    #[arg(long, value_name = "PATH")]
    pub crsqlite: Option<PathBuf>,
    /// Rows in each generated table; `demo fleet` uses 100000 by default
    #[arg(long, value_name = "N", default_value = "1000000")]
    #[arg(value_parser = value_parser!(u64).range(1..))]
    pub rows: u64,
    #[arg(skip)]
    pub has_default_rows: bool,
    /// Instead migrate this many small databases, as if one per customer
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    pub files: Option<u64>,
    /// Keep the databases in this folder
    #[arg(long, value_name = "DIR")]
    pub folder: Option<PathBuf>,
}

#[derive(Args)]
pub struct Guide {
    /// The page
    #[arg(value_parser = PossibleValuesParser::new(page_names()))]
    #[arg(hide_possible_values = true)]
    pub page: Option<String>,
}

/// Subjects that people ask `guide` for, each with its page.
const SUBJECTS: [(&str, &str); 11] = [
    ("cockroachdb", "postgres"),
    ("ensure", "postgres"),
    ("faster", "tuning"),
    ("litestream", "backups"),
    ("performance", "tuning"),
    ("postgresql", "postgres"),
    ("rename", "rolling-rename"),
    ("slow", "tuning"),
    ("speed", "tuning"),
    ("threads", "tuning"),
    ("undo", "rollback"),
];

fn page_names() -> impl Iterator<Item = &'static str> {
    PAGES.iter().map(|page| page.name).chain(SUBJECTS.map(|(subject, _)| subject))
}

impl Guide {
    /// The name of the page to show.
    pub fn page_name(&self) -> Option<&str> {
        let asked = self.page.as_deref()?;
        Some(SUBJECTS.iter().find(|(subject, _)| *subject == asked).map_or(asked, |(_, page)| page))
    }
}

#[derive(Args)]
#[command(after_help = text::COMPLETIONS_HELP)]
pub struct Completions {
    /// The shell
    pub shell: Shell,
}

#[derive(Args)]
pub struct Man {
    /// The output folder; created if missing
    #[arg(value_name = "DIR")]
    pub folder: PathBuf,
}

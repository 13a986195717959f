//! The arguments of `tools/compare`. The wrapper supplies the paths; people give the rest.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

/// Compares dotfill with the other ways to do the same jobs, on the same data.
#[derive(Parser, Debug)]
#[command(
    name = "tools/compare",
    args_conflicts_with_subcommands = true,
    args_override_self = true
)]
pub struct Cli {
    #[command(flatten)]
    pub options: Options,
    #[command(subcommand)]
    pub child: Option<Child>,
}

/// What to compare, and where everything is.
#[derive(Args, Debug)]
pub struct Options {
    /// Rows of each table
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1000..))]
    pub rows: u64,
    /// Page size of each database, in bytes
    #[arg(long, default_value_t = 4096)]
    pub page_size: u32,
    /// Size of the file that is shrunk, in MiB
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u64).range(1..=1 << 20))]
    pub shrink_mib: u64,
    /// Rounds; in each, every contestant of a part runs once, in turn (medians are reported)
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub repeat: u32,
    /// Seconds after which a run on the table with indexes counts as failed
    #[arg(long, default_value_t = 1800)]
    pub seconds_max: u64,
    /// Let the kernel evict the table with indexes from the page cache, instead of locking it in memory
    #[arg(long)]
    pub evictable: bool,
    /// Run only this part (may be repeated)
    #[arg(long, value_enum)]
    pub only: Vec<Part>,
    /// Run only the job or application with this id (may be repeated)
    #[arg(long, value_delimiter = ',')]
    pub id: Vec<String>,
    /// Write everything that was measured to this file, as JSON
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Where the databases are made (the made ones are kept for the next call)
    #[arg(long, value_name = "DIR", default_value = "target/compare")]
    pub work: PathBuf,
    /// The dotfill program; without this option, an optimised one is built
    #[arg(long, value_name = "FILE", default_value = "target/release/dotfill")]
    pub dotfill: PathBuf,
    /// cr-sqlite's loadable extension
    #[arg(long, value_name = "FILE")]
    pub crsqlite: Option<PathBuf>,
    /// The sqlite-utils program
    #[arg(long, value_name = "FILE", default_value = "sqlite-utils")]
    pub sqlite_utils: PathBuf,
    /// The Python that has the package apsw
    #[arg(long, value_name = "FILE", default_value = "python3")]
    pub python: PathBuf,
    /// The program that makes and applies patchsets with it
    #[arg(long, value_name = "FILE", default_value = "tools/measuring/compare/patchset.py")]
    pub patchset: PathBuf,
    /// The sqldiff program
    #[arg(long, value_name = "FILE", default_value = "sqldiff")]
    pub sqldiff: PathBuf,
}

impl Options {
    /// Whether this part was asked for.
    pub fn wants(&self, part: Part) -> bool {
        self.only.is_empty() || self.only.contains(&part)
    }

    /// Whether the job or application with this id was asked for.
    pub fn includes(&self, id: &str) -> bool {
        self.id.is_empty() || self.id.iter().any(|wanted| wanted == id)
    }
}

/// A part of the comparison.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Jobs beside applications as servers have them, against plain SQL and a hand-written loop.
    /// Its jobs: fill, purge, replace, index. Its applications: calm, busy, durable, orm, ingest,
    /// bulk, deferred, reports, long-read, full-cores, cold. `--id` chooses among both
    Applications,
    /// The rollback of a reversible rebuild of a table with indexes, after 10,000 later writes
    Back,
    /// `dotfill shrink` against `VACUUM`
    Shrink,
    /// `dotfill shrink --pack` against `VACUUM`, after every second row was deleted
    Pack,
    /// Two hundred small files
    Files,
    /// Python functions called from SQL
    Functions,
    /// What the view and the triggers of a set cost an application
    Sets,
    /// What deltas weigh, and how fast they are made and applied
    Deltas,
}

/// What this program runs as when it is its own child.
#[derive(Subcommand, Debug)]
pub enum Child {
    /// Writes one row at a time until its standard input ends
    #[command(hide = true)]
    Foreground(Writer),
    /// Runs a SQL file in one transaction
    #[command(hide = true)]
    Plain(Plain),
    /// Runs a statement range by range
    #[command(hide = true)]
    Loop(Loop),
}

/// The arguments of the hand-written loop.
#[derive(Args, Debug)]
pub struct Loop {
    #[arg(long)]
    pub db: PathBuf,
    /// What runs before the loop
    pub first: String,
    /// The statement, without a `WHERE`
    pub statement: String,
    pub rows: u64,
}

/// The arguments of the rival that runs a file in one transaction.
#[derive(Args, Debug)]
pub struct Plain {
    #[arg(long)]
    pub db: PathBuf,
    #[arg(long)]
    pub file: PathBuf,
}

/// The arguments of the foreground writer.
#[derive(Args, Debug)]
pub struct Writer {
    #[arg(long)]
    pub db: PathBuf,
    #[arg(long)]
    pub rows: u64,
    /// The distance between the ids of those rows
    #[arg(long, default_value_t = 1)]
    pub step: u64,
    /// Write the table with indexes instead
    #[arg(long)]
    pub events: bool,
}

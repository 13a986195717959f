//! The groups of flags for SQL files.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::{time, values};
use crate::db::SqliteVersion;

/// How a SQL file is read, and which way it runs.
#[derive(Args, Clone, Default)]
#[command(next_help_heading = "SQL files")]
pub struct Ways {
    /// Work on a copy and switch at one moment, even for a purge or a fill of new columns
    #[arg(long)]
    pub atomic: bool,
    /// Make all pending migrations take effect at one moment, or none
    #[arg(long, conflicts_with = "in-place")]
    pub together: bool,
    /// Do everything but the switch, and exit with 4; the next `run` switches
    #[arg(long)]
    pub prepare: bool,
    /// Skip the proof, which compares the copies with the result of the plain SQL
    #[arg(long, id = "no-proof")]
    pub no_proof: bool,
    /// Write everything row by row, not as finished pages
    #[arg(long, id = "no-pages")]
    pub no_pages: bool,
    /// Switch only if the proof passes; after --prepare, repeat the proof
    #[arg(long, conflicts_with = "no-proof")]
    pub prove: bool,
    /// Keep the former tables and a log of writes until `close`, so that `rollback` also undoes
    /// drops
    #[arg(long)]
    pub reversible: bool,
    /// Run in batches without a copy; what the application writes meanwhile is not converted
    #[arg(long, id = "in-place", conflicts_with_all = ["atomic", "prepare"])]
    pub in_place: bool,
    /// Maximum time for which the migration blocks other writers (100ms)
    #[arg(long, id = "max-lock", value_name = "TIME", value_parser = time::parse)]
    pub max_lock: Option<Duration>,
    /// Whether foreign keys are enforced when the migration begins (on)
    #[arg(long, id = "foreign-keys", value_name = "on|off", value_parser = ["on", "off"])]
    #[arg(hide_possible_values = true)]
    pub foreign_keys: Option<String>,
    /// Read "word" as a text if no column has that name
    #[arg(long, id = "double-quoted-text")]
    pub double_quoted_text: bool,
}

/// The protections that the user gives up.
#[derive(Args, Clone, Default)]
#[command(next_help_heading = "SQL files")]
pub struct Waivers {
    /// Keep no undo log, so that even an unfinished migration cannot be rolled back
    #[arg(long, id = "no-undo")]
    pub no_undo: bool,
    /// Leave a row as it is if a statement fails for it, and continue
    #[arg(long, id = "skip-errors")]
    pub skip_errors: bool,
    /// Run the migration even if the same statements have run under another file name
    #[arg(long, id = "run-again")]
    pub run_again: bool,
    /// Run the migration afresh each time, as for a nightly purge
    #[arg(long)]
    pub repeat: bool,
    /// Drop a table or column even if the application wrote to it after the migration had read it
    #[arg(long, id = "drop-anyway")]
    pub drop_anyway: bool,
}

/// How a SQL file is rolled back.
#[derive(Args)]
#[command(next_help_heading = "SQL files")]
pub struct WayBack {
    #[expect(clippy::option_option, reason = "clap's type for a flag whose value is optional")]
    /// The down migration; by default the migration's own. After --reversible, it converts the rows that were written since the switch
    #[arg(long, value_name = "FILE")]
    pub down: Option<Option<PathBuf>>,
    /// Do everything but the switch back, and exit with 4
    #[arg(long)]
    pub prepare: bool,
    /// Roll back even if that loses values which the application has written
    #[arg(long, id = "drop-anyway")]
    pub drop_anyway: bool,
    /// Whether foreign keys are enforced when the down migration begins (as for the migration itself)
    #[arg(long, id = "foreign-keys", value_name = "on|off", value_parser = ["on", "off"])]
    #[arg(hide_possible_values = true)]
    pub foreign_keys: Option<String>,
    /// Whether the application enforces foreign keys; this decides whether its deletions cascade to restored rows
    #[arg(long, id = "assume-foreign-keys", value_name = "on|off", value_parser = ["on", "off"])]
    #[arg(hide_possible_values = true)]
    pub assume_foreign_keys: Option<String>,
    /// Maximum time that the rollback blocks other writers (100ms)
    #[arg(long, id = "max-lock", value_name = "TIME", value_parser = time::parse)]
    pub max_lock: Option<Duration>,
}

/// For each command that evaluates the statements of a file, or fires triggers for them.
#[derive(Args, Clone, Default)]
#[command(next_help_heading = "Your own functions, in .sql files")]
pub struct UserCode {
    /// Call the functions of this Python or JavaScript file from SQL
    #[arg(long, value_name = "FILE")]
    pub functions: Vec<PathBuf>,
    /// Call a program as a function; see `dotfill guide functions`
    #[arg(long, value_name = "NAME=COMMAND", value_parser = values::function)]
    pub function: Vec<(String, String)>,
    /// Load this SQLite extension
    #[arg(long, id = "load-extension", value_name = "PATH")]
    pub load_extension: Vec<PathBuf>,
    /// Copies of your code that run side by side; 0 is one per core
    #[arg(long, value_name = "N")]
    pub workers: Option<usize>,
    /// How long one call may take (60s)
    #[arg(long, id = "function-timeout", value_name = "TIME", value_parser = time::parse)]
    pub function_timeout: Option<Duration>,
    /// Rows in one request of a program, or one call of a batch function
    #[arg(long, id = "function-batch", value_name = "ROWS")]
    pub function_batch: Option<usize>,
}

#[derive(Args, Clone, Default)]
#[command(next_help_heading = "The application's SQLite")]
pub struct Application {
    /// The application's SQLite, such as 3.40.1; by default read from the database's header
    #[arg(long, id = "sqlite-version", value_name = "VERSION")]
    pub sqlite_version: Option<SqliteVersion>,
    /// Warn instead of refusing if the application's SQLite cannot read the new schema, or computes an index differently
    #[arg(long, id = "ignore-sqlite-version")]
    pub ignore_sqlite_version: bool,
}

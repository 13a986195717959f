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
    /// Cut over, even for a purge or a fill of new columns
    #[arg(long)]
    pub atomic: bool,
    /// Make all pending files take effect at one moment, or none
    #[arg(long, conflicts_with = "in-place")]
    pub together: bool,
    /// Do everything but the switch, and exit with 4; the next `run` switches
    #[arg(long)]
    pub prepare: bool,
    /// Switch without comparing the copies with the file in one go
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
    /// Maximum time that a statement or a file blocks other writers (100ms)
    #[arg(long, id = "max-lock", value_name = "TIME", value_parser = time::parse)]
    pub max_lock: Option<Duration>,
    /// The setting with which a file begins (on)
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
    /// Keep no undo log, so an unfinished file cannot be rolled back either
    #[arg(long, id = "no-undo")]
    pub no_undo: bool,
    /// Leave a row as it is if a statement fails for it, and continue
    #[arg(long, id = "skip-errors")]
    pub skip_errors: bool,
    /// Run statements that have already run under another file name
    #[arg(long, id = "run-again")]
    pub run_again: bool,
    /// Run the file afresh each time, as for a nightly purge
    #[arg(long)]
    pub repeat: bool,
    /// Drop a table or column although the application has written it since it was read
    #[arg(long, id = "drop-anyway")]
    pub drop_anyway: bool,
}

/// How a SQL file is rolled back.
#[derive(Args)]
#[command(next_help_heading = "SQL files")]
pub struct WayBack {
    #[expect(clippy::option_option, reason = "clap's type for a flag whose value is optional")]
    /// The down migration; by default the file's own. After --reversible, it translates later writes
    #[arg(long, value_name = "FILE")]
    pub down: Option<Option<PathBuf>>,
    /// Do everything but the switch back, and exit with 4
    #[arg(long)]
    pub prepare: bool,
    /// Go back although values that the application has written are lost
    #[arg(long, id = "drop-anyway")]
    pub drop_anyway: bool,
    /// The setting with which the down migration begins (that of its file)
    #[arg(long, id = "foreign-keys", value_name = "on|off", value_parser = ["on", "off"])]
    #[arg(hide_possible_values = true)]
    pub foreign_keys: Option<String>,
    /// The application's setting, which decides whether cascades reach restored rows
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
    /// Only warn of syntax that it cannot read, or an index that it computes differently
    #[arg(long, id = "ignore-sqlite-version")]
    pub ignore_sqlite_version: bool,
}

//! The commands that begin, steer and end a migration.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, value_parser};

use super::pace::{Job, Limits};
use super::shared::{Databases, Folder, Several};
use super::sql::{Application, UserCode, Waivers, WayBack, Ways};
use super::{text, time, values};
use crate::cli::files::Portion;
use crate::job::state::Mode;

const NOT_WITH_DERIVE: [&str; 5] = ["atomic", "prepare", "reversible", "in-place", "no-undo"];

#[derive(Args)]
pub struct Init {
    /// An existing or new column; omit it to list the tables
    #[arg(value_name = "TABLE.COLUMN")]
    pub target: Option<String>,
    #[command(flatten)]
    pub db: Databases,
    /// What to do with the column
    #[arg(long, value_parser = ["column", "set", "index"], default_value = "column")]
    pub kind: String,
}

/// `flag_groups` arranges their help.
#[derive(Args)]
pub struct Plan {
    /// Estimate the cost for this many replicas
    #[arg(long, value_name = "N", default_value = "1")]
    #[arg(value_parser = value_parser!(u64).range(1..))]
    pub replicas: u64,
    /// Count all rows instead of sampling them
    #[arg(long)]
    pub exact: bool,
    /// Exit with 6 if the migration gets one of these warnings: all, or names such as dropped-column
    #[arg(long, value_name = "WARNINGS", value_parser = values::warning(), value_delimiter = ',')]
    #[arg(hide_possible_values = true)]
    pub deny: Vec<String>,
    #[command(flatten)]
    pub run: Run,
}

/// The arguments of `run`, `plan` and `adapter`. `flag_groups` arranges their help.
#[derive(Args, Clone, Default)]
#[command(after_help = "Example: dotfill run changes.sql --db app.db")]
#[command(after_long_help = format!("{}\n\n{}", text::RUN_HELP, text::EXIT_CODES))]
#[expect(clippy::struct_field_names, reason = "the flag is --dry-run")]
pub struct Run {
    // A node hears from the cluster which migrations there are.
    #[arg(required_unless_present = "node", conflicts_with = "node", help = text::MIGRATIONS)]
    pub migration: Vec<String>,
    #[command(flatten)]
    pub db: Databases,
    /// Keep processing the rows that the application changes, until stopped
    #[arg(long, conflicts_with = "close")]
    pub follow: bool,
    /// Run as this node of a cluster, and carry out `dotfill fleet` commands
    #[arg(long, value_name = "NAME", requires = "follow")]
    #[arg(conflicts_with_all = ["deltas", "retry"])]
    pub node: Option<String>,
    /// Only `shrink` has this flag.
    #[arg(skip)]
    pub dry_run: bool,
    /// Close the migration once it is verified. A SQL migration does that by default, except with --in-place, --follow or --reversible
    #[arg(long)]
    pub close: bool,
    /// Close the migration and forget it, which removes dotfill's tables unless another migration needs them
    #[arg(long, conflicts_with_all = ["follow", "prepare", "reversible", "baseline"])]
    pub forget: bool,
    /// Also export the values to a folder for `apply`; - for standard output
    #[arg(long, value_name = "DIR|-")]
    pub deltas: Option<String>,
    #[arg(long, conflicts_with_all = NOT_WITH_DERIVE, help = text::DERIVE)]
    pub derive: bool,
    #[arg(long, conflicts_with_all = ["derive", "node"], help = text::REPLICATE)]
    pub replicate: bool,
    #[arg(long, id = "online-indexes", help = text::ONLINE_INDEXES)]
    pub online_indexes: bool,
    #[arg(long, conflicts_with_all = ["follow", "prepare"], help = text::SHRINK)]
    pub shrink: bool,
    #[arg(long, requires = "shrink", help = text::PACK)]
    pub pack: bool,
    #[arg(long, id = "optimize-fts", requires = "shrink", help = text::OPTIMIZE_FTS)]
    pub optimize_fts: bool,
    /// Retry a migration that has failed permanently
    #[arg(long)]
    pub retry: bool,
    #[command(flatten)]
    pub ways: Ways,
    #[command(flatten)]
    pub waivers: Waivers,
    #[arg(long, value_name = "FILE", help = text::LEFT)]
    pub left: Option<PathBuf>,
    #[arg(long, value_parser = values::tool(), help = text::TOOL)]
    pub tool: Option<String>,
    #[expect(clippy::option_option, reason = "clap's type for a flag whose value is optional")]
    /// Record the migrations up to LAST, or all of them, as applied, without running them
    #[arg(long, value_name = "LAST")]
    pub baseline: Option<Option<String>>,
    /// Create the database if it does not exist
    #[arg(long)]
    pub create: bool,
    /// A statement that records the migration in your own history table; it runs in the last transaction
    #[arg(long, value_name = "SQL")]
    pub record: Option<String>,
    /// A statement that deletes that record; it runs in the last transaction of a later rollback
    #[arg(long, value_name = "SQL", requires = "record")]
    pub unrecord: Option<String>,
    /// A query that returns a row if your history table has the migration
    #[arg(long, id = "recorded-if", value_name = "SQL", requires = "record")]
    pub recorded_if: Option<String>,
    #[command(flatten)]
    pub code: UserCode,
    #[command(flatten)]
    pub application: Application,
    /// Serve a status page and Prometheus /metrics, for example at 127.0.0.1:9187
    #[arg(long, value_name = "ADDRESS")]
    pub listen: Option<SocketAddr>,
    /// Start this program at each phase change, with one line of JSON on its standard input
    #[arg(long, id = "on-event", value_name = "PROGRAM")]
    pub on_event: Option<PathBuf>,
    /// Migrate this many databases first, such as 100 or 1%, and the rest only if all succeed
    #[arg(long, value_name = "N|N%")]
    pub first: Option<Portion>,
    /// Start no further database once more than this many have failed
    #[arg(long, id = "max-failures", value_name = "N|N%")]
    pub max_failures: Option<Portion>,
    /// Also verify databases that are already done and unchanged
    #[arg(long)]
    pub recheck: bool,
    #[command(flatten)]
    pub job: Job,
}

#[derive(Args)]
#[command(group = ArgGroup::new("place").required(true).args(["db", "url"]))]
pub struct Status {
    /// Only these migrations: files, a folder, or one id
    pub migration: Vec<String>,
    /// The database file
    #[arg(long, value_name = "FILE", value_parser = values::database())]
    pub db: Vec<PathBuf>,
    #[arg(long, value_parser = values::tool(), help = text::TOOL)]
    pub tool: Option<String>,
    /// Refresh every second until nothing is running
    #[arg(long, conflicts_with = "url")]
    pub watch: bool,
    /// The server that `ensure` migrates
    #[arg(long, requires = "migration")]
    pub url: Option<String>,
    #[command(flatten)]
    pub file: super::other::ServerFile,
}

#[derive(Args)]
pub struct Tune {
    #[command(flatten)]
    pub target: Several,
    #[command(flatten)]
    pub limits: Limits,
    /// Remove all limits set by `tune`, and any pause
    #[arg(long)]
    pub reset: bool,
}

#[derive(Args)]
pub struct Wait {
    #[command(flatten)]
    pub target: Folder,
    /// Give up after this long, such as 90s, 10m or 2h
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    pub timeout: Option<Duration>,
}

#[derive(Args)]
pub struct Close {
    #[command(flatten)]
    pub target: Folder,
    #[arg(long, help = text::SHRINK)]
    pub shrink: bool,
    #[arg(long, requires = "shrink", help = text::PACK)]
    pub pack: bool,
    #[arg(long, id = "optimize-fts", requires = "shrink", help = text::OPTIMIZE_FTS)]
    pub optimize_fts: bool,
    /// Close even if a replica is known to be behind, or a rollback has left rows unrestored; their old values are discarded
    #[arg(long)]
    pub anyway: bool,
    #[command(flatten)]
    pub code: UserCode,
    #[command(flatten)]
    pub job: Job,
}

#[derive(Args)]
#[command(after_long_help = text::MODES_HELP)]
#[command(mut_arg("migration", |arg| arg.required(false).help(text::UNDONE)))]
pub struct Rollback {
    #[command(flatten)]
    pub target: Folder,
    /// Return a set to this earlier mode instead of undoing its migration; refused if that loses data
    #[arg(long, value_name = "MODE", value_parser = values::mode(), hide_possible_values = true)]
    pub to: Option<Mode>,
    #[arg(long, id = "keep-guards", requires = "to", help = text::KEEP_GUARDS)]
    pub keep_guards: bool,
    #[arg(long, value_name = "FILE", help = text::LEFT)]
    pub left: Option<PathBuf>,
    /// Refuse to undo several migrations unless they have run as one group
    #[arg(long = "together")]
    pub one_group: bool,
    /// Let the down migration write replicated rows, on this replica alone
    #[arg(long)]
    pub replicate: bool,
    /// Finish even if some rows cannot be restored. Repeated after a rollback, it also overwrites rows that may be new
    #[arg(long)]
    pub anyway: bool,
    #[command(flatten)]
    pub way_back: WayBack,
    /// Warn instead of refusing if the application's SQLite cannot read the new schema, or computes an index differently
    #[arg(long, id = "ignore-sqlite-version", help_heading = "The application's SQLite")]
    pub ignore_sqlite_version: bool,
    #[command(flatten)]
    pub code: UserCode,
    #[command(flatten)]
    pub job: Job,
}

#[derive(Args)]
pub struct Forget {
    #[command(flatten)]
    pub target: Folder,
    /// Forget the migration even if its values are unpublished, or a rollback has left rows unrestored
    #[arg(long)]
    pub anyway: bool,
    /// The extension of cr-sqlite 0.16, needed there to withdraw this replica's claim on the migration
    #[arg(long, value_name = "PATH")]
    pub crsqlite: Option<PathBuf>,
    #[arg(long, value_name = "FILE", help = text::AGENT)]
    pub agent: Option<PathBuf>,
    #[arg(long, help = text::LINKED)]
    pub linked: bool,
    #[arg(long, id = "pause-readers", help = text::PAUSE_READERS)]
    pub pause_readers: bool,
    #[arg(long, id = "no-pause-readers", conflicts_with = "pause-readers")]
    #[arg(help = text::NO_PAUSE_READERS)]
    pub no_pause_readers: bool,
}

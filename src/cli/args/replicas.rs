//! The commands for replicas and fleets.

use std::path::PathBuf;

use clap::Args;

use super::pace::{Job, Limits};
use super::sets::{Cohort, Readiness};
use super::shared::{Databases, Folder, One};
use super::sql::Application;
use super::{text, values};
use crate::job::state::Mode;
use crate::migration::parse_bytes;

#[derive(Args)]
pub struct Verify {
    #[command(flatten)]
    pub target: Folder,
    #[arg(long, value_name = "N", default_value = "0", help = text::THREADS)]
    pub threads: usize,
    #[arg(long, id = "temp-dir", value_name = "DIR", help = text::TEMP_DIR)]
    pub temp_dir: Option<PathBuf>,
    #[arg(long, value_name = "FILE", help = text::LEFT)]
    pub left: Option<PathBuf>,
    /// Look up every row in each index, instead of counting the entries
    #[arg(long)]
    pub integrity: bool,
    /// Compare with another replica: its database file, or its `digest` output
    #[arg(long, value_name = "FILE|DIGEST")]
    pub against: Option<PathBuf>,
    /// Write the keys of all rows that differ into this file, one JSON object per line
    #[arg(long, value_name = "FILE", requires = "against")]
    pub diff: Option<PathBuf>,
}

#[derive(Args)]
pub struct Digest {
    #[command(flatten)]
    pub target: One,
    #[arg(long, value_name = "N", default_value = "0", help = text::THREADS)]
    pub threads: usize,
}

#[derive(Args)]
pub struct Publish {
    #[command(flatten)]
    pub target: One,
    /// Publish even if a replica is behind, or rows that arrived after `close` have no value
    #[arg(long)]
    pub anyway: bool,
    /// Also resend values that an earlier release published with a version too low to replace the column's default
    #[arg(long)]
    pub again: bool,
    #[command(flatten)]
    pub job: Job,
}

#[derive(Args)]
pub struct Export {
    #[command(flatten)]
    pub target: One,
    /// A new folder, or one with an unfinished export; - for standard output
    #[arg(long, value_name = "DIR|-", required_unless_present = "snapshot")]
    pub deltas: Option<String>,
    /// Instead write each set's current elements as JSON lines; - for standard output
    #[arg(long, value_name = "FILE|-", conflicts_with_all = ["deltas", "only"])]
    pub snapshot: Option<String>,
    /// Export only the rows listed in this file, which `verify --diff` writes
    #[arg(long, value_name = "DIFF")]
    pub only: Option<PathBuf>,
    #[arg(long, value_name = "N", default_value = "0", help = text::THREADS)]
    pub threads: usize,
    #[arg(long, id = "temp-dir", value_name = "DIR", help = text::TEMP_DIR)]
    pub temp_dir: Option<PathBuf>,
    #[arg(long, id = "disk-reserve", value_name = "SIZE", value_parser = parse_bytes)]
    #[arg(help = text::DISK_RESERVE)]
    pub disk_reserve: Option<u64>,
}

#[derive(Args)]
pub struct Apply {
    /// The folder that `export` or `run --deltas` wrote; - for standard input
    #[arg(value_name = "DIR|-")]
    pub from: String,
    #[command(flatten)]
    pub db: Databases,
    /// Keep applying new files in the folder, until stopped
    #[arg(long)]
    pub follow: bool,
    /// Write everything row by row, not as finished pages
    #[arg(long, id = "no-pages")]
    pub no_pages: bool,
    #[command(flatten)]
    pub application: Application,
    #[command(flatten)]
    pub job: Job,
}

#[derive(Args)]
pub struct Inspect {
    /// The folder that `export` or `run --deltas` wrote, or one of its files
    #[arg(value_name = "DIR|FILE")]
    pub path: PathBuf,
    /// Show the first rows of each change
    #[arg(long, value_name = "N", default_value = "0")]
    pub rows: u64,
}

/// An order for a migration, and how it reaches the cluster.
#[derive(Args)]
pub struct Order {
    #[command(flatten)]
    pub target: One,
    #[arg(long, value_name = "FILE", help = text::AGENT)]
    pub agent: Option<PathBuf>,
    /// The cr-sqlite extension, for a cluster without Corrosion agents
    #[arg(long, value_name = "PATH")]
    pub crsqlite: Option<PathBuf>,
    /// Return without waiting for the nodes
    #[arg(long, id = "no-wait")]
    pub no_wait: bool,
}

#[derive(Args)]
pub struct FleetStart {
    #[command(flatten)]
    pub order: Order,
    /// Fill the columns on each node, without change records; a SQL file always runs that way
    #[arg(long)]
    pub derive: bool,
    /// The nodes, by the names that `run --node` gives them: edge-1,edge-2
    #[arg(long, value_name = "NAMES", value_delimiter = ',', required = true)]
    pub nodes: Vec<String>,
    /// On Corrosion: let no node send the new column until every node has it. Start this before you reload the agents
    #[arg(long)]
    pub rolling: bool,
    /// On Corrosion: instead of running the migration's DROP COLUMN, empty the column permanently and refuse writes to it
    #[arg(long, conflicts_with_all = ["rolling", "derive"])]
    pub retire: bool,
}

#[derive(Args)]
pub struct FleetStatus {
    /// A .sql or .toml file, or an id; omit it to list the migrations that have an order
    pub migration: Option<String>,
    #[command(flatten)]
    pub db: Databases,
}

#[derive(Args)]
pub struct FleetMode {
    #[command(flatten)]
    pub order: Order,
    /// The mode
    #[arg(value_name = "MODE", value_parser = values::mode(), hide_possible_values = true)]
    pub to: Mode,
    #[command(flatten)]
    pub cohort: Cohort,
    #[arg(long, id = "keep-guards", help = text::KEEP_GUARDS)]
    pub keep_guards: bool,
    /// The oldest client that is in use anywhere, such as 4.8.0
    #[arg(long, id = "oldest-client", value_name = "VERSION")]
    pub oldest_client: Option<String>,
    /// For compact-old: each node appends the removed data to this local file (DB.ID.old.jsonl)
    #[arg(long, value_name = "FILE")]
    pub export: Option<PathBuf>,
    #[command(flatten)]
    pub readiness: Readiness,
}

#[derive(Args)]
pub struct FleetTune {
    #[command(flatten)]
    pub order: Order,
    #[command(flatten)]
    pub limits: Limits,
    /// Remove all limits, and any pause
    #[arg(long)]
    pub reset: bool,
}

#[derive(Args)]
pub struct FleetClose {
    #[command(flatten)]
    pub order: Order,
    /// Close even if some nodes of the cluster have not run the migration
    #[arg(long)]
    pub anyway: bool,
}

#[derive(Args)]
pub struct FleetPublish {
    #[command(flatten)]
    pub order: Order,
    /// Publish even if a node has forgotten the migration, or rows that arrived after `close` have no value
    #[arg(long)]
    pub anyway: bool,
    #[command(flatten)]
    pub limits: Limits,
}

#[derive(Args)]
pub struct FleetDrop {
    #[command(flatten)]
    pub order: Order,
    /// The node
    pub node: String,
}

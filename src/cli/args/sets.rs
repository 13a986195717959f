//! The commands for sets: modes, admission and quarantine.

use std::path::PathBuf;

use clap::{Args, value_parser};

use super::pace::Job;
use super::shared::{Databases, One};
use super::{text, values};
use crate::job::state::Mode;

/// What is said of the time after the old form.
#[derive(Args)]
pub struct Readiness {
    /// Confirm, for compaction, that every active writer writes the new form
    #[arg(long, id = "writers-on-new-form")]
    pub writers_on_new_form: bool,
    /// Confirm, for compaction, that old clients are blocked, or forced to resync
    #[arg(long, id = "old-clients-blocked")]
    pub old_clients_blocked: bool,
    /// Confirm, for compaction, that repair tools no longer use the old form
    #[arg(long, id = "repair-tools-moved")]
    pub repair_tools_moved: bool,
    /// Confirm, for compaction, that snapshots and backups hold the new form
    #[arg(long, id = "snapshots-moved")]
    pub snapshots_moved: bool,
    /// Confirm, for compaction, that dashboards no longer read the old form
    #[arg(long, id = "dashboards-moved")]
    pub dashboards_moved: bool,
}

/// The objects of a partial rollout.
#[derive(Args)]
pub struct Cohort {
    /// Refuse old writes for this share of the objects first (read-new-write-new only)
    #[arg(long, value_parser = value_parser!(u8).range(1..=100))]
    pub percent: Option<u8>,
    /// Refuse old writes for this object first (read-new-write-new only); can be repeated
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    pub object: Vec<String>,
}

#[derive(Args)]
#[command(after_help = text::MODES_HELP)]
pub struct Advance {
    #[command(flatten)]
    pub target: One,
    /// The next mode
    #[arg(long, value_name = "MODE", value_parser = values::mode(), hide_possible_values = true)]
    pub to: Mode,
    #[arg(long, value_name = "DIR", conflicts_with = "alone", help = text::FLEET)]
    pub fleet: Option<PathBuf>,
    /// Confirm that this database has no other replica
    #[arg(long)]
    pub alone: bool,
    #[command(flatten)]
    pub cohort: Cohort,
    /// First append the removed data to this file, one JSON object per line
    #[arg(long, value_name = "FILE", conflicts_with = "no-export")]
    pub export: Option<PathBuf>,
    /// Remove the old form without keeping it
    #[arg(long, id = "no-export")]
    pub no_export: bool,
    #[command(flatten)]
    pub job: Job,
}

#[derive(Args)]
pub struct Ack {
    #[command(flatten)]
    pub target: One,
    #[arg(long, value_name = "DIR", help = text::FLEET)]
    pub fleet: PathBuf,
    /// This replica's id in fleet.toml; by default cr-sqlite's site id
    #[arg(long, value_name = "ID")]
    pub replica: Option<String>,
    /// The oldest client version that this replica has seen, such as 4.8.0
    #[arg(long, id = "oldest-client", value_name = "VERSION")]
    pub oldest_client: Option<String>,
    #[command(flatten)]
    pub readiness: Readiness,
}

#[derive(Args)]
pub struct Object {
    #[command(flatten)]
    pub target: One,
    /// The object's key: a value, or a JSON array. Without it, list the objects of a partial rollout
    #[arg(allow_negative_numbers = true)]
    pub key: Option<String>,
    /// Maximum number of objects or quarantined writes to show
    #[arg(long, value_name = "N", default_value = "100")]
    pub limit: u32,
}

#[derive(Args)]
#[command(after_help = text::ADMIT_HELP)]
pub struct Admit {
    #[command(flatten)]
    pub db: Databases,
    /// The operations, one JSON object per line; - for standard input
    #[arg(long, value_name = "FILE|-")]
    pub ops: String,
    /// During a partial rollout, treat the objects that --percent has chosen as being in the new epoch
    #[arg(long, id = "by-object")]
    pub by_object: bool,
    #[arg(long, help = text::LINKED)]
    pub linked: bool,
}

#[derive(Args)]
pub struct QuarantineList {
    /// Only this migration: its file, or its id
    pub migration: Option<String>,
    #[command(flatten)]
    pub db: Databases,
    /// Include replayed and dropped entries
    #[arg(long)]
    pub all: bool,
    /// Maximum number of entries that `list` shows
    #[arg(long, value_name = "N", default_value = "100")]
    pub limit: u32,
}

#[derive(Args)]
pub struct QuarantineReplay {
    #[arg(value_name = "ROW", conflicts_with = "all", required_unless_present = "all")]
    #[arg(help = text::ROWS)]
    pub ids: Vec<i64>,
    /// All waiting entries
    #[arg(long)]
    pub all: bool,
    #[command(flatten)]
    pub target: Quarantine,
}

#[derive(Args)]
pub struct QuarantineDrop {
    #[arg(value_name = "ROW", conflicts_with_all = ["all", "buffered"])]
    #[arg(required_unless_present_any = ["all", "buffered"], help = text::ROWS)]
    pub ids: Vec<i64>,
    /// All waiting entries
    #[arg(long)]
    pub all: bool,
    /// Drop the operations that `admit` has buffered, instead of quarantined entries
    #[arg(long, conflicts_with = "all")]
    pub buffered: bool,
    #[command(flatten)]
    pub target: Quarantine,
}

/// The quarantine whose entries are replayed or dropped.
#[derive(Args)]
pub struct Quarantine {
    /// With --all, only this migration: its file, or its id
    #[arg(long, requires = "all")]
    pub migration: Option<String>,
    #[command(flatten)]
    pub db: Databases,
    #[arg(long, help = text::LINKED)]
    pub linked: bool,
}

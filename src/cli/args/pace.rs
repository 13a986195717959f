//! The flags that say how fast a job goes, and when it waits.

use std::path::PathBuf;

use clap::{Args, value_parser};
use serde::Serialize;

use super::{text, values};
use crate::job::throttle::Window;
use crate::migration::parse_bytes;

/// The limits that may change while a job runs. They serialise to the same JSON as [`crate::job::throttle::Limits`].
#[derive(Args, Clone, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Limits {
    #[arg(long, id = "hold-ms", value_name = "MS", help = text::HOLD_MS)]
    pub hold_ms: Option<u64>,
    /// Maximum rows per transaction (20000)
    #[arg(long, id = "batch-rows-max", value_name = "N", value_parser = values::count)]
    pub batch_rows_max: Option<u64>,
    /// Maximum change records per transaction, 1 to 1000 (200)
    #[arg(long, id = "records-per-transaction", value_name = "N")]
    pub records_per_transaction: Option<u64>,
    /// Maximum rows written per second, such as 20k (no limit, except 5k change records per second on replicas)
    #[arg(long, id = "rows-per-second", value_name = "N", value_parser = values::count)]
    pub rows_per_second: Option<u64>,
    #[command(flatten)]
    #[serde(flatten)]
    pub writes: WriteLimits,
}

/// How much a job or `shrink` may write, and when.
#[derive(Args, Clone, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct WriteLimits {
    #[arg(long, id = "bytes-per-second", value_name = "SIZE", value_parser = parse_bytes)]
    #[arg(help = text::BYTES_PER_SECOND)]
    pub bytes_per_second: Option<u64>,
    #[arg(long, id = "wal-bytes-max", value_name = "SIZE", value_parser = parse_bytes)]
    #[arg(help = text::WAL_BYTES_MAX)]
    pub wal_bytes_max: Option<u64>,
    #[arg(long, id = "pause-when", value_name = "SQL", help = text::PAUSE_WHEN)]
    pub pause_when: Option<String>,
    #[arg(long, help = text::WINDOW)]
    pub window: Option<Window>,
}

/// The flags of every command that runs a job.
#[derive(Args, Clone, Default)]
#[command(next_help_heading = "Tuning")]
pub struct Job {
    #[arg(long, value_name = "N", default_value = "0", help = text::THREADS_OF_JOB)]
    pub threads: usize,
    #[command(flatten)]
    pub limits: Limits,
    #[arg(long, id = "pause-readers", help = text::PAUSE_READERS)]
    pub pause_readers: bool,
    #[arg(long, id = "no-pause-readers", conflicts_with = "pause-readers")]
    #[arg(help = text::NO_PAUSE_READERS)]
    pub no_pause_readers: bool,
    /// Stop after this percentage of the rows
    #[arg(long, value_name = "PERCENT")]
    pub stage: Option<f64>,
    #[arg(long, id = "bytes-written-max", value_name = "SIZE", value_parser = parse_bytes)]
    #[arg(help = text::BYTES_WRITTEN_MAX)]
    pub bytes_written_max: Option<u64>,
    /// For a gradual rollout: do nothing unless this replica is among the first N percent of the replicas
    #[arg(long, id = "nodes-percent", value_name = "N", value_parser = values::percent)]
    pub nodes_percent: Option<f64>,
    /// Take the job over from another process after this long without its heartbeat
    #[arg(long, id = "lease-seconds", value_name = "SECONDS", default_value = "10")]
    #[arg(value_parser = value_parser!(u64).range(1..=3600))]
    pub lease_seconds: u64,
    /// Exit with 5 instead of waiting for another process
    #[arg(long, id = "no-wait")]
    pub no_wait: bool,
    #[arg(long, value_name = "PATH", help = text::CRSQLITE)]
    pub crsqlite: Option<PathBuf>,
    #[arg(long, value_name = "FILE", help = text::AGENT)]
    pub agent: Option<PathBuf>,
    #[arg(long, id = "user-triggers", value_name = "POLICY", value_parser = ["allow", "skip"])]
    #[arg(hide_possible_values = true, help = text::USER_TRIGGERS)]
    pub user_triggers: Option<String>,
    #[arg(long, help = text::LINKED)]
    pub linked: bool,
    #[arg(long, id = "temp-dir", value_name = "DIR", help = text::TEMP_DIR)]
    pub temp_dir: Option<PathBuf>,
    #[arg(long, id = "disk-reserve", value_name = "SIZE", value_parser = parse_bytes)]
    #[arg(help = text::DISK_RESERVE)]
    pub disk_reserve: Option<u64>,
}

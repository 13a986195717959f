//! The jobs: `run`, `verify`, `export`, `apply`, `close`, `rollback`, `forget`. Threads,
//! cancellation and the order of shutting down live here; SQL and formatting do not.

mod against;
mod apply;
mod ask;
mod at_once;
mod attach;
mod attest;
mod claim;
mod clear;
mod close;
mod difference;
mod digest;
mod drain;
mod epoch;
mod examine;
mod export;
mod fed;
mod fill;
mod forget;
mod gone;
mod index;
mod job;
mod judge;
mod marks;
mod or_set;
mod order;
mod ordered;
mod pace;
mod pipeline;
mod proof;
mod pulse;
mod ready;
mod rest;
mod revert;
mod run;
mod seed;
mod settings;
mod shapes;
mod ship;
mod snapshot;
mod space;
mod verify;
mod wal;
mod walk;
mod watch;
mod writer;

pub use against::{Against, CompareOptions, Comparison, verify_against};
pub use apply::{ApplyReport, Deltas, apply};
pub(crate) use at_once::{may_run_at_once, run_at_once};
pub use attach::run;
pub use attest::{Attested, attest};
pub(crate) use clear::check_known;
pub use clear::{RollbackReport, rollback};
pub use close::{CloseReport, close};
pub use difference::{Difference, Held, RowVerdict};
pub use digest::digest;
pub use export::{Destination, ExportOptions, ExportReport, SegmentSize, export};
pub use forget::{ForgetReport, forget, forget_with};
pub use gone::problem;
pub use job::percent;
pub(crate) use job::{ESTIMATE, Job, Purpose};
pub(crate) use proof::reader;
pub(crate) use ready::Ready;
pub use revert::failure;
pub use run::run_with_deltas;
pub(crate) use settings::asker;
pub use settings::{Settings, ask, asked};
pub use snapshot::{Counts as SnapshotCounts, SnapshotReport, SnapshotTo, snapshot};
pub use verify::{ChangeVerdict, IndexVerdict, Verdict, VerifyReport, verify};
pub use watch::LookOptions;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use serde::{Serialize, Serializer};

pub use crate::epoch::{
    Ack, AckOptions, AckReport, AdvanceOptions, AdvanceReport, BackReport, Compaction, Condition,
    HeldSettled, HeldVerdict, OutcomeCount, Readiness, acknowledge, advance, roll_back_to,
    settle_held,
};
pub use crate::error::{RunError, Stop};
use crate::split::Position;
use crate::throttle::{Limits, Tuning};
use crate::transform::or_set::Flaw;
use crate::verify::SetFound;

/// How a job works.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent choices")]
pub struct RunOptions {
    /// How fast it may go, and when it waits for others.
    pub tuning: Tuning,
    /// The cr-sqlite extension to load. Without it, cr-sqlite's tables are written directly.
    pub crsqlite: Option<PathBuf>,
    /// The configuration file of the Corrosion agent that has the database open, if it is not to be looked for.
    pub agent: Option<PathBuf>,
    /// What operators ask for, as `dotfill tune` does; `None` leaves that as it is.
    pub asked: Option<Limits>,
    /// What `plan` said, for who compares it with what came to pass.
    pub estimate: Option<String>,
    /// Goes on deriving dirty rows until it is stopped.
    pub follow: bool,
    /// Closes the migration when its rows are verified.
    pub close: bool,
    /// Allows the application's triggers to fire even if they write replicated tables.
    pub user_triggers_allowed: bool,
    /// How long the heartbeat of a process may stand still before another one takes over: this
    /// one's, and at least that of others. 10 s by default, from 1 s to 1 h.
    pub lease: Duration,
    /// The size of the blocks and segments of deltas that a run writes.
    pub segments: SegmentSize,
    /// If another process runs the migration, `run` fails with [`RunError::Held`] instead of
    /// waiting for its result.
    pub no_wait: bool,
    /// `run` tries a migration again that has failed for good.
    pub retry: bool,
    /// Set it to true, for example from a signal handler, and the job ends after its batch; the
    /// same call continues.
    pub cancel: Arc<AtomicBool>,
}

impl Default for RunOptions {
    fn default() -> Self {
        Self {
            tuning: Tuning::default(),
            crsqlite: None,
            agent: None,
            asked: None,
            estimate: None,
            follow: false,
            close: false,
            user_triggers_allowed: false,
            lease: Duration::from_secs(10),
            segments: SegmentSize::default(),
            no_wait: false,
            retry: false,
            cancel: Arc::new(AtomicBool::new(false)),
        }
    }
}

/// How a job ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Done and verified.
    Complete,
    /// Stopped; the same call continues.
    Interrupted,
    /// A budget was passed; the same call continues.
    Budget,
    /// Failed; the report comes with an error.
    Failed,
}

/// What a run did, also the JSON of `run --json`. Counts of rows are of this process, except
/// `rows_total`.
#[derive(Clone, Debug, Serialize)]
pub struct RunReport {
    /// The migration.
    #[serde(skip)]
    pub migration: String,
    /// How it ended.
    #[serde(skip)]
    pub outcome: Outcome,
    /// Why it ended early, or why it wrote nothing although rows are there.
    #[serde(skip)]
    pub reason: Option<String>,
    /// Whether another process did the work and this one waited for its result. The counts of rows
    /// written are then 0.
    pub attached: bool,
    /// The phase of the migration now: `filling`, `following`, `closed` and so on.
    pub phase: String,
    /// Rows of the tables. For a set: elements of the old form, malformed ones included.
    pub rows_total: u64,
    /// Cells, or adds of a set, that dotfill wrote.
    pub rows_written: u64,
    /// Cells written by users, kept.
    pub rows_user_owned: u64,
    /// Of these, cells of plain tables that `overwrite = true` in the migration file would
    /// recompute.
    pub rows_overwritable: u64,
    /// Rows whose cell held the derived value already.
    pub rows_unchanged: u64,
    /// Rows whose expression failed (`on_error = "skip"`).
    pub rows_skipped: u64,
    /// Dirty rows: changed by others since, to be derived again.
    pub rows_dirty: u64,
    /// Change records that dotfill wrote for replication.
    pub change_records_written: u64,
    /// Bytes of the fields of those records.
    pub wire_bytes: u64,
    /// Write transactions that carried rows.
    pub batches: u64,
    /// The largest size of the WAL, in bytes.
    pub wal_bytes_max: u64,
    /// Rows in the deltas that this run wrote, repeated ones included.
    pub delta_rows: u64,
    /// Bytes of those deltas, earlier runs included; 0 if there are none.
    pub delta_bytes: u64,
    /// The digest of those deltas, if they are complete.
    pub delta_digest: Option<String>,
    /// Seconds in which the job paused for a limit or for others.
    pub paused_seconds: f64,
    /// Seconds in all.
    pub seconds: f64,
    /// Cells written per second; rows verified per second if there was nothing to write.
    pub rows_per_second: f64,
    /// The digest of the tables' rows, if they were verified.
    pub digest: Option<String>,
    /// The changes, one by one.
    pub changes: Vec<ChangeReport>,
}

/// What a run did for one change.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ChangeReport {
    /// The table.
    pub table: String,
    /// The column, or the name of the index.
    pub column: String,
    /// The strategy; `index` for an index.
    pub strategy: String,
    /// Which threads evaluated the expression: `writer`, `readers`, or `nobody` if nothing
    /// was to be filled.
    pub evaluated_by: String,
    /// What counts as empty besides NULL, such as `the default ''`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub empty: Option<String>,
    /// Nanoseconds that the expression takes per row, if they were measured.
    pub expression_ns_per_row: Option<u64>,
    /// Whether this run added the column.
    pub column_added: bool,
    /// Milliseconds that adding column, tables and triggers took.
    pub prepare_ms: f64,
    /// Rows that were verified.
    #[serde(flatten, serialize_with = "under_both_names")]
    pub rows_verified: u64,
    /// The digest of the verified rows.
    pub digest: Option<String>,
    /// More about a set; absent for a column.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set: Option<SetReport>,
    /// More about an index; absent for a column.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<IndexReport>,
}

/// Scripts read the count by its earlier name, too.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
fn under_both_names<S: Serializer>(rows: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    BTreeMap::from([("rows_verified", rows), ("rows_proven", rows)]).serialize(serializer)
}

/// What was built and verified of an index.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct IndexReport {
    /// Seconds for which the build held the write lock; `None` if the index was already built.
    pub build_seconds: Option<f64>,
    /// Entries that it has.
    pub entries: u64,
}

/// What was verified of a set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SetReport {
    /// Adds that this migration made.
    pub adds: u64,
    /// Malformed elements that are left out, counted by what is wrong with them.
    pub malformed: BTreeMap<String, u64>,
    /// `KEY: reason` of some objects with malformed elements.
    pub malformed_examples: Vec<String>,
}

impl SetReport {
    fn new(found: &SetFound) -> Self {
        let named = |(flaw, count): (&Flaw, &u64)| (flaw.to_string(), *count);
        let example = |(key, flaw): &(Position, Flaw)| format!("{key}: {}", flaw.reason());
        Self {
            adds: found.adds,
            malformed: found.flaws.iter().map(named).collect(),
            malformed_examples: found.flawed.iter().map(example).collect(),
        }
    }
}

//! The plan of a SQL file. The engine for SQL files makes it.

use std::time::Duration;

use serde::Serialize;

use super::FillMethod;
use crate::db::Datum;
use crate::job::btree;
use crate::job::options::RunOptions;

/// What a SQL file will do, also the JSON of `plan --json`.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct ScriptPlan {
    /// The migration.
    #[serde(skip)]
    pub migration: String,
    /// The database, as it was named.
    pub database: String,
    /// How many statements earlier runs have finished.
    pub statements_done: usize,
    /// How it runs: `in place`, `cut-over` or `locked`.
    pub way: String,
    /// The line of the statement that has decided the way, unless an option or an earlier run has.
    pub way_line: Option<usize>,
    /// Why it runs that way.
    pub way_reason: String,
    /// The tables that a cut-over builds beside the application's, by the names that they will have.
    pub copies: Vec<String>,
    /// How those are written: as `pages` or as `rows`; `None` without copies.
    pub copy_method: Option<&'static str>,
    /// Why as rows: a clause that follows "because".
    pub copy_method_reason: Option<&'static str>,
    /// The same for large indexes; `None` without copies, unless an index is built online.
    pub index_method: Option<&'static str>,
    /// Why as rows: a clause that follows "because".
    pub index_method_reason: Option<&'static str>,
    /// The rebuilt tables that keep their stored rows, which are only checked. If a row would change, they are copied.
    pub kept_tables: Vec<String>,
    /// The large tables in which the switch itself changes a few rows. If those turn out to be many, they are copied.
    pub tables_changed_in_switch: Vec<String>,
    /// The free disk that the run needs.
    pub disk_bytes: u64,
    /// The time of the one transaction in which the file takes effect; `None` in place, except for a fill of new columns.
    pub switch_seconds: Option<f64>,
    /// The time of the proof of its copies, which `seconds` includes; `None` if it has none.
    pub proof_seconds: Option<f64>,
    /// The temporary disk that the proof needs besides `disk_bytes`. Without it, the run continues unproven.
    pub proof_bytes: Option<u64>,
    /// The statements that are left.
    pub statements: Vec<StatementPlan>,
    /// The time that they take without other users of the database.
    pub seconds: f64,
    /// The longest time for which one of them holds the write lock while the application uses the database.
    pub lock_seconds: f64,
    /// The size of the undo log.
    pub undo_bytes: u64,
    /// What a run writes to the database, its WAL and temporary files without other users of the database.
    pub bytes_written: u64,
    /// The same in the small batches that suit other writers.
    pub bytes_written_beside_writers: u64,
    /// The line of the first statement that drops a column, or a table that the file has not created: it cannot be rolled back after it.
    pub point_of_no_return: Option<usize>,
    /// Whether a run switches the database to WAL mode.
    pub switches_to_wal: bool,
    /// The warnings about all statements, without those that a comment in the file allows.
    pub warnings: Vec<Warning>,
}

/// What the author of a SQL file should know before it runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Warning {
    /// What it is about, such as `dropped-column`. Names stay the same in later releases; `dotfill::guide::plan` lists them.
    pub name: String,
    /// The line on which the statement begins.
    pub line: usize,
    /// What happens, and to what.
    pub message: String,
    /// What avoids it.
    pub remedy: String,
    /// Whether it rests on an estimate that may be far off. `plan --deny` does not fail for such a warning.
    #[serde(skip)]
    #[doc(hidden, alias = "internal")]
    pub is_rough: bool,
}

impl std::fmt::Display for Warning {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}; {}", self.message, self.remedy)
    }
}

/// What one statement will do.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct StatementPlan {
    /// The line on which it begins.
    pub line: usize,
    /// Its beginning.
    pub sql: String,
    /// `update`, `delete` or `insert` if it runs in batches; `None` if it runs in one transaction.
    pub verb: Option<String>,
    /// Whether it is a check or maintenance, which runs after the switch if there is one.
    pub is_upkeep: bool,
    /// Whether it is an `'optimize'` that runs in steps.
    #[serde(skip)]
    #[doc(hidden, alias = "internal")]
    pub merges_search_index: bool,
    /// How it stores its rows, if it updates a large table in place.
    #[serde(flatten)]
    pub fill: FillMethod,
    /// Why it is evaluated whole before its first write, if it is.
    pub evaluated_whole: Option<String>,
    /// The rows that it goes through.
    pub rows_total: u64,
    /// The rows that it writes.
    pub rows_matching: u64,
    /// Whether these numbers were counted, and not scaled from a sample.
    pub is_exact: bool,
    /// Whether they may be far off, because the sample lacks rows on which the statement depends.
    pub may_miss_rows: bool,
    /// Whether it could not be tried, because an earlier statement fails. Its numbers are then 0.
    pub is_untried: bool,
    /// A few of the rows that it writes.
    pub sample: Vec<SampleRow>,
    /// The first row of the sample for which it fails, and why.
    pub failure: Option<String>,
    /// Whether that failure will stop a run. False if it may be due to rows that the sample lacks, or is skipped.
    pub stops_run: bool,
    /// The writes that `rollback` will not undo.
    pub not_undone: Option<String>,
    /// The time that it takes.
    pub seconds: f64,
    /// The longest time for which it holds the write lock.
    pub lock_seconds: f64,
    /// Its part of the undo log.
    pub undo_bytes: u64,
    /// Its part of [`ScriptPlan::bytes_written`].
    pub bytes_written: u64,
    /// Its part of [`ScriptPlan::bytes_written_beside_writers`].
    pub bytes_written_beside_writers: u64,
    /// The application's triggers that it fires, and what each writes.
    pub triggers: Vec<String>,
    /// What foreign key actions do for it.
    pub cascades: Vec<String>,
    /// What cannot be rolled back of it, and what can stop it.
    pub warnings: Vec<String>,
    /// Indexes that would spare a subquery its scan.
    pub indexes_advised: Vec<String>,
    /// The table whose online rebuild it is a part of.
    pub rebuilds: Option<String>,
    /// The disk that the copy of that table needs until the old rows are deleted.
    pub copy_bytes: u64,
    /// Both ways to build the index, if it creates one.
    pub index_ways: Option<IndexWays>,
    /// What it costs the other replicas, if its table is replicated.
    pub fleet: Option<FleetCost>,
}

/// The cost of an index that is built in one transaction, and of one that is built online.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct IndexWays {
    /// The time of the one transaction, for all of which other writers wait.
    pub locking_seconds: f64,
    /// The size of the index; the WAL of that transaction is as large.
    pub index_bytes: u64,
    /// The time of the online build without other users of the database.
    pub online_seconds: f64,
    /// The disk that the online build needs: the index, and its sorted entries.
    pub online_bytes: u64,
    /// The limit of the WAL during the online build.
    pub online_wal_bytes: u64,
    /// Whether a run with these options builds it online.
    pub is_online: bool,
}

impl IndexWays {
    /// How many times as long as its statement an online build takes without other users of the database.
    #[doc(hidden, alias = "internal")]
    pub const ONLINE_SLOWDOWN: f64 = 1.5;
    /// A smaller index usually needs no temporary file.
    const SORTED_IN_MEMORY_BYTES: u64 = 8 << 20;

    /// Both ways, from the cost of the statement.
    #[doc(hidden, alias = "internal")]
    pub fn estimate(locking_seconds: f64, index_bytes: u64, options: &RunOptions) -> Self {
        let lock = Duration::try_from_secs_f64(locking_seconds).unwrap_or(Duration::MAX);
        Self {
            locking_seconds,
            index_bytes,
            online_seconds: locking_seconds * Self::ONLINE_SLOWDOWN,
            online_bytes: index_bytes
                .saturating_mul(1 + u64::from(index_bytes > Self::SORTED_IN_MEMORY_BYTES)),
            online_wal_bytes: options.tuning.wal_bytes_max.min(index_bytes),
            is_online: btree::prefers_online(&options.sql, lock),
        }
    }
}

/// One row before and after a statement.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct SampleRow {
    /// The key of the row that is updated or deleted, or that an inserted row comes from; as SQL literals.
    pub key: Option<String>,
    /// The columns of `before`, and of `after` unless the row is inserted.
    pub columns: Vec<String>,
    /// Their values now; none for an inserted row.
    pub before: Vec<Datum>,
    /// Their values afterwards; none for a deleted row.
    pub after: Vec<Datum>,
}

/// What a statement costs a fleet.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct FleetCost {
    /// The change records that this node writes, at most. Every other replica merges as many.
    pub change_records: u64,
    /// The bytes of their fields, sent to each other replica.
    pub wire_bytes_per_replica: u64,
    /// Whether a `column` change could derive the same values on each replica, without any change record.
    pub could_be_derived: bool,
}

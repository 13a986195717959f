//! The plan: what will be done to a database, and what each way of doing it costs.

use std::path::Path;

use rusqlite::Connection;
use serde::Serialize;

use super::column::plan_column;
use super::index::plan_index;
use super::publication::PublicationCost;
use super::set::plan_set;
use super::{Cells, Cost, Example, IndexPlan, SetPlan, application};
use crate::db::crdt::reader;
use crate::db::{DbError, Sql};
use crate::derived::kind::column::resolve::resolve_column;
use crate::derived::kind::column::triggers::UserTrigger;
use crate::derived::kind::resolve::{At, Origin};
use crate::derived::kind::set::resolve::resolve_set;
use crate::job::error::Result;
use crate::job::state::Strategy;
use crate::migration::{Change, Migration};

/// Rows of one range, which is one batch of a run that is alone.
pub(super) const BATCH_ROWS: u64 = 10_000;

/// How a plan is made.
#[derive(Clone, Copy, Debug)]
pub struct PlanOptions {
    /// Replicas of the fleet, at least 1 (0 counts as 1). The default, 1, is the estimate for this file
    /// alone: nothing travels.
    pub replicas: u64,
    /// Reads whole tables, so that counts are exact. Off by default: a plan takes seconds at most.
    pub exact: bool,
    /// Rows that are sampled per table, at most. 20,000 by default: enough that page splits
    /// average out, few enough for a fraction of a second.
    pub sample_rows_max: u64,
    /// Change records that `replicate` will write per transaction, as `run` is told. 200 by
    /// default.
    pub records_per_transaction: u64,
}

impl Default for PlanOptions {
    fn default() -> Self {
        Self { replicas: 1, exact: false, sample_rows_max: 20_000, records_per_transaction: 200 }
    }
}

/// What a migration will do to one database.
#[derive(Clone, Debug, Serialize)]
pub struct Plan {
    /// The migration's id.
    #[serde(skip)]
    pub migration: String,
    /// The database, as the caller named it.
    pub database: String,
    /// Replicas that the estimate is for.
    pub replicas: u64,
    /// The columns and sets, in the order in which they are filled.
    pub changes: Vec<ChangePlan>,
    /// The indexes, in the order in which they are built.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub indexes: Vec<IndexPlan>,
    /// The statements of a SQL file, which `plan` adds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub script: Option<crate::job::report::planned::ScriptPlan>,
    /// What the application needs in order to keep working meanwhile.
    pub application: Vec<String>,
}

/// What one change will do.
#[derive(Clone, Debug, Serialize)]
pub struct ChangePlan {
    /// The table.
    pub table: String,
    /// The column.
    pub column: String,
    /// Whether the column is there already.
    pub column_exists: bool,
    /// Whether cr-sqlite replicates the table.
    pub replicated: bool,
    /// Rows of the table, counted.
    pub rows: u64,
    /// Rows of the sample that the estimate comes from.
    pub sample_rows: u64,
    /// Bytes of a stored row, on average.
    pub row_bytes: u64,
    /// What kind of key the table has.
    pub key_kind: String,
    /// Ranges of 10,000 rows that a run cuts it into.
    pub ranges: u64,
    /// The chosen strategy.
    pub strategy: Strategy,
    /// Why it was chosen.
    pub why: String,
    /// The cells.
    pub cells: Cells,
    /// Some rows that will be filled, before and after; none for a set.
    pub examples: Vec<Example>,
    /// What each way costs.
    pub costs: Vec<Cost>,
    /// The application's triggers that will fire.
    pub triggers: Vec<UserTrigger>,
    /// What the chosen strategy leaves to be done or known.
    pub to_do: Vec<String>,
    /// What the first sampled row said that cannot be filled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub row_error: Option<String>,
    /// What may be wrong or better otherwise.
    pub hints: Vec<String>,
    /// More about a set, whose rows are objects and whose cells are elements; absent for a column.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set: Option<SetPlan>,
}

impl ChangePlan {
    /// The cost of the chosen strategy.
    pub fn chosen(&self) -> Option<&Cost> {
        self.costs.iter().find(|cost| cost.chosen)
    }
}

impl Plan {
    /// Bytes by which the database file will grow: the chosen strategies of all changes.
    pub fn file_bytes(&self) -> u64 {
        let chosen = self.changes.iter().filter_map(ChangePlan::chosen).map(|cost| cost.file_bytes);
        let indexes = self.indexes.iter().map(|index| index.cost.file_bytes);
        chosen.chain(indexes).fold(0, u64::saturating_add)
    }

    /// Bytes that the run will write to the WAL, the database and temporary files, without a writer beside it.
    #[doc(hidden, alias = "internal")]
    pub fn bytes_written(&self) -> u64 {
        use super::cost::bytes_written;
        let chosen = self.changes.iter().filter_map(ChangePlan::chosen);
        let indexes =
            self.indexes.iter().map(|it| bytes_written(it.cost.wal_bytes) + it.cost.temp_bytes);
        chosen.map(|cost| bytes_written(cost.wal_bytes)).chain(indexes).fold(0, u64::saturating_add)
    }
}

/// Bytes by which the file at `path` will grow when `migration` runs; the WAL comes on top.
pub fn predicted_growth(path: &Path, migration: &Migration) -> Result<u64> {
    Ok(plan(path, migration, &PlanOptions::default())?.file_bytes())
}

/// Plans `migration` for the database at `path`, which is only read.
pub fn plan(path: &Path, migration: &Migration, options: &PlanOptions) -> Result<Plan> {
    Ok(plan_with_publication(path, migration, options)?.0)
}

/// As [`plan`], with what `publish` would cost afterwards, if it applies.
pub fn plan_with_publication(
    path: &Path,
    migration: &Migration,
    options: &PlanOptions,
) -> Result<(Plan, Option<PublicationCost>)> {
    crate::db::unlocked::repeat_if_changed(path, || plan_once(path, migration, options))
}

fn plan_once(
    path: &Path,
    migration: &Migration,
    options: &PlanOptions,
) -> Result<(Plan, Option<PublicationCost>)> {
    let mut publication: Option<PublicationCost> = None;
    let mut conn = reader(path)?;
    let (mut changes, mut indexes) = (Vec::new(), Vec::new());
    for (n, change) in migration.changes.iter().enumerate() {
        match change {
            Change::Column(change) => {
                let resolved = resolve_column(&mut conn, At(migration, n), change, Origin::Rows)?
                    .before_others();
                let id = migration.id.as_str();
                let (column, cost) = plan_column(&conn, id, change, resolved, options)?;
                changes.push(column);
                if let Some(cost) = cost {
                    *publication.get_or_insert_default() += cost;
                }
            }
            Change::OrSet(change) => {
                let set = resolve_set(&conn, At(migration, n), change, Origin::Rows)?;
                changes.push(plan_set(&conn, &set, options)?);
            }
            Change::Index(change) => indexes.push(plan_index(&conn, migration, n, change)?),
            _ => return Err(At(migration, n).needs_server()),
        }
    }
    let adds = |one: &ChangePlan| {
        one.set.is_none() && !one.column_exists && one.strategy != Strategy::Generated
    };
    let plan = Plan {
        application: application::needs(path, changes.iter().any(adds)),
        migration: migration.id.as_str().to_owned(),
        database: path.display().to_string(),
        replicas: options.replicas.max(1),
        changes,
        indexes,
        script: None,
    };
    Ok((plan, publication))
}

pub(super) fn free_bytes(conn: &Connection) -> Result<u64, DbError> {
    Ok(conn.setting::<u64>("freelist_count")? * conn.setting::<u64>("page_size")?)
}

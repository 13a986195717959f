//! Runs the author's own statements in a private database that has some of the source rows: a slice.
//!
//! Affinity, defaults, conflict clauses, triggers and foreign keys are therefore those of `SQLite`.

pub(super) mod blame;
mod execute;
pub(super) mod failure;
pub(super) mod input;
mod load;
mod orphans;
pub(super) mod partitions;
pub(super) mod range;
mod table;
#[cfg(test)]
mod tests;
mod transfer;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rusqlite::{Connection, Transaction};
use typed_index_collections::TiVec;

use self::failure::{OnFailure, RowFailure, name_statement, name_unskippable};
use self::input::{SliceInput, SliceLimit};
use super::analyse::file::PlannedFile;
use super::analyse::flow::Flow;
use super::analyse::groups::Group;
use super::analyse::matching::KeySearch;
use super::analyse::plan::{CopyPlan, Plan};
use super::special::assigned_ids::{KeptIds, SliceIds};
use super::special::inherited_indexes::SliceCheck;
use super::special::utf16;
use super::tables::CutoverTables;
use super::tables::block_index::BlockIndexes;
use super::tables::write_log::{self, Dirty, Images, NoVeto};
use crate::analyse::rehearse::Step;
use crate::connection::Equipment;
use crate::db::{self, DbError, Doing, Sql};
use crate::function::Remembered;
use crate::job::Job;
use crate::job::awaited::Awaited;
use crate::job::error::Result;
use crate::job::readers::Readers;
use crate::job::thresholds::thresholds;
use crate::lineage::index_types::StepId;
use crate::migration::Migration;

pub(crate) const WHAT: &str = "compute a slice of the rows";

/// Computes slices. It never writes the application's database, and any thread may use it.
#[derive(Clone)]
pub(crate) struct SliceRunner<'w> {
    pub plan: &'w Plan,
    pub steps: &'w [Step],
    pub kept_ids: &'w KeptIds,
    /// `None` for another instant, at which a row may have other values.
    block_indexes: Option<&'w BlockIndexes>,
    migration: &'w Migration,
    /// The application's database.
    pub db: PathBuf,
    pub encoding: String,
    pub equipment: &'w Equipment,
    pub functions: &'w Remembered,
    pub readers: Arc<Readers>,
    cancel: Arc<AtomicBool>,
    pub on_failure: OnFailure,
    pub awaited: Option<Awaited>,
    /// Statements that add partitions to a slice, in its snapshot.
    adds_values: &'w str,
    /// Whether slices also load the columns that seem to be unused.
    loads_all: bool,
    /// Whether a slice ends once it has listed the ids that are to be kept.
    pub only_lists_ids: bool,
    index_check: SliceCheck,
    /// The source rows of all slices so far.
    loaded: Arc<AtomicU64>,
}

/// A private database with some source rows, in which the file runs.
pub(crate) struct Slice {
    pub conn: Connection,
    /// For each step, the rows that it has written.
    pub written: TiVec<StepId, u64>,
    pub ids: SliceIds,
    /// The result of [`SliceCheck::hash_sources`].
    indexed_values: Vec<u128>,
    /// See [`SliceInput::searches`].
    searches: bool,
    /// Whether it has all rows of its sources.
    is_whole: bool,
    /// The operations that it runs to see whether they fail. It ends with the last of them.
    checked: BTreeSet<usize>,
    /// The operations of those checks for which a [probe](crate::lineage::Probe) has a row.
    pub with_probed_rows: BTreeSet<usize>,
    /// It has no table, and runs no operation, of any other group.
    groups: BTreeSet<Group>,
}

/// The statements of the file that a slice runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Statements {
    All,
    /// None that writes rows. This gives a skipped row the new shape of its table.
    SchemaOnly,
}

/// How many rows a private database will hold, which decides the size of its cache.
#[derive(Clone, Copy)]
pub(crate) enum Capacity {
    SomeRows,
    WholeTables,
}

impl<'w> SliceRunner<'w> {
    pub fn new(
        job: &Job<'_>,
        PlannedFile { plan, steps, migration }: PlannedFile<'w>,
        equipment: &'w Equipment,
        functions: &'w Remembered,
        tables: &'w CutoverTables<'w>,
    ) -> Result<Self, DbError> {
        Ok(Self {
            plan,
            steps,
            kept_ids: &tables.kept_ids,
            block_indexes: Some(&tables.block_indexes),
            migration,
            db: job.db.clone(),
            encoding: job.conn().setting("encoding")?,
            equipment,
            functions,
            readers: Arc::clone(&job.pace.readers),
            cancel: Arc::clone(&job.options.cancel),
            on_failure: if job.options.sql.skip_errors { OnFailure::Skip } else { OnFailure::Stop },
            awaited: job.options.sql.engine.awaited.clone(),
            adds_values: "",
            loads_all: false,
            only_lists_ids: false,
            loaded: Arc::default(),
            index_check: tables.inherited.slice_check(),
        })
    }

    pub fn file(&self) -> PlannedFile<'w> {
        PlannedFile { plan: self.plan, steps: self.steps, migration: self.migration }
    }

    /// How many source rows it and its variants have loaded into slices.
    pub fn loaded_rows(&self) -> u64 {
        self.loaded.load(Ordering::Relaxed)
    }

    /// A runner for the ranges of `copy`, with the shortcuts that its proof or its verification will check.
    pub fn for_first_copy(&self, copy: &CopyPlan) -> Self {
        let is_verified_later = !self.file().calls_functions(copy);
        let index_check = if is_verified_later { SliceCheck::NONE } else { self.index_check };
        Self { index_check, ..self.clone() }
    }

    /// A runner whose slices also load the columns that seem to be unused.
    pub fn loading_all_columns(&self) -> Self {
        Self { loads_all: true, ..self.clone() }
    }

    /// A runner whose slices end once they have listed the ids that are to be kept.
    pub fn only_listing_ids(&self) -> Self {
        Self { only_lists_ids: true, ..self.clone() }
    }

    /// A runner whose slices have another instant.
    pub fn with_equipment(&self, equipment: &'w Equipment) -> Self {
        Self { equipment, block_indexes: None, ..self.clone() }
    }

    /// A runner that executes `sql` in the snapshot of each slice, to add partitions to it.
    pub fn adding_partitions(&self, sql: &'w str) -> Self {
        Self { adds_values: sql, ..self.clone() }
    }

    /// Runs the file on `input`.
    ///
    /// # Errors
    /// [`crate::job::error::RunError::Statement`] with `SQLite`'s bare message if a statement fails for these rows.
    pub fn compute(&self, input: SliceInput<'_>, limit: &SliceLimit) -> Result<Slice> {
        let compute = || self.compute_with(input, Statements::All, limit);
        self.awaited
            .as_ref()
            .map_or_else(compute, |rows| rows.retry(&self.db, &self.cancel, compute))
    }

    /// Gives the one row of `input`, which is skipped because of `failure`, the new shape of its table.
    fn compute_skipped(
        &self,
        input: SliceInput<'_>,
        failure: &RowFailure,
        limit: &SliceLimit,
    ) -> Result<Slice> {
        self.compute_with(input, Statements::SchemaOnly, limit)
            .map_err(|error| name_unskippable(failure, error))
    }

    fn compute_with(
        &self,
        input: SliceInput<'_>,
        statements: Statements,
        limit: &SliceLimit,
    ) -> Result<Slice> {
        let (mut slice, uses) = load::prepare(self, input, statements, limit)?;
        if let Some(step) = execute::run_file(self, &mut slice, &uses, &input.checks(self.plan))? {
            // Deferred foreign keys are checked now.
            let committed = db::commit_private(&slice.conn).doing(WHAT);
            committed.map_err(|error| name_statement(self.file(), step, error.into()))?;
            for copy in input.copies() {
                utf16::check_texts(self.file(), &slice.conn, copy)?;
            }
        }
        self.index_check.compare(&slice.conn, input.copies(), &slice.indexed_values)?;
        Ok(slice)
    }

    /// The rows of `flow` that the images in `logs` affect.
    pub fn find_dirty(
        &self,
        flow: &Flow,
        no_veto: &NoVeto,
        logs: &[Images<'_>],
        limit: &SliceLimit,
    ) -> Result<Dirty> {
        let sources = &self.plan.sources;
        self.read_within(limit, |conn| {
            let find = |search: KeySearch<'_>, rows: &str| {
                self.block_indexes
                    .map_or(Ok(None), |all| all.find((conn, "main"), sources, search, rows))
            };
            Ok(write_log::dirty_by(conn, sources, flow, logs, (no_veto, &find))?)
        })
    }

    /// Reads the application's database in one snapshot, until `limit`.
    pub fn read_within<T>(
        &self,
        limit: &SliceLimit,
        work: impl FnOnce(&Connection) -> Result<T>,
    ) -> Result<T> {
        self.readers.read_long(|conn| {
            self.equipment.equip(conn)?;
            self.limit(conn, limit)?;
            let done = work(&*self.begin_snapshot(conn)?)?;
            db::interrupt::never(conn)?;
            Ok(done)
        })
    }

    /// The same for a short piece of work, which the writer may wait for.
    pub fn read_briefly<T>(&self, work: impl FnOnce(&Connection) -> Result<T>) -> Result<T> {
        self.readers.prepare_to_observe()?;
        self.readers.read(|conn| {
            self.equipment.equip(conn)?;
            work(&*self.begin_snapshot(conn)?)
        })
    }

    /// Begins a snapshot of the application's database. Whatever a copy or a check depends on must be read in such a snapshot,
    /// because the watch for writes without triggers then knows those rows.
    pub fn begin_snapshot<'c>(&self, conn: &'c Connection) -> Result<Transaction<'c>> {
        let snapshot = conn.unchecked_transaction().doing("begin a snapshot")?;
        self.readers.observe(conn, "main").map(|()| snapshot)
    }

    /// A private database. It moves to a file once it outgrows its cache.
    pub fn open_empty(
        &self,
        capacity: Capacity,
        limit: &SliceLimit,
    ) -> Result<Connection, DbError> {
        let mut conn = db::open_private("").doing(WHAT)?;
        let journal =
            if self.steps.iter().any(|step| step.calls_functions) { "DELETE" } else { "OFF" };
        let cache = match capacity {
            Capacity::SomeRows => thresholds().slice_cache_kib,
            Capacity::WholeTables => thresholds().whole_cache_kib,
        };
        conn.pragma_update(None, "encoding", &self.encoding).doing(WHAT)?;
        conn.execute_batch(&format!("PRAGMA cache_size = -{cache}; PRAGMA journal_mode = {journal}; PRAGMA foreign_keys = OFF")).doing(WHAT)?;
        self.equipment.equip(&conn)?;
        db::absent::refuse_collations(&conn).doing(WHAT)?;
        self.limit(&mut conn, limit).map(|()| conn)
    }

    /// Ends the statements of `conn` at a signal, and at `limit`.
    fn limit(&self, conn: &mut Connection, limit: &SliceLimit) -> Result<(), DbError> {
        let (cancel, limit) = (Arc::clone(&self.cancel), limit.clone());
        db::interrupt::when(conn, 20_000, move || cancel.load(Ordering::Relaxed) || limit.is_over())
    }
}

//! The tables, triggers and indexes that a cut-over keeps in the application's database.

pub(super) mod activity;
pub(super) mod appends;
pub(super) mod block_index;
pub(super) mod copy_table;
mod first_digests;
pub(super) mod rows;
pub(super) mod skipped;
pub(super) mod storage;
pub(super) mod unique;
pub(super) mod unique_search;
pub(super) mod unlogged;
pub(super) mod unreached;
pub(super) mod write_log;
pub(super) mod writer;

use rusqlite::Connection;
use typed_index_collections::TiVec;

use self::activity::Activity;
use self::block_index::BlockIndexes;
use self::copy_table::{CopyTable, CopyTables};
use self::skipped::SkippedRows;
use self::unique::{Suspects, UniqueIndex, UniqueIndexes};
use self::unlogged::{Starts, Unlogged};
use self::write_log::{NoVeto, SourceLog};
use super::analyse::plan::{CopyPlan, Plan};
use super::slice::SliceRunner;
use super::special::assigned_ids::KeptIds;
use super::special::few_changes::Candidates;
use super::special::inherited_indexes::InheritedIndexes;
use super::special::kept_records;
use super::special::row_counts::RowCounts;
use super::state::State;
use crate::db::{self, DbError, Doing};
use crate::job::Job;
use crate::job::btree::NewIndex;
use crate::job::error::Result;
use crate::lineage::index_types::CopyId;
use crate::runner::unlogged::Start;
use crate::statement::ledger::Ledger;

/// The names and definitions of those objects, which follow from the plan.
pub(crate) struct CutoverTables<'p> {
    /// The beginning of all their names.
    pub prefix: String,
    pub copies: CopyTables<'p>,
    pub logs: Vec<SourceLog<'p>>,
    pub unlogged: Unlogged,
    /// The indexes that are built on the copies.
    pub copy_indexes: Vec<NewIndex>,
    /// The indexes that the file creates on tables without a copy.
    pub prebuilt: Vec<NewIndex>,
    pub inherited: InheritedIndexes<'p>,
    pub unique: UniqueIndexes<'p>,
    pub candidates: Candidates<'p>,
    pub row_counts: RowCounts<'p>,
    pub kept_ids: KeptIds,
    pub skipped: SkippedRows,
    pub activity: Activity,
    pub block_indexes: BlockIndexes,
    pub no_veto: TiVec<CopyId, NoVeto>,
}

impl<'p> CutoverTables<'p> {
    pub fn new(plan: &'p Plan, ledger: &Ledger, state: &State) -> Self {
        let prefix = super::state::prefix(ledger.n);
        let copy_table =
            |(at, copy): (CopyId, &'p CopyPlan)| CopyTable::new(copy, format!("{prefix}copy{at}"));
        let copies: CopyTables<'p> = plan.copies.iter_enumerated().map(copy_table).collect();
        let inherited = InheritedIndexes::new(plan, &copies, state.indexes);
        let log = |(at, columns)| {
            SourceLog::new(at, &plan.sources[at], format!("{prefix}log{at}"), columns)
                .marking(plan.unread.get(&at))
        };
        let kept_ids = KeptIds::new(plan, format!("{prefix}ids"));
        let (mut prebuilt, mut uniques) = (Vec::new(), Vec::new());
        for one in &plan.prebuilt {
            let (table, step) =
                (&plan.sources[one.source].table, plan.operations[one.operation].step);
            let twin = one.index.twin(&format!("{prefix}index{}", one.operation), &table.name);
            let unique = UniqueIndex {
                index: &one.index,
                table,
                stored_in: table.name.to_string(),
                ours: twin.name.to_string(),
                step,
            };
            let is_checked = one.index.is_unique && !plan.deletes_duplicates_of(one.operation);
            uniques.extend(is_checked.then_some(unique));
            prebuilt.push(twin);
        }
        let mut copy_indexes = Vec::new();
        for copy_table in &copies {
            let (copy, Some(storage)) = (copy_table.copy, copy_table.copy.storage()) else {
                continue;
            };
            for (at, mut twin) in inherited.left_to_build(copy_table) {
                if let Some(table) = plan.kept_table(copy) {
                    twin = storage.indexes[at].twin(&kept_records::built_name(&twin), table);
                    prebuilt.push(twin.clone());
                } else {
                    copy_indexes.push(twin.clone());
                }
                let Some(index) = storage.indexes.get(at).filter(|index| index.is_unique) else {
                    continue;
                };
                let step = plan
                    .creator_of(&index.name)
                    .map_or_else(|| plan.last_step(copy), |one| one.step);
                uniques.push(UniqueIndex {
                    index,
                    table: &copy.shape.table,
                    stored_in: twin.table.into(),
                    ours: twin.name.into(),
                    step,
                });
            }
        }
        let logs: Vec<_> = plan.tracked().into_iter().map(log).collect();
        let suspects = Suspects(format!("{prefix}suspects"));
        Self {
            candidates: Candidates::new(plan, &prefix),
            row_counts: RowCounts::new(plan),
            skipped: SkippedRows::new(&prefix, ledger),
            activity: Activity::of(ledger.n),
            block_indexes: BlockIndexes::default(),
            no_veto: copies.iter().map(|_| NoVeto::default()).collect(),
            prefix,
            copies,
            unlogged: Unlogged::default(),
            logs,
            kept_ids,
            prebuilt,
            copy_indexes,
            inherited,
            unique: UniqueIndexes { indexes: uniques, suspects },
        }
    }

    pub fn create(&self, conn: &Connection) -> Result<(), DbError> {
        let what = "create the copies";
        let tables = self.logs.iter().map(SourceLog::create).chain([self.unique.suspects.create()]);
        let mut tables = tables.chain(self.kept_ids.create());
        tables.try_for_each(|sql| conn.execute_batch(&sql)).doing(what)?;
        self.activity.create(conn)?;
        db::witness::create(conn, &format!("{}witness", self.prefix), false)?;
        CopyTable::create_all(conn, &self.copies)?;
        self.logs.iter().try_for_each(|log| log.triggers(conn)?.create(conn))
    }

    /// Whether its tables exist, its triggers have recorded every write, and no rows have got other numbers.
    pub fn is_intact(&self, conn: &Connection) -> Result<bool, DbError> {
        let witness = format!("{}witness", self.prefix);
        let names =
            self.copies.iter().map(|one| &one.name).chain(self.logs.iter().map(|log| &log.name));
        let names = names.chain(&self.kept_ids.table).chain([&self.unique.suspects.0, &witness]);
        for name in
            names.map(String::as_str).chain(self.copies.iter().map(CopyTable::searched_table))
        {
            if !db::has_table(conn, name)? {
                return Ok(false);
            }
        }
        for log in &self.logs {
            // Triggers that mark no write, as those of version 5, only cause more slices.
            let has_all =
                |log: &SourceLog<'_>| Ok::<_, DbError>(log.triggers(conn)?.lost(conn)?.is_empty());
            if !has_all(log)? && !has_all(&log.clone().marking(None))? {
                return Ok(false);
            }
        }
        Ok(!db::witness::was_renumbered(conn, &witness)?)
    }

    /// Begins to look for writes that no trigger logs, unless that has begun.
    pub fn watch_unlogged_writes(&self, job: &mut Job<'_>, slices: &SliceRunner<'_>) -> Result<()> {
        if !self.unlogged.has_begun() {
            let starts = Starts::new(slices.plan, &|| Start::new(job, slices.equipment, 0))?;
            self.unlogged.begin(job.conn(), &starts, slices.plan, &self.logs)?;
        }
        self.unlogged.end_early(job)
    }

    /// How many images the logs have.
    pub fn backlog(&self, conn: &Connection) -> Result<u64> {
        Ok(self.logs.iter().map(|log| log.backlog(conn)).sum::<Result<u64, _>>()?)
    }
}

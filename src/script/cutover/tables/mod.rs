//! The tables, triggers and indexes that a cut-over keeps in the database.

pub(crate) mod activity;
pub(crate) mod copy_table;
pub(crate) mod rows;
pub(crate) mod skipped;
pub(crate) mod storage;
pub(crate) mod unique;
pub(crate) mod write_log;

use rusqlite::Connection;

use self::activity::Activity;
use self::copy_table::CopyTable;
use self::skipped::SkippedRows;
use self::unique::{Suspects, UniqueIndex};
use self::write_log::SourceLog;
use super::analyse::plan::{CopyLayout, CopyPlan, Plan};
use super::catch_up::checking::Following;
use super::slice::SliceRunner;
use super::special::assigned_ids::kept::KeptIds;
use super::special::assigned_ids::order::IdOrder;
use super::special::assigned_ids::spent::SpentIds;
use super::special::counters::RowCounts;
use super::special::inherited_indexes::matching::Inherited;
use super::undo::Fingerprints;
use crate::db::{self, DbError, Doing};
use crate::job::btree::NewIndex;
use crate::job::error::RunError;
use crate::script::analyse::rehearse::place;
use crate::script::ledger::Ledger;

/// What a cut-over has in the database.
pub(crate) struct CutoverTables<'p> {
    pub prefix: String,
    pub copies: Vec<CopyTable<'p>>,
    pub logs: Vec<SourceLog<'p>>,
    pub kept_ids: KeptIds,
    pub prebuilt: Vec<NewIndex>,
    pub uniques: Vec<UniqueIndex<'p>>,
    pub suspects: Suspects,
    pub checks: Following,
    pub row_counts: RowCounts,
    pub spent_ids: SpentIds,
    pub id_order: IdOrder,
    pub skipped: SkippedRows,
    pub activity: Activity,
    /// Whether copies take over the indexes that they leave unchanged.
    pub inherits: bool,
}

impl<'p> CutoverTables<'p> {
    pub fn new(plan: &'p Plan, ledger: &Ledger, is_undoable: bool, inherits: bool) -> Self {
        let prefix = super::state::prefix(ledger.n);
        let copy_table = |(at, copy): (usize, &'p CopyPlan)| {
            let fingerprints =
                is_undoable.then(|| Fingerprints::of(plan, copy, format!("{prefix}wrote{at}")));
            let mut copy_table =
                CopyTable::new(copy, format!("{prefix}copy{at}"), fingerprints.flatten());
            copy_table.counted = plan.counted_table(copy);
            copy_table
        };
        let copies: Vec<CopyTable<'p>> = plan.copies.iter().enumerate().map(copy_table).collect();
        let log = |(at, columns)| {
            SourceLog::new(at, &plan.sources[at], format!("{prefix}log{at}"), columns)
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
                stored_in: table.name.clone(),
                ours: twin.name.clone(),
                step,
            };
            uniques.extend(one.index.is_unique.then_some(unique));
            prebuilt.push(twin);
        }
        for copy_table in &copies {
            let (copy, CopyLayout::Table(storage)) = (copy_table.copy, &copy_table.copy.layout)
            else {
                continue;
            };
            for (at, twin) in copy_table.indexes(inherits) {
                let Some(index) = storage.indexes.get(at).filter(|index| index.is_unique) else {
                    continue;
                };
                let step = plan
                    .creator_of(&index.name)
                    .map_or_else(|| plan.last_step(copy), |one| one.step);
                uniques.push(UniqueIndex {
                    index,
                    table: &copy.shape.table,
                    stored_in: copy_table.name.clone(),
                    ours: twin.name,
                    step,
                });
            }
        }
        let (logs, suspects) =
            (plan.tracked().into_iter().map(log).collect(), Suspects(format!("{prefix}suspects")));
        Self {
            skipped: SkippedRows::new(&prefix, ledger),
            activity: Activity::of(ledger.n),
            prefix,
            copies,
            logs,
            kept_ids,
            prebuilt,
            uniques,
            suspects,
            checks: Following::default(),
            row_counts: RowCounts::default(),
            spent_ids: SpentIds::default(),
            id_order: IdOrder::default(),
            inherits,
        }
    }

    /// Names the file's statement, instead of an index of ours, in an `error` of that index. An error that names a copy
    /// is blamed on its first index with an expression.
    pub fn name_index(&self, slices: &SliceRunner<'_>, error: RunError) -> RunError {
        let RunError::Index { index: ours, problem, .. } = &error else { return error };
        let plan = slices.plan;
        let prebuilt =
            self.prebuilt.iter().zip(&plan.prebuilt).filter(|(twin, _)| twin.name == *ours);
        let prebuilt =
            prebuilt.map(|(_, one)| (&one.index.name, &plan.sources[one.source].table.name));
        let of_copies = self.copies.iter().flat_map(|copy_table| {
            let indexes = match &copy_table.copy.layout {
                CopyLayout::Table(storage) => &storage.indexes[..],
                CopyLayout::Search(_) => &[],
            };
            let pairs = copy_table.indexes(false).into_iter().map(|(_, twin)| twin).zip(indexes);
            let pairs = pairs.filter(|(twin, index)| {
                twin.name == *ours || copy_table.name == *ours && index.has_expression()
            });
            pairs.map(|(_, index)| (&index.name, &copy_table.copy.name))
        });
        let Some((index, table)) = prebuilt.chain(of_copies).next() else {
            return error;
        };
        let named = RunError::Index {
            index: index.clone(),
            table: table.clone(),
            problem: problem.clone(),
        };
        match plan.creator_of(index) {
            Some(one) => RunError::Statement {
                at: place(slices.migration, &slices.steps[one.step].statement),
                problem: named.to_string(),
            },
            None => named,
        }
    }

    /// The indexes that the copies take over, each with the table that has it and the index that it becomes.
    pub fn inherited(&self, plan: &'p Plan) -> Vec<(&'p Inherited, &'p str, NewIndex)> {
        let mut all = Vec::new();
        for copy_table in self.copies.iter().filter(|_| self.inherits) {
            let (copy, twins) = (copy_table.copy, copy_table.indexes(false));
            for one in &copy.inheritance.indexes {
                let table = &plan.sources[copy.flow.nodes[0].source].table.name;
                all.push((one, table.as_str(), twins[one.at].1.clone()));
            }
        }
        all
    }

    pub fn create(&self, conn: &Connection) -> Result<(), DbError> {
        let what = "create the copies";
        let tables = self.logs.iter().map(SourceLog::create).chain([self.suspects.create()]);
        let mut tables = tables.chain(self.kept_ids.create());
        tables.try_for_each(|sql| conn.execute_batch(&sql)).doing(what)?;
        self.activity.create(conn)?;
        db::witness::create(conn, &format!("{}witness", self.prefix), false)?;
        self.copies.iter().try_for_each(|copy_table| copy_table.create(conn))?;
        self.logs.iter().try_for_each(|log| log.triggers(conn)?.create(conn))
    }

    /// Whether its tables exist, its triggers have recorded every write, and no rows have got other numbers.
    pub fn is_intact(&self, conn: &Connection) -> Result<bool, DbError> {
        let witness = format!("{}witness", self.prefix);
        let names =
            self.copies.iter().map(|one| &one.name).chain(self.logs.iter().map(|log| &log.name));
        let fingerprints =
            self.copies.iter().flat_map(|copy_table| &copy_table.fingerprints).map(|one| &one.name);
        let names =
            names.chain(self.copies.iter().flat_map(|one| &one.finder)).chain(&self.kept_ids.table);
        for name in names.chain(fingerprints).chain([&self.suspects.0, &witness]) {
            if !db::has_table(conn, name)? {
                return Ok(false);
            }
        }
        for log in &self.logs {
            if !log.triggers(conn)?.lost(conn)?.is_empty() {
                return Ok(false);
            }
        }
        Ok(!db::witness::was_renumbered(conn, &witness)?)
    }
}

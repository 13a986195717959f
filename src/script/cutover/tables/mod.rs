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
use self::copy_table::Shadow;
use self::skipped::SkippedRows;
use self::unique::{Suspects, Unique};
use self::write_log::WriteLog;
use super::analyse::plan::{Copy, Layout, Plan};
use super::catch_up::checking::Following;
use super::slice::Workshop;
use super::special::assigned_ids::kept::Numbers;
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
pub(crate) struct Site<'p> {
    pub prefix: String,
    pub shadows: Vec<Shadow<'p>>,
    pub logs: Vec<WriteLog<'p>>,
    pub numbers: Numbers,
    pub prebuilt: Vec<NewIndex>,
    pub uniques: Vec<Unique<'p>>,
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

impl<'p> Site<'p> {
    pub fn new(plan: &'p Plan, ledger: &Ledger, is_undoable: bool, inherits: bool) -> Self {
        let prefix = super::state::prefix(ledger.n);
        let shadow = |(at, copy): (usize, &'p Copy)| {
            let fingerprints =
                is_undoable.then(|| Fingerprints::of(plan, copy, format!("{prefix}wrote{at}")));
            let mut shadow = Shadow::new(copy, format!("{prefix}copy{at}"), fingerprints.flatten());
            shadow.counted = plan.counted_table(copy);
            shadow
        };
        let shadows: Vec<Shadow<'p>> = plan.copies.iter().enumerate().map(shadow).collect();
        let log = |(at, columns)| {
            WriteLog::new(at, &plan.sources[at], format!("{prefix}log{at}"), columns)
        };
        let numbers = Numbers::new(plan, format!("{prefix}ids"));
        let (mut prebuilt, mut uniques) = (Vec::new(), Vec::new());
        for one in &plan.prebuilt {
            let (table, step) =
                (&plan.sources[one.source].table, plan.operations[one.operation].step);
            let twin = one.index.twin(&format!("{prefix}index{}", one.operation), &table.name);
            let unique = Unique {
                index: &one.index,
                table,
                stored_in: table.name.clone(),
                ours: twin.name.clone(),
                step,
            };
            uniques.extend(one.index.is_unique.then_some(unique));
            prebuilt.push(twin);
        }
        for shadow in &shadows {
            let (copy, Layout::Table(storage)) = (shadow.copy, &shadow.copy.kind) else { continue };
            for (at, twin) in shadow.indexes(inherits) {
                let Some(index) = storage.indexes.get(at).filter(|index| index.is_unique) else {
                    continue;
                };
                let step = plan
                    .creator_of(&index.name)
                    .map_or_else(|| plan.last_step(copy), |one| one.step);
                uniques.push(Unique {
                    index,
                    table: &copy.shape.table,
                    stored_in: shadow.name.clone(),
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
            shadows,
            logs,
            numbers,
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
    pub fn name_index(&self, shop: &Workshop<'_>, error: RunError) -> RunError {
        let RunError::Index { index: ours, problem, .. } = &error else { return error };
        let plan = shop.plan;
        let prebuilt =
            self.prebuilt.iter().zip(&plan.prebuilt).filter(|(twin, _)| twin.name == *ours);
        let prebuilt =
            prebuilt.map(|(_, one)| (&one.index.name, &plan.sources[one.source].table.name));
        let of_copies = self.shadows.iter().flat_map(|shadow| {
            let indexes = match &shadow.copy.kind {
                Layout::Table(storage) => &storage.indexes[..],
                Layout::Search(_) => &[],
            };
            let pairs = shadow.indexes(false).into_iter().map(|(_, twin)| twin).zip(indexes);
            let pairs = pairs.filter(|(twin, index)| {
                twin.name == *ours || shadow.name == *ours && index.has_expression()
            });
            pairs.map(|(_, index)| (&index.name, &shadow.copy.name))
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
                at: place(shop.migration, &shop.steps[one.step].statement),
                problem: named.to_string(),
            },
            None => named,
        }
    }

    /// The indexes that the copies take over, each with the table that has it and the index that it becomes.
    pub fn inherited(&self, plan: &'p Plan) -> Vec<(&'p Inherited, &'p str, NewIndex)> {
        let mut all = Vec::new();
        for shadow in self.shadows.iter().filter(|_| self.inherits) {
            let (copy, twins) = (shadow.copy, shadow.indexes(false));
            for one in &copy.inheritance.indexes {
                let table = &plan.sources[copy.flow.nodes[0].source].table.name;
                all.push((one, table.as_str(), twins[one.at].1.clone()));
            }
        }
        all
    }

    pub fn create(&self, conn: &Connection) -> Result<(), DbError> {
        let what = "create the copies";
        let tables = self.logs.iter().map(WriteLog::create).chain([self.suspects.create()]);
        let mut tables = tables.chain(self.numbers.create());
        tables.try_for_each(|sql| conn.execute_batch(&sql)).doing(what)?;
        self.activity.create(conn)?;
        db::witness::create(conn, &format!("{}witness", self.prefix), false)?;
        self.shadows.iter().try_for_each(|shadow| shadow.create(conn))?;
        self.logs.iter().try_for_each(|log| log.triggers(conn)?.create(conn))
    }

    /// Whether its tables exist, its triggers have recorded every write, and no rows have got other numbers.
    pub fn is_intact(&self, conn: &Connection) -> Result<bool, DbError> {
        let witness = format!("{}witness", self.prefix);
        let names =
            self.shadows.iter().map(|one| &one.name).chain(self.logs.iter().map(|log| &log.name));
        let fingerprints =
            self.shadows.iter().flat_map(|shadow| &shadow.fingerprints).map(|one| &one.name);
        let names =
            names.chain(self.shadows.iter().flat_map(|one| &one.finder)).chain(&self.numbers.table);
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

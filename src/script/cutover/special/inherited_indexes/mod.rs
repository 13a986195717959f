//! Indexes that pass from a table to its copy as they are, instead of being built again.
//!
//! A copy that has every row of its source, under the same key, needs the same entries in an index on unchanged columns.
//! The application keeps that index current, and the switch hands its b-tree over.
//!
//! A wrong entry would corrupt the database, so [`matching`] only proposes. The proof compares the indexed columns with the
//! source. Where no other comparison covers them, each slice does. An index that the file creates anew is also compared
//! with its table, and `SQLite` must find a sample of the rows through every one. If any of this fails, the
//! stages run again and build all indexes.

mod matching;

use rusqlite::Connection;

pub(crate) use self::matching::Inheritance;
use self::matching::Inherited;
use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::analyse::plan::{CopyLayout, CopyPlan, Plan};
use crate::cutover::analyse::survey::{with_wal, without_wal};
use crate::cutover::setback::Setback;
use crate::cutover::slice::SliceRunner;
use crate::cutover::state::{self, Stage, UnchangedIndexes, Verification};
use crate::cutover::tables::copy_table::{CopyTable, CopyTables};
use crate::cutover::tables::rows;
use crate::cutover::tables::storage::Heir;
use crate::cutover::verify::integrity;
use crate::db::quote::ident;
use crate::db::{self, DbError, size};
use crate::job::btree::schema::Object;
use crate::job::btree::{self, ExistingIndex, Judgement, NewIndex};
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::lineage::index_types::StepId;
use crate::proof::KeptColumns;
use crate::runner::Runner;
use crate::statement::ledger::Ledger;

/// Whether this run lets copies inherit indexes. A skipped row would leave its entries behind.
pub(crate) fn choose(ledger: &Ledger, options: &RunOptions) -> UnchangedIndexes {
    if options.sql.skip_errors {
        return UnchangedIndexes::Built;
    }
    let begun = ledger.cutover().filter(|state| state.is_open());
    begun.map_or(UnchangedIndexes::Inherited, |state| state.indexes)
}

/// The names before the file of the indexes that are inherited.
pub(crate) fn source_names(plan: &Plan, choice: UnchangedIndexes) -> Vec<String> {
    let copies = plan.copies.iter().filter(|_| choice == UnchangedIndexes::Inherited);
    copies.flat_map(|copy| &copy.inheritance.indexes).map(|one| one.from.name.clone()).collect()
}

impl Plan {
    /// The names after the file of the indexes that copies take over.
    pub(crate) fn inherited_indexes(&self) -> Vec<&str> {
        let mut names = Vec::new();
        for copy in &self.copies {
            let CopyLayout::Table(storage) = &copy.layout else { continue };
            names.extend(
                copy.inheritance.indexes.iter().map(|one| storage.indexes[one.at].name.as_str()),
            );
        }
        names
    }
}

/// The indexes that the copies inherit in this run.
pub(crate) struct InheritedIndexes<'p> {
    choice: UnchangedIndexes,
    transfers: Vec<Transfer<'p>>,
}

/// An index, the table that has it now, and the index of the copy that it becomes.
struct Transfer<'p> {
    index: &'p Inherited,
    table: &'p str,
    becomes: NewIndex,
}

impl<'p> InheritedIndexes<'p> {
    pub fn new(plan: &'p Plan, copies: &CopyTables<'p>, choice: UnchangedIndexes) -> Self {
        let mut transfers = Vec::new();
        for copy_table in copies.iter().filter(|_| choice == UnchangedIndexes::Inherited) {
            let (copy, twins) = (copy_table.copy, copy_table.indexes());
            transfers.extend(copy.inheritance.indexes.iter().map(|index| Transfer {
                index,
                table: &plan.root_table(copy).name,
                becomes: twins[index.at].clone(),
            }));
        }
        Self { choice, transfers }
    }

    /// The other indexes of a copy, each with its number among all of them.
    pub fn left_to_build(&self, copy_table: &CopyTable<'_>) -> Vec<(usize, NewIndex)> {
        let is_inherited =
            |index: &NewIndex| self.transfers.iter().any(|one| one.becomes.name == index.name);
        copy_table
            .indexes()
            .into_iter()
            .enumerate()
            .filter(|(_, index)| !is_inherited(index))
            .collect()
    }

    pub fn slice_check(&self) -> SliceCheck {
        SliceCheck { is_needed: self.choice == UnchangedIndexes::Inherited }
    }

    /// The columns of `copy` that the proof must find unchanged.
    pub fn kept_columns(&self, copy: &CopyPlan) -> Option<KeptColumns> {
        copy.inheritance.kept.clone().filter(|_| self.choice == UnchangedIndexes::Inherited)
    }

    /// The table and the name that each index has before the switch.
    pub fn sources(&self) -> impl Iterator<Item = (&str, &str)> {
        self.transfers.iter().map(|one| (one.table, one.index.from.name.as_str()))
    }

    /// Compares an index with its table if the file would build it anew, or if writes may have bypassed the triggers.
    pub fn verify(&self, runner: &mut Runner<'_, '_>, slices: &SliceRunner<'_>) -> Result<()> {
        // An earlier run may have decided otherwise and built the index, as when a backup has a newer file format.
        for Transfer { becomes, .. } in &self.transfers {
            if db::definition(runner.job.conn(), "index", &becomes.name)?.is_some() {
                return Err(Setback::NeedsIndexes.unwind());
            }
        }
        let are_all_due = match state::of(runner).verification {
            Verification::Due => false,
            Verification::MayLackWrites => true,
            Verification::Done => return Ok(()),
        };
        let existing = self.transfers.iter().map(|Transfer { index, table, .. }| {
            ExistingIndex::read(
                runner.job,
                &index.from.name,
                index.from.twin("_dotfill_same", table),
            )
        });
        let existing = existing.collect::<Result<Vec<_>>>()?;
        let due =
            existing.iter().zip(&self.transfers).filter(|(_, one)| are_all_due || one.index.is_new);
        let due: Vec<_> = due.map(|(index, _)| index).collect();
        if !due.is_empty() {
            state::enter(runner, Stage::Verifying)?;
        }
        if btree::are_sound(runner.job, &due)? && self.pass_searches(runner, slices, &existing)? {
            Ok(())
        } else {
            Err(Setback::NeedsIndexes.unwind())
        }
    }

    /// Lets `SQLite` search each index. Returns false if the copies must build their own.
    fn pass_searches(
        &self,
        runner: &mut Runner<'_, '_>,
        slices: &SliceRunner<'_>,
        existing: &[ExistingIndex<'_>],
    ) -> Result<bool> {
        let judgements = btree::judge_existing(runner.job, existing)?;
        for (transfer, judgement) in self.transfers.iter().zip(judgements) {
            let index = &transfer.index.from;
            let misses_rows = match judgement {
                Judgement::Sound => false,
                Judgement::MissesRows => true,
                Judgement::HasRoundedInteger => return Ok(false),
                Judgement::Unsampled => {
                    integrity::check_index(runner.job, slices, &index.name)?.is_some()
                }
            };
            if !misses_rows {
                continue;
            }
            if index.is_same_everywhere(runner.job.conn())? {
                return Ok(false);
            }
            // The index may be right for the application, and building it here would then damage it.
            runner.job.monitor.warn(&format!(
                "dotfill's SQLite does not find every row through index {}, which stays as the application has written it; {}",
                ident(&index.name),
                integrity::REMEDY
            ));
        }
        Ok(true)
    }

    /// The indexes that the switch hands over. It asks before it runs the file's statements.
    pub fn heirs(&self, conn: &Connection) -> Result<Vec<Heir>, DbError> {
        let heir = |one: &Transfer<'_>| {
            let rowid = Object::existing(conn, &one.index.from.name)?.rowid;
            Ok(Heir { rowid, becomes: one.becomes.clone() })
        };
        self.transfers.iter().map(heir).collect()
    }
}

/// Checks that the file leaves the indexed columns of a slice unchanged.
#[derive(Clone, Copy)]
pub(crate) struct SliceCheck {
    is_needed: bool,
}

impl SliceCheck {
    pub const NONE: Self = Self { is_needed: false };

    /// Hashes those columns in the application's tables, which must be attached to the slice.
    pub fn hash_sources(
        self,
        slice: &Connection,
        copies: &[&CopyPlan],
    ) -> Result<Vec<u128>, DbError> {
        inheriting(copies)
            .filter(|_| self.is_needed)
            .map(|one| rows::hash(slice, &one.source_query))
            .collect()
    }

    /// Compares the results in the slice with the `hashes` of their sources.
    pub fn compare(self, slice: &Connection, copies: &[&CopyPlan], hashes: &[u128]) -> Result<()> {
        if !self.is_needed {
            return Ok(());
        }
        for (one, hash) in inheriting(copies).zip(hashes) {
            if rows::hash(slice, &one.result_query)? != *hash {
                return Err(Setback::NeedsIndexes.unwind());
            }
        }
        Ok(())
    }
}

fn inheriting<'c>(copies: &[&'c CopyPlan]) -> impl Iterator<Item = &'c Inheritance> {
    copies.iter().map(|copy| &copy.inheritance).filter(|one| !one.indexes.is_empty())
}

/// Stores that the copies build all of their indexes.
///
/// # Errors
/// [`RunError::Blocked`] if the disk for that is not free. The first estimate has left it out.
pub(crate) fn build_instead(runner: &mut Runner<'_, '_>, file: PlannedFile<'_>) -> Result<()> {
    let names = source_names(file.plan, UnchangedIndexes::Inherited);
    let bytes: u64 = size::estimated(runner.job.conn(), &names)?.iter().sum();
    if let Some(space) =
        crate::job::disk::space_for_rows(runner.job.conn())?.filter(|space| space.lacks(bytes))
    {
        let problem = format!(
            "an index does not fit the copy of its table, and building the indexes again needs about {} of disk; \
             {space}; the application's tables are unchanged: free some space, and repeat the command",
            crate::db::free_space::in_mib(bytes)
        );
        return Err(RunError::Blocked { at: file.place(StepId::FIRST), problem });
    }
    let note = "an index does not fit the copy of its table: the indexes are built again";
    runner.job.monitor.note(note);
    state::update(runner, |state| {
        state.disinherit();
        state.disk_bytes = state.disk_bytes.map(|disk| with_wal(without_wal(disk) + bytes));
    })
}

//! Adds the clock rows of a pass, and their index entries, as [edits of pages](crate::pages::Edits).
//!
//! A deleted row must get none. Its key number was alive in the snapshot in which a reader drafted
//! the leaves. Deleting the row changes the clock rows next to the new one, which outdates that
//! draft. So only the key numbers that the writer drafts itself have to be looked up again.

use std::collections::VecDeque;
use std::sync::Arc;

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::clock_scan::{ClockScan, Scanned};
use crate::db::crdt::crsqlite::numbers::{KeySlice, json_array};
use crate::db::crdt::crsqlite::{CrTable, MANAGED_COLUMNS};
use crate::db::{self, DbError, Table, WalMark};
use crate::derived::kind::column::clock_step::ClockStep;
use crate::job::Job;
use crate::job::edits::PlanEdits;
use crate::job::error::{Result, RunError};
use crate::job::session::Committed;
use crate::pages::{Edited, Edits, Selection, Tree};

/// The clock table of a pass whose only step adds clock rows.
pub(crate) struct ClockTree<'s> {
    tree: Arc<Tree>,
    step: &'s ClockStep,
    column: &'s str,
    scan: Option<ClockScan>,
}

/// Ascending key numbers, and the edit of each.
pub(crate) struct DraftedKeys {
    keys: Vec<i64>,
    edits: Arc<Edits>,
    /// The first one that is not written.
    next: usize,
}

impl<'s> ClockTree<'s> {
    pub fn find(job: &mut Job<'_>, table: &Table, steps: &'s [ClockStep]) -> Result<Option<Self>> {
        let [step] = steps else { return Ok(None) };
        let Some(column) = step.added_column() else { return Ok(None) };
        let (clock, columns) =
            (CrTable::clock_name(&table.name), MANAGED_COLUMNS.map(String::from));
        let tree =
            job.find_editable_tree(table, &|conn| Tree::try_for_insert(conn, &clock, &columns))?;
        let Ok(tree) = tree else { return Ok(None) };
        Ok(Some(Self { tree, step, column, scan: ClockScan::of(job.conn(), &table.name)? }))
    }

    /// Reads a slice in the open snapshot of `conn`. Returns `None` if the step's query must do that.
    pub(super) fn scan(
        &self,
        conn: &Connection,
        slice: KeySlice,
    ) -> Result<Option<Scanned>, DbError> {
        self.scan.as_ref().map_or(Ok(None), |scan| scan.read(conn, self.column, slice))
    }

    /// Drafts the clock rows of `keys`, whose rows exist in the open snapshot of `conn`.
    pub fn draft(
        &self,
        (conn, read_at): (&Connection, WalMark),
        keys: Vec<i64>,
    ) -> Result<Option<DraftedKeys>, DbError> {
        let (mut edits, zero) =
            (Edits::with_capacity(&self.tree, keys.len()), ValueRef::Integer(0));
        for key in &keys {
            edits.add(&[ValueRef::Integer(*key), self.column.into(), zero, zero, zero, zero]);
        }
        Ok(edits.try_drafted(conn, read_at)?.ok().map(|edits| DraftedKeys { keys, edits, next: 0 }))
    }

    /// As [`Self::draft`], for key numbers that were found in an earlier snapshot.
    pub fn draft_if_alive(
        &self,
        conn: &Connection,
        keys: Vec<i64>,
    ) -> Result<Option<DraftedKeys>, DbError> {
        let read_at = WalMark::before_snapshot(conn);
        let _snapshot = db::ensure_snapshot(conn)?;
        if self.step.are_alive(conn, &json_array(&keys))? {
            self.draft((conn, read_at), keys)
        } else {
            Ok(None)
        }
    }
}

/// The drafted key numbers that wait for the writer.
#[derive(Default)]
pub(super) struct DraftedQueue(VecDeque<DraftedKeys>);

impl DraftedQueue {
    pub fn push(&mut self, drafted: DraftedKeys) {
        self.0.push_back(drafted);
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|drafted| drafted.keys.len() - drafted.next).sum()
    }

    /// The edits of the next key numbers.
    pub fn front(&self) -> Option<&Edits> {
        self.0.front().map(|drafted| &*drafted.edits)
    }

    /// Takes about `count` key numbers, and at most `most`.
    pub fn take(&mut self, count: usize, most: usize) -> DraftedBatch {
        let (mut batch, mut taken) = (DraftedBatch::default(), 0);
        while taken < count
            && let Some(DraftedKeys { keys, edits, next }) = self.0.front_mut()
        {
            let find_end =
                if taken == 0 { Edits::end_between_drafts } else { Edits::end_of_whole_drafts };
            let end = find_end(edits, *next, count - taken, most.max(count) - taken);
            if end == *next {
                break;
            }
            taken += end - *next;
            batch.keys.push(keys[*next..end].to_vec());
            let (edits, numbers) = (Arc::clone(edits), *next..end);
            batch.selections.push(Selection { edits, numbers, omitted: Vec::new() });
            *next = end;
            if end < keys.len() {
                break;
            }
            self.0.pop_front();
        }
        batch
    }
}

/// The clock rows of one transaction.
#[derive(Default)]
pub(super) struct DraftedBatch {
    selections: Vec<Selection>,
    /// The key numbers of each.
    keys: Vec<Vec<i64>>,
}

impl DraftedBatch {
    pub fn keys(&self) -> impl Iterator<Item = i64> {
        self.keys.iter().flatten().copied()
    }

    /// Returns the number of added clock rows, and their leaves; `None` if a statement must add them.
    pub fn commit(
        &self,
        job: &mut Job<'_>,
        step: &ClockStep,
    ) -> Result<Option<Committed<(u64, Edited)>>> {
        let plan: PlanEdits<'_> = &|conn, planner| {
            let _snapshot = db::ensure_snapshot(conn)?;
            let Some(splice) = planner.plan(conn, self.selections.clone())? else {
                return Ok(None);
            };
            let redrafted = json_array(&self.pick(splice.redrafted()));
            Ok(step.are_alive(conn, &redrafted)?.then_some(splice))
        };
        let Some(planned) = job.plan_edits(plan)? else { return Ok(None) };
        let done = job.session.transact(|conn| {
            let splice = planned.confirm(conn, plan)?.ok_or(RunError::TooMuch)?;
            let declined = self.pick(splice.declined());
            splice.apply(conn)?;
            let mut added = splice.edited().rows;
            if !declined.is_empty() {
                added += step.write(conn, &json_array(&declined), false)?;
            }
            // Only the rows of a table count as edited.
            Ok((added, Edited { rows: 0, ..splice.edited() }))
        });
        match done {
            Err(RunError::TooMuch) => Ok(None),
            done => done.map(Some),
        }
    }

    /// The key numbers of some edits of each selection.
    fn pick(&self, numbers: &[Vec<usize>]) -> Vec<i64> {
        let parts = self.selections.iter().zip(&self.keys).zip(numbers);
        let picked = parts.flat_map(|((selection, keys), numbers)| {
            numbers.iter().map(|at| keys[at - selection.numbers.start])
        });
        picked.collect()
    }
}

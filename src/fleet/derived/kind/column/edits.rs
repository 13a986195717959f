//! Stores the cells that readers have derived as [edits of pages](crate::pages::Edits).
//!
//! The result is that of [`super::sql::FillSql::update_fed`]. An edit confirms that its cell is empty. Whether
//! the cell is still managed, only the side tables know, so they are asked for each transaction.

use std::sync::Arc;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::Target;
use super::owner::Filter;
use super::write::Batch;
use crate::db::crdt::crsqlite::ClockWrites;
use crate::db::feed::PackedRows;
use crate::db::{self, Affinity, Datum, DbError, Range, WalMark};
use crate::derived::kind::rows::{ChangeBatch, DrainedKeys};
use crate::job::Job;
use crate::job::edits::Planner;
use crate::job::error::Result;
use crate::job::state::{ChangeRow, Counters, Strategy};
use crate::pages::{Edits, Obstacle, Selection, Splice, Tree};

/// The edits for some [`PackedRows`], one for each.
#[derive(Debug)]
pub(crate) struct CellEdits {
    pub edits: Arc<Edits>,
    /// Those that leave a cell at its default, in ascending order. They count as not written.
    pub unchanged: Vec<usize>,
}

impl CellEdits {
    /// How many cells a selection of them has written, without the `declined` ones.
    pub fn count_written(&self, selection: &Selection, declined: &[usize]) -> u64 {
        let is_applied = |at: &&usize| {
            selection.numbers.contains(at)
                && !selection.omitted.contains(at)
                && !declined.contains(at)
        };
        let unchanged = self.unchanged.iter().filter(is_applied).count();
        (selection.numbers.len() - selection.omitted.len() - declined.len() - unchanged) as u64
    }
}

impl Target {
    /// The column's table, if filling its empty cells does nothing but store them. Where a position
    /// may belong to another row by now, an edit `compares_key` too.
    pub(crate) fn find_tree(
        &self,
        job: &mut Job<'_>,
        compares_key: bool,
    ) -> Result<Option<Arc<Tree>>> {
        // Without an affinity, a statement takes 5 for the default 5.0, and does not store it.
        let has_equal_values = Affinity::of(&self.type_name, self.table.strict) == Affinity::Blob
            && matches!(self.default, Some(Datum::Integer(_) | Datum::Real(_)));
        if has_equal_values || self.strategy != Strategy::Derive {
            return Ok(None);
        }
        let columns = std::slice::from_ref(&self.column);
        let key = self.table.key.iter().filter(|_| compares_key).map(|key| key.name.to_string());
        let key: Vec<String> = key.collect();
        let tree = job.find_editable_tree(&self.table, &|conn| {
            Tree::try_for_update(conn, &self.table.name, columns, &key)
        })?;
        if let Some(obstacle) = tree.as_ref().err().filter(|it| **it != Obstacle::SmallTable) {
            job.monitor.note(&self.describe_obstacle(obstacle));
        }
        Ok(tree.ok())
    }

    /// Says that the column is filled by statements, why, and what helps.
    pub(crate) fn describe_obstacle(&self, obstacle: &Obstacle) -> String {
        // Only a SQL file has the flag that turns foreign keys off.
        let remedy = obstacle.remedy().filter(|_| *obstacle != Obstacle::ForeignKey);
        let remedy = remedy.map_or_default(|remedy| format!("; {remedy}"));
        format!("fills {} row by row, because {obstacle}{remedy}", self.column_sql())
    }

    /// Drafts the leaves that hold the values of `rows`. The key of each is the row's position,
    /// and then the values that are compared. NULL replaces a default only if it `stores_null`.
    pub(crate) fn draft_cells(
        &self,
        (conn, read_at): (&Connection, WalMark),
        tree: &Arc<Tree>,
        rows: &PackedRows,
        stores_null: bool,
    ) -> Result<Option<Arc<CellEdits>>, DbError> {
        let affinity = Affinity::of(&self.type_name, self.table.strict);
        let empty = db::encoded(&[self.default.clone().unwrap_or(Datum::Null)]);
        let (mut edits, mut unchanged) = (Edits::with_capacity(tree, rows.len()), Vec::new());
        let (mut old, mut new) = (empty.clone(), Vec::new());
        for row in rows.iter() {
            let stored = affinity.convert(conn, row.value)?;
            new.clear();
            db::encode(stored.as_ref().map_or(row.value, Datum::as_ref), &mut new);
            if new == empty || row.value == ValueRef::Null && !stores_null {
                unchanged.push(edits.len());
                new.clone_from(&empty);
            }
            let (position, compared) = self.split_key(row.key);
            old.truncate(empty.len());
            old.extend_from_slice(compared);
            new.extend_from_slice(compared);
            edits.set(position, &old, &new);
        }
        Ok(edits
            .try_drafted(conn, read_at)?
            .ok()
            .map(|edits| Arc::new(CellEdits { edits, unchanged })))
    }

    fn split_key<'k>(&self, key: &'k [u8]) -> (&'k [u8], &'k [u8]) {
        let skip = |rest| db::decode(rest).map_or(rest, |(_, rest): (ValueRef<'_>, _)| rest);
        let rest = self.table.scan.terms.iter().fold(key, |rest, _| skip(rest));
        key.split_at(key.len() - rest.len())
    }

    /// Selects the edits with these `numbers`, which lie in `range`. It omits the rows that are
    /// noted or a user's, and those at the encoded positions `left`.
    pub(crate) fn select_edits<'k>(
        &self,
        conn: &Connection,
        (edits, numbers): (&Arc<Edits>, std::ops::Range<usize>),
        range: &Range,
        left: impl Iterator<Item = &'k [u8]>,
    ) -> Result<Selection, DbError> {
        let mut omitted: Vec<usize> = left.filter_map(|key| edits.find(key)).collect();
        let filter = Filter::now(conn, self)?;
        if filter != Filter::default() {
            let (rows, unclaimed) = (self.table.rows(range), self.unclaimed(filter));
            let sql =
                format!("SELECT {} FROM {rows} AND NOT (1{unclaimed})", self.table.scan.columns());
            let bounds = params_from_iter(range.parameters());
            db::scan(conn, ("look for cells of users", &sql), bounds, &mut |row| {
                omitted.extend(edits.find(row.bytes()));
                Ok(true)
            })?;
        }
        omitted.retain(|at| numbers.contains(at));
        omitted.sort_unstable();
        omitted.dedup();
        Ok(Selection { edits: Arc::clone(edits), numbers, omitted })
    }

    /// Plans one transaction for `batches`, which follow each other and all have edits.
    pub(crate) fn plan_cells(
        &self,
        conn: &Connection,
        batches: &[ChangeBatch],
        drained: &DrainedKeys,
        planner: Planner,
    ) -> Result<Option<Splice>, DbError> {
        let _snapshot = db::ensure_snapshot(conn)?;
        let mut selections = Vec::new();
        for batch in batches {
            let Some((cells, first)) = &batch.edits else { return Ok(None) };
            let outdated = drained.iter().filter(|(_, epoch)| **epoch > batch.epoch);
            let edits = (&cells.edits, *first..first + batch.rows.len());
            let left = outdated.map(|(key, _)| &key[..]);
            selections.push(self.select_edits(conn, edits, &batch.range, left)?);
        }
        planner.plan(conn, selections)
    }

    /// Writes what [`Self::plan_cells`] has planned, and returns the counters of each batch.
    pub(crate) fn write_cells(
        &self,
        conn: &Connection,
        change: &ChangeRow,
        batches: &[ChangeBatch],
        splice: &Splice,
    ) -> Result<Vec<Counters>> {
        let writer = Batch { conn, target: self, change };
        let clock_writes = self.kept_clocks(change).map(|cr| cr.clock_writes);
        let needs_scan = |batch: &ChangeBatch| match clock_writes {
            Some(ClockWrites::WithCells) => true,
            Some(ClockWrites::InSampledPass) => batch.nulls.ranges().is_none(),
            Some(ClockWrites::InPass) | None => false,
        };
        // No edit changes these cells, so their clock rows can be corrected first.
        for batch in batches.iter().filter(|batch| clock_writes.is_some() && !needs_scan(batch)) {
            for range in batch.nulls.ranges().unwrap_or_default() {
                writer.keep_managed(range, Filter::now(conn, self)?)?;
            }
        }
        splice.apply(conn)?;

        let mut counts = Vec::new();
        let parts = splice.selections().iter().zip(splice.declined());
        for (batch, (selection, declined)) in batches.iter().zip(parts) {
            let mut count = Counters::default();
            if !declined.is_empty() {
                let rows = batch.rows.pick(declined.iter().map(|at| at - selection.numbers.start));
                count =
                    writer.apply(&ChangeBatch { rows, ..batch.clone() }, &DrainedKeys::new())?;
            }
            if needs_scan(batch) {
                writer.keep_managed(&batch.range, Filter::now(conn, self)?)?;
            }
            let written =
                batch.edits.iter().map(|(cells, _)| cells.count_written(selection, declined));
            count.rows_written += written.sum::<u64>();
            counts.push(count);
        }
        Ok(counts)
    }
}

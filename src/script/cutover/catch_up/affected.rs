//! Reads the oldest writes from the logs with the partitions that they affect, and removes them afterwards.

use std::collections::BTreeSet;

use rusqlite::{Connection, MAIN_DB};
use typed_index_collections::TiVec;

use crate::cutover::analyse::matching::KeySearch;
use crate::cutover::slice::SliceRunner;
use crate::cutover::slice::input::SliceLimit;
use crate::cutover::special::assigned_ids::{IdTracker, SpentRange};
use crate::cutover::special::{cutoffs, instant, utf16};
use crate::cutover::tables::CutoverTables;
use crate::cutover::tables::rows::RowBuffer;
use crate::cutover::tables::unreached::Unreached;
use crate::cutover::tables::write_log::{self, Dirty, Images};
use crate::db::Doing;
use crate::job::error::Result;
use crate::lineage::index_types::CopyId;

/// The work of one round.
pub(super) struct Affected<'t> {
    /// The oldest images of each log that has any.
    pub images: Vec<Images<'t>>,
    pub spent: Vec<SpentRange>,
    pub dirty: TiVec<CopyId, Dirty>,
    /// The keys of the rows that only need their [`super::copied_cells`].
    pub with_cells: TiVec<CopyId, RowBuffer>,
    /// See [`cutoffs::spare_written_rows`].
    are_spared: bool,
}

impl<'t> Affected<'t> {
    /// Fails if the file's `'now'` is too old for these writes.
    pub fn check_instant(
        &self,
        slices: &SliceRunner<'_>,
        tables: &CutoverTables<'_>,
        limit: &SliceLimit,
    ) -> Result<()> {
        if self.are_spared {
            return Ok(());
        }
        instant::check_switch(slices.file(), &self.images)?;
        self.dirty.iter_enumerated().try_for_each(|(at, dirty)| {
            instant::check_copy(slices, &tables.copies[at], dirty, limit)
        })
    }

    /// Leaves out the rows that were copied after their writes. The marks of a copy are dropped
    /// before its log can become empty, because its numbers then begin again.
    pub fn skip_unreached(
        &mut self,
        slices: &SliceRunner<'_>,
        unreached: &mut Unreached,
    ) -> Result<()> {
        for (at, order) in std::mem::take(unreached) {
            let copy = &slices.plan.copies[at];
            let source = copy.flow.nodes[0].source;
            let Some(&images) = self.images.iter().find(|one| one.log.number == source) else {
                continue;
            };
            if let Dirty::Values(values) = &mut self.dirty[at]
                && let Some(keys) = slices.read_within(&SliceLimit::default(), |conn| {
                    Ok(order.outdated_keys(conn, slices.plan, copy, images)?)
                })?
            {
                *values = keys;
            }
            if order.has_marks_after(images.last) {
                unreached.insert(at, order);
            }
        }
        Ok(())
    }

    /// Reads at most `images_max` images of each log, in one snapshot.
    pub fn read(
        slices: &SliceRunner<'_>,
        tables: &'t CutoverTables<'t>,
        ids: &IdTracker<'_>,
        images_max: u64,
        limit: &SliceLimit,
    ) -> Result<Self> {
        slices.read_within(limit, |conn| Self::read_on(conn, slices, tables, ids, images_max))
    }

    /// As [`Self::read`], in the open transaction of `conn`.
    pub fn read_on(
        conn: &Connection,
        slices: &SliceRunner<'_>,
        tables: &'t CutoverTables<'t>,
        ids: &IdTracker<'_>,
        images_max: u64,
    ) -> Result<Self> {
        let (plan, mut images, mut dirty) = (slices.plan, Vec::new(), TiVec::new());
        for log in &tables.logs {
            utf16::check_keys(slices.file(), conn, log, utf16::Keys::Logged)?;
            images.extend(log.first_images(conn, images_max)?);
        }
        for image in &images {
            tables.unlogged.take(*image);
        }
        let are_spared = cutoffs::spare_written_rows(conn, slices, &images)?;
        let mut with_cells = TiVec::new();
        // A search leaves a temporary table until its snapshot ends. Any other connection may forbid or commit that.
        let is_reader = conn.is_readonly(MAIN_DB).doing("read the application's writes")?;
        let find = |search: KeySearch<'_>, rows: &str| {
            let find = || tables.block_indexes.find((conn, "main"), &plan.sources, search, rows);
            if is_reader { find() } else { Ok(None) }
        };
        for (copy, no_veto) in plan.copies.iter().zip(&tables.no_veto) {
            with_cells.push(write_log::with_written_cells(conn, copy, &images)?);
            let mut logs = images.clone();
            // Otherwise a row that the file's instant leaves out may matter at the present time.
            if let Some(roll_up) = copy.roll_up.as_ref().filter(|_| are_spared)
                && let Some(at) = logs.iter().position(|one| one.log.number == roll_up.source)
                && roll_up.ignores(conn, logs[at])?
            {
                logs.remove(at);
            }
            dirty.push(write_log::dirty_by(
                conn,
                &plan.sources,
                &copy.flow,
                &logs,
                (no_veto, &find),
            )?);
        }
        let spent = ids.spent.mark_dirty(conn, &mut dirty)?;
        // Copies that can only be computed whole may share random values, so they are always computed together.
        let whole = || plan.copies.keys().filter(|at| plan.copies[*at].flow.is_whole());
        if whole().any(|at| matches!(dirty[at], Dirty::All)) {
            whole().for_each(|at| dirty[at] = Dirty::All);
        }
        Ok(Self { images, spent, dirty, with_cells, are_spared })
    }
}

/// Removes at most `limit` images that a round has dealt with. Returns whether any of those is left. The
/// transaction must have checked for writes without triggers.
pub(crate) fn remove_images(
    tables: &CutoverTables<'_>,
    conn: &Connection,
    Images { log, last }: Images<'_>,
    limit: u64,
) -> Result<bool> {
    let keys = log.remove(conn, last, limit)?;
    tables.activity.count(conn, keys.iter().collect::<BTreeSet<_>>().len())?;
    keys.iter().try_for_each(|key| tables.unique.probe(conn, &log.source.table.name, key))?;
    tables.block_indexes.follow(conn, log.number, &keys);
    tables.candidates.follow(conn, log.number, &keys)?;
    tables.row_counts.follow(conn, log.number, &keys)?;
    // Once the log is empty, its numbers begin again.
    let first = log.first_images(conn, 1)?;
    if first.is_none() {
        tables.unlogged.restart_log(log);
    }
    Ok(first.is_some_and(|first| first.last <= last))
}

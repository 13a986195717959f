//! The last round of catching up, which runs under the write lock and is therefore bounded.

use std::sync::Arc;
use std::time::Duration;

use rusqlite::Connection;

use super::affected::{Affected, remove_images};
use super::copied_cells;
use crate::cutover::analyse::plan::{CopyPlan, Plan};
use crate::cutover::slice::SliceRunner;
use crate::cutover::slice::failure::{OnFailure, RowFailure, describe_partition};
use crate::cutover::slice::input::{SliceInput, SliceLimit};
use crate::cutover::slice::partitions::compute_partitions;
use crate::cutover::special::assigned_ids::{self, IdTracker};
use crate::cutover::special::kept_records;
use crate::cutover::tables::CutoverTables;
use crate::cutover::tables::rows::{self, RowBuffer};
use crate::cutover::tables::unlogged::Found;
use crate::cutover::tables::write_log::Dirty;
use crate::cutover::tables::writer::CopyWriter;
use crate::db::quote::ident;
use crate::db::{self, Datum, Range};
use crate::job::error::Result;
use crate::job::thresholds::thresholds;
use crate::job::throttle::SystemClock;
use crate::lineage::index_types::CopyId;

/// What the last round may take on, which runs under the write lock.
pub(crate) const LAST_IMAGES: u64 = 256;
const LAST_TIME: Duration = Duration::from_millis(40);

/// The most images of a last round beside an application that always leaves more than usual.
const WIDE_IMAGES_MAX: u64 = 1 << 16;

/// The bounds of a last round.
#[derive(Clone, Copy)]
pub(super) struct Bounds {
    pub images: u64,
    time: Duration,
}

impl Bounds {
    pub const USUAL: Self = Self { images: LAST_IMAGES, time: LAST_TIME };

    /// The bounds if other rounds cannot get below this `backlog`, as when each transaction of the
    /// application writes that much. The commit takes the other half of `max_lock`.
    pub fn for_backlog(backlog: u64, max_lock: Duration) -> Self {
        Self { images: (2 * backlog).min(WIDE_IMAGES_MAX), time: LAST_TIME.max(max_lock / 2) }
    }

    /// A limit that begins now.
    pub fn start_limit(self) -> SliceLimit {
        SliceLimit::within(self.time, Arc::new(SystemClock::new()))
    }

    /// The most values of one copy.
    fn values(self, copy: &CopyPlan) -> usize {
        let slices = if assigned_ids::occur_in(copy) { 1 } else { self.images / LAST_IMAGES };
        thresholds().slice_values * usize::try_from(slices).unwrap_or(1)
    }
}

/// How many of the newest rows with BLOB columns it compares again.
const BLOB_ROWS: u64 = 256;
const BLOB_BYTES: u64 = 4 << 20;

/// Returns false if the round would take too long. Otherwise the copies have every write, and no duplicates.
pub(super) fn run(
    conn: &Connection,
    slices: &SliceRunner<'_>,
    writer: &CopyWriter<'_>,
    ids: &IdTracker<'_>,
    bounds: Bounds,
    unlogged: Found,
) -> Result<bool> {
    let (tables, limit) = (writer.tables, bounds.start_limit());
    let round = LastRound { conn, slices, tables, writer, bounds };
    let is_complete = match round.take_writes(ids, unlogged, &limit) {
        Err(error) if limit.has_caused(&error) => false,
        is_complete => is_complete?,
    };
    tables.kept_ids.save(conn)?;
    if is_complete {
        tables.unique.check_suspects(conn, slices.file())?;
    }
    Ok(is_complete)
}

/// Its methods return false if a round outside of the lock must do their work.
struct LastRound<'l> {
    conn: &'l Connection,
    slices: &'l SliceRunner<'l>,
    tables: &'l CutoverTables<'l>,
    writer: &'l CopyWriter<'l>,
    bounds: Bounds,
}

impl LastRound<'_> {
    fn take_writes(
        &self,
        ids: &IdTracker<'_>,
        unlogged: Found,
        limit: &SliceLimit,
    ) -> Result<bool> {
        let plan = self.slices.plan;
        let affected = if unlogged == Found::Writes {
            Affected::read_on(self.conn, self.slices, self.tables, ids, self.bounds.images)
        } else {
            Affected::read(self.slices, self.tables, ids, self.bounds.images, limit)
        }?;
        affected.check_instant(self.slices, self.tables, limit)?;
        let Affected { images, dirty, with_cells, .. } = affected;
        let is_small = |at: CopyId| {
            let mut nodes = plan.copies[at].flow.nodes.iter();
            nodes.all(|node| !plan.sources[node.source].is_large())
        };
        let is_light = |(at, dirty): (CopyId, &Dirty)| match dirty {
            _ if !ids.is_prepared_for(at, dirty) => false,
            Dirty::Values(values) => values.len() <= self.bounds.values(&plan.copies[at]),
            Dirty::All => is_small(at) && !plan.keeps_records(),
        };
        if !dirty.iter_enumerated().all(is_light) {
            return Ok(false);
        }
        let mut whole = Vec::new();
        for (at, dirty) in dirty.iter_enumerated() {
            match dirty {
                Dirty::All => whole.push(at),
                Dirty::Values(values)
                    if assigned_ids::occur_in(&plan.copies[at]) && !values.is_empty() =>
                {
                    match ids.last_changes(self.conn, at, values, limit)? {
                        Some(changes) => self.writer.apply(self.conn, at, &changes)?,
                        // Computing a small copy whole keeps its ids exact.
                        None if is_small(at) => whole.push(at),
                        None => return Ok(false),
                    }
                }
                Dirty::Values(values) => {
                    for (number, values) in values.chunks(thresholds().slice_values).enumerate() {
                        if number > 0 && limit.is_over()
                            || !self.recompute(at, &values, self.slices.on_failure, limit)?
                        {
                            return Ok(false);
                        }
                    }
                }
            }
        }
        if !whole.is_empty() && !self.recompute_whole(&whole, limit)? {
            return Ok(false);
        }
        for (at, keys) in with_cells.iter_enumerated() {
            let mut keys = keys.iter().peekable();
            while keys.peek().is_some() {
                let changes =
                    copied_cells::changes(self.conn, plan, &self.tables.copies[at], &mut keys)?;
                self.writer.apply(self.conn, at, &changes)?;
                if keys.peek().is_some() && limit.is_over() {
                    return Ok(false);
                }
            }
        }
        plan.copies.keys().try_for_each(|at| self.recompute_newest_blobs(at))?;
        self.retry_collisions()?;
        for images in images {
            remove_images(self.tables, self.conn, images, self.bounds.images)?;
        }
        Ok(true)
    }

    fn recompute(
        &self,
        at: CopyId,
        values: &RowBuffer,
        on_failure: OnFailure,
        limit: &SliceLimit,
    ) -> Result<bool> {
        let copy_table = &self.tables.copies[at];
        let computed = compute_partitions(self.slices, copy_table, values, on_failure, limit)?;
        let Some(computed) = computed.filter(|one| one.skipped.is_empty()) else {
            return Ok(false);
        };
        if copy_table.copy.kept.is_some() {
            return kept_records::confirm_keys(self.slices, copy_table.copy, values).map(|()| true);
        }
        self.writer.unskip(self.conn, at, Some(values))?;
        self.writer.apply(self.conn, at, &computed.changes(self.conn, copy_table, values)?)?;
        Ok(true)
    }

    fn recompute_whole(&self, copies: &[CopyId], limit: &SliceLimit) -> Result<bool> {
        let plans: Vec<_> = copies.iter().map(|at| &self.slices.plan.copies[*at]).collect();
        let slice = match self.slices.compute(SliceInput::All(&plans), limit) {
            // The next round names the row.
            Err(error) if error.is_of_statement() => return Ok(false),
            slice => slice?,
        };
        for &at in copies {
            let (copy_table, all) = (&self.tables.copies[at], Range::beyond(None));
            let old = copy_table.read_range(self.conn, &copy_table.name, &all)?;
            let new = copy_table.read_range(&slice.conn, &copy_table.in_slice(), &all)?;
            self.writer.unskip(self.conn, at, None)?;
            self.writer.apply(self.conn, at, &rows::difference(&old, &new, copy_table.key))?;
        }
        Ok(true)
    }

    fn recompute_newest_blobs(&self, at: CopyId) -> Result<()> {
        let all = newest_blobs(self.conn, self.slices.plan, self.tables.copies[at].copy)?;
        let skipped = self.tables.skipped.among(self.conn, at, Some(&all))?;
        let newest: RowBuffer =
            all.iter().filter(|key| !skipped.iter().any(|one| one == key)).collect();
        // No other round could do more for these rows, or skip one: the log does not have them.
        if !newest.is_empty() {
            self.recompute(at, &newest, OnFailure::Stop, &SliceLimit::default())?;
        }
        Ok(())
    }

    /// Stores the rows whose keys were taken by rows that have gone since.
    fn retry_collisions(&self) -> Result<()> {
        let (conn, slices, suspects) = (self.conn, self.slices, &self.tables.unique.suspects);
        for (at, value) in suspects.take_collisions(conn)? {
            let values = RowBuffer::from_iter([&value[..]]);
            if !self.recompute(at, &values, slices.on_failure, &SliceLimit::default())? {
                suspects.add_collision(conn, at, &value)?;
            }
        }
        let Some((at, value)) = suspects.take_collisions(conn)?.pop() else { return Ok(()) };
        let copy = &slices.plan.copies[at];
        let key = &copy.shape.table.key;
        let message = format!(
            "UNIQUE constraint failed: {}",
            db::quote::list(key.iter().map(|one| format!("{}.{}", copy.name, one.name)))
        );
        let at = slices.file().place(slices.plan.last_step(copy));
        Err(RowFailure {
            at,
            table: copy.name.to_string(),
            key: Some(describe_partition(copy, &value)),
            message,
        }
        .into())
    }
}

/// The keys of the newest rows of a table with BLOB columns. Applications insert such a row empty and then fill it through
/// a BLOB handle, which fires no trigger.
fn newest_blobs(conn: &Connection, plan: &Plan, copy: &CopyPlan) -> Result<RowBuffer> {
    let mut keys = RowBuffer::default();
    let Some(table) =
        copy.flow.keeps_keys.then(|| plan.root_table(copy)).filter(|table| table.has_blobs())
    else {
        return Ok(keys);
    };
    let bytes: Vec<String> = table
        .stored_columns()
        .map(|column| format!("coalesce(octet_length({}), 0)", ident(&column.name)))
        .collect();
    let (key, bytes) = (table.scan.columns(), db::quote::list(bytes));
    let sql =
        format!("SELECT {key}, {bytes} FROM {} ORDER BY {key} DESC LIMIT {BLOB_ROWS}", table.sql());
    let mut total = 0;
    db::each_row(conn, ("read the newest rows", &sql), [], &mut |row| {
        total += (1..row.as_ref().column_count())
            .map(|at| row.get::<_, u64>(at))
            .sum::<rusqlite::Result<u64>>()?;
        if total <= BLOB_BYTES {
            keys.push(&db::encoded(&[Datum::Integer(row.get(0)?)]));
        }
        Ok(total <= BLOB_BYTES)
    })?;
    Ok(keys)
}

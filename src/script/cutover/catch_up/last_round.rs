//! The last round of catching up, which runs under the write lock and is therefore bounded.

use std::time::Duration;

use rusqlite::Connection;

use super::describe_partition;
use crate::db::quote::ident;
use crate::db::{self, Datum, Range};
use crate::job::error::{Result, RunError};
use crate::job::thresholds::thresholds;
use crate::script::analyse::rehearse::place;
use crate::script::cutover::analyse::flow::IdOrigin;
use crate::script::cutover::analyse::plan::CopyPlan;
use crate::script::cutover::copy::RowFailure;
use crate::script::cutover::slice::{SliceInput, SliceLimit, SliceRunner};
use crate::script::cutover::special::assigned_ids::order::Placement;
use crate::script::cutover::tables::CutoverTables;
use crate::script::cutover::tables::copy_table::CopyTable;
use crate::script::cutover::tables::rows::{self, RowBuffer};
use crate::script::cutover::tables::write_log::Dirty;

/// What the last round may take on, which runs under the write lock.
pub(crate) const LAST_IMAGES: u64 = 256;
const LAST_TIME: Duration = Duration::from_millis(40);

/// How many of the newest rows with BLOB columns it compares again.
const BLOB_ROWS: u64 = 256;
const BLOB_BYTES: u64 = 4 << 20;

impl CutoverTables<'_> {
    /// The last round, inside the caller's transaction. Returns false if that would take too long; else the copies have
    /// every write.
    ///
    /// # Errors
    /// [`RunError::Statement`] for a row that the file refuses.
    pub fn settle(&self, conn: &Connection, slices: &SliceRunner<'_>, skips: bool) -> Result<bool> {
        if self.backlog(conn)? > LAST_IMAGES || !self.passes_checks(conn, slices)? {
            return Ok(false);
        }
        let limit = SliceLimit::within(LAST_TIME);
        let is_settled = match self.last_round(conn, slices, skips, &limit) {
            Err(error) if limit.has_caused(&error) => false,
            settled => settled?,
        };
        self.kept_ids.save(conn)?;
        if is_settled {
            self.judge_duplicates(conn, slices)?;
        }
        Ok(is_settled)
    }

    fn last_round(
        &self,
        conn: &Connection,
        slices: &SliceRunner<'_>,
        skips: bool,
        limit: &SliceLimit,
    ) -> Result<bool> {
        let (logs, _, dirty) =
            slices.read_within(limit, |reader| self.affected(reader, slices, LAST_IMAGES))?;
        let is_small = |copy_table: &CopyTable<'_>| {
            let mut nodes = copy_table.copy.flow.nodes.iter();
            nodes.all(|node| slices.plan.sources[node.source].rows <= thresholds().shared_rows)
        };
        let is_light = |(at, dirty): (usize, &Dirty)| match dirty {
            _ if self.opens_kept_ids(slices.plan, at, dirty) => false,
            Dirty::Values(values) => values.len() <= thresholds().slice_values,
            Dirty::All => is_small(&self.copies[at]),
        };
        if !dirty.iter().enumerate().all(is_light) {
            return Ok(false);
        }
        let mut whole = Vec::new();
        for (at, dirty) in dirty.iter().enumerate() {
            let Dirty::Values(values) = dirty else {
                whole.push(at);
                continue;
            };
            if self.copies[at].copy.flow.ids == IdOrigin::Given || values.is_empty() {
                if !self.replace(conn, slices, (at, values), skips, limit)? {
                    return Ok(false);
                }
                continue;
            }
            match self.place(conn, slices, (at, values), limit)? {
                Placement::Changes(changes) => {
                    changes.iter().try_for_each(|change| self.apply(conn, at, change, true))?;
                }
                // Computing a small copy whole keeps its ids exact.
                _ if is_small(&self.copies[at]) => whole.push(at),
                _ => return Ok(false),
            }
        }
        if !whole.is_empty() {
            let copies: Vec<_> = whole.iter().map(|at| self.copies[*at].copy).collect();
            let slice = match slices.compute(SliceInput::All(&copies), false, limit) {
                // The next round names the row.
                Err(RunError::Statement { .. }) => return Ok(false),
                slice => slice?,
            };
            for at in whole {
                let (copy_table, all) = (&self.copies[at], Range::beyond(None));
                let (old, new) = (
                    copy_table.read_range(conn, &copy_table.name, &all)?,
                    copy_table.read_range(&slice.conn, &copy_table.in_slice(), &all)?,
                );
                self.unskip(conn, at, None)?;
                rows::difference(&old, &new, copy_table.key)
                    .iter()
                    .try_for_each(|change| self.apply(conn, at, change, true))?;
            }
        }
        for at in 0..self.copies.len() {
            let (all, mut newest) =
                (newest_blobs(conn, slices, self.copies[at].copy)?, RowBuffer::default());
            let skipped = self.skipped.among(conn, at, Some(&all))?;
            all.iter()
                .filter(|key| !skipped.iter().any(|one| one == key))
                .for_each(|key| newest.push(key));
            // No round could do more for these rows, or skip one: the log does not have them.
            if !newest.is_empty() {
                self.replace(conn, slices, (at, &newest), false, &SliceLimit::default())?;
            }
        }
        self.retry_collisions(conn, slices, skips)?;
        logs.into_iter()
            .try_for_each(|log| self.remove_images(conn, log, LAST_IMAGES).map(drop))?;
        Ok(true)
    }

    /// Computes and stores some values of a partition key. Returns false if a round outside of the lock must deal with them.
    fn replace(
        &self,
        conn: &Connection,
        slices: &SliceRunner<'_>,
        (at, values): (usize, &RowBuffer),
        skips: bool,
        limit: &SliceLimit,
    ) -> Result<bool> {
        let copy_table = &self.copies[at];
        let Some(computed) = slices
            .compute_partitions(copy_table, values, skips, limit)?
            .filter(|one| one.skipped.is_empty())
        else {
            return Ok(false);
        };
        self.unskip(conn, at, Some(values))?;
        computed
            .changes(conn, copy_table, values)?
            .iter()
            .try_for_each(|change| self.apply(conn, at, change, true))?;
        Ok(true)
    }

    /// Stores the rows whose keys were taken by rows that have gone since.
    fn retry_collisions(
        &self,
        conn: &Connection,
        slices: &SliceRunner<'_>,
        skips: bool,
    ) -> Result<()> {
        for (at, value) in self.suspects.take(conn, false)? {
            if !self.replace(
                conn,
                slices,
                (at, &RowBuffer::from_iter([&value[..]])),
                skips,
                &SliceLimit::default(),
            )? {
                self.suspects.add_collision(conn, at, &value)?;
            }
        }
        let Some((at, value)) = self.suspects.take(conn, false)?.pop() else { return Ok(()) };
        let (copy, key) = (self.copies[at].copy, &self.copies[at].copy.shape.table.key);
        let message = format!(
            "UNIQUE constraint failed: {}",
            db::quote::list(key.iter().map(|one| format!("{}.{}", copy.name, one.name)))
        );
        let at = place(slices.migration, &slices.steps[slices.plan.last_step(copy)].statement);
        Err(RowFailure {
            at,
            table: copy.name.clone(),
            key: Some(describe_partition(copy, &value)),
            message,
        }
        .into())
    }

    fn judge_duplicates(&self, conn: &Connection, slices: &SliceRunner<'_>) -> Result<()> {
        for (number, values) in self.suspects.take(conn, true)? {
            let unique = &self.uniques[number];
            if let Some([first, second]) = unique.duplicates(conn, &values)? {
                let at = place(slices.migration, &slices.steps[unique.step].statement);
                let message = format!(
                    "{}, as row ({}) has the same value",
                    unique.message(),
                    db::quote::shown(&first.to_string())
                );
                return Err(RowFailure {
                    at,
                    table: unique.table.name.clone(),
                    key: Some(second.to_string()),
                    message,
                }
                .into());
            }
        }
        Ok(())
    }
}

/// The keys of the newest rows of a table with BLOB columns. Applications insert such a row empty and then fill it through
/// a BLOB handle, which fires no trigger.
fn newest_blobs(conn: &Connection, slices: &SliceRunner<'_>, copy: &CopyPlan) -> Result<RowBuffer> {
    let mut keys = RowBuffer::default();
    let Some(table) =
        copy.flow.keeps_keys.then(|| slices.root_table(copy)).filter(|table| table.has_blobs())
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

//! Makes pages for a new `WITHOUT ROWID` table whose key order differs from the order of its source rows.
//!
//! Parts (runs of the file on one range of source rows) compute the table's records, and the job sorts them as it sorts
//! the entries of an index. As in [`super::numbered`], this table copy cannot continue from a checkpoint: after a
//! failed part or a duplicate key, [`super::whole`] makes it from all source rows at once.

use super::appender::{Appender, Totals};
use super::ranges::Computed;
use crate::cutover::pace;
use crate::cutover::special::counters::Counts;
use crate::cutover::tables::writer::CopyWriter;
use crate::db::scratch;
use crate::job::btree::order::RowOrder;
use crate::job::error::Result;
use crate::job::ordered::Ordered;
use crate::lineage::index_types::CopyId;
use crate::runner::Runner;

/// Sorts the records of all `results`, and appends them to the copy as pages. Returns their number, or `None` if a
/// failed part or a duplicate key has left the copy incomplete.
pub(super) fn store(
    runner: &mut Runner<'_, '_>,
    writer: &mut CopyWriter<'_>,
    at: CopyId,
    order: &RowOrder,
    results: &mut Ordered<Vec<Computed>>,
) -> Result<Option<u64>> {
    let folder = scratch::folder_for_rows(&runner.job.db);
    let (mut rows, mut passed, mut counts, mut has_failed) = (0, 0, Counts::default(), false);
    let sorted = order.sort(&folder, &mut |push| {
        pace::await_next(runner.job, results)?;
        let Some(computed) = results.next().transpose()? else { return Ok(false) };
        let [Computed::Records(Some(range))] = &computed[..] else {
            has_failed = true;
            return Ok(false);
        };
        range.records.iter().for_each(push);
        rows += range.records.len() as u64;
        passed += range.passed;
        counts.add(&range.counts);
        Ok(true)
    })?;
    if has_failed {
        return Ok(None);
    }

    let mut appender = Appender::new(runner, at, order, Totals { records: rows, passed });
    let is_unique = sorted.visit(&mut |record| appender.push(runner, writer, (0, record)))?;
    if is_unique {
        appender.finish(runner, writer, counts)?;
    }
    Ok(is_unique.then_some(rows))
}

//! Compares one copy with a second computation of its rows, range by range and on several threads.

use std::collections::{BTreeSet, HashSet};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use rusqlite::params_from_iter;

use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::analyse::matching::filter;
use crate::cutover::analyse::plan::{CopyPlan, Plan};
use crate::cutover::slice::SliceRunner;
use crate::cutover::slice::input::SliceLimit;
use crate::cutover::slice::range::compute_range;
use crate::cutover::tables::copy_table::CopyTable;
use crate::cutover::tables::rows::{self, RowBuffer, RowChange};
use crate::cutover::{copy, pace};
use crate::db::quote::list;
use crate::db::{Range, Splitter};
use crate::job::Job;
use crate::job::error::Result;
use crate::job::ordered::{HandOut, ordered};

/// One of so many slices also loads the columns that seem to be unused, which checks that they are.
const ALL_COLUMNS_EVERY: u64 = 16;

/// A query that should give the rows of a copy from its source alone. Further conditions may follow it.
///
/// It is allowed only if each source row that meets a filter gives exactly one row, and each stored column is an
/// expression of that row which gives the same value every time. The columns that the user's functions may compute are
/// NULL, and are not compared.
pub(super) fn expected_rows_sql(file: PlannedFile<'_>, copy: &CopyPlan) -> Option<String> {
    let [part] = &file.plan.objects[copy.object].parts[..] else { return None };
    let calls_functions = file.calls_functions(copy);
    let value = |at: &usize| match part.values[*at].rooted() {
        Some(lineage) => Some(lineage.sql.clone()),
        None => calls_functions.then(|| "NULL".to_owned()),
    };
    let values: Vec<String> = copy.columns.iter().map(value).collect::<Option<_>>()?;
    // The plus signs keep SQLite from searching by the filter instead of the key.
    let (table, filter) = (file.plan.root_table(copy).sql(), filter(&copy.flow.nodes[0], "+"));
    (part.is_exact && (calls_functions || file.is_repeatable(copy)))
        .then(|| format!("SELECT {} FROM main.{table} WHERE {filter}", list(values)))
}

/// The keys of the rows that differ. `query` is the result of [`expected_rows_sql`]; without it, slices compute the rows.
/// It compares `only` some ranges, if those are given.
pub(super) fn find_differing_keys(
    job: &mut Job<'_>,
    slices: &SliceRunner<'_>,
    copy_table: &CopyTable<'_>,
    query: Option<&str>,
    only: Option<&[Range]>,
) -> Result<HashSet<Vec<u8>>> {
    // Other bounds than those of the first copy reveal a slice that has lacked rows.
    let rows = copy::root_rows(job, slices, copy_table.copy)? * 3 / 2 + 1;
    let threads =
        if only.is_some() { job.threads_in_snapshot() } else { job.threads_beside_writers() };
    let limit = SliceLimit::default();
    let cut = |hand_out: HandOut<'_, Range>| {
        if let Some(ranges) = only {
            let _ = ranges.iter().cloned().all(hand_out);
            return Ok(());
        }
        let end = slices.readers.split(
            Splitter::new(slices.plan.root_table(copy_table.copy), rows, None).weighing(8),
            hand_out,
        )?;
        hand_out(Range { rows: 0, ..Range::beyond(end) });
        Ok(())
    };
    let is_repeatable = slices.file().is_repeatable(copy_table.copy);
    // After a difference in a sample the whole proof decides, so a stamp that reaches another column does no harm.
    let stamped = only.and_then(|_| slices.file().stamped_columns(copy_table.copy));
    let is_wrong = |change: &&RowChange| {
        if let Some(stamped) = &stamped {
            return differs_beside(copy_table.copy, change, stamped);
        }
        is_repeatable || is_beyond_chance(slices.plan, copy_table.copy, change)
    };
    let (with_all_columns, computed) = (slices.loading_all_columns(), AtomicU64::new(0));
    let compare = |range: &Range, stored: &RowBuffer| -> Result<Vec<RowChange>> {
        let expected = query.map(|query| read_expected_rows(slices, copy_table.copy, query, range));
        if let Some(expected) = expected.transpose()?.flatten() {
            let changes = rows::difference(stored, &expected, copy_table.key);
            // More differences suggest a wrong query rather than writes, so a slice decides.
            if changes.iter().filter(is_wrong).count() <= stored.len() / 4 {
                return Ok(changes);
            }
        }
        let loads_all = computed.fetch_add(1, Relaxed).is_multiple_of(ALL_COLUMNS_EVERY);
        let slices = if loads_all { &with_all_columns } else { slices };
        match compute_range(slices, copy_table, range, &limit)? {
            (_, Some(failure)) => Err(failure.into()),
            (rows, None) => Ok(rows::difference(stored, &rows, copy_table.key)),
        }
    };
    // The rows may be far larger than their sources, so the stored ones decide how many are compared at once.
    let work = |mut range: Range| {
        let mut keys = Vec::new();
        loop {
            let (stored, cut) = slices
                .readers
                .read(|conn| Ok(copy_table.read_piece(conn, &copy_table.name, &range)?))?;
            let through = cut.clone().unwrap_or_else(|| range.through.clone());
            let changes = compare(&Range { through, ..range.clone() }, &stored)?;
            keys.extend(
                changes.iter().filter(is_wrong).map(|change| change.key(copy_table.key).to_vec()),
            );
            let Some(last) = cut else { return Ok((range.rows, keys)) };
            range.after = Some(last);
        }
    };
    std::thread::scope(|scope| {
        let (mut results, mut keys) =
            (ordered(scope, (threads, threads + 2), &cut, &work)?, HashSet::new());
        let compared = (|| loop {
            pace::await_next(job, &mut results)?;
            let Some((rows, differing)) = results.next().transpose()? else { return Ok(()) };
            keys.extend(differing);
            job.pace.passed(rows);
        })();
        limit.leave.store(true, Relaxed);
        compared.map(|()| keys)
    })
}

/// Whether random values cannot explain a difference: it is in something that derives from the source row alone.
fn is_beyond_chance(plan: &Plan, copy: &CopyPlan, change: &RowChange) -> bool {
    let part = &plan.objects[copy.object].parts[0];
    match change {
        RowChange::Update { old, new } => {
            let mut cells = rows::cells(old).zip(rows::cells(new)).zip(&copy.columns);
            cells.any(|((old, new), at)| old.1 != new.1 && part.values[*at].rooted().is_some())
        }
        RowChange::Insert(_) | RowChange::Delete(_) => part.is_exact,
    }
}

/// Whether `change` concerns more than the `stamped` columns.
fn differs_beside(copy: &CopyPlan, change: &RowChange, stamped: &BTreeSet<&str>) -> bool {
    let RowChange::Update { old, new } = change else { return true };
    let mut cells = rows::cells(old).zip(rows::cells(new)).zip(&copy.columns);
    cells.any(|((old, new), at)| {
        old.1 != new.1
            && !stamped.contains(copy.shape.columns[*at].name.to_ascii_lowercase().as_str())
    })
}

/// The rows that `query` gives for a range; `None` if it fails for them.
fn read_expected_rows(
    slices: &SliceRunner<'_>,
    copy: &CopyPlan,
    query: &str,
    range: &Range,
) -> Result<Option<RowBuffer>> {
    let (scan, mut rows) = (&slices.plan.root_table(copy).scan, RowBuffer::default());
    let sql = format!("{query} AND {} ORDER BY {}", scan.within(range), scan.order());
    slices.read_briefly(|conn| match rows.read(conn, &sql, params_from_iter(range.parameters())) {
        Err(error) if error.is_row_error() => Ok(None),
        read => Ok(read.map(|()| Some(rows))?),
    })
}

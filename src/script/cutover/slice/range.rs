//! Computes the result for a range of source keys. If a statement fails, it halves the range until it has the row.

use super::SliceRunner;
use super::blame::{bisect_range, is_caused_by_a_root};
use super::failure::{OnFailure, RowFailure, describe_key};
use super::input::{SliceInput, SliceLimit};
use crate::cutover::analyse::flow::Selection;
use crate::cutover::special::counters::{Counts, Passed};
use crate::cutover::tables::copy_table::CopyTable;
use crate::cutover::tables::rows::RowBuffer;
use crate::cutover::tables::skipped::Skipped;
use crate::db::violation::Violation;
use crate::db::{Position, Range, Table};
use crate::job::error::{Result, RunError};

type Halves = (Range, Range);

/// How often a range is halved because of duplicates before one of them is reported. Halving
/// separates duplicates, so it would continue until each has a slice of its own.
const DUPLICATE_SPLITS_MAX: u32 = 16;

/// The result of a range of the source.
#[derive(Default)]
pub(crate) struct RangeResult {
    pub rows: RowBuffer,
    pub counts: Counts,
    /// The source rows that it covers, and the position of the last.
    pub passed: u64,
    pub through: Option<Position>,
    pub skipped: Vec<Skipped>,
    /// The row after these, if it has failed.
    pub failure: Option<RowFailure>,
}

/// Computes a range of a copy that keeps its keys, up to the first row that fails and is not skipped.
pub(crate) fn compute_range(
    slices: &SliceRunner<'_>,
    copy_table: &CopyTable<'_>,
    range: &Range,
    limit: &SliceLimit,
) -> Result<RangeResult> {
    let (mut result, table) = (RangeResult::default(), slices.plan.root_table(copy_table.copy));
    let (mut waiting, none) = (vec![range.clone()], RowBuffer::default());
    let mut splits = 0;
    while let Some(range) = waiting.pop() {
        let input = SliceInput::Part(copy_table.copy, Selection::Range(0, &range), &none);
        let slice = match slices.compute(input, limit) {
            Err(RunError::Statement { at, problem }) => {
                splits += u32::from(Violation::named_in(&problem) == Some(Violation::Unique));
                if splits > DUPLICATE_SPLITS_MAX && slices.on_failure == OnFailure::Stop {
                    let failure = RowFailure::without_row(at, problem);
                    result.failure =
                        Some(name_duplicate(slices, copy_table, range, failure, limit)?);
                    break;
                }
                let (rows, halves) = halves(slices, table, &range)?;
                if let Some((first, second)) = halves {
                    waiting.extend([second, first]);
                    continue;
                }
                let mut failure =
                    RowFailure { at, table: table.name.clone(), key: None, message: problem };
                let is_own = is_caused_by_a_root(slices, copy_table.copy, &failure, limit)?;
                let row = rows.first().filter(|_| is_own);
                failure.key = row
                    .map(|row| describe_key(&slices.readers, table, &row.through))
                    .transpose()?;
                let Some(row) = row.filter(|_| slices.on_failure == OnFailure::Skip) else {
                    result.failure = Some(failure);
                    break;
                };
                let unchanged = slices.compute_skipped(input, &failure, limit)?;
                result.skipped.push(Skipped { key: crate::db::encoded(&row.through.0), failure });
                unchanged
            }
            slice => slice?,
        };
        let rows = copy_table.read_range(&slice.conn, &copy_table.in_slice(), &range)?;
        let passed = Passed { source: range.rows, kept: rows.len() as u64 };
        let (file, written) = (slices.file(), &slice.written.raw);
        result.counts.add_range(file, copy_table.copy, &slice.conn, written, passed)?;
        if result.rows.is_empty() {
            result.rows = rows;
        } else {
            rows.iter().for_each(|row| result.rows.push(row));
        }

        (result.passed, result.through) = (result.passed + range.rows, Some(range.through));
    }
    Ok(result)
}

/// Gives `failure` the first row of `range` that collides with an earlier one.
fn name_duplicate(
    slices: &SliceRunner<'_>,
    copy_table: &CopyTable<'_>,
    range: Range,
    failure: RowFailure,
    limit: &SliceLimit,
) -> Result<RowFailure> {
    let (table, none) = (slices.plan.root_table(copy_table.copy), RowBuffer::default());
    let fails = |range: &Range| {
        let input = SliceInput::Part(copy_table.copy, Selection::Range(0, range), &none);
        failure.is_repeated_by(slices.compute(input, limit))
    };

    let row = bisect_range(slices, table, range, &fails)?;
    let key = row.map(|row| describe_key(&slices.readers, table, &row.through)).transpose()?;
    Ok(RowFailure { table: table.name.clone(), key, ..failure })
}

/// The two halves of a range; or its row, if it has no two.
pub(crate) fn halves(
    slices: &SliceRunner<'_>,
    table: &Table,
    range: &Range,
) -> Result<(Vec<Range>, Option<Halves>)> {
    slices.readers.read(|conn| {
        let rows = range.count(conn, table)?;
        if rows > 1
            && let (first, Some(second)) =
                (Range { rows, ..range.clone() }).cut(conn, table, rows / 2)?
        {
            return Ok((Vec::new(), Some((first, Range { rows: rows - rows / 2, ..second }))));
        }
        Ok((range.one_by_one(conn, table)?, None))
    })
}

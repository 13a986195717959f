//! Computes the result for a range of source keys. If a statement fails, it halves the range until it has the row.
//!
//! A file can make its rows far larger than their sources. A large result therefore stays in its slice, which moves to
//! a temporary file, and is read piece by piece.

use rusqlite::Connection;

use super::blame::{bisect_range, is_caused_by_a_root};
use super::failure::{OnFailure, RowFailure, describe_key};
use super::input::{SliceInput, SliceLimit};
use super::{Slice, SliceRunner, WHAT};
use crate::cutover::analyse::flow::Selection;
use crate::cutover::special::counters::{Counts, Passed};
use crate::cutover::tables::copy_table::CopyTable;
use crate::cutover::tables::rows::RowBuffer;
use crate::cutover::tables::skipped::Skipped;
use crate::db::violation::Violation;
use crate::db::{Doing, Position, Range, Table};
use crate::job::error::{Result, RunError};
use crate::job::thresholds::thresholds;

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
    /// Set if these rows are only a piece of the result.
    pub rest: Option<RangeWork>,
}

impl RangeResult {
    fn push_rows(&mut self, rows: RowBuffer) {
        if self.rows.is_empty() {
            self.rows = rows;
        } else {
            rows.iter().for_each(|row| self.rows.push(row));
        }
    }
}

/// Computes a range of a copy that keeps its keys, up to the first row that fails and is not skipped. The caller must
/// know that the result fits into memory.
pub(crate) fn compute_range(
    slices: &SliceRunner<'_>,
    copy_table: &CopyTable<'_>,
    range: &Range,
    limit: &SliceLimit,
) -> Result<(RowBuffer, Option<RowFailure>)> {
    let mut all = RangeWork::new(range).next_piece(slices, copy_table, None, limit)?;
    while let Some(rest) = all.rest.take() {
        let piece = rest.next_piece(slices, copy_table, None, limit)?;
        all.push_rows(piece.rows);
        (all.failure, all.rest) = (piece.failure, piece.rest);
    }
    Ok((all.rows, all.failure))
}

/// Runs the file on the rows that a range of a copy needs.
pub(crate) fn compute_slice(
    slices: &SliceRunner<'_>,
    copy_table: &CopyTable<'_>,
    range: &Range,
    limit: &SliceLimit,
) -> Result<Slice> {
    let none = RowBuffer::default();
    slices.compute(SliceInput::Part(copy_table.copy, Selection::Range(0, range), &none), limit)
}

/// What is left of the computation of a range.
pub(crate) struct RangeWork {
    unread: Option<Unread>,
    /// The ranges after that, with the next one last.
    waiting: Vec<Range>,
    duplicate_splits: u32,
}

/// A slice whose result is too large for one piece.
struct Unread {
    conn: Connection,
    /// The keys that are left, with the number of source rows of the whole slice.
    range: Range,
    counts: Counts,
    /// The rows of the result, and how many of them earlier pieces had.
    total: u64,
    read: u64,
}

impl RangeWork {
    pub fn new(range: &Range) -> Self {
        Self { unread: None, waiting: vec![range.clone()], duplicate_splits: 0 }
    }

    /// As [`compute_range`], for as many rows as fit into one piece. If one slice has more, the piece ends before it, so
    /// that a result which waits for its turn takes little memory. `computed` is the result of [`compute_slice`] for the
    /// next range, if the caller has it.
    pub fn next_piece(
        mut self,
        slices: &SliceRunner<'_>,
        copy_table: &CopyTable<'_>,
        mut computed: Option<Result<Slice>>,
        limit: &SliceLimit,
    ) -> Result<RangeResult> {
        let mut result = RangeResult::default();
        if let Some(unread) = self.unread.take() {
            self.unread = unread.read_piece(copy_table, &mut result)?;
        } else {
            while self.unread.is_none()
                && result.rows.bytes() < thresholds().piece_bytes
                && let Some(range) = self.waiting.pop()
            {
                let compute = || compute_slice(slices, copy_table, &range, limit);
                let slice = match computed.take().unwrap_or_else(compute) {
                    Err(RunError::Statement { at, problem }) => {
                        let failed = (&range, RowFailure::without_row(at, problem));
                        self.narrow_down(slices, copy_table, failed, limit, &mut result)?
                    }
                    slice => Some(slice?),
                };
                if let Some(slice) = slice {
                    self.unread = take_result(slices, copy_table, slice, range, &mut result)?;
                }
            }
        }
        result.rest = (self.unread.is_some() || !self.waiting.is_empty()).then_some(self);
        Ok(result)
    }

    /// Handles the `failure` of `range`: its halves wait instead, or `result` names the row. Returns the slice of a row
    /// that is skipped.
    fn narrow_down(
        &mut self,
        slices: &SliceRunner<'_>,
        copy_table: &CopyTable<'_>,
        (range, mut failure): (&Range, RowFailure),
        limit: &SliceLimit,
        result: &mut RangeResult,
    ) -> Result<Option<Slice>> {
        let (table, none) = (slices.plan.root_table(copy_table.copy), RowBuffer::default());
        let input = SliceInput::Part(copy_table.copy, Selection::Range(0, range), &none);
        self.duplicate_splits +=
            u32::from(Violation::named_in(&failure.message) == Some(Violation::Unique));
        if self.duplicate_splits > DUPLICATE_SPLITS_MAX && slices.on_failure == OnFailure::Stop {
            result.failure =
                Some(name_duplicate(slices, copy_table, range.clone(), failure, limit)?);
            self.waiting.clear();
            return Ok(None);
        }
        let (rows, halves) = halves(slices, table, range)?;
        if let Some((first, second)) = halves {
            self.waiting.extend([second, first]);
            return Ok(None);
        }

        failure.table = table.name.to_string();
        let is_own = is_caused_by_a_root(slices, copy_table.copy, &failure, limit)?;
        let row = rows.first().filter(|_| is_own);
        failure.key =
            row.map(|row| describe_key(&slices.readers, table, &row.through)).transpose()?;
        let Some(row) = row.filter(|_| slices.on_failure == OnFailure::Skip) else {
            result.failure = Some(failure);
            self.waiting.clear();
            return Ok(None);
        };
        let unchanged = slices.compute_skipped(input, &failure, limit)?;
        result.skipped.push(Skipped { key: crate::db::encoded(&row.through.0), failure });
        Ok(Some(unchanged))
    }
}

/// Adds what `slice` has computed for `range` to `result`, or returns it if that is more than one piece.
fn take_result(
    slices: &SliceRunner<'_>,
    copy_table: &CopyTable<'_>,
    Slice { conn, written, .. }: Slice,
    range: Range,
    result: &mut RangeResult,
) -> Result<Option<Unread>> {
    let (file, copy) = (slices.file(), copy_table.copy);
    let (rows, cut) = copy_table.read_piece(&conn, &copy_table.in_slice(), &range)?;
    if cut.is_none() {
        let passed = Passed { source: range.rows, kept: rows.len() as u64 };
        result.counts.add_range(file, copy, &conn, &written.raw, passed)?;
        result.push_rows(rows);
        (result.passed, result.through) = (result.passed + range.rows, Some(range.through));
        return Ok(None);
    }
    let (total, mut counts) = (range.count(&conn, &copy.shape.table)?, Counts::default());
    counts.add_range(
        file,
        copy,
        &conn,
        &written.raw,
        Passed { source: range.rows, kept: total },
    )?;
    conn.cache_flush().doing(WHAT)?;
    conn.execute_batch("PRAGMA cache_size = -512; PRAGMA shrink_memory").doing(WHAT)?;
    Ok(Some(Unread { conn, range, counts, total, read: 0 }))
}

impl Unread {
    /// Gives the empty `result` the next rows, with their share of the counts. Returns what is left.
    fn read_piece(
        self,
        copy_table: &CopyTable<'_>,
        result: &mut RangeResult,
    ) -> Result<Option<Self>> {
        let (rows, cut) = copy_table.read_piece(&self.conn, &copy_table.in_slice(), &self.range)?;
        let read = self.read + rows.len() as u64;
        let passed = |rows: u64| self.range.rows * rows / self.total;
        result.passed = passed(read) - passed(self.read);
        result.counts = self.counts.share(self.read..read, self.total);
        result.through = Some(cut.clone().unwrap_or_else(|| self.range.through.clone()));
        result.rows = rows;
        Ok(cut.map(|last| Self { range: Range { after: Some(last), ..self.range }, read, ..self }))
    }
}

/// Gives `failure` the first row of `range` that collides with an earlier one.
fn name_duplicate(
    slices: &SliceRunner<'_>,
    copy_table: &CopyTable<'_>,
    range: Range,
    failure: RowFailure,
    limit: &SliceLimit,
) -> Result<RowFailure> {
    let table = slices.plan.root_table(copy_table.copy);
    let fails =
        |range: &Range| failure.is_repeated_by(compute_slice(slices, copy_table, range, limit));

    let row = bisect_range(slices, table, range, &fails)?;
    let key = row.map(|row| describe_key(&slices.readers, table, &row.through)).transpose()?;
    Ok(RowFailure { table: table.name.to_string(), key, ..failure })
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

//! Fills a copy range by range. Worker threads compute the ranges, and the job stores them in key order, each with its
//! checkpoint.
//!
//! Terms in this file:
//!
//! - A *copy* is a hidden table that receives a table's rows as they will be after the file, and then replaces that
//!   table.
//! - A *slice* is a private database with some source rows and the rows that they read. The file runs on it to compute
//!   those rows of the copy.
//! - A *part* is one run of the file on a range of source rows, by the code that also proves the copies.
//! - A *batch* is some consecutive rows of the copy, already packed into leaf pages.

use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crossbeam::channel::Sender;
use parking_lot::Mutex;
use rusqlite::Connection;

use super::numbered::{NewRecords, Numberer};
use super::pack::{Batch, Batcher, Covered, pack_slice};
use super::parts::CopyParts;
use super::{placed, sizing, sorted};
use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::slice::SliceRunner;
use crate::cutover::slice::failure::RowFailure;
use crate::cutover::slice::input::SliceLimit;
use crate::cutover::slice::range::{RangeResult, RangeWork, compute_slice};
use crate::cutover::tables::copy_table::CopyTable;
use crate::cutover::tables::rows;
use crate::cutover::tables::skipped::check_may_skip;
use crate::cutover::tables::unreached::ReadOrder;
use crate::cutover::tables::writer::{CopyWriter, read_back};
use crate::cutover::{pace, state};
use crate::db::{Position, Range, Splitter, threads};
use crate::job::budget::rows_within;
use crate::job::error::Result;
use crate::job::ordered::{HandOut, Ordered, ordered};
use crate::job::pace::{Batch as PacedBatch, BatchKind, Placed};
use crate::job::verifiers::Verifiers;
use crate::lineage::index_types::CopyId;
use crate::pages::{Format, Leaves, Placing};
use crate::runner::Runner;

/// A range's result that is larger than this is not packed into pages, because packing would hold two more copies of it
/// in memory.
const PACKED_BYTES_MAX: usize = 4 << 20;
/// How many finished ranges may wait for the writer. Ranges that the proof's parts compute are small, so more of those
/// may wait. That keeps the threads busy while the WAL restarts.
const SLICES_AHEAD: usize = 4;
const PARTS_AHEAD: usize = 18;
const PARTS_AHEAD_PER_THREAD: usize = 7;
/// The shortest period over which the writer judges whether it mostly waits for the worker threads.
const TRIAL: Duration = Duration::from_millis(60);

/// How the ranges of one copy are computed (by parts or by slices) and written (as pages or as rows).
#[derive(Clone, Copy, Default)]
pub(super) struct Means<'m> {
    /// The database's page format, if the worker threads pack the rows into pages.
    pub format: Option<Format>,
    pub parts: Option<&'m CopyParts<'m>>,
    /// Setting this flag interrupts the parts that are running.
    pub leave: Option<&'m AtomicBool>,
}

/// A result that a thread has prepared for the writer.
pub(super) enum Computed {
    Rows(Box<RangeResult>),
    Pages(Batch),
    /// Encoded rows that must still get their rowids, or be sorted. The value is `None` if the part that computes them
    /// has failed.
    Records(Option<NewRecords>),
}

/// The results that the writer has received from the threads, and has not stored yet.
struct Waiting<'w> {
    computed: VecDeque<Computed>,
    /// Assigns rowids to the records, if the copy does not keep its source's keys. It becomes `None` once a part fails.
    numberer: Option<Numberer<'w>>,
}

impl Waiting<'_> {
    fn extend(&mut self, all: impl IntoIterator<Item = Computed>) {
        for computed in all {
            match (computed, &mut self.numberer) {
                (Computed::Records(Some(records)), Some(numberer)) => {
                    self.computed.extend(numberer.pack(&records).into_iter().map(Computed::Pages));
                }
                (computed, _) => self.computed.push_back(computed),
            }
        }
    }
}

/// A committed range of a copy, and the rows that it must have.
type Stored = (Range, rows::RowBuffer);

pub(super) fn copy_ranges(
    runner: &mut Runner<'_, '_>,
    slices: &SliceRunner<'_>,
    writer: &mut CopyWriter<'_>,
    at: CopyId,
    means: Means<'_>,
) -> Result<()> {
    let (plan, copy_table) = (slices.plan, &writer.tables.copies[at]);
    let (copy, after) = (copy_table.copy, checkpoint(runner, at));
    let (slices, limit) = (slices.for_first_copy(copy), SliceLimit::default());
    let rows = match means.parts {
        Some(parts) => parts.part_rows(),
        None => sizing::root_rows(runner.job, &slices, copy)?,
    };
    let rows = sizing::fit_to_result(runner.job, &slices, copy, rows)?;
    let rows_total = state::of(runner).copies[at].rows_total;
    let mut logs = writer.tables.logs.iter().filter(|_| ReadOrder::applies_to(&slices, copy));
    let log = logs.find(|log| log.number == copy.flow.nodes[0].source);
    let read_order = Mutex::new(ReadOrder::default());
    let weigh = |conn: &Connection, range: &Range| {
        means.parts.map_or(Ok(None), |parts| parts.weigh(conn, range))
    };
    let cut = |hand_out: HandOut<'_, Range>| {
        let splitter = Splitter::new(plan.root_table(copy), rows, after.clone());
        let splitter = splitter.weighing(8).measuring_by(&weigh);
        let splitter = slices.readers.read(|conn| Ok(splitter.knowing_rows(conn, rows_total)?))?;
        let mut noted = Ok(());
        slices.readers.split(splitter, &mut |range| {
            if let Some(log) = log {
                noted = slices
                    .readers
                    .read(|conn| Ok(read_order.lock().before_reading(conn, log, &range)?));
            }
            noted.is_ok() && hand_out(range)
        })?;
        noted
    };
    let yields = means.format.is_some() && runner.job.workers_yield();
    let threads = runner.job.threads_while_writing();
    let work = |range: Range| {
        if yields {
            threads::yield_to_others();
            threads::leave_headroom();
        }
        compute(&slices, copy_table, means, &range, &limit)
    };
    let id = runner.job.id();
    let verify = |(range, rows): Stored, (): &mut ()| {
        slices.readers.read(|conn| read_back(conn, id, copy_table, &range, &rows))
    };
    let verifiers =
        Verifiers { threads: threads / 4, queue: Some(threads), leave: &AtomicBool::new(false) };
    let format = means.format.filter(|_| !copy.flow.keeps_keys);
    let order = means.parts.and_then(CopyParts::order_to_sort);
    let numberer = format.filter(|_| order.is_none());
    let numberer = numberer.map(|format| Numberer::new(copy_table, format));
    let mut sorted_rows = None;
    let mut waiting = Waiting { computed: VecDeque::new(), numberer };
    // The verifying threads read the committed rows back even if the writer stops early.
    let (stored, _) = verifiers.run(&verify, |to_verify| {
        std::thread::scope(|scope| {
            let ahead = if means.parts.is_some() && format.is_none() {
                (PARTS_AHEAD_PER_THREAD * threads).max(PARTS_AHEAD)
            } else {
                SLICES_AHEAD
            };
            let mut results = ordered(scope, (threads, threads + ahead), &cut, &work)?;
            let stored = if let Some(order) = order {
                let rows = sorted::store(runner, writer, at, order, &mut results);
                rows.map(|rows| sorted_rows = rows).map(|()| None)
            } else {
                let given = (&mut results, &mut waiting);
                store_ranges(runner, &slices, writer, at, given, &to_verify)
            };
            limit.leave.store(true, Relaxed);
            means.leave.filter(|_| stored.is_err()).inspect(|leave| leave.store(true, Relaxed));
            Ok(stored)
        })
    })?;
    let failure = stored?;
    writer.tables.unlogged.store_found(runner.job)?;
    if state::of(runner).copies[at].has_pages {
        let rows = state::of(runner).copies[at].rows_done;
        placed::check(runner.job, &copy_table.name, rows)?;
    }
    if !copy.flow.keeps_keys {
        // If a part has failed, the copy is later computed from all source rows at once, which also names the failing
        // row.
        let rows = sorted_rows.or(waiting.numberer.as_ref().map(Numberer::rows));
        let Some(rows) = rows else { return Ok(()) };
        return writer.counters.update_progress(runner, at, |progress| {
            (progress.is_copied, progress.rows_done, progress.rows_total) = (true, rows, rows);
        });
    }
    let read_order = read_order.into_inner();
    if failure.is_none() && read_order.has_marks_after(0) {
        writer.unreached.insert(at, read_order);
    }
    match failure {
        None => writer.counters.update_progress(runner, at, |progress| {
            (progress.is_copied, progress.rows_total) = (true, progress.rows_done);
        }),
        Some(_) if plan.may_fail_falsely(copy) => {
            writer.counters.update_progress(runner, at, |progress| progress.by_ranges = false)
        }
        Some(failure) => Err(failure.into()),
    }
}

/// Computes one range, on a worker's thread.
fn compute(
    slices: &SliceRunner<'_>,
    copy_table: &CopyTable<'_>,
    means: Means<'_>,
    range: &Range,
    limit: &SliceLimit,
) -> Result<Vec<Computed>> {
    let as_pages = |batches: Vec<Batch>| Ok(batches.into_iter().map(Computed::Pages).collect());
    if !copy_table.copy.flow.keeps_keys {
        let records = means.parts.and_then(|parts| parts.compute_records(slices, range));
        return Ok(vec![Computed::Records(records)]);
    }
    if let Some(batches) = means.parts.and_then(|parts| parts.compute(slices, range)) {
        return as_pages(batches);
    }
    let slice = compute_slice(slices, copy_table, range, limit);
    if let (Ok(slice), Some(format)) = (&slice, means.format)
        && let Some(batches) = pack_slice(slices, (copy_table, format), slice, range)?
    {
        return as_pages(batches);
    }
    let result = RangeWork::new(range).next_piece(slices, copy_table, Some(slice), limit)?;
    let is_plain = result.failure.is_none()
        && result.rest.is_none()
        && result.skipped.is_empty()
        && result.rows.bytes() <= PACKED_BYTES_MAX;
    if let Some(format) = means.format.filter(|_| is_plain) {
        let mut batcher = Batcher::new(copy_table, format);
        let covered =
            Covered { through: &range.through, passed: result.passed, counts: &result.counts };
        match batcher.encode(slices, &result.rows).map(|()| batcher.finish(&result.rows, &covered))
        {
            // Fall back to storing rows instead of pages. The private database that encodes the records may lack a
            // function or a collation that the job's own connection has.
            Err(error) if error.is_statement_error() => {}
            batches => return as_pages(batches?),
        }
    }
    Ok(vec![Computed::Rows(Box::new(result))])
}

fn checkpoint(runner: &Runner<'_, '_>, at: CopyId) -> Option<Position> {
    state::of(runner).copies[at].checkpoint.as_deref().and_then(Position::from_text)
}

/// Stores `results` up to the first row that has failed, and returns that failure.
fn store_ranges(
    runner: &mut Runner<'_, '_>,
    slices: &SliceRunner<'_>,
    writer: &mut CopyWriter<'_>,
    at: CopyId,
    (results, waiting): (&mut Ordered<Vec<Computed>>, &mut Waiting<'_>),
    to_verify: &Sender<Stored>,
) -> Result<Option<RowFailure>> {
    let (file, copy_table) = (slices.file(), &writer.tables.copies[at]);
    let began = Instant::now();
    let mut idle = Duration::ZERO;
    loop {
        match waiting.computed.pop_front() {
            None => {
                let asked = Instant::now();
                pace::await_next(runner.job, results)?;
                idle += asked.elapsed();
                let Some(computed) = results.next().transpose()? else { return Ok(None) };
                writer.tables.unlogged.store_found(runner.job)?;
                waiting.extend(computed);
            }
            Some(Computed::Records(_)) => {
                waiting.numberer = None;
                return Ok(None);
            }
            Some(Computed::Rows(computed)) => {
                check_may_skip(file, &computed.skipped)?;
                store_range(runner, file, writer, at, &computed, to_verify)?;
                if computed.failure.is_some() {
                    return Ok(computed.failure);
                }
                if let Some(rest) = computed.rest {
                    let piece = pace::read_long(runner.job, |limit| {
                        rest.next_piece(slices, copy_table, None, limit)
                    })?;
                    writer.tables.unlogged.store_found(runner.job)?;
                    waiting.computed.push_front(Computed::Rows(Box::new(piece)));
                }
            }
            Some(Computed::Pages(first)) => {
                // A worker on the last free core delays some of the application's writes. So that worker starts only if
                // the writer has mostly been waiting for results.
                if 2 * idle > began.elapsed().max(TRIAL) && runner.job.workers_yield() {
                    results.allow_threads(runner.job.threads());
                }
                writer.prepare(runner.job)?;
                runner.job.turn_without_gap()?;
                let room = runner.job.pace.placing_room();
                let batches = take_batches(first, room, waiting, results)?;
                writer.tables.unlogged.store_found(runner.job)?;
                place(runner, writer, at, &batches)?;
            }
        }
    }
}

/// Returns `first` and the following batches that are ready, as many as roughly fit into `room`, the rows and bytes
/// that the pace allows for one transaction.
fn take_batches(
    first: Batch,
    room: Placed,
    waiting: &mut Waiting<'_>,
    results: &mut Ordered<Vec<Computed>>,
) -> Result<Vec<Batch>> {
    let mut rows = first.rows.rows();
    let mut bytes = first.bytes();
    let mut batches = vec![first];
    loop {
        if waiting.computed.is_empty() && results.is_ready_within(Duration::ZERO) {
            waiting.extend(results.next().transpose()?.into_iter().flatten());
        }
        let fits = |next: &mut Computed| {
            let Computed::Pages(batch) = next else { return false };
            rows + batch.rows.rows() <= room.rows && bytes + batch.bytes() / 2 < room.bytes
        };
        let Some(Computed::Pages(batch)) = waiting.computed.pop_front_if(fits) else {
            return Ok(batches);
        };
        rows += batch.rows.rows().max(1);
        bytes += batch.bytes();
        batches.push(batch);
    }
}

/// Appends the pages of `batches` to the copy in one transaction, and stores their checkpoint.
pub(super) fn place(
    runner: &mut Runner<'_, '_>,
    writer: &mut CopyWriter<'_>,
    at: CopyId,
    batches: &[Batch],
) -> Result<()> {
    let copy_table = &writer.tables.copies[at];
    let leaves: Vec<&Leaves> = batches.iter().map(|batch| &batch.rows).collect();
    let trees = [(copy_table.name.as_str(), &leaves[..])];
    let passed: u64 = batches.iter().map(|batch| batch.passed).sum();
    let placing = Placing::prepare(runner.job.conn(), &trees)?;
    let kind = BatchKind::Placed { bytes: batches.iter().map(Batch::bytes).sum() };
    let paced = PacedBatch::new(kind, leaves.iter().map(|batch_leaves| batch_leaves.rows()).sum());
    writer.counters.commit(runner, (at, Some(paced)), |conn, _, tally| {
        placing.apply(conn)?;
        for batch in batches {
            tally.add(&batch.counts);
        }
        tally.progress.checkpoint = batches.last().map(|batch| batch.through.to_text());
        tally.progress.rows_done += passed;
        tally.progress.has_pages = true;
        Ok(())
    })?;
    super::count_passed(runner, passed);
    Ok(())
}

/// Stores the result of a range row by row, in as many transactions as the pace asks for. Each has its own checkpoint.
fn store_range(
    runner: &mut Runner<'_, '_>,
    file: PlannedFile<'_>,
    writer: &mut CopyWriter<'_>,
    at: CopyId,
    result: &RangeResult,
    to_verify: &Sender<Stored>,
) -> Result<()> {
    let (copy_table, total, mut first, mut credited) =
        (&writer.tables.copies[at], result.rows.len(), 0, 0);
    let Some(through) = &result.through else { return Ok(()) };
    let skipped = &writer.tables.skipped;
    writer.prepare(runner.job)?;
    loop {
        let granted = (first..total).take(pace::next_batch_rows(runner)?);
        let sizes = granted.map(|row| result.rows.get(row).len());
        let end = first + rows_within(runner.job.pace.next_batch_bytes(), sizes);
        let rows = (first..end).map(|row| result.rows.get(row));
        let is_last = end == total;
        let after = checkpoint(runner, at);
        let checkpoint = if is_last {
            through.clone()
        } else {
            copy_table.position_of(result.rows.get(end - 1))
        };
        let passed =
            if is_last { result.passed } else { result.passed * end as u64 / total as u64 }
                - credited;
        let paced = PacedBatch::rows((end - first) as u64);
        writer.counters.commit(runner, (at, Some(paced)), |conn, ledger, tally| {
            copy_table.append(conn, rows.clone())?;
            tally.progress.checkpoint = Some(checkpoint.to_text());
            tally.progress.rows_done += passed;
            tally.add(&result.counts.share(first as u64..end as u64, total as u64));
            if is_last {
                skipped.add(conn, ledger, at, tally.heading, &result.skipped)?;
            }
            Ok(())
        })?;
        super::count_passed(runner, passed);
        if !file.is_repeatable(copy_table.copy) {
            let range = Range { after, through: checkpoint, rows: 0 };
            // The result of `send` can be ignored, because the verifiers listen until the sender is dropped.
            let _ = to_verify.send((range, rows.collect()));
        }
        (first, credited) = (end, credited + passed);
        if is_last {
            return Ok(());
        }
    }
}

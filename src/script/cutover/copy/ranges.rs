//! Copies range by range: threads compute the slices, and the job stores them in key order, each with its checkpoint.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crossbeam::channel::Sender;

use super::sizing;
use crate::db::{Position, Range, Splitter};
use crate::job::budget::rows_within;
use crate::job::error::Result;
use crate::job::ordered::{HandOut, Ordered, ordered};
use crate::job::verifiers::Verifiers;
use crate::script::cutover::analyse::file::PlannedFile;
use crate::script::cutover::index_types::CopyId;
use crate::script::cutover::slice::SliceRunner;
use crate::script::cutover::slice::failure::RowFailure;
use crate::script::cutover::slice::input::SliceLimit;
use crate::script::cutover::slice::range::{RangeResult, compute_range};
use crate::script::cutover::tables::rows;
use crate::script::cutover::tables::skipped::check_may_skip;
use crate::script::cutover::tables::writer::{CopyWriter, read_back};
use crate::script::cutover::{pace, state};
use crate::script::runner::Runner;

/// All that a thread can prepare for the writer.
struct Computed {
    result: RangeResult,
    fingerprints: rows::RowBuffer,
}

/// A range of a copy that is committed, and the rows that it must have.
type Stored = (Range, rows::RowBuffer);

pub(super) fn copy_ranges(
    runner: &mut Runner<'_, '_>,
    slices: &SliceRunner<'_>,
    writer: &mut CopyWriter<'_>,
    at: CopyId,
) -> Result<()> {
    let (plan, copy_table) = (slices.plan, &writer.tables.copies[at]);
    let (copy, after) = (copy_table.copy, checkpoint(runner, at));
    let (slices, limit) = (slices.for_first_copy(copy)?, SliceLimit::default());
    let rows = sizing::root_rows(runner.job, &slices, copy)?;
    let rows_total = state::of(runner).copies[at].rows_total;
    let cut = |hand_out: HandOut<'_, Range>| {
        let splitter = Splitter::new(plan.root_table(copy), rows, after.clone()).weighing(8);
        let splitter = slices.readers.read(|conn| Ok(splitter.knowing_rows(conn, rows_total)?))?;
        slices.readers.split(splitter, hand_out).map(drop)
    };
    let work = |range: Range| {
        let result = compute_range(&slices, copy_table, &range, &limit)?;
        Ok(Computed { fingerprints: copy_table.fingerprints_of(result.rows.iter()), result })
    };
    let threads = runner.job.threads_while_writing();
    let id = runner.job.id();
    let verify = |(range, rows): Stored, (): &mut ()| {
        slices.readers.read(|conn| read_back(conn, id, copy_table, &range, &rows))
    };
    let verifiers =
        Verifiers { threads: threads / 4, queue: Some(threads), leave: &AtomicBool::new(false) };
    // Batches that are committed are also read back if the writer stops.
    let (stored, _) = verifiers.run(&verify, |to_verify| {
        std::thread::scope(|scope| {
            let mut results = ordered(scope, (threads, threads + 2), &cut, &work)?;
            let stored = store_ranges(runner, slices.file(), writer, at, &mut results, &to_verify);
            limit.leave.store(true, Relaxed);
            Ok(stored)
        })
    })?;
    let failure = stored?;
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

fn checkpoint(runner: &Runner<'_, '_>, at: CopyId) -> Option<Position> {
    state::of(runner).copies[at].checkpoint.as_deref().and_then(Position::from_text)
}

/// Stores `results` up to the first row that has failed, and returns that failure.
fn store_ranges(
    runner: &mut Runner<'_, '_>,
    file: PlannedFile<'_>,
    writer: &mut CopyWriter<'_>,
    at: CopyId,
    results: &mut Ordered<Computed>,
    to_verify: &Sender<Stored>,
) -> Result<Option<RowFailure>> {
    loop {
        pace::await_next(runner.job, results)?;
        let Some(computed) = results.next().transpose()? else { return Ok(None) };
        check_may_skip(file, &computed.result.skipped)?;
        store_range(runner, file, writer, at, &computed, to_verify)?;
        if computed.result.failure.is_some() {
            return Ok(computed.result.failure);
        }
    }
}

/// Stores the result of a range in as many transactions as the pace asks for, each with its checkpoint.
fn store_range(
    runner: &mut Runner<'_, '_>,
    file: PlannedFile<'_>,
    writer: &mut CopyWriter<'_>,
    at: CopyId,
    Computed { result, fingerprints }: &Computed,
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
            rows::position(rows::split(result.rows.get(end - 1), copy_table.key).0)
        };
        let passed =
            if is_last { result.passed } else { result.passed * end as u64 / total as u64 }
                - credited;
        let done = writer.counters.transact(runner, at, |conn, ledger, tally| {
            copy_table.append(conn, rows.clone(), (first..end).map(|row| fingerprints.get(row)))?;
            tally.progress.checkpoint = Some(checkpoint.to_text());
            tally.progress.rows_done += passed;
            tally.add_share(&result.counts, first..end, total);
            if is_last {
                skipped.add(conn, ledger, at, tally.heading, &result.skipped)?;
            }
            Ok(())
        })?;
        runner.job.pace.after_batch(done, (end - first) as u64, 0);
        runner.job.pace.wal.expect_batch(done.pages);
        super::count_passed(runner, passed);
        if !file.is_repeatable(copy_table.copy) {
            let range = Range { after, through: checkpoint, rows: 0 };
            // The verifiers listen until the sender is dropped.
            let _ = to_verify.send((range, rows.collect()));
        }
        (first, credited) = (end, credited + passed);
        if is_last {
            return Ok(());
        }
    }
}

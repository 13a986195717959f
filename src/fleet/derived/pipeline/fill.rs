//! Computes and stores derived values for a table, from the checkpoint to the last row. This file starts the threads of
//! that *fill*, and connects them by channels.
//!
//! A *change* is one derived column or set of a migration, and a *subject* is a change resolved against this database.
//! Several columns of one table can share a fill. The *splitter* cuts the table into ranges of rows. The *readers*
//! evaluate the column's expression, unless the *writer* does that while it stores the values. The *verifiers* read the
//! values back, and their *findings* say which rows are wrong.
//!
//! ```text
//! splitter -> [readers ->] writer -> verifiers
//!                                \-> checkpointer
//! ```
//! Every channel is bounded. The writer owns the inner ends, and ends all other stages by dropping them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::clocks;
use super::prepare::Prepared;
use super::read_ahead::ReadAhead;
use super::verify::Findings;
use super::verify::trailing::{self, Trailing, with_earlier_rows};
use super::writer::{Shared, Writer, records_max};
use crate::db::threads::{self, Slots};
use crate::db::{self, Position, Range, Splitter, Table};
use crate::derived::kind::Subject;
use crate::derived::kind::column::Target;
use crate::derived::kind::column::cost::Cost;
use crate::derived::kind::rows::{ChangeBatch, Input};
use crate::derived::kind::set::view::ViewStage;
use crate::derived::pipeline::DerivedJob;
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::ordered::{Cut, HandOut, ordered};
use crate::job::readers::Readers;
use crate::job::report::ChangeReport;
use crate::job::restart;
use crate::job::state::{ChangeRow, Strategy};
use crate::job::verifiers::Verifiers;

/// The rows in one range if the writer derives the values itself. It joins several ranges into a batch.
const GRAIN_ROWS: u64 = 250;
/// The most ranges of [`GRAIN_ROWS`] that the splitter may queue for the writer.
const GRAINS_AHEAD: usize = 256;

/// If the expression costs at least this much per row, the reader threads evaluate it. A cheaper expression is
/// evaluated by the writer and again by a verifier, which costs less than passing its values between threads.
const READERS_FROM: Duration = Duration::from_nanos(500);
/// The maximum number of verifier threads. One verifier keeps up with the writer, unless it must evaluate the
/// expression.
const VERIFIERS_MAX: usize = 16;

/// Fills a change from its checkpoint, and saves its progress. Returns the verifiers' findings if they cover the whole
/// table, and `None` if the table must be verified again.
pub(crate) fn fill(
    job: &mut DerivedJob<'_>,
    ready: &mut Prepared,
    report: &mut ChangeReport,
) -> Result<Option<Findings>> {
    let column = ready.subject.as_column();
    let cost = column.map(|column| column.cost(job.conn())).transpose()?;
    let tree = column.filter(|_| job.threads() > 1).map(|column| column.find_tree(job, false));
    let tree = tree.transpose()?.flatten();
    let by_readers = tree.is_some()
        || column.zip(cost).is_none_or(|(target, cost)| is_for_readers(job, target, cost));
    record_evaluation(report, by_readers, cost);
    let ahead = by_readers.then(|| ReadAhead::new(job.threads(), cost, tree));
    Ok(fill_all(job, std::slice::from_mut(ready), ahead.as_ref())?.pop())
}

/// Records which threads evaluate the expression, and its measured cost.
pub(crate) fn record_evaluation(report: &mut ChangeReport, by_readers: bool, cost: Option<Cost>) {
    report.evaluated_by = if by_readers { "readers" } else { "writer" }.into();
    report.expression_ns_per_row =
        cost.map(|cost| cost.time.as_nanos().try_into().unwrap_or(u64::MAX));
}

/// Whether readers evaluate a column's expression, and not the writer.
pub(super) fn is_for_readers(job: &Job<'_>, column: &Target, cost: Cost) -> bool {
    cost.time >= READERS_FROM && column.strategy != Strategy::Replicate && job.threads() > 1
}

/// Fills a `group` of changes of one table that have the same checkpoint. With `ahead`, the group has a single change,
/// whose values the readers derive. Returns the findings of each change, or none if the table must be verified again.
pub(super) fn fill_all(
    job: &mut DerivedJob<'_>,
    group: &mut [Prepared],
    ahead: Option<&ReadAhead>,
) -> Result<Vec<Findings>> {
    let (subjects, mut changes): (Vec<_>, Vec<_>) =
        group.iter().map(|ready| (ready.subject.clone(), ready.change.clone())).unzip();
    let filled = fill_with_restarts(job, &subjects, &mut changes, ahead);
    group.iter_mut().zip(changes).for_each(|(ready, change)| ready.change = change);
    if matches!(filled, Ok(_) | Err(RunError::Stopped(_))) {
        save(job, group, filled.is_ok())?;
    }
    let (start, mut findings) = filled?;
    if let Some(start) = start {
        let earlier = (&start, group[0].change.rows_total);
        for (subject, found) in subjects.iter().zip(&mut findings) {
            *found = with_earlier_rows(job, subject, earlier, std::mem::take(found))?;
        }
    }
    // If a `VACUUM` has renumbered the rowids meanwhile, the verifiers may have missed rows. So for a table whose
    // rowids `VACUUM` may change, the findings are used only if the schema's version is unchanged.
    let is_same = |findings: &Findings| findings.schema == job.session.schema_version();
    let is_sound = subjects[0].table().scan.stable
        || findings.iter().all(is_same) && !job.session.schema_changed()?;
    Ok(if is_sound { findings } else { Vec::new() })
}

fn save(job: &mut Job<'_>, group: &mut [Prepared], filled: bool) -> Result<()> {
    for ready in &mut *group {
        ready.change.filled = filled;
    }
    job.session.transact_again(|conn| {
        for Prepared { subject, change } in &*group {
            if let Some(set) = subject.as_set().filter(|_| filled) {
                set.update_view(conn, ViewStage::Following)?;
            }
            change.save(conn)?;
        }
        Ok(())
    })?;
    Ok(())
}

/// Runs the fill, and restarts it after each change of the schema. Returns the position at which the last attempt
/// started, and the findings for the rows after that position.
fn fill_with_restarts(
    job: &mut DerivedJob<'_>,
    subjects: &[Subject],
    changes: &mut [ChangeRow],
    ahead: Option<&ReadAhead>,
) -> Result<(Option<Position>, Vec<Findings>)> {
    let mut after_pass = None;
    restart::retry(job, |job, is_retry| {
        if is_retry {
            for (subject, change) in subjects.iter().zip(&mut *changes) {
                if job.reload_schema(subject)? {
                    // Start again from the first row. The fill has already removed cr-sqlite's replication records
                    // (clock rows) for cells that it has not filled yet.
                    (change.checkpoint, after_pass) = (None, None);
                }
            }
        }
        let start = start(job, &subjects[0], &changes[0]);
        for change in &mut *changes {
            if start.is_none() {
                change.counters.rows_passed = 0;
            }
            job.touched.remove(&change.n);
        }
        let (seen, schema) = (job.session.data_version()?, job.session.schema_version());
        let findings = run(job, (subjects, &mut after_pass), changes, start.as_ref(), ahead)?;
        Ok((
            start,
            findings.into_iter().map(|finding| Findings { seen, schema, ..finding }).collect(),
        ))
    })
}

/// Returns the position at which to continue. That is the checkpoint, unless rows may have been renumbered since it was
/// written.
fn start(job: &Job<'_>, subject: &Subject, change: &ChangeRow) -> Option<Position> {
    let (scan, schema) = (&subject.table().scan, job.session.schema_version());
    let position = change.checkpoint_position()?;
    let holds = scan.stable || change.checkpoint_schema == Some(schema);
    (position.0.len() == scan.terms.len() && holds).then_some(position)
}

/// Fills and verifies the rows after `start`. Every thread has ended on return.
///
/// Before the first value is stored, a separate pass prepares the cells' replication records in cr-sqlite's clock
/// table. It runs while the readers derive the first ranges. It stores the updated subjects in `after_pass`, and is
/// skipped if `after_pass` is already set.
fn run(
    job: &mut DerivedJob<'_>,
    (subjects, after_pass): (&[Subject], &mut Option<Vec<Subject>>),
    changes: &mut [ChangeRow],
    start: Option<&Position>,
    ahead: Option<&ReadAhead>,
) -> Result<Vec<Findings>> {
    let (readers, subject) = (&*Arc::clone(&job.pace.readers), &subjects[0]);
    let (rows_total, by_readers) = (changes[0].rows_total.into(), ahead.is_some());
    let data_version = job.session.data_version()?;
    let shared = &Shared { by_readers, rows_total, data_version, ..Shared::default() };
    let count = || count_rows(readers, subject.table(), &shared.rows_total);
    let grain = GRAIN_ROWS.min(records_max(job, subject));
    let rows = || ahead.map_or(grain, ReadAhead::rows);
    let cut: Cut<'_, Range> =
        &|hand_out| split(readers, subject, (start, &shared.rows_total), &rows, hand_out);
    let slots = Slots::new(workers_max(job, subject));
    let read = |range| match ahead {
        Some(ahead) => {
            let _slot = slots.take();
            derive(readers, subject, (shared, ahead), range)
        }
        None => Ok(Input::Range(range)),
    };
    let verify = |(place, task), found: &mut trailing::Found| {
        let _slot = slots.take();
        found.push((place, trailing::verify(readers, subjects, task)?));
        Ok(())
    };
    let verifiers = Verifiers {
        threads: (job.threads() - 1).max(subjects.len().min(job.threads())).min(VERIFIERS_MAX),
        queue: Some(trailing::QUEUE),
        leave: &AtomicBool::new(false),
    };
    job.start_yielding_readers();
    let found = std::thread::scope(|scope| {
        // The splitter starts first, because the job cannot do without it if the system allows only a few threads.
        let deriving = ahead.map(|ahead| (job.threads().min(ahead.ranges), ahead.ranges));
        let inputs = ordered(scope, deriving.unwrap_or((0, GRAINS_AHEAD)), cut, &read)?;
        let counter = threads::spawn(scope, count);
        if counter.is_err() {
            count()?;
        }
        let written = match after_pass {
            Some(written) => written,
            None => after_pass.insert(clocks::write_before_fill(job, subjects, changes)?),
        };
        job.pace.stage(Stage::Filling, changes[0].counters.rows_passed, changes[0].rows_total);
        let ((), found) = job.pace.wal.checkpointer().beside(|| {
            verifiers.run(&verify, |to_verify| {
                Writer::new(written, shared, changes, inputs, Trailing::new(to_verify)).run(job)
            })
        })?;
        if let Ok(counter) = counter {
            counter.join().map_err(|_| RunError::Panicked { doing: "counting rows" })??;
        }
        Ok(trailing::findings(subjects.len(), found))
    });
    for change in changes {
        change.rows_total = shared.rows_total.load(Ordering::Relaxed);
    }
    found
}

/// The most readers and verifiers that may work at once. While an application has the database open, the readers and
/// verifiers of a set migration leave one core to the writer. Otherwise, even at a low priority, they would delay the
/// writer while it holds the write lock, and so delay the application.
fn workers_max(job: &Job<'_>, subject: &Subject) -> usize {
    let leaves_core = subject.store().is_some() && job.pace.has_neighbour();
    if leaves_core { job.threads_while_writing() } else { usize::MAX }
}

/// Passes the ranges after `start` to `hand_out`. It calls `rows` before each range, to get that range's size.
fn split(
    readers: &Readers,
    subject: &Subject,
    (start, rows_total): (Option<&Position>, &AtomicU64),
    rows: &dyn Fn() -> u64,
    hand_out: HandOut<'_, Range>,
) -> Result<()> {
    // In a set migration, one row may have any number of elements. So the splitter also samples the rows' sizes, to
    // avoid oversized ranges, which the readers would pass on to the writer without deriving them.
    let every = subject.store().map_or(0, |_| 16);
    let mut splitter = Splitter::new(subject.table(), rows(), start.cloned()).weighing(every);
    // Another thread counts the rows meanwhile. If the count shows that the rowids have no gaps, the splitter can
    // compute the bounds of ranges instead of scanning for them.
    let mut awaits_count = !subject.table().scan.stable;
    while let Some(range) = readers.read(|conn| Ok(splitter.next_range(conn)?))?
        && hand_out(range)
    {
        splitter.resize(rows());
        let total = rows_total.load(Ordering::Relaxed);
        if awaits_count && total > 0 {
            splitter = readers.read(|conn| Ok(splitter.knowing_rows(conn, total)?))?;
            awaits_count = false;
        }
    }
    Ok(())
}

/// Computes the values of a range on a reader thread. If a row fails or the values are too large, it returns only the
/// range, and the writer computes the values itself.
fn derive(
    readers: &Readers,
    subject: &Subject,
    (shared, ahead): (&Shared, &ReadAhead),
    range: Range,
) -> Result<Input> {
    let epoch = shared.epoch.load(Ordering::Acquire);
    let derived = readers.read(|conn| {
        let read_at = db::WalMark::before_snapshot(conn);
        let _snapshot = db::ensure_snapshot(conn)?;
        let Some(derived) = subject.derive(conn, &range, ahead.range_bytes_max)? else {
            return Ok(None);
        };
        let draft = |(column, tree): (&Target, _)| {
            column.draft_cells((conn, read_at), tree, &derived.rows, column.overwrite)
        };
        let edits = subject.as_column().zip(ahead.tree.as_ref()).map(draft).transpose()?;
        Ok(Some((derived, edits.flatten())))
    })?;
    let Some((derived, edits)) = derived else {
        ahead.observe(range.rows, None);
        return Ok(Input::Range(range));
    };
    let drafts = edits.as_ref().map_or(0, |cells| cells.edits.size() as u64);
    ahead.observe(range.rows, Some(derived.rows.bytes() + drafts));
    let edits = edits.map(|edits| (edits, 0));
    Ok(Input::Derived(ChangeBatch { edits, ..derived.into_batch(range, epoch) }))
}

/// Counts the rows of `table` into `total`, unless they have been counted already.
pub(super) fn count_rows(readers: &Readers, table: &Table, total: &AtomicU64) -> Result<()> {
    if total.load(Ordering::Relaxed) == 0 {
        total.store(readers.read_long(|conn| Ok(table.count_rows(conn)?))?, Ordering::Relaxed);
    }
    Ok(())
}

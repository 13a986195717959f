//! Filling one change from its checkpoint to its end: the threads, and the channels between them.
//!
//! ```text
//! splitter -> [readers ->] writer -> verifiers
//!                                \-> checkpointer
//! ```
//! Every channel is bounded. The writer owns the inner ends, and ends all other stages by dropping them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam::channel::bounded;

use super::job::Job;
use super::ordered::{Cut, ordered};
use super::prepare::Prepared;
use super::report::ChangeReport;
use super::verify::{Findings, Look, Task};
use super::wal::checkpointing;
use super::writer::{AHEAD, Shared, VERIFY_QUEUE, Verifying, Writer, records_max};
use crate::db::{Position, Range, Splitter, Table};
use crate::error::{Result, RunError};
use crate::kind::Subject;
use crate::kind::rows::Input;
use crate::kind::set::view::ViewStage;
use crate::monitor::Stage;
use crate::pipeline::readers::Readers;
use crate::state::{ChangeRow, Strategy};
use crate::threads;

/// Rows of a range as it is cut; the writer joins ranges to batches.
const GRAIN_ROWS: u64 = 250;

/// Rows of a range that a reader derives.
const READER_ROWS: u64 = 1000;

/// Bytes of derived values that may wait for the writer. Larger ones it derives itself.
const WAITING_BYTES_MAX: u64 = 32 << 20;

/// From about this cost of the expression per row on, parallel readers pay off (measured, see
/// DESIGN): the writer's own UPDATE evaluates anything cheaper.
const READERS_FROM_NS: u64 = 700;
/// How often the fill begins again because the schema changed under it.
const RESTARTS: u32 = 100;

/// Fills a change from its checkpoint, and records how far it came. Returns what was found if the whole table was verified on
/// the way.
pub(crate) fn fill(
    job: &mut Job<'_>,
    ready: &mut Prepared,
    report: &mut ChangeReport,
) -> Result<Option<Findings>> {
    let Prepared { subject, change } = ready;
    let filled = fill_all(job, subject, change, report);
    if !matches!(filled, Ok(_) | Err(RunError::Stopped(_))) {
        return filled;
    }
    change.filled = filled.is_ok();
    job.session.transact_again(|conn| {
        if change.filled {
            subject.as_set().map_or(Ok(()), |set| set.update_view(conn, ViewStage::Following))?;
        }
        Ok(change.save(conn)?)
    })?;
    filled
}

fn fill_all(
    job: &mut Job<'_>,
    subject: &Subject,
    change: &mut ChangeRow,
    report: &mut ChangeReport,
) -> Result<Option<Findings>> {
    let by_readers = choose(job, subject, report)?;
    for _ in 0..RESTARTS {
        let start = start(job, subject, change);
        let from_start = start.is_none();
        if from_start {
            change.counters.rows_passed = 0;
        }
        let (done, total) = (change.counters.rows_passed, change.rows_total);
        job.pace.stage(Stage::Filling, done, total);
        job.touched.remove(&change.n);
        let (seen, schema) = (job.session.data_version()?, job.session.schema_version());

        match run(job, subject, change, start.as_ref(), by_readers) {
            Ok(findings) => {
                // Rows that were renumbered meanwhile may have slipped past the verifiers.
                let sound = subject.table().scan.stable || !job.session.schema_changed()?;
                let findings = Findings { seen, schema, ..findings };
                return Ok((from_start && sound).then_some(findings));
            }
            Err(RunError::SchemaChanged) => {
                job.monitor.note("the schema changed: reading it again");
                if job.look_again(subject)? {
                    change.checkpoint = None;
                }
            }
            Err(error) => return Err(error),
        }
    }
    Err(RunError::SchemaChanged)
}

/// Where to begin: the checkpoint, unless rows may have been renumbered since it was written.
fn start(job: &Job<'_>, subject: &Subject, change: &ChangeRow) -> Option<Position> {
    let (scan, schema) = (&subject.table().scan, job.session.schema_version());
    let position = change.checkpoint.as_deref().and_then(Position::from_text)?;
    let holds = scan.stable || change.checkpoint_schema == Some(schema);
    (position.0.len() == scan.terms.len() && holds).then_some(position)
}

/// Measures what deriving costs; whether readers are to do it instead of the writer.
fn choose(job: &Job<'_>, subject: &Subject, report: &mut ChangeReport) -> Result<bool> {
    let ns = subject.as_column().map(|column| column.cost(job.conn())).transpose()?;
    let ns = ns.map(|cost| cost.as_nanos().try_into().unwrap_or(u64::MAX));
    let is_ranged = subject.strategy() == Strategy::Replicate || job.threads() < 2;
    let by_readers = ns.is_none_or(|ns| ns >= READERS_FROM_NS && !is_ranged);
    report.expression_ns_per_row = ns;
    report.evaluated_by = if by_readers { "readers" } else { "writer" }.into();
    Ok(by_readers)
}

/// Fills the rows after `start`, and verifies them if these are all. Every thread has ended on return.
fn run(
    job: &mut Job<'_>,
    subject: &Subject,
    change: &mut ChangeRow,
    start: Option<&Position>,
    by_readers: bool,
) -> Result<Findings> {
    let (db, readers) = (&*job.db.clone(), &*Arc::clone(&job.pace.readers));
    let shared = &Shared { rows_total: change.rows_total.into(), by_readers, ..Shared::default() };
    let count = || count_rows(readers, subject.table(), &shared.rows_total);
    if job.pace.tuning().stage_percent.is_some() {
        // A part of the rows can only be done of a known number.
        count()?;
    }
    let (deriving, grain) = if by_readers {
        (job.threads(), READER_ROWS)
    } else {
        (0, GRAIN_ROWS.min(records_max(job, subject)))
    };
    // A row may have any number of values in a store. A range with too many would be left to the writer.
    let every = subject.store().map_or(0, |_| 16);
    let splitter = || Splitter::new(subject.table(), grain, start.cloned()).weighing(every);
    let cut: Cut<'_, Range> = &|to| readers.split(splitter(), to).map(drop);
    let read = |range| {
        if by_readers { derive(readers, subject, shared, range) } else { Ok(Input::Range(range)) }
    };
    let look = Look { readers, subject, detail: None, watch: None };
    let (written, to_verify) = bounded(VERIFY_QUEUE);
    let pass_on: Cut<'_, Task> = &|to| {
        to_verify.iter().all(to);
        Ok(())
    };
    let verify = |task| look.verify(task);
    let found = std::thread::scope(|scope| {
        // Dropped before the scope waits for those who listen to it.
        let written = written;
        // If threads are few, those that it cannot do without come first.
        let more = if job.threads() > 2 { job.threads() - 1 } else { 0 };
        let verified = ordered(scope, (more, VERIFY_QUEUE), pass_on, &verify)?;
        // What readers have derived takes memory while it waits.
        let ahead = if by_readers { AHEAD.min(16 * deriving) } else { AHEAD };
        let inputs = ordered(scope, (deriving, ahead), cut, &read)?;
        let counter = threads::spawn(scope, count);
        if counter.is_err() {
            count()?;
        }
        let verifying = start.is_none().then(|| Verifying::new(written, verified));
        let found = checkpointing(db, &job.pace.wal.kicked(), || {
            Writer::new(subject, shared, change, inputs, verifying).run(job)
        })?;
        if let Ok(counter) = counter {
            counter.join().map_err(|_| RunError::Panicked { doing: "counting rows" })??;
        }
        Ok(found)
    });
    change.rows_total = shared.rows_total.load(Ordering::Relaxed);
    found
}

/// What a reader makes of a range.
fn derive(readers: &Readers, subject: &Subject, shared: &Shared, range: Range) -> Result<Input> {
    let epoch = shared.epoch.load(Ordering::Acquire);
    let most = WAITING_BYTES_MAX.saturating_sub(shared.waiting_bytes.load(Ordering::Relaxed));
    let derived = readers.read(|conn| subject.derive(conn, &range, most))?;
    let Some(derived) = derived else { return Ok(Input::Range(range)) };
    shared.waiting_bytes.fetch_add(derived.bytes, Ordering::Relaxed);
    Ok(Input::Derived(derived.into_batch(range, epoch)))
}

/// Counts the rows of a table, unless that was done.
fn count_rows(readers: &Readers, table: &Table, total: &AtomicU64) -> Result<()> {
    if total.load(Ordering::Relaxed) == 0 {
        total.store(readers.read_long(|conn| Ok(table.count_rows(conn)?))?, Ordering::Relaxed);
    }
    Ok(())
}

//! The threads of a fill and the channels between them.
//!
//! ```text
//! splitter -> [readers ->] writer -> provers
//!                            \-> checkpointer
//! ```
//! Every channel is bounded. The writer owns the inner ends, and ends all other stages by dropping them. What
//! fails before the writer is found in the order of the ranges; a prover's error, when it is joined.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::Scope;

use crossbeam::channel::bounded;
use parking_lot::{Mutex, RwLock};
use rusqlite::Connection;

use super::job::Job;
use super::ordered::{Ordered, hand_out_ranges, ordered};
use super::proof::{Findings, Look, Task, reader};
use super::wal::checkpointer;
use super::writer::Writer;
use crate::db::{DbError, Table};
use crate::error::{Result, RunError};
use crate::layout::{Strategy, Subject};
use crate::scan::derive;
use crate::split::{Position, Range, Splitter};
use crate::state::ChangeRow;
use crate::threads;
use crate::write::Input;

/// Rows of a range as it is cut; the writer joins ranges to batches.
const GRAIN_ROWS: u64 = 250;
/// Rows of a range that a reader derives.
const READER_ROWS: u64 = 1000;
/// Ranges that others may be ahead of the writer.
pub(super) const AHEAD: usize = 128;
/// Bytes of derived values that may wait for the writer. Larger ones it derives itself.
const WAITING_BYTES_MAX: u64 = 32 << 20;
/// Ranges on their way to the provers.
const PROOF_QUEUE: usize = 1024;

/// Who evaluates the expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// The writer's ranged UPDATE.
    Writer,
    /// Parallel readers.
    Readers,
}

/// One fill of one change.
pub(super) struct Pipeline<'t> {
    pub subject: &'t Subject,
    pub mode: Mode,
    pub start: Option<Position>,
    /// Prove each range after it was committed.
    pub prove: bool,
}

/// What the side threads share.
pub(super) struct Shared<'s> {
    db: &'s Path,
    subject: &'s Subject,
    gate: &'s RwLock<()>,
    /// The number of drains that have been committed.
    pub epoch: AtomicU64,
    pub rows_total: AtomicU64,
    /// Bytes of derived values that wait for the writer.
    pub waiting_bytes: AtomicU64,
}

impl Pipeline<'_> {
    /// Runs the fill. Every thread has ended when this returns.
    pub(super) fn run(
        &self,
        job: &mut Job<'_>,
        change: &mut ChangeRow,
    ) -> Result<Option<Findings>> {
        let (db, gate) = (&job.db.clone(), &*Arc::clone(&job.pace.gate));
        let (subject, findings) = (self.subject, Mutex::new(Findings::default()));
        let shared = &Shared {
            db,
            subject,
            gate,
            epoch: AtomicU64::new(0),
            rows_total: AtomicU64::new(change.rows_total),
            waiting_bytes: AtomicU64::new(0),
        };
        let count = || count_rows(db, subject.table(), &shared.rows_total);
        if job.pace.tuning().stage_percent.is_some() {
            // A part of the rows can only be done of a known number.
            count()?;
        }
        let (proof_send, proof_tasks) = bounded::<Task>(PROOF_QUEUE);
        let (end, ended) = bounded::<()>(0);
        let kicked = job.pace.wal.kicked();
        let readers = job.threads();
        let grain = self.grain(job);
        let written = std::thread::scope(|scope| {
            // If threads are few, those that it cannot do without come first.
            let look = Look { db, subject, gate, detail: None, watch: None };
            let prover = || {
                let (tasks, findings) = (proof_tasks.clone(), &findings);
                move || look.work(&tasks, findings)
            };
            let mut provers = threads::pool(scope, 1, prover)?;
            let inputs = self.inputs(scope, shared, grain, readers)?;
            let mut side = Vec::new();
            let checkpoints = threads::spawn(scope, || checkpointer(db, &kicked, &ended));
            side.extend(checkpoints.ok().map(|thread| ("checkpointing", thread)));
            match threads::spawn(scope, count) {
                Ok(counter) => side.push(("counting rows", counter)),
                Err(_) => count()?,
            }
            provers.extend((2..readers).map_while(|_| threads::spawn(scope, prover()).ok()));
            // No receiver stays on this thread: when all provers are gone, sending to them fails.
            drop(proof_tasks);
            let written = Writer::new(self, shared, inputs, proof_send, change).run(job);
            drop(end);
            let mut results: Vec<_> =
                side.into_iter().map(|(doing, thread)| joined(thread.join(), doing)).collect();
            results.extend(provers.into_iter().map(|prover| joined(prover.join(), "verifying")));
            written?;
            results.into_iter().collect::<Result<Vec<()>, _>>()
        });
        change.rows_total = shared.rows_total.load(Ordering::Relaxed);
        written?;
        Ok(self.prove.then(|| findings.into_inner()))
    }

    /// What the writer is to write, in the order of the ranges.
    fn inputs<'scope, 's: 'scope>(
        &self,
        scope: &'scope Scope<'scope, '_>,
        shared: &'s Shared<'s>,
        grain: u64,
        readers: usize,
    ) -> Result<Ordered<Input>> {
        let start = self.start.clone();
        let cut = move |hand_out: &mut dyn FnMut(Range) -> bool| {
            let (conn, table) = (reader(shared.db)?, shared.subject.table());
            let ranges = Splitter::new(&conn, table, grain, start);
            let ranges = match shared.subject {
                Subject::Column(_) => ranges,
                Subject::OrSet(_) => ranges.light(table),
            };
            // What is inserted behind it is noted, and drained.
            Ok(hand_out_ranges(&mut ranges.until_now()?, shared.gate, hand_out)?)
        };
        match self.mode {
            Mode::Writer => {
                ordered(scope, (0, AHEAD), cut, || Ok(()), |(), range| Ok(Input::Range(range)))
            }
            Mode::Readers => {
                let open = || Ok(reader(shared.db)?);
                ordered(scope, (readers, AHEAD), cut, open, |conn, range| {
                    Ok(shared.derive(conn, range)?)
                })
            }
        }
    }

    fn grain(&self, job: &Job<'_>) -> u64 {
        let records = job.pace.tuning().records_per_transaction.max(1);
        match (self.mode, self.subject) {
            (_, Subject::Column(target)) if target.strategy == Strategy::Replicate => {
                records.min(GRAIN_ROWS)
            }
            (Mode::Readers, _) => READER_ROWS,
            (Mode::Writer, _) => GRAIN_ROWS,
        }
    }
}

fn joined<E: Into<RunError>>(
    result: std::thread::Result<Result<(), E>>,
    doing: &'static str,
) -> Result<()> {
    match result {
        Ok(done) => done.map_err(Into::into),
        Err(_) => Err(RunError::Panicked { doing }),
    }
}

/// Counts the rows of a table, unless that was done.
fn count_rows(db: &Path, table: &Table, total: &AtomicU64) -> Result<(), DbError> {
    if total.load(Ordering::Relaxed) == 0 {
        total.store(table.count_rows(&reader(db)?)?, Ordering::Relaxed);
    }
    Ok(())
}

impl Shared<'_> {
    fn derive(&self, conn: &Connection, range: Range) -> Result<Input, DbError> {
        let epoch = self.epoch.load(Ordering::Acquire);
        let _reading = self.gate.read();
        let waiting = self.waiting_bytes.load(Ordering::Relaxed);
        let most = WAITING_BYTES_MAX.saturating_sub(waiting);
        let derived = derive(conn, self.subject, &range, epoch, most)?;
        Ok(derived.map_or(Input::Range(range), |batch| {
            self.waiting_bytes.fetch_add(batch.bytes, Ordering::Relaxed);
            Input::Derived(batch)
        }))
    }
}

//! The single writer's loop: takes what the splitter or the readers send, in order, writes it at
//! the job's pace, hands it to the verifiers, and drains what others note meanwhile.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam::channel::Sender;
use rusqlite::params_from_iter;

use super::drain::drain;
use super::job::Job;
use super::ordered::Ordered;
use super::session::{Committed, Session};
use super::verify::{Expected, Findings, Task, VerifiedRange};
use crate::db::{Position, Range, Sql};
use crate::error::{Result, RunError, Stop};
use crate::kind::Subject;
use crate::kind::column::Target;
use crate::kind::rows::{Checked, DrainedKeys, Input, Then};
use crate::state::{ChangeRow, Counters, Strategy, any_dirty};

/// Batches of fewer rows are as large as they are because each of these weighs much.
const FEW: u64 = 16;

/// Rows that are verified together.
const PROOF_ROWS: u64 = 8000;

/// Ranges that others may be ahead of the writer.
pub(crate) const AHEAD: usize = 128;

/// What a change record weighs at least, for the budget: table, key, column, value and clocks.
const RECORD_BYTES: u64 = 64;

/// Ranges that may wait to be verified.
pub const VERIFY_QUEUE: usize = 1024;

/// What the writer shares with the threads beside it.
#[derive(Default)]
pub struct Shared {
    pub by_readers: bool,
    /// The number of drains that have been committed.
    pub epoch: AtomicU64,
    pub rows_total: AtomicU64,
    /// Bytes of derived values that wait for the writer.
    pub waiting_bytes: AtomicU64,
}

pub struct Writer<'w> {
    subject: &'w Subject,
    shared: &'w Shared,
    /// The change as it was last committed.
    change: &'w mut ChangeRow,
    inputs: Ordered<Input>,
    /// What was taken and not written yet: the last is the next.
    waiting: Vec<Input>,
    verifying: Option<Verifying>,
    drained: DrainedKeys,
    /// Drains, with the number of the batch after which they were made.
    drains: VecDeque<(u64, u64)>,
    batches: u64,
}

impl<'w> Writer<'w> {
    pub fn new(
        subject: &'w Subject,
        shared: &'w Shared,
        change: &'w mut ChangeRow,
        inputs: Ordered<Input>,
        verifying: Option<Verifying>,
    ) -> Self {
        let (waiting, drained, drains) = Default::default();
        Self { subject, shared, change, inputs, waiting, verifying, drained, drains, batches: 0 }
    }

    /// Writes until the input ends; returns what was verified.
    pub fn run(mut self, job: &mut Job<'_>) -> Result<Findings> {
        loop {
            let rows = job.turn()?.min(records_max(job, self.subject));
            let Some(input) = self.gather(rows)? else { break };
            // Counted meanwhile: whoever asks how far we are reads it beside the checkpoint.
            self.change.rows_total = self.shared.rows_total.load(Ordering::Relaxed);
            self.write(job, input, rows)?;
            self.drain(job)?;
            job.pace.end_after_stage(self.change.counters.rows_passed, self.change.rows_total);
            if let Some(why) = over_budget(job, &self.change.counters) {
                job.pace.stop(Stop::Budget(why));
            }
        }
        job.pace.wal.copy_now();
        let Some(mut verifying) = self.verifying else { return Ok(Findings::default()) };
        verifying.flush()?;
        if self.subject.store().is_some() {
            // Values may lie behind the last row.
            let after = self.change.checkpoint.as_deref().and_then(Position::from_text);
            verifying.send((Range::beyond(after), Expected::Nothing))?;
        }
        verifying.wait(0)?;
        Ok(verifying.findings)
    }

    fn next(&mut self) -> Result<Option<Input>> {
        if let Some(input) = self.waiting.pop() {
            return Ok(Some(input));
        }
        let input = self.inputs.next().transpose()?;
        if let Some(Input::Derived(batch)) = &input {
            self.shared.waiting_bytes.fetch_sub(batch.bytes, Ordering::Relaxed);
        }
        Ok(input)
    }

    /// The next batch: ranges are joined until they have about `rows` rows.
    fn gather(&mut self, rows: u64) -> Result<Option<Input>> {
        let mut joined = match self.next()? {
            Some(Input::Range(range)) => range,
            other => return Ok(other),
        };
        while joined.rows < rows {
            match self.next()? {
                Some(Input::Range(next)) if joined.rows + next.rows <= rows => joined.join(next),
                other => {
                    self.waiting.extend(other);
                    break;
                }
            }
        }
        Ok(Some(Input::Range(joined)))
    }

    /// Writes the batch, or as much of it as one transaction may have: the rest waits.
    fn write(&mut self, job: &mut Job<'_>, input: Input, rows: u64) -> Result<()> {
        let limit = if self.change.strategy == Strategy::Replicate {
            rows
        } else {
            job.pace.tuning().batch_rows_max
        };
        // A little more than is polite may pass.
        let is_too_large =
            input.writes() > limit.min(if rows < FEW { rows } else { rows.saturating_mul(2) });
        let (mut input, rest) = if is_too_large {
            input.cut(job.conn(), self.subject.table(), rows)?
        } else {
            (input, None)
        };
        if input.is_divisible() {
            job.session.within(job.pace.share());
        }
        let done = match self.commit(&mut job.session, &input) {
            Err(RunError::TooMuch) => {
                job.pace.was_too_much(input.writes());
                if let Some(rest) = rest {
                    input.join(rest);
                }
                self.waiting.push(input);
                return Ok(());
            }
            done => done?,
        };
        let (passed, bytes) =
            (input.range().rows, done.value.rows_written * self.subject.value_bytes());
        job.pace.after_batch(done, passed.max(input.writes()), bytes);
        job.pace.total(self.shared.rows_total.load(Ordering::Relaxed));
        job.pace.passed(passed);
        match (input, &rest) {
            // It is verified as it was read.
            (Input::Derived(_), Some(_)) => {}
            (Input::Derived(batch), None) => self.done(batch.whole.0, Some(batch.whole.1))?,
            (Input::Range(range), _) => self.done(range, None)?,
        }
        self.waiting.extend(rest);
        Ok(())
    }

    /// Writes it, with the checkpoint, in one transaction; in several if the database takes that back because of a row
    /// that it does not name.
    fn commit(&mut self, session: &mut Session<'_>, input: &Input) -> Result<Committed<Counters>> {
        let (subject, drained, schema) = (self.subject, &self.drained, session.schema_version());
        let done = session.transact_change(self.change, |conn, change| {
            let count = subject.fill(conn, change, input, drained)?;
            Ok(advance(change, input.range(), count, schema))
        });
        match done {
            Err(RunError::TakenBack { message }) => {
                self.commit_halves(session, input.range(), message)
            }
            done => done,
        }
    }

    /// Fills a range whose transaction was taken back, until the row that is the cause is alone.
    fn commit_halves(
        &mut self,
        session: &mut Session<'_>,
        range: &Range,
        message: String,
    ) -> Result<Committed<Counters>> {
        let table = self.subject.table();
        let rows = range.one_by_one(session.conn(), table)?;
        if let [_, .., _] = rows[..] {
            let (half, through) = (rows.len() as u64 / 2, &rows[rows.len() / 2 - 1].through);
            let (first, rest) = range.clone().split_at(through.clone(), half);
            let first = self.commit(session, &Input::Range(first))?;
            let rest = self.commit(session, &Input::Range(rest))?;
            return Ok(rest.after(&first).map(|mut rest| {
                rest += first.value;
                rest
            }));
        }
        let skips = self.subject.as_column().and_then(Target::skipping);
        if let (Some(row), None) = (rows.first(), &skips) {
            let key = row.through.key(session.conn(), table)?.to_string();
            return Err(RunError::Row { table: table.name.clone(), key, message });
        }
        let schema = session.schema_version();
        session.transact_change(self.change, |conn, change| {
            for (row, skips) in rows.iter().zip(skips) {
                let at = params_from_iter(&row.through.0);
                conn.run("remember a refused value", &skips.remember, at)?;
            }
            let count = Counters { rows_skipped: rows.len() as u64, ..Counters::default() };
            Ok(advance(change, range, count, schema))
        })
    }

    /// Hands a committed range to the verifiers: a derived one as it was read, others joined.
    fn done(&mut self, range: Range, checked: Option<Checked>) -> Result<()> {
        self.batches += 1;
        let Some(verifying) = &mut self.verifying else { return Ok(()) };
        if checked.is_some() || verifying.joined.as_ref().is_some_and(|all| all.rows >= PROOF_ROWS)
        {
            verifying.flush()?;
        }
        match (checked, &mut verifying.joined) {
            (Some(checked), _) => verifying.send((range, Expected::Derived(checked)))?,
            (None, Some(joined)) => joined.join(range),
            (None, joined) => *joined = Some(range),
        }
        Ok(())
    }

    /// Takes some of the keys that others have noted meanwhile.
    fn drain(&mut self, job: &mut Job<'_>) -> Result<()> {
        if !any_dirty(job.conn(), self.change.n)? {
            return Ok(());
        }
        let drained = drain(job, self.subject, self.change, Then::Derive, u64::MAX)?;
        let epoch = self.shared.epoch.load(Ordering::Relaxed) + 1;
        if self.shared.by_readers {
            self.drained.extend(drained.keys.into_iter().map(|key| (key, epoch)));
            self.drains.push_back((epoch, self.batches));
        }
        self.shared.epoch.store(epoch, Ordering::Release);
        // No batch that was read before a drain can still be on its way after all queues have
        // been emptied once.
        let queued = (AHEAD * 4) as u64;
        while let Some((epoch, _)) =
            self.drains.pop_front_if(|(_, batch)| *batch + queued < self.batches)
        {
            self.drained.retain(|_, at| *at > epoch);
        }
        Ok(())
    }
}

/// The writer's ends of the verifiers.
pub struct Verifying {
    written: Sender<Task>,
    verified: Ordered<VerifiedRange>,
    sent: usize,
    /// Committed, and not sent yet.
    joined: Option<Range>,
    findings: Findings,
}

impl Verifying {
    pub fn new(written: Sender<Task>, verified: Ordered<VerifiedRange>) -> Self {
        Self { written, verified, sent: 0, joined: None, findings: Findings::default() }
    }

    fn flush(&mut self) -> Result<()> {
        self.joined.take().map_or(Ok(()), |range| self.send((range, Expected::Nothing)))
    }

    fn send(&mut self, task: Task) -> Result<()> {
        self.wait(VERIFY_QUEUE - 1)?;
        self.sent += 1;
        self.written.send(task).map_err(|_| RunError::Panicked { doing: "verifying" })
    }

    /// Takes results until at most so many are outstanding.
    fn wait(&mut self, most: usize) -> Result<()> {
        while self.sent - self.findings.ranges.len() > most {
            let next = self.verified.next().ok_or(RunError::Panicked { doing: "verifying" })?;
            self.findings.add(next?);
        }
        Ok(())
    }
}

/// How many rows a transaction may have, if each is a change record.
pub fn records_max(job: &Job<'_>, subject: &Subject) -> u64 {
    let most = job.pace.tuning().records_per_transaction.max(1);
    if subject.strategy() == Strategy::Replicate { most } else { u64::MAX }
}

/// Moves the checkpoint behind a range, with what was done there.
fn advance(change: &mut ChangeRow, range: &Range, count: Counters, schema: i64) -> Counters {
    change.checkpoint = Some(range.through.to_text());
    change.checkpoint_schema = Some(schema);
    let count = Counters { rows_passed: range.rows, ..count };
    change.counters += count;
    count
}

/// Why the budget of the migration is passed, if it is.
pub fn over_budget(job: &Job<'_>, counters: &Counters) -> Option<String> {
    let budget = &job.migration.budget;
    #[expect(clippy::cast_precision_loss, reason = "a ratio")]
    if let Some(most) = budget.change_records_per_row_max {
        let seen = counters.change_records_written as f64 / counters.rows_passed.max(1) as f64;
        if seen > most {
            return Some(format!("change_records_per_row_max {seen:.3} > {most}"));
        }
    }
    let most = budget.wire_bytes_max?;
    if counters.change_records_written == 0 {
        return None;
    }
    let seen = counters.change_records_written.saturating_mul(RECORD_BYTES);
    (seen > most).then(|| format!("wire_bytes_max {seen} > {most} (estimated while running)"))
}

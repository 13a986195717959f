//! The single writer's loop: takes what the splitter or the readers send, in order, writes it at
//! the job's pace, hands it to the provers, and drains what others note meanwhile.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use crossbeam::channel::Sender;

use super::drain;
use super::job::Job;
use super::ordered::Ordered;
use super::pipeline::{AHEAD, Mode, Pipeline, Shared};
use super::proof::{Expected, Task};
use crate::error::{Result, RunError, Stop};
use crate::layout::{Strategy, Subject};
use crate::split::{Position, Range};
use crate::state::ChangeRow;
use crate::verify::Checked;
use crate::write::{Filler, Input, any_dirty};

/// Batches of fewer rows are as large as they are because each of these weighs much.
const FEW: u64 = 16;
/// Rows that are proven together.
const PROOF_ROWS: u64 = 8000;

/// The single writer's loop.
pub(super) struct Writer<'w> {
    pipeline: &'w Pipeline<'w>,
    shared: &'w Shared<'w>,
    inputs: Ordered<Input>,
    /// What was taken and not written yet: the last is the next.
    waiting: Vec<Input>,
    proofs: Option<Sender<Task>>,
    unproven: Option<Range>,
    change: &'w mut ChangeRow,
    /// Drains, with the number of the batch after which they were made.
    drains: VecDeque<(u64, u64)>,
    batches: u64,
}

impl<'w> Writer<'w> {
    pub(super) fn new(
        pipeline: &'w Pipeline<'w>,
        shared: &'w Shared<'w>,
        inputs: Ordered<Input>,
        proofs: Sender<Task>,
        change: &'w mut ChangeRow,
    ) -> Self {
        let proofs = pipeline.prove.then_some(proofs);
        let (drains, waiting, unproven) = (VecDeque::new(), Vec::new(), None);
        Self { pipeline, shared, inputs, waiting, proofs, unproven, change, drains, batches: 0 }
    }

    /// Writes until the input ends. Dropping the writer ends the other stages.
    pub(super) fn run(mut self, job: &mut Job<'_>) -> Result<()> {
        let mut filler = Filler::new(self.pipeline.subject, self.change.clone());
        let result = self.write_all(job, &mut filler);
        *self.change = filler.change;
        if result.is_ok() {
            self.prove(None, None);
            if let (Subject::OrSet(_), Some(proofs)) = (self.pipeline.subject, &self.proofs) {
                // Adds may lie behind the last object.
                let after = self.change.checkpoint.as_deref().and_then(Position::from_text);
                let _ = proofs.send((Range::beyond(after), Expected::Nothing));
            }
            job.pace.wal.copy_now();
        }
        result
    }

    /// Whether each row is a change record.
    fn replicates(&self) -> bool {
        matches!(self.pipeline.subject, Subject::Column(t) if t.strategy == Strategy::Replicate)
    }

    fn write_all(&mut self, job: &mut Job<'_>, filler: &mut Filler<'_>) -> Result<()> {
        loop {
            let mut rows = job.pace.before_batch(&mut job.session)?;
            if self.replicates() {
                rows = rows.min(job.pace.tuning().records_per_transaction.max(1));
            }
            let Some(input) = self.gather(rows)? else { return Ok(()) };
            // Counted meanwhile: whoever asks how far we are reads it beside the checkpoint.
            filler.change.rows_total = self.shared.rows_total.load(Ordering::Relaxed);
            self.write(job, filler, input, rows)?;
            self.drain(job, filler)?;
            self.limits(job, filler);
        }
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
    fn write(
        &mut self,
        job: &mut Job<'_>,
        filler: &mut Filler<'_>,
        input: Input,
        rows: u64,
    ) -> Result<()> {
        let (mut input, rest) = if self.is_too_large(job, input.writes(), rows) {
            input.cut(job.session.conn(), self.pipeline.subject.table(), rows)?
        } else {
            (input, None)
        };
        if input.is_divisible() {
            job.session.within(job.pace.share());
        }
        let done = match filler.write(&mut job.session, &input) {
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
        let (passed, bytes) = (input.range().rows, done.value.rows_written * self.row_bytes());
        job.pace.after_batch(done, passed.max(input.writes()), bytes);
        job.pace.total(self.shared.rows_total.load(Ordering::Relaxed));
        job.pace.passed(passed);
        match (input, &rest) {
            // It is proven as it was read.
            (Input::Derived(_), Some(_)) => {}
            (Input::Derived(batch), None) => self.done(batch.whole.0, Some(batch.whole.1)),
            (Input::Range(range), _) => self.done(range, None),
        }
        self.waiting.extend(rest);
        Ok(())
    }

    /// Whether it is more than a transaction may write; a little more than is polite may pass.
    fn is_too_large(&self, job: &Job<'_>, found: u64, rows: u64) -> bool {
        let limit = if self.replicates() { rows } else { job.pace.tuning().batch_rows_max };
        found > rows.saturating_mul(2) || found > limit || (found > rows && rows < FEW)
    }

    /// What writing one cell or add weighs, for --bytes-per-second: the record of a cell is rewritten.
    fn row_bytes(&self) -> u64 {
        match self.pipeline.subject {
            Subject::Column(target) => 64 + 16 * target.table.columns.len() as u64,
            Subject::OrSet(target) => 40 + 16 * target.table.key.len() as u64,
        }
    }

    /// All rows of an input are committed.
    fn done(&mut self, range: Range, digest: Option<Checked>) {
        self.batches += 1;
        self.prove(Some(range), digest);
    }

    /// Hands committed ranges to the provers: derived ones as they are, others joined; with
    /// neither, what is left.
    fn prove(&mut self, range: Option<Range>, digest: Option<Checked>) {
        let Some(proofs) = &self.proofs else { return };
        let ready = match (range, digest, &mut self.unproven) {
            (Some(range), None, Some(before)) if before.rows < PROOF_ROWS => {
                before.join(range);
                None
            }
            (Some(range), None, before) => before.replace(range),
            (None, _, before) => before.take(),
            (Some(range), Some(digest), before) => {
                if let Some(before) = before.take() {
                    // A prover that is gone has failed: its error is found when it is joined.
                    let _ = proofs.send((before, Expected::Nothing));
                }
                let _ = proofs.send((range, Expected::Derived(digest)));
                None
            }
        };
        if let Some(ready) = ready {
            let _ = proofs.send((ready, Expected::Nothing));
        }
    }

    /// Takes some of the keys that others have noted meanwhile.
    fn drain(&mut self, job: &mut Job<'_>, filler: &mut Filler<'_>) -> Result<()> {
        if !any_dirty(job.session.conn(), filler.change.n)? {
            return Ok(());
        }
        let subject = self.pipeline.subject;
        let drained = drain::drain_known(job, subject, &mut filler.change, u64::MAX)?;
        let epoch = self.shared.epoch.load(Ordering::Relaxed) + 1;
        if self.pipeline.mode == Mode::Readers {
            filler.note_drained(drained.keys, epoch);
            self.drains.push_back((epoch, self.batches));
        }
        self.shared.epoch.store(epoch, Ordering::Release);
        // No batch that was read before a drain can still be on its way after all queues have
        // been emptied once.
        let queued = (AHEAD * 4) as u64;
        while let Some((epoch, _)) =
            self.drains.pop_front_if(|(_, batch)| *batch + queued < self.batches)
        {
            filler.forget_drained(epoch);
        }
        Ok(())
    }

    /// Ends the job if a budget or the stage that was asked for is passed.
    fn limits(&self, job: &mut Job<'_>, filler: &Filler<'_>) {
        let counters = &filler.change.counters;
        let total = self.shared.rows_total.load(Ordering::Relaxed);
        job.pace.end_after_stage(counters.rows_passed, total);
        if let Some(why) = super::run::over_budget(job, counters) {
            job.pace.stop(Stop::Budget(why));
        }
    }
}

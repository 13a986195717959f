//! The loop of the single thread that writes derived values. It takes ranges of rows in order, either from the
//! *splitter*, which only cuts the table, or from *readers*, which have also computed the values. It writes them at the
//! job's pace, and hands them to the *verifiers*, which read them back.
//!
//! A *change* is one derived column or set of a migration, and a *subject* is a change resolved against this database.
//! A row is *dirty* if the application has written it, so that its value must be computed again. Between batches, the
//! writer does that for some dirty rows, which is called a *drain*.

mod pages;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use rusqlite::{Connection, params_from_iter};

use super::DerivedJob;
use super::drain::drain;
use super::fill::count_rows;
use super::read_ahead::RANGES_MAX;
use super::verify::trailing::Trailing;
use super::wire::WireMeter;
use crate::db::{Range, Sql};
use crate::derived::kind::Subject;
use crate::derived::kind::column::{Target, together};
use crate::derived::kind::rows::{ChangeBatch, Checked, DrainedKeys, Input, Then};
use crate::job::Job;
use crate::job::error::{Result, RunError, Stop};
use crate::job::ordered::Ordered;
use crate::job::pace::{Batch, BatchKind};
use crate::job::session::{Committed, Session};
use crate::job::state::{ChangeRow, Counters, Strategy, any_dirty};
use crate::pages::Edited;

/// If the pace allows fewer rows than this in a batch, the rows must be large. The writer then keeps strictly to the
/// allowed number, which it may otherwise exceed a little.
const FEW: u64 = 16;

/// If a batch would fall short of its size by more than `1 / UNUSED_SHARE`, it takes a part of the next range.
const UNUSED_SHARE: u64 = 20;

/// While other processes use the database, a batch of derived rows may exceed its allowed size by `1 / EXCESS_SHARE`.
const EXCESS_SHARE: u64 = 10;

/// The state that the writer shares with the splitter and the reader threads.
#[derive(Default)]
pub(crate) struct Shared {
    pub by_readers: bool,
    /// The number of drains that have been committed.
    pub epoch: AtomicU64,
    pub rows_total: AtomicU64,
    /// `PRAGMA data_version` on the writer's connection, from before the first range was read.
    pub data_version: i64,
}

pub(crate) struct Writer<'w> {
    /// The changes that are filled: one, or several columns of one table.
    subjects: &'w [Subject],
    /// The first of the `subjects`.
    subject: &'w Subject,
    shared: &'w Shared,
    /// The progress of each subject (its checkpoint and its row counters), as it was last committed.
    changes: &'w mut [ChangeRow],
    inputs: Ordered<Input>,
    /// A stack of the inputs that were received but not written yet.
    waiting: Vec<Input>,
    trailing: Trailing,
    drained: DrainedKeys,
    /// For each recent drain: its number ([`Shared::epoch`]), and how many batches had been written before it.
    drains: VecDeque<(u64, u64)>,
    batches: u64,
    /// Whether no other connection had committed since the first range was read, as of the last check.
    is_alone: bool,
}

impl<'w> Writer<'w> {
    pub fn new(
        subjects: &'w [Subject],
        shared: &'w Shared,
        changes: &'w mut [ChangeRow],
        inputs: Ordered<Input>,
        trailing: Trailing,
    ) -> Self {
        let (subject, (waiting, drained, drains, batches)) = (&subjects[0], Default::default());
        Self {
            subjects,
            subject,
            shared,
            changes,
            inputs,
            waiting,
            trailing,
            drained,
            drains,
            batches,
            is_alone: true,
        }
    }

    /// Writes until the input ends.
    pub fn run(mut self, job: &mut DerivedJob<'_>) -> Result<()> {
        let mut wire = WireMeter::default();
        loop {
            let rows = job.turn_without_gap()?.min(records_max(job, self.subject));
            // `--stage` stops the job after a percentage of the rows, so it needs their total. An operator may also
            // have stored that setting in the database, where it is first read when the job takes its turn.
            if job.pace.tuning().stage_percent.is_some() {
                count_rows(&job.pace.readers, self.subject.table(), &self.shared.rows_total)?;
            }
            let Some(input) = self.gather(job.conn(), rows)? else { break };
            // Another thread counts the rows meanwhile. The total is saved with the checkpoint, where `status` reads
            // it.
            let total = self.shared.rows_total.load(Ordering::Relaxed);
            self.changes.iter_mut().for_each(|change| change.rows_total = total);
            match (input, self.subject.as_column()) {
                (Input::Derived(batch), Some(column)) if batch.is_drafted() => {
                    self.write_pages(job, column, batch)?;
                }
                (input, _) => self.write(job, input, rows)?,
            }
            (0..self.changes.len()).try_for_each(|index| self.drain(job, index))?;
            job.pace.end_after_stage(self.changes[0].counters.rows_passed, total);
            wire.measure(job, self.subject)?;
            if let Some(why) = over_budget(job, &self.changes[0].counters, &wire) {
                job.pace.stop(Stop::Budget(why));
            }
        }
        job.pace.wal.copy_now();
        job.pace.gap.finish();
        // A set's table may hold elements for keys beyond the source table's last row, so that range is verified too.
        let end = self.changes[0].checkpoint_position();
        self.trailing.finish(self.subject.store().map(|_| Range::beyond(end)))
    }

    fn next(&mut self) -> Result<Option<Input>> {
        self.waiting.pop().map(Ok).or_else(|| self.inputs.next()).transpose()
    }

    /// Returns the next batch, by joining ranges until they have about `rows` rows.
    fn gather(&mut self, conn: &Connection, rows: u64) -> Result<Option<Input>> {
        let mut joined = match self.next()? {
            Some(Input::Range(range)) => range,
            other => return Ok(other),
        };
        while joined.rows < rows {
            match self.next()? {
                Some(Input::Range(next)) if joined.rows + next.rows <= rows => joined.join(next),
                Some(Input::Range(next)) if rows - joined.rows > rows / UNUSED_SHARE => {
                    let (first, rest) = next.cut(conn, self.subject.table(), rows - joined.rows)?;
                    joined.join(first);
                    self.waiting.extend(rest.map(Input::Range));
                    break;
                }
                other => {
                    self.waiting.extend(other);
                    break;
                }
            }
        }
        Ok(Some(Input::Range(joined)))
    }

    /// Writes as much of `input` as fits into one transaction, and keeps the rest in `self.waiting` for the next
    /// transaction.
    fn write(&mut self, job: &mut DerivedJob<'_>, input: Input, rows: u64) -> Result<()> {
        let limit = if self.subject.strategy() == Strategy::Replicate {
            rows
        } else {
            job.pace.tuning().batch_rows_max
        };
        let (rows, passing) = match input {
            _ if rows < FEW => (rows, rows),
            // The input is cut into equal parts, so that the last part is neither tiny nor twice the usual size.
            Input::Derived(_) if job.pace.has_company() => {
                let passing = limit.min(rows + rows / EXCESS_SHARE);
                (input.writes().div_ceil(input.writes().div_ceil(passing).max(1)), passing)
            }
            // An input of up to twice the allowed rows is written whole.
            Input::Derived(_) | Input::Range(_) => (rows, rows.saturating_mul(2)),
        };
        let (mut input, rest) = if input.writes() > limit.min(passing) {
            input.cut(job.conn(), self.subject.table(), rows)?
        } else {
            (input, None)
        };
        if !job.pace.gap.left().is_zero() && self.subject.store().is_none() {
            // Reading the range during the gap loads its pages into the cache, which shortens the time under the lock.
            // An error is ignored here, because the transaction will report it.
            job.read_in_gap(|conn| _ = input.range().count(conn, self.subject.table()))?;
        }
        job.pace.gap.finish();
        if input.is_divisible() {
            let budget = job.pace.budget();
            job.session.within(budget);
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
        let done = done.map(|count| (count.rows_written, Edited::default()));
        self.report_batch(job, done, input.range().rows, input.writes());
        match (input, &rest) {
            (Input::Derived(_), Some(_)) => {}
            (Input::Derived(batch), None) => self.verify_as_read(job, batch)?,
            (Input::Range(range), _) => self.done(range, None)?,
        }
        self.waiting.extend(rest);
        Ok(())
    }

    /// Reports a committed transaction to the pace. The transaction has scanned `passed` rows, and was sized for
    /// `writes` writes. `done.value` holds the number of rows written, and how much of that work was done by editing
    /// pages.
    fn report_batch(
        &self,
        job: &mut Job<'_>,
        done: Committed<(u64, Edited)>,
        passed: u64,
        writes: u64,
    ) {
        let (rows, (written, edited)) = (passed.max(writes), done.value);
        let batch = Batch::new(BatchKind::Edits(edited), rows);
        let bytes = written * self.subject.value_bytes();
        if self.subject.strategy() == Strategy::Replicate {
            job.pace.count_records(written);
        }
        job.pace.total(self.shared.rows_total.load(Ordering::Relaxed));
        job.pace
            .after_commit(done, Batch { rows_written: written.min(rows), passed, bytes, ..batch });
    }

    /// Called once `batch`, the last part of a range that a reader has derived, is written. Sends the verifiers that
    /// whole range, with the reader's hashes of the source values and of the derived values.
    fn verify_as_read(&mut self, job: &Job<'_>, batch: ChangeBatch) -> Result<()> {
        let (range, mut checked) = *batch.whole;
        job.pace.readers.drop_later(batch.edits);
        self.is_alone = self.is_alone && job.session.data_version()? == self.shared.data_version;
        if self.is_alone && !self.subject.as_column().is_some_and(Target::fires_triggers) {
            checked.sources = None;
        }
        self.done(range, Some(checked))
    }

    /// Writes `input` and the checkpoint in one transaction. If `SQLite` rolls that back without naming the failing
    /// row, the range is written in halves to find it.
    fn commit(&mut self, session: &mut Session<'_>, input: &Input) -> Result<Committed<Counters>> {
        if self.subjects.len() > 1 {
            return self.commit_together(session, input.range());
        }
        let (subject, drained, schema) = (self.subject, &self.drained, session.schema_version());
        let done = session.transact_change(&mut self.changes[0], |conn, change| {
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

    /// Fills a range of all columns, and saves all checkpoints, in one transaction. The failure of a row is reported as
    /// [`RunError::TakenBack`], because it is not known which column caused it.
    fn commit_together(
        &mut self,
        session: &mut Session<'_>,
        range: &Range,
    ) -> Result<Committed<Counters>> {
        let targets: Vec<_> =
            self.subjects.iter().filter_map(|subject| subject.as_column()).collect();
        let (mut changes, schema) = (self.changes.to_vec(), session.schema_version());
        let done = session.transact(|conn| {
            let counts = match together::fill(conn, &targets, &changes, range) {
                Err(error) if error.is_row_error() => {
                    return Err(RunError::TakenBack { message: error.to_string() });
                }
                counts => counts?,
            };
            for (change, count) in changes.iter_mut().zip(&counts) {
                advance(change, range, *count, schema);
                change.save(conn)?;
            }
            Ok(counts.into_iter().max_by_key(|count| count.rows_written).unwrap_or_default())
        })?;
        self.changes.clone_from_slice(&changes);
        Ok(done)
    }

    /// Fills a range whose transaction was rolled back, by halving it until the failing row is isolated.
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
            return Err(RunError::Row { table: table.name.to_string(), key, message });
        }
        let schema = session.schema_version();
        session.transact_change(&mut self.changes[0], |conn, change| {
            for (row, skips) in rows.iter().zip(skips) {
                let at = params_from_iter(&row.through.0);
                conn.run("remember a refused value", &skips.remember, at)?;
            }
            let count = Counters { rows_skipped: rows.len() as u64, ..Counters::default() };
            Ok(advance(change, range, count, schema))
        })
    }

    /// Hands a committed range to the verifiers.
    fn done(&mut self, range: Range, checked: Option<Checked>) -> Result<()> {
        self.batches += 1;
        self.trailing.push(range, checked)
    }

    /// Derives some of the rows of change number `index` that others have made dirty meanwhile.
    fn drain(&mut self, job: &mut DerivedJob<'_>, index: usize) -> Result<()> {
        let (subject, change) = (&self.subjects[index], &mut self.changes[index]);
        if !any_dirty(job.conn(), change.n)? {
            return Ok(());
        }
        let drained = drain(job, subject, change, Then::Derive, u64::MAX)?;
        job.pace.resume_ordered_batches();
        let epoch = self.shared.epoch.load(Ordering::Relaxed) + 1;
        if self.shared.by_readers {
            self.drained.extend(drained.keys.into_iter().map(|key| (key, epoch)));
            self.drains.push_back((epoch, self.batches));
        }
        self.shared.epoch.store(epoch, Ordering::Release);
        // The keys of drained rows are kept, so that a batch which was read before the drain does not overwrite their
        // newer values. Once more batches have been written than the readers can have prepared ahead, no such batch
        // remains, and the keys are dropped.
        let queued = (RANGES_MAX * 2) as u64;
        while let Some((epoch, _)) =
            self.drains.pop_front_if(|(_, batch)| *batch + queued < self.batches)
        {
            self.drained.retain(|_, drained_epoch| *drained_epoch > epoch);
        }
        Ok(())
    }
}

/// The most rows that one transaction may write. Only the `replicate` strategy, which makes cr-sqlite send each written
/// row to the other replicas, has such a limit; otherwise this returns `u64::MAX`.
pub(crate) fn records_max(job: &Job<'_>, subject: &Subject) -> u64 {
    let most = job.pace.tuning().records_per_transaction.max(1);
    if subject.strategy() == Strategy::Replicate { most } else { u64::MAX }
}

/// Moves the checkpoint to the end of `range`, and adds `count` to the change's counters.
fn advance(change: &mut ChangeRow, range: &Range, count: Counters, schema: i64) -> Counters {
    change.checkpoint = Some(range.through.to_text());
    change.checkpoint_schema = Some(schema);
    let count = Counters { rows_passed: range.rows, ..count };
    change.counters += count;
    count
}

/// Checks the migration's own limits on replication traffic: the change records per row, and the bytes sent to other
/// replicas. Returns a description of the limit that has been exceeded, if any.
pub(crate) fn over_budget(job: &Job<'_>, counters: &Counters, wire: &WireMeter) -> Option<String> {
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
    let seen = wire.estimate(counters.change_records_written);
    (seen > most).then(|| format!("wire_bytes_max {seen} > {most} (estimated while running)"))
}

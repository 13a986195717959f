//! The way of a chain's rows into the database: the threads, and the writer's loop.
//!
//! ```text
//! decoder -> workers look rows up -> sort -> clock rows, then cells or adds -> verifiers
//! ```
//! The writer collects the blocks of one change into a [`Group`], and stores that when its sort can take no more, at a
//! manifest, or when a stream falls silent. A block that is in the table's order already is stored at once.
//!
//! # Invariants
//! Rows that may have come before are written only after all earlier rows are stored and verified.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam::channel::{Sender, unbounded};

use super::chain::{Block, Fed, Feed, pick};
use super::rows::{Batch, Chunk, ShippedProof, Way};
use super::sort::{Group, Located, Locator, Sorted, spill_bytes_max};
use super::{Apply, Change, REST, Replica};
use crate::db::{Position, scratch};
use crate::derived::kind::deltas::{AppliedCount, key, refused_value};
use crate::derived::pipeline::clock_pages::ClockTree;
use crate::derived::pipeline::clocks::{Cells, ClockWriter, may_skip_pass};
use crate::derived::pipeline::prepare::Prepared;
use crate::exchange::segment::DeltaError;
use crate::job::error::{Result, RunError};
use crate::job::ordered::{Cut, Ordered, ordered};
use crate::job::pace::{self, BatchKind};
use crate::job::state::Phase;

/// Rounds of writing again what a proof found missing.
const ROUNDS: u32 = 5;
/// The most threads that look rows up, and the most that verify. Each holds a block or a chunk.
const WORKERS_MAX: usize = 6;
/// The most threads that draft the leaves of chunks. More would only wait for the writer.
const DRAFTERS_MAX: usize = 4;
/// The written rows from which on they go to a verifier, and the most that it reads in one snapshot.
const VERIFIED_ROWS: usize = 1024;
/// From this size on, a chunk is verified before the next one is taken.
const HEAVY_BYTES: usize = 4 << 20;
/// For how long a stream may be silent before its rows are stored. Each time that happens this doubles, because each group
/// may write every page.
const SILENCE_FIRST: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_mins(1);

/// The writer of one chain.
struct Store<'s, 'r, 'a> {
    apply: &'s mut Apply<'r, 'a>,
    locators: &'s [Locator],
    /// Where the sort spills.
    folder: &'s Path,
    group: Option<Group<'s>>,
    /// The connection's data version from before the first row was looked up.
    data_version: i64,
    to_verify: Sender<Batch>,
    proofs: Ordered<(Batch, ShippedProof)>,
    /// The batches whose proof has not been judged, and how many of them there may be.
    unjudged: usize,
    unjudged_max: usize,
}

impl Apply<'_, '_> {
    /// Writes and verifies the whole chain, as far as it goes.
    pub(super) fn store_chain(&mut self, feed: &Feed) -> Result<()> {
        let schema = self.job.session.schema_version();
        let data_version = self.job.session.data_version()?;
        let mut locators = Vec::new();
        for Change { ready, applier, shortcuts, is_shipped } in &mut self.changes {
            locators.push(Locator::new(self.job, ready)?);
            let conn = self.job.conn();
            shortcuts.has_no_orphans = *is_shipped && !applier.has_orphans(conn)?;
            let kept = ready.subject.as_column().and_then(|it| it.kept_clocks(&ready.change));
            shortcuts.set_clocks_prepared(kept.is_none().then_some(schema));
        }
        let positions: Vec<_> = self.changes.iter().map(|it| it.ready.change.position).collect();
        let appliers: Vec<_> = self.changes.iter().map(|it| Arc::clone(&it.applier)).collect();
        let readers = Arc::clone(&self.job.pace.readers);
        let folder = scratch::folder_for_rows(&self.job.db);

        let blocks: Cut<'_, Fed<Block>> = &|hand_out| feed.hand_out(hand_out);
        let locate = |fed: Fed<Block>| {
            fed.map(|block| {
                // The chain counts the indexes of the file too.
                let change =
                    positions.iter().position(|at| *at == block.change).ok_or_else(|| {
                        DeltaError::Shape(format!(
                            "change {} is an index, and has no rows",
                            block.change
                        ))
                    })?;
                locators[change].locate(&readers, change, &block)
            })
        };
        let (to_verify, written) = unbounded();
        let batches: Cut<'_, Batch> = &|hand_out| Ok(_ = written.iter().all(hand_out));
        let verify = |batch: Batch| {
            let (applier, mut proof) = (&appliers[batch.chunk.change], ShippedProof::default());
            for start in batch.part.clone().step_by(2 * VERIFIED_ROWS) {
                let part = batch.with_part(start..batch.part.end.min(start + 2 * VERIFIED_ROWS));
                readers.read(|conn| applier.verify(conn, &part, &mut proof))?;
            }
            Ok((batch, proof))
        };

        let threads = self.job.start_yielding_readers().min(WORKERS_MAX);
        std::thread::scope(|scope| {
            // It is dropped before the scope ends, which ends the verifiers.
            let to_verify = to_verify;
            let located = ordered(scope, (threads, threads + 1), blocks, &locate)?;
            let unjudged_max = threads + 2;
            let proofs = ordered(scope, (threads / 3, unjudged_max + 1), batches, &verify)?;
            let (apply, locators, folder) = (&mut *self, &locators[..], folder.as_path());
            let (group, unjudged) = (None, 0);
            let mut store = Store {
                apply,
                locators,
                folder,
                group,
                data_version,
                to_verify,
                proofs,
                unjudged,
                unjudged_max,
            };
            let stored = store.run(located);
            if let Err(RunError::Stopped(_)) = stored {
                store.judge_all()?;
            }
            stored
        })
    }

    /// Writes a batch by statements, in one transaction; in halves where the database refuses a row without saying which.
    /// The gap after it may still last on return.
    pub(super) fn write(&mut self, batch: &Batch) -> Result<AppliedCount> {
        let (chunk, part) = (&batch.chunk, batch.part.clone());
        loop {
            let applier = &self.changes[chunk.change].applier;
            let range = self.job.read_in_gap(|conn| applier.choose_range(conn, batch))?;
            let written = self.commit(batch, Way::Statements(range));
            let ready = &self.changes[chunk.change].ready;
            match written {
                Ok(Some(count)) => return Ok(count),
                // Others have noted more than one transaction settles.
                Ok(None) => _ = self.job.turn()?,
                Err(RunError::SchemaChanged) => _ = self.job.reload_schema(&ready.subject)?,
                Err(RunError::TakenBack { message }) if part.len() == 1 => {
                    let table = ready.subject.table();
                    return Err(refused_value(table, &chunk.rows, part.start, message));
                }
                Err(RunError::TakenBack { .. }) => {
                    let middle = part.start + part.len() / 2;
                    let mut count = self.write(&batch.with_part(part.start..middle))?;
                    count += self.write(&batch.with_part(middle..part.end))?;
                    return Ok(count);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Writes a batch as edits of pages. Returns false if statements must write it.
    fn write_pages(&mut self, batch: &Batch) -> Result<bool> {
        let Change { ready, applier, shortcuts, .. } = &self.changes[batch.chunk.change];
        let planned = self.job.plan_edits(&|conn, planner| {
            applier.plan_pages(conn, batch, (shortcuts, &ready.change), planner)
        })?;
        let Some(planned) = planned else { return Ok(false) };
        match self.commit(batch, Way::Pages(planned)) {
            Err(RunError::SchemaChanged | RunError::TooMuch | RunError::TakenBack { .. }) => {
                Ok(false)
            }
            written => Ok(written?.is_some()),
        }
    }

    /// Does [`Applier::write`](super::rows::Applier::write), and tells the pace and the report.
    fn commit(&mut self, batch: &Batch, way: Way) -> Result<Option<AppliedCount>> {
        let Change { ready, applier, shortcuts, .. } = &mut self.changes[batch.chunk.change];
        let done =
            applier.write(&mut self.job.session, (batch, way), shortcuts, &mut ready.change)?;
        let (count, edited) = done.value.unwrap_or_default();
        let bytes = count.values * ready.subject.value_bytes();
        let weight = count.values.max(batch.weights().sum());
        let rows_written = count.values.max(batch.part.len() as u64);
        let paced = pace::Batch::new(BatchKind::Edits(edited), weight);
        let written =
            self.job.pace.after_commit(done, pace::Batch { rows_written, bytes, ..paced });
        Ok(written.map(|(count, _)| count).inspect(|count| self.report.wrote(count)))
    }

    /// Counts rows of the chain as done, and ends the job if they complete the stage that was asked for.
    fn pass(&mut self, change: usize, rows: u64) {
        self.report.rows += rows;
        self.job.pace.passed(rows);
        if self.replica == Replica::Fed {
            self.changes[change].ready.change.counters.rows_passed += rows;
        }
        if let Some(total) = self.report.rows_total {
            self.job.pace.end_after_stage(self.report.rows, total.max(1));
        }
    }

    /// Counts what a proof found, and writes again what it missed, until nothing is missing.
    fn judge(&mut self, mut batch: Batch, mut proof: ShippedProof) -> Result<()> {
        let change = batch.chunk.change;
        for _ in 0..ROUNDS {
            self.report.verified(&proof);
            if proof.wrong.is_empty() {
                return Ok(());
            }
            let wrong = pick(&batch.chunk.rows, &std::mem::take(&mut proof).wrong);
            batch = Batch::all_of(Chunk::by_key(change, wrong));
            self.write(&batch)?;
            self.changes[change].applier.verify(self.job.conn(), &batch, &mut proof)?;
        }
        let Some(first) = proof.wrong.first() else { return Ok(()) };
        Err(RunError::StillDiffers {
            table: self.changes[change].ready.subject.table().name.to_string(),
            rows: proof.wrong.len() as u64,
            example: Position(key(&batch.chunk.rows, *first)).to_string(),
            rounds: ROUNDS,
        })
    }
}

impl Store<'_, '_, '_> {
    fn run(&mut self, located: Ordered<Fed<Located>>) -> Result<()> {
        let (mut heard, mut silence) = (Instant::now(), SILENCE_FIRST);
        for fed in located {
            match fed {
                Ok(Fed::Block(block)) => {
                    self.take(block)?;
                    heard = Instant::now();
                }
                Ok(Fed::Waiting) => {
                    if self.group.is_some() && heard.elapsed() >= silence {
                        silence = (2 * silence).min(SILENCE_MAX);
                        self.finish_all()?;
                    }
                    self.apply.job.turn()?;
                    self.apply.job.idle(REST)?;
                }
                Ok(Fed::Manifest) => self.finish_all()?,
                Ok(Fed::Idle(end)) => {
                    self.finish_all()?;
                    self.apply.job.turn()?;
                    self.apply.ended(end);
                    self.apply.follow()?;
                }
                Ok(Fed::End(end)) => {
                    self.finish_all()?;
                    self.apply.job.turn()?;
                    self.apply.ended(end);
                    return Ok(());
                }
                // The rows before the damage are applied.
                Err(error @ RunError::Delta(_)) => return self.finish_all().and(Err(error)),
                Err(error) => {
                    // A table that was altered explains a failed look-up better.
                    for change in self.apply.changes.iter().filter(|change| change.is_shipped) {
                        self.apply.job.reload_schema(&change.ready.subject)?;
                    }
                    return Err(error);
                }
            }
        }
        Err(RunError::Panicked { doing: "reading deltas" })
    }

    /// Stores the rows of a block, or adds them to the group.
    fn take(
        &mut self,
        Located { change, rows, is_again, chunks, unsorted }: Located,
    ) -> Result<()> {
        self.apply.job.turn_without_gap()?;
        if std::mem::take(&mut self.apply.is_idle) {
            self.apply.mark(Phase::Applying)?;
        }
        if is_again || self.group.as_ref().is_some_and(|group| group.change != change) {
            self.finish_all()?;
        }
        if is_again {
            let Change { applier, shortcuts, .. } = &mut self.apply.changes[change];
            shortcuts.has_no_orphans = !applier.has_orphans(self.apply.job.conn())?;
        }
        chunks.into_iter().try_for_each(|chunk| self.store(chunk))?;
        let Some(unsorted) = unsorted else {
            self.apply.pass(change, rows);
            return Ok(());
        };

        // Each call sorts the chain from its start. If that used up a budget, no call would get any further.
        let may_spill = self.apply.job.options.sql.bytes_written_max.is_none();
        let folder = self.folder;
        let group = self.group.get_or_insert_with(|| {
            Group::new(change, folder, if may_spill { spill_bytes_max(folder) } else { 0 })
        });
        group.rows_read += rows;
        group.add(unsorted);
        self.apply.job.pace.passed(0);
        if group.make_room()? { Ok(()) } else { self.store_group() }
    }

    /// Stores and verifies all rows that have come.
    fn finish_all(&mut self) -> Result<()> {
        self.store_group()?;
        self.judge_all()
    }

    fn store_group(&mut self) -> Result<()> {
        let Some(group) = self.group.take() else { return Ok(()) };
        let (change, rows_end) = (group.change, self.apply.report.rows + group.rows_read);
        let (sorted, locator) = (group.finish()?, &self.locators[change]);
        if locator.has_clocks() {
            let schema = self.prepare_clocks(&sorted)?;
            self.apply.changes[change].shortcuts.set_clocks_prepared(schema);
        }
        let cut: Cut<'_, Chunk> = &|hand_out| locator.cut_into_chunks(&sorted, hand_out);
        let readers = Arc::clone(&self.apply.job.pace.readers);
        let draft = |chunk: Chunk| chunk.drafted(&readers, locator.edited_column());
        let threads =
            locator.edited_column().map_or(0, |_| self.apply.job.threads().min(DRAFTERS_MAX));
        std::thread::scope(|scope| {
            ordered(scope, (threads, threads + 2), cut, &draft)?
                .try_for_each(|chunk| self.store(chunk?))
        })?;
        // The others were superseded by later rows.
        self.apply.pass(change, rows_end - self.apply.report.rows);
        Ok(())
    }

    /// Writes the clock rows of a group in their own order. Returns the schema version for which that holds, or `None` if
    /// each row has to write its own.
    fn prepare_clocks(&mut self, sorted: &Sorted<'_>) -> Result<Option<i64>> {
        let Apply { job, changes, .. } = &mut *self.apply;
        let Prepared { subject, change } = &changes[sorted.change].ready;
        // An alter may have given the key numbers to other rows.
        let is_skipped = may_skip_pass(job) && sorted.is_clock_order
            || sorted.schema != Some(job.session.schema_version());
        let Some(column) = subject.as_column().filter(|_| !is_skipped) else { return Ok(None) };
        let steps = column.steps_before_fill(change);
        let cells = |number| (0..steps.len()).map(move |place| (number, place));
        let cut: Cut<'_, Vec<i64>> = &|hand_out| sorted.cut_numbers(hand_out);
        let mut writer = ClockWriter::new(&steps, self.data_version);
        let (tree, readers) =
            (ClockTree::find(job, subject.table(), &steps)?, Arc::clone(&job.pace.readers));
        let draft = |numbers: Vec<i64>| {
            let draft = |tree: &ClockTree<'_>| {
                readers.read(|conn| Ok(tree.draft_if_alive(conn, numbers.clone())?))
            };
            let drafted = tree.as_ref().map(draft).transpose()?.flatten();
            let listed = || Cells::Listed(numbers.into_iter().flat_map(cells).collect());
            Ok(drafted.map_or_else(listed, Cells::Drafted))
        };
        let threads = tree.as_ref().map_or(0, |_| job.threads().min(DRAFTERS_MAX));

        job.pace.forget_speed();
        let written = std::thread::scope(|scope| {
            ordered(scope, (threads, 2 * threads + 2), cut, &draft)?
                .try_for_each(|cells| writer.write(job, cells?, false))?;
            writer.write(job, Cells::Listed(Vec::new()), true)
        });
        job.pace.forget_speed();
        match written {
            Err(RunError::SchemaChanged) => job.reload_schema(subject).map(|_| None),
            written => written.map(|()| sorted.schema),
        }
    }

    /// Writes a chunk at the job's pace, and hands what is written to the verifiers.
    fn store(&mut self, chunk: Chunk) -> Result<()> {
        let (all, mut verified) = (Batch::all_of(chunk), 0);
        let mut rest = all.clone();
        while !rest.part.is_empty() {
            let written = self.write_next(&mut rest);
            let unverified = verified..rest.part.start;
            let is_due =
                written.is_err() || rest.part.is_empty() || unverified.len() >= VERIFIED_ROWS;
            if is_due && !unverified.is_empty() {
                verified = unverified.end;
                self.unjudged +=
                    usize::from(self.to_verify.send(all.with_part(unverified)).is_ok());
            }
            written?;
            while self.unjudged > self.unjudged_max || self.proofs.is_ready_within(Duration::ZERO) {
                self.judge_next()?;
            }
        }
        if all.chunk.rows.byte_size() >= HEAVY_BYTES { self.judge_all() } else { Ok(()) }
    }

    /// Writes as many rows as one transaction may have, and takes them from `rest`.
    fn write_next(&mut self, rest: &mut Batch) -> Result<()> {
        let (start, mut room) = (rest.part.start, self.apply.job.turn_without_gap()?);
        let pace = &self.apply.job.pace;
        let drafted = rest.chunk.edits.as_ref().map(|cells| {
            let [count, most] = [pace.edit_rows(&cells.edits), pace.budget().rows]
                .map(|rows| usize::try_from(rows).unwrap_or(usize::MAX));
            cells.edits.end_between_drafts(start, count, most)
        });
        let rows = match drafted {
            Some(end) if self.apply.write_pages(&rest.with_part(start..end))? => end - start,
            _ => {
                let fits =
                    |weight: &u64| room.checked_sub(*weight).inspect(|left| room = *left).is_some();
                let rows = rest.weights().take_while(fits).count().max(1);
                self.apply.write(&rest.with_part(start..start + rows))?;
                rows
            }
        };
        rest.part.start += rows;
        self.apply.pass(rest.chunk.change, rows as u64);
        Ok(())
    }

    fn judge_next(&mut self) -> Result<()> {
        let next = self.proofs.next().ok_or(RunError::Panicked { doing: "verifying" })?;
        self.unjudged = self.unjudged.saturating_sub(1);
        let (batch, proof) = next?;
        self.apply.judge(batch, proof)
    }

    fn judge_all(&mut self) -> Result<()> {
        while self.unjudged > 0 {
            self.judge_next()?;
        }
        self.apply.job.pace.gap.finish();
        Ok(())
    }
}

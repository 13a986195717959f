//! The single writer of a statement. It stores *proposals* (the new values that were computed for each row) at the
//! job's pace. Each batch is one transaction, which also writes the checkpoint, and adds the rows' old values to the
//! undo log.
//!
//! Terms in this file:
//!
//! - A *piece* is a list of proposals that were computed in one snapshot, usually for one range of keys.
//! - A *block* is one record of the undo log. It lists the rows that a transaction has written, with their old values.
//! - A *mark* is a stored record that the application has written a certain row during the run, and how.
//! - A *feed* stores many proposals with one SQL statement, instead of one statement for each row.
//! - The *verifiers* are threads that read the stored rows back, and compare them with their blocks.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam::channel::Sender;

use super::calls::Balance;
use super::cold_pages::ColdPages;
use super::edits::Planned;
use super::fan_out;
use super::feed::Feed;
use super::method::Tally;
use super::own_fill::hashes::PassHashes;
use super::parents::Parents;
use super::pins::Pins;
use super::proposal::{Piece, Verdict};
use super::rewrites;
use super::store::{Batch, Stored};
use super::vanished::Replaceable;
use crate::analyse::Batched;
use crate::analyse::explain::diagnose_row;
use crate::analyse::rehearse::{Step, place};
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::violation::RowError;
use crate::db::{self, Sql};
use crate::job::budget::{TransactionBudget, rows_within};
use crate::job::deadline::{Limit, Timer};
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor::Stage;
use crate::job::pace::{self, BatchKind};
use crate::job::state::ChangeRow;
use crate::pages::Edited;
use crate::runner::Runner;
use crate::runner::conflicts::left::shown;
use crate::runner::conflicts::rules::{Frontier, Pass};
use crate::runner::log::capture::{self, Capture};
use crate::runner::log::later::ConcurrentUpdates;
use crate::runner::replicated::{Route, records_per_row};
use crate::statement::key::Key;
use crate::statement::ledger::Current;
use crate::statement::ledger::reserved::with_file_names;
use crate::text::message::table_row;

/// How long the writer waits for further proposals when it already has some to store.
const GATHER_TIME: Duration = Duration::from_millis(100);
/// The most memory for the proposals of one transaction.
const GATHER_BYTES: usize = 8 << 20;
/// A range may have this many rows, even if a transaction may write fewer.
const RANGE_ROWS_MIN: u64 = 128;

/// The time limit for a transaction that is limited only by its pages.
const UNLIMITED: Duration = Duration::from_hours(1);

/// Where proposals come from, which decides what the checkpoint is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// Ranges of the *driver*, the table whose rows the statement scans. The checkpoint is a position in that table.
    Ranges,
    /// Proposals that were computed in advance and stored on disk. The checkpoint is the number of those that are done.
    Staged,
    /// Rows that the scan of the table has skipped because the application changed them. No position is stored: each
    /// such row's mark says that it is still to be done, and is updated in the transaction that stores the row.
    Stragglers,
    /// Rows that the application has written since the statement finished (`--follow`). No position is stored: each
    /// row's mark says which statement must still be applied to it.
    Followed,
}

pub(crate) struct Writer<'w> {
    pub step: &'w Step,
    pub batched: &'w Batched,
    pub source: Source,
    pub pass: Option<Pass>,
    /// The statement's checkpoint and its counts of visited and written rows, as they were last committed.
    pub change: ChangeRow,
    pub feed: Option<Feed>,
    pub(super) method: Tally,
    /// Restricts a `DELETE` to the rows that an earlier `INSERT .. SELECT` has copied. It is used by both of those
    /// statements.
    pub pins: Pins,
    pub parents: Parents,
    pub cold_pages: Arc<ColdPages>,
    /// Set in an own fill, whose batches store hashes of their rows instead of blocks.
    pub hashes: Option<Arc<PassHashes>>,
    /// Sends the number of each committed block to the verifiers.
    pub to_verify: Option<Sender<i64>>,
    /// The committed blocks that have not been sent to the verifiers yet.
    unsent: Vec<i64>,
    /// Whether the rows are evaluated again while the write lock is held, because the application keeps changing them
    /// between their evaluation and their transaction.
    pub evaluates_in_lock: bool,
    /// Whether a row that has changed since its evaluation is skipped for good and reported, because the application
    /// keeps changing it.
    pub gives_up: bool,
    /// The connection's `PRAGMA data_version` before the first proposal was made, as in [`Batch::data_version`]. It
    /// changes once another connection commits.
    data_version: Option<i64>,
    /// The progress of the migration's other statements: the rows that they have processed, and their total number of
    /// rows.
    others: (u64, u64),
    queue: VecDeque<Piece>,
    capture: Option<Capture>,
    /// Caches whether the table has triggers other than this migration's own ([`has_foreign_triggers`]): the schema
    /// version at which that was checked, and the result.
    has_triggers: Option<(i64, bool)>,
    finds_collisions: bool,
    replaceable: Option<Replaceable<'w>>,
    /// The maximum number of rows in the next transaction. It is lowered to find the row that makes a transaction fail.
    suspects: u64,
    rewrite_warning: rewrites::Pending,
    fan_out: fan_out::Watch,
}

impl<'w> Writer<'w> {
    pub fn new(
        runner: &Runner<'_, '_>,
        step: &'w Step,
        batched: &'w Batched,
        source: Source,
    ) -> Result<Self> {
        let (change, others) = runner.counters(step.position)?;
        let staged = runner.ledger.current().and_then(|current| current.staged);
        let is_replicated = !matches!(runner.route, Route::Local);
        let mut feed = Feed::find(runner.job.conn(), batched)?.filter(|_| !is_replicated);
        if let Some(Feed::Update(update)) = &mut feed {
            update.makes_blocks = !runner.ledger.has_reserved_columns();
            if runner.ledger.can_roll_back() && runner.ledger.keeps_old_values() {
                update.add_likenesses(runner.job.conn(), &runner.ledger.undo.added_columns)?;
            }
        }
        Ok(Self {
            replaceable: Replaceable::of(runner.job.conn(), batched)?,
            pass: Self::pass(step, batched, &change, staged).filter(|_| source != Source::Followed),
            cold_pages: Arc::new(ColdPages::new(runner, batched, source)?),
            feed,
            method: Tally::new(runner, (step, batched)),
            others,
            data_version: staged
                .is_none()
                .then(|| runner.job.session.data_version())
                .transpose()?,
            finds_collisions: batched.may_replace(),
            hashes: None,
            to_verify: None,
            unsent: Vec::new(),
            evaluates_in_lock: false,
            gives_up: false,
            queue: VecDeque::new(),
            capture: None,
            has_triggers: None,
            suspects: u64::MAX,
            rewrite_warning: rewrites::Pending::new(runner, step),
            pins: Pins::default(),
            fan_out: fan_out::Watch::default(),
            parents: Parents::default(),
            step,
            batched,
            source,
            change,
        })
    }

    /// Builds the rules for rows that the application writes while this statement runs. They depend on how far the
    /// statement has come: its checkpoint in `change`, or, if all proposals were computed in advance (`staged`), the
    /// snapshot from which they come.
    pub fn pass(
        step: &Step,
        batched: &Batched,
        change: &ChangeRow,
        staged: Option<(i64, i64)>,
    ) -> Option<Pass> {
        let checkpoint = change.checkpoint_position();
        Pass::new(
            step,
            batched,
            staged.map_or(Frontier::Through(checkpoint), |(last, _)| Frontier::Snapshot(last)),
        )
    }

    /// The progress of the whole migration: the rows that it has processed, and its total number of rows.
    fn progress(&self) -> (u64, u64) {
        (self.others.0 + self.change.counters.rows_passed, self.others.1 + self.change.rows_total)
    }

    /// The most rows that one range or one transaction may cover, given that the pace would prefer `rows`.
    pub fn range_rows_max(&self, runner: &Runner<'_, '_>, rows: u64) -> u64 {
        let rows_max = runner.job.pace.tuning().batch_rows_max;
        rows.max(RANGE_ROWS_MIN).min(rows_max).min(self.stage_rows_max(runner)).max(1)
    }

    /// The most rows of a transaction that lets `--stage` end near its share.
    fn stage_rows_max(&self, runner: &Runner<'_, '_>) -> u64 {
        let stage = runner.job.pace.tuning().stage_percent;
        stage.map_or(u64::MAX, |_| (self.progress().1 / 100).max(1))
    }

    /// Stores the pieces that `next` returns, until it returns `None`. `next` gets the most rows that a range should
    /// have, and returns a blank piece if none is ready yet.
    pub fn write_all(
        &mut self,
        runner: &mut Runner<'_, '_>,
        next: &mut dyn FnMut(u64) -> Result<Option<Piece>>,
    ) -> Result<()> {
        let is_walk = matches!(self.source, Source::Ranges | Source::Staged);
        let mut deleted = super::deleted::DeletedRows::new();
        if is_walk {
            deleted.report(runner, self.batched, self.change.counters.rows_written);
            let done = self.change.counters.rows_passed;
            runner.job.pace.stage(Stage::Filling, done, self.change.rows_total);
        }
        let (mut has_ended, mut balance) = (false, Balance::new());
        let has_calls = !self.batched.query.calls.is_empty();
        loop {
            deleted.report(runner, self.batched, self.change.counters.rows_written);
            let rows = runner
                .job
                .turn_without_gap()?
                .min(self.suspects)
                .min(runner.route.rows_max(runner.job, records_per_row(self.batched)));
            self.cold_pages.look_for_company(runner);
            self.rewrite_warning.warn_beside_writer(runner, self.step)?;
            runner.job.options.functions.limit(runner.job.pace.tuning().rows_per_second);
            let (began, passed_max) = (Instant::now(), self.range_rows_max(runner, u64::MAX));
            while !has_ended {
                let edited = self.edit_rows(runner);
                let wanted = edited.unwrap_or(rows);
                let is_gathering = self.has_room(wanted, passed_max.max(edited.unwrap_or(0)))
                    && began.elapsed() < GATHER_TIME;
                if !self.queue.is_empty() && !is_gathering {
                    break;
                }
                let piece = next(self.range_rows_max(runner, wanted))?;
                has_ended = piece.is_none();
                if piece.as_ref().is_some_and(Piece::is_blank) {
                    break;
                }
                self.queue.extend(piece);
            }
            let waited = began.elapsed();
            balance.waiting += waited;
            if has_calls && is_walk {
                balance.report(runner)?;
            }
            if is_walk {
                self.method.record(
                    runner,
                    self.step.position,
                    self.queue.is_empty() && has_ended,
                )?;
            }
            if self.queue.is_empty() && has_ended {
                runner.job.pace.gap.finish();
                self.send_to_verifiers();
                return Ok(());
            } else if self.queue.is_empty() {
                runner.job.pace.idle(&mut runner.job.session, Duration::from_micros(1))?;
                continue;
            }
            let rows = self.rows_that_fit(rows.min(passed_max), runner.job.pace.next_batch_bytes());
            self.write(runner, rows)?;
            balance.writing += began.elapsed().saturating_sub(waited);
            if is_walk {
                let (done, total) = self.progress();
                runner.job.pace.end_after_stage(done, total);
            }
        }
    }

    /// The number of rows for the next transaction if it can change the table's pages directly instead of using SQL,
    /// and otherwise `None`.
    fn edit_rows(&self, runner: &Runner<'_, '_>) -> Option<u64> {
        let rows = runner.job.pace.edit_rows(self.queue.front()?.edits.as_ref()?);
        Some(rows.min(self.suspects).min(self.stage_rows_max(runner)))
    }

    fn has_room(&self, rows: u64, passed_max: u64) -> bool {
        let sum = |measure: fn(&Piece) -> u64| self.queue.iter().map(measure).sum::<u64>();
        sum(|piece| piece.waiting() as u64) < rows
            && sum(|piece| piece.range.as_ref().map_or(0, |range| range.rows)) < passed_max
            && sum(|piece| (piece.proposals.size() + piece.hashes.size()) as u64)
                < GATHER_BYTES as u64
    }

    /// Returns `rows`, lowered so that the next proposals together have about `bytes_max` bytes at most.
    fn rows_that_fit(&self, rows: u64, bytes_max: u64) -> u64 {
        if self.queue.iter().map(|piece| piece.proposals.bytes.len() as u64).sum::<u64>()
            <= bytes_max
        {
            return rows;
        }
        let waiting = self.queue.iter().flat_map(|piece| &piece.proposals.rows[piece.next..]);
        let sizes = waiting.map(|row| row.bounds[3] - row.bounds[2]);
        let granted = sizes.take(usize::try_from(rows).unwrap_or(usize::MAX));
        rows_within(bytes_max, granted).max(1) as u64
    }

    /// Limits the next transaction if it may write more than its proposals show. Returns the timer for cascades and
    /// triggers, if they have a time limit.
    fn set_limits(&self, runner: &mut Runner<'_, '_>) -> Option<Timer> {
        let limit = fan_out::Watch::limit(runner, self.step);
        let job = &mut *runner.job;
        if self.capture.is_none() && matches!(self.feed, Some(Feed::Update(_))) {
            // Even a small value rewrites its whole row. If a transaction exceeds this budget, its rows are stored one
            // by one.
            let pages = job.pace.next_batch_bytes() / job.pace.wal.bytes(1);
            job.session.within(TransactionBudget { pages, time: UNLIMITED, rows: u64::MAX });
        }
        (limit != Limit::None && self.capture.is_some()).then(|| Timer::new(limit, &job.db))
    }

    /// Chooses how the next piece is stored. If it is stored row by row, this installs temporary triggers that capture
    /// the old values for the undo log. If a feed stores it, this removes them, because a feed makes its own blocks.
    fn choose_method(&mut self, runner: &Runner<'_, '_>) -> Result<()> {
        let conn = runner.job.conn();
        let next = self.feed.as_ref().zip(self.queue.front());
        let feeds = next.is_some_and(|(feed, piece)| feed.accepts(self.source, piece));
        if feeds && self.capture.take().is_some() {
            capture::uninstall(conn)?;
        } else if !feeds && self.capture.is_none() {
            let colliding = self.finds_collisions.then_some(&self.batched.clauses.table);
            let recorded = self.batched.recorded_writes(conn)?;
            let mut capture = Capture::install(conn, &recorded, colliding.as_slice())?;
            capture.added_columns.clone_from(&runner.ledger.undo.added_columns);
            if matches!(runner.route, Route::Local) {
                capture.add_outer_statement(conn, self.batched)?;
            }
            self.capture =
                Some(capture.with_side_effects(conn, &self.batched.effects, &recorded)?);
        }
        let version = runner.job.session.schema_version();
        let has_triggers = match self.has_triggers {
            Some((known, has_triggers)) if known == version => has_triggers,
            _ => has_foreign_triggers(runner, &self.batched.clauses.table)?,
        };
        self.has_triggers = Some((version, has_triggers));
        Ok(db::fire_triggers(conn, !feeds || has_triggers)?)
    }

    /// Whether the writer's transactions follow each other directly, and cost about the same for each row.
    fn has_even_batches(&self, runner: &Runner<'_, '_>) -> bool {
        matches!(self.feed, Some(Feed::Update(_) | Feed::Insert(_)))
            && self.source == Source::Ranges
            && self.capture.is_none()
            && self.batched.query.calls.is_empty()
            && !runner.ledger.settings.follows
    }

    /// Uses the gap between two transactions to prepare the undo blocks of the next `rows` proposals, and to read the
    /// pages that they update into the cache.
    fn use_gap(&mut self, runner: &Runner<'_, '_>, rows: u64) -> Result<()> {
        let Some(feed) = &self.feed else { return Ok(()) };
        let updated = self.batched.driver().filter(|_| matches!(feed, Feed::Update(_)));
        let mut room = usize::try_from(rows).unwrap_or(usize::MAX);
        for piece in &mut self.queue {
            if room == 0 || runner.job.pace.gap.left().is_zero() {
                break;
            }
            feed.prepare(Some(runner.job.conn()), piece, room, runner.ledger.keeps_old_values())?;
            if let Some((table, range)) = updated.zip(piece.range.as_ref()) {
                // This read only fills the cache. The transaction reports any error.
                let _ = range.count(runner.job.conn(), table);
            }
            room = room.saturating_sub(piece.waiting());
        }
        Ok(())
    }

    /// Stores at most `rows` proposals in one transaction, or finds out why that cannot be done.
    fn write(&mut self, runner: &mut Runner<'_, '_>, rows: u64) -> Result<()> {
        self.choose_method(runner)?;
        let planned = match self.feed.as_ref().zip(self.edit_rows(runner)) {
            Some((feed, rows)) => Planned::in_gap(runner, feed, &mut self.queue, rows)?,
            None => None,
        };
        let writes_pages = planned.is_some();
        if !writes_pages {
            self.use_gap(runner, rows)?;
        }
        runner.job.pace.gap.finish();
        self.send_to_verifiers();
        let (timer, options) = (self.set_limits(runner), runner.job.options);
        let changes_before = runner.job.conn().total_changes();
        let mut budget = runner.job.pace.budget();
        let share = timer.as_ref().map_or(Duration::MAX, |timer| fan_out::share_of(timer.limit()));
        budget.time = budget.time.min(share);
        let mut batch = Batch {
            step: self.step,
            batched: self.batched,
            pins: &self.pins,
            parents: &self.parents,
            replaceable: self.replaceable.as_ref(),
            source: self.source,
            pass: self.pass.as_ref(),
            ledger: &runner.ledger,
            marks: &runner.marks,
            concurrent: ConcurrentUpdates::new(&runner.ledger),
            feed: self.feed.as_ref(),
            hashes: self.hashes.as_deref(),
            capture: self.capture.as_mut(),
            planned,
            skips_errors: runner.job.options.sql.skip_errors,
            evaluates_in_lock: self.evaluates_in_lock,
            gives_up: self.gives_up,
            data_version: self.data_version,
            drain: &mut runner.drain,
            budget,
            stored: Stored::default(),
        };
        let (queue, mut change) = (&mut self.queue, self.change.clone());
        let is_recorded = matches!(runner.route, Route::Extension);
        let records =
            if matches!(runner.route, Route::Local) { 0 } else { records_per_row(self.batched) };
        let done = runner.route.transact(runner.job, &runner.ledger, |conn| {
            let before = change.counters.rows_written;
            let mut store = || batch.store(conn, queue, rows, &mut change);
            match &timer {
                Some(timer) => timer.run(conn, &options.cancel, store),
                None => store(),
            }?;
            change.counters.change_records_written += if is_recorded {
                conn.value("count change records", "SELECT crsql_get_seq()", [])?
            } else {
                (change.counters.rows_written - before) * records
            };
            Ok(change.save(conn)?)
        });
        let stored = batch.stored;
        match done {
            Ok(None) => Ok(()),
            Ok(Some(done)) => {
                let changes = runner.job.conn().total_changes() - changes_before;
                self.fan_out.committed(
                    runner,
                    self.step,
                    changes.saturating_sub(stored.attempted),
                    done.hold,
                );
                let (new, old) = (change.counters, self.change.counters);
                let passed = new.rows_passed - old.rows_passed;
                runner.rows_written += new.rows_written - old.rows_written;
                let records = new.change_records_written - old.change_records_written;
                runner.job.pace.count_records(records);
                runner.job.pace.report_backlog(runner.drain.backlog);
                let kind = self.batch_kind(runner, writes_pages.then_some(stored.edited));
                let (batch, overhead) =
                    (pace::Batch::new(kind, stored.attempted), runner.drain.cost);
                runner.job.pace.after_commit(done, pace::Batch { overhead, passed, ..batch });
                self.change = change;
                self.committed(runner, stored)
            }
            Err(_) if timer.as_ref().is_some_and(Timer::has_run_out) => {
                capture::take_events();
                self.suspects = 1;
                self.fan_out.overran(runner, self.step)
            }
            Err(RunError::Interrupted { .. }) => Err(RunError::Stopped(Stop::Interrupted)),
            Err(error @ (RunError::TooMuch | RunError::TakenBack { .. })) => {
                let message =
                    if let RunError::TakenBack { message } = error { Some(message) } else { None };
                self.rolled_back(stored, message);
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// `edited` is `None` unless the transaction has written its rows as pages.
    fn batch_kind(&self, runner: &Runner<'_, '_>, edited: Option<Edited>) -> BatchKind {
        match edited {
            Some(edited) => BatchKind::Edits(edited),
            None if self.has_even_batches(runner) => BatchKind::Even,
            None => BatchKind::Rows,
        }
    }

    fn committed(&mut self, runner: &mut Runner<'_, '_>, stored: Stored) -> Result<()> {
        self.suspects = self.suspects.saturating_mul(2);
        let obstacle = self.queue.front().and_then(|piece| piece.obstacle.as_ref());
        self.method.count(stored.attempted, stored.edited, obstacle);
        let mut written = Vec::new();
        for end in stored.ends {
            let Some(piece) = self.queue.front_mut() else { break };
            if runner.ledger.settings.follows {
                let rows = piece.proposals.rows[piece.next..end].iter();
                let rows = rows.filter(|row| !piece.verdicts.contains_key(&row.key));
                written.extend(
                    rows.map(|row| (row.key.clone(), piece.proposals.new_values(row).to_vec())),
                );
            }
            if let Some(range) = piece.range.as_mut().filter(|_| end > piece.next) {
                range.after = Some(piece.proposals.rows[end - 1].key.position());
                range.rows = range.rows.saturating_sub((end - piece.next) as u64);
            }
            piece.next = end;
            if piece.waiting() == 0 {
                let spent = self.queue.pop_front();
                if let Some(drafted) = spent.filter(|piece| piece.edits.is_some()) {
                    runner.job.pace.readers.drop_later(drafted);
                }
            }
        }
        if let Some(pass) = self.pass.as_mut().filter(|_| self.source == Source::Ranges) {
            pass.frontier = Frontier::Through(self.change.checkpoint_position());
        }
        self.unsent.extend(stored.records);
        // Do not wake the verifiers during the gap: they would take the core that a waiting application needs.
        if runner.job.pace.gap.left().is_zero() {
            self.send_to_verifiers();
        }
        super::follow::check_settled(runner, self, &written)?;
        let rows_left = self.change.rows_total.saturating_sub(self.change.counters.rows_passed);
        runner.check_lag_with(rows_left, runner.drain.backlog.left > 0)?;
        stored.failure.map_or(Ok(()), |(key, error)| Err(self.failure(runner, &key, &error)?))
    }

    /// Sends all committed blocks to the verifiers.
    fn send_to_verifiers(&mut self) {
        for record in self.unsent.drain(..) {
            let _ = self.to_verify.as_ref().map(|verifiers| verifiers.send(record));
        }
    }

    /// Adjusts the writer's state after a transaction was rolled back, so that the next transaction gets further.
    fn rolled_back(&mut self, stored: Stored, message: Option<String>) {
        let Some((at, key)) = stored.last else { return };
        let is_fed = self.capture.is_none();
        let Some(piece) = self.queue.get_mut(at) else { return };
        match (stored.refusal, message) {
            // A feed does not tell which row has failed, so these pieces are stored row by row.
            _ if is_fed => self
                .queue
                .iter_mut()
                .take(at + 1)
                .for_each(|piece| piece.proposals.is_inexact = true),
            // The duplicate key may belong to a row that the application has written, and then the application's row
            // wins. Try again with temporary triggers that report which row has that key.
            (Some(Verdict::Failed(error)), _) if !self.finds_collisions && error.is_duplicate() => {
                (self.finds_collisions, self.capture) = (true, None);
            }
            (Some(verdict), _) => drop(piece.verdicts.insert(key, verdict)),
            // A deferred constraint has failed at the commit.
            (None, message) if stored.rows_of_driver <= 1 => {
                let error = RowError::from_message(message.unwrap_or_default());
                piece.verdicts.insert(key, Verdict::Failed(error));
            }
            (None, _) => self.suspects = (stored.attempted / 2).max(1),
        }
    }

    /// Remembers the row that has failed, and returns the error that names it.
    pub fn failure(
        &self,
        runner: &mut Runner<'_, '_>,
        key: &Key,
        error: &RowError,
    ) -> Result<RunError> {
        let is_editable = self.source != Source::Staged || self.change.counters.rows_written == 0;
        row_failure(runner, self.step, (self.batched.driver(), key), error, is_editable)
    }
}

/// Whether `table` has triggers other than this migration's own. The migration's own triggers ignore its writes, but
/// they make an update of a range take two passes.
pub(super) fn has_foreign_triggers(runner: &Runner<'_, '_>, table: &str) -> Result<bool> {
    let own = format!("_dotfill_watch_{}_", runner.ledger.n);
    Ok(Objects::triggers(runner.job.conn()).on_table(table).not_prefixed(&own).exists()?)
}

/// Remembers the row for which the statement `step` has failed, and returns the error that names it. `driver` is the
/// table whose rows the statement scans.
pub(super) fn row_failure(
    runner: &mut Runner<'_, '_>,
    step: &Step,
    (driver, key): (Option<&db::Table>, &Key),
    error: &RowError,
    is_editable: bool,
) -> Result<RunError> {
    let key_shown = db::quote::shown(&shown(runner.job.conn(), driver, key)?);
    let row = match driver {
        Some(driver) => table_row(&ident(&driver.name), &key_shown),
        None => format!("row {key_shown} of the SELECT"),
    };
    runner.transact(|_, ledger| {
        if let Some(current) = ledger.current_mut() {
            current.failed_row = Some(key.position().to_text());
        }
        Ok(())
    })?;
    if let Some(diagnosis) = super::every_row::diagnose(runner, step, &error.message) {
        return Ok(diagnosis.into());
    }
    let may_be_repaired = step.batched().is_some_and(|batched| batched.defers_foreign_keys)
        || !step.doubts.is_empty();
    let at = place(runner.job.migration, &step.statement);
    let has_deleted = !runner.job.options.sql.in_place
        && runner.ledger.current().is_some_and(Current::deletes)
        && ChangeRow::at(runner.job.conn(), runner.job.id(), step.position)?
            .is_some_and(|change| change.counters.rows_written > 0);
    let message = with_file_names(&error.message);
    let mut diagnosis = diagnose_row(at, &row, &message, is_editable && !has_deleted);
    if has_deleted && runner.ledger.can_roll_back() {
        diagnosis.facts.push(
            "to correct the statement instead, first restore its rows with `dotfill rollback`",
        );
    }
    if may_be_repaired && error.breaks_foreign_key() {
        diagnosis.facts.push(if runner.ledger.can_roll_back() {
            "if a later row repairs the reference, run `dotfill rollback`, then the file with --atomic"
        } else {
            "if a later row repairs the reference, end this run with `dotfill forget`, and do what is \
             left of the file with --atomic"
        });
    }
    Ok(diagnosis.into())
}

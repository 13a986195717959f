//! Runs one *sweep* of a purge: a list of keys that a `DELETE` has selected, and the statements that run for them. It
//! processes the keys in batches, at the job's pace. If a transaction is rolled back, the next one is adapted to the
//! cause.
//!
//! Terms in this file:
//!
//! - A *purge* is a file that deletes rows, and perhaps archives them first.
//! - In an *exact* purge, a row that the application writes is deleted if it matches the condition, as in plain SQL.
//!   Any other purge spares such a row.
//! - The keys are *picked* in advance, by evaluating the `DELETE`'s *condition* on a snapshot. A batch evaluates it
//!   again if the application's writes may have changed the result.
//! - A *group* is a set of rows that must share a batch, for example because the condition compares them with each
//!   other.
//! - A *mark* is a stored record that the application has written a certain row during the run, and how.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::batch::{Attempt, Batch, Work, Written};
use super::catalog::Catalog;
use super::cost::{self, Floor};
use super::latecomers::Latecomers;
use super::order::Interleaving;
use super::picks::{Picked, Queue, end_of_group};
use super::plan::{Purge, Sweep};
use super::progress::Progress;
use super::selection::create_batch;
use super::verdicts::Verdicts;
use super::{guards, narrow};
use crate::analyse::rehearse::place;
use crate::analyse::{Batched, Verb};
use crate::db::effects::Effects;
use crate::db::expr::row_error;
use crate::db::quote::list;
use crate::db::violation::RowError;
use crate::db::{self, DbError, Doing, Sql};
use crate::in_place::feed::Feed;
use crate::in_place::pins::Pins;
use crate::in_place::proposal::Verdict;
use crate::in_place::store::OVERWRITES;
use crate::in_place::write::{has_foreign_triggers, row_failure};
use crate::in_place::{cold_pages, fan_out};
use crate::job::budget::TransactionBudget;
use crate::job::deadline::{Timer, until_cancelled};
use crate::job::error::{Result, RunError, Stop};
use crate::job::pace;
use crate::locked::{long, trial};
use crate::migration::script::ParsedSql;
use crate::runner::Runner;
use crate::runner::conflicts::drain::Drain;
use crate::runner::conflicts::rules::{Frontier, Pass, RowStates};
use crate::runner::conflicts::write_log::label;
use crate::runner::log::block::Tables;
use crate::runner::log::capture::Capture;
use crate::runner::log::later::ConcurrentUpdates;
use crate::runner::replicated::{Route, records_per_row};
use crate::statement::ledger::forms::Picks;
use crate::warning::OF_RESULT;

/// How often a single group of rows may exceed the limit on the lock before the run gives up. It is retried because the
/// machine may only have been busy.
const OVERRUNS_MAX: u32 = 3;
/// How many keys `follow_moves` fetches at once. These are rows whose keys the application has changed.
const MOVED_KEYS: usize = 256;

/// How many batches may evaluate a costly condition while the rows of different groups are interleaved in key order.
/// Each such batch reads a whole group to delete only a few rows, so the remaining rows are then picked again by group.
const COSTLY_BATCHES_MAX: u32 = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Complete,
    /// The remaining rows must be picked again, group by group.
    NeedsWholeGroups,
}

pub(super) struct Sweeper<'s> {
    work: Work<'s>,
    queue: Queue,
    finds_collisions: bool,
    /// Two limits on the number of keys in a transaction. `suspects` is lowered during the search for a failing row,
    /// and `ceiling` after a transaction has taken too long.
    suspects: usize,
    ceiling: usize,
    overruns: u32,
    /// How many more batches may evaluate a costly condition before the keys are picked again by group; it starts at
    /// [`COSTLY_BATCHES_MAX`]. It is `None` if they cannot be picked again.
    costly_batches_left: Option<u32>,
    has_warned: bool,
    missing_index: Option<String>,
    fan_out: fan_out::Watch,
}

impl<'s> Sweeper<'s> {
    pub fn new(
        runner: &Runner<'_, '_>,
        purge: &'s Purge<'s>,
        picks: &Picks,
        progress: &Progress,
        may_be_interleaved: bool,
    ) -> Result<Self> {
        let (conn, sweep) = (runner.job.conn(), &purge.sweeps[picks.sweep]);
        let (step, delete) = (&purge.steps[sweep.deleting], purge.statements[sweep.deleting]);
        let (table, read) = (&sweep.selection.table, &purge.statements[sweep.selecting].own_reads);
        create_batch(conn, table)?;
        let is_whole = picks.are_whole[sweep.selecting]
            || sweep.reads.contains_key(table.name.as_str())
            || !purge.statements[sweep.selecting].query.calls.is_empty();
        let mut placed_by = placing_labels(purge.catalog(conn, sweep.selecting), sweep);
        placed_by.extend(read.iter().filter(|_| is_whole).map(|name| label(name)));
        // The purge's first sweep may have copied into an archive table the rows that this sweep deletes. If the
        // application has since given a copied row's key to another row, that other row has no copy, so the condition
        // must be evaluated for it again.
        let follows_copy = sweep.copied.is_none() && purge.sweeps[0].copied.is_some();
        let written = match () {
            () if !runner.ledger.is_exact_purge => Written::Spared,
            () if follows_copy => {
                let copied = purge.statements[0].own_reads.iter();
                placed_by.extend(copied.chain(read).map(|name| label(name)));
                Written::JudgedInTheirPlace
            }
            () if sweep.has_limit || sweep.has_whole_totals() => Written::JudgedInTheirPlace,
            () => Written::Judged,
        };
        let latecomers = RowStates::of(&runner.marks, &table.name)
            .filter(|_| written == Written::Judged)
            .map(|marks| Latecomers::create(purge.catalog(conn, sweep.selecting), sweep, marks));
        // If rows that refer to these by a foreign key are deleted too, the undo log must record both kinds in the same
        // form. Otherwise the rows that they refer to would seem to be missing.
        let has_children =
            sweep.tied.iter().any(|tied| purge.statements[tied.at].verb == Verb::Delete);
        let mut work = Work {
            purge,
            sweep,
            verdicts: Verdicts::new(runner, (purge, sweep), picks.seen.clone())?,
            pass: Pass::new(step, delete, Frontier::Through(None))
                .ok_or(RunError::SchemaChanged)?,
            pins: Pins::of(conn, &runner.ledger, &purge.steps[sweep.deleting..], delete)?,
            written,
            latecomers: latecomers.transpose()?.flatten(),
            read: read.iter().map(|name| label(name)).collect(),
            placed_by: (
                placed_by,
                picks.seen.get(table.name.as_str()).copied().unwrap_or_default(),
            ),
            lists_rejected: is_whole,
            copied_sql: sweep.copied.as_ref().map(|copied| {
                let check = narrow::check_sql(purge.catalog(conn, sweep.deleting), copied);
                format!("{} {check}", delete.clauses.with)
            }),
            guards_queries: false,
            capture: Capture::default(),
            feed: match Feed::find(conn, delete)? {
                Some(Feed::Delete(feed))
                    if !has_children && matches!(runner.route, Route::Local) =>
                {
                    Some(feed)
                }
                _ => None,
            },
            floor: Floor::default(),
            refused: HashMap::new(),
            has_missed_row: false,
        };
        work.verdicts.data_version = progress.data_version;
        let tied = sweep.tied.iter().map(|tied| tied.sql.clone());
        let queries: Vec<String> =
            tied.chain(work.copied_sql.clone()).chain([work.verdicts.check_sql()]).collect();
        let may_regroup = may_be_interleaved
            && Interleaving::of(runner, purge, sweep) == Interleaving::WhileSnapshotsHold;
        Ok(Self {
            missing_index: cost::missing_index(runner, (purge, sweep), &queries)?,
            queue: Queue { rows: Vec::new(), done: progress.keys_done(), total: picks.keys },
            work,
            finds_collisions: false,
            suspects: usize::MAX,
            ceiling: usize::MAX,
            overruns: 0,
            costly_batches_left: may_regroup.then_some(COSTLY_BATCHES_MAX),
            has_warned: false,
            fan_out: fan_out::Watch::default(),
        })
    }

    /// Processes all keys after the checkpoint, and passes the id of each new undo record to `verify`.
    pub fn run(
        mut self,
        runner: &mut Runner<'_, '_>,
        progress: &mut Progress,
        verify: &dyn Fn(i64),
    ) -> Result<Ending> {
        if self.missing_index.is_some() {
            self.warn(
                runner,
                "a batch of this purge may have to read a whole table under the write lock",
            );
        }
        self.install_capture(runner)?;
        self.work.guards_queries = guards::are_possible(runner, &self.work)?;
        self.run_batches(runner, progress, verify, None)?;
        let rest = self.queue.done..self.queue.total;
        if !rest.is_empty() {
            let table = &self.work.sweep.selection.table;
            let prefetch =
                cold_pages::plan_deletion(runner.job.conn(), table, &self.work.purge.statements)?;
            cold_pages::read_ahead(runner, &prefetch, rest, |runner, await_pages| {
                self.run_batches(runner, progress, verify, Some(await_pages))
            })?;
        }
        if self.queue.done < self.queue.total {
            return Ok(Ending::NeedsWholeGroups);
        }
        self.follow_moves(runner, progress, verify).map(|()| Ending::Complete)
    }

    /// Processes the rows whose keys the application has changed.
    fn follow_moves(
        &mut self,
        runner: &mut Runner<'_, '_>,
        progress: &mut Progress,
        verify: &dyn Fn(i64),
    ) -> Result<()> {
        let marks = RowStates::of(&runner.marks, &self.work.sweep.selection.table.name).cloned();
        let Some(marks) = marks.filter(|_| self.work.written == Written::Judged) else {
            return Ok(());
        };
        let has_moved = format!("todo = {}", self.work.pass.position);
        // One last batch is enough. If a row's key changes after that batch, the condition has already been evaluated
        // for the row, unless the batch has missed it.
        let mut is_last = false;
        loop {
            if self.queue.rows.is_empty() {
                let moved = marks.select(runner.job.conn(), &has_moved, [], MOVED_KEYS)?;
                if moved.is_empty() || is_last && !self.work.has_missed_row {
                    return Ok(());
                }
                (is_last, self.work.has_missed_row) = (moved.len() < MOVED_KEYS, false);
                self.queue.rows.extend(moved.into_iter().map(|(key, _)| Picked::alone(key)));
            }
            self.prepare_verdicts(runner)?;
            runner.job.turn()?;
            let count = self.queue.fill(runner, self.suspects.min(self.ceiling))?;
            self.transact(runner, progress, count)?.into_iter().for_each(verify);
        }
    }

    /// Runs batches until all keys are done, or the remaining keys must be picked again by group. `await_pages` waits
    /// until other threads have read a batch's pages into the cache. Without it, this also returns as soon as an
    /// application uses the database.
    fn run_batches(
        &mut self,
        runner: &mut Runner<'_, '_>,
        progress: &mut Progress,
        verify: &dyn Fn(i64),
        mut await_pages: Option<&mut dyn FnMut(u64)>,
    ) -> Result<()> {
        let records: u64 =
            self.work.purge.statements.iter().map(|statement| records_per_row(statement)).sum();
        let pages = runner.job.conn().setting("page_count")?;
        while self.queue.done < self.queue.total
            && self.costly_batches_left != Some(0)
            && (await_pages.is_some() || !runner.job.pace.has_company())
        {
            self.prepare_verdicts(runner)?;
            let paced = runner.job.turn()?.max(self.work.floor.keys as u64);
            let paced = paced.min(runner.route.rows_max(runner.job, records));
            let pace = &runner.job.pace;
            pace.wal.expect_random_pages(pages, !pace.has_company());
            let of_stage = pace.tuning().stage_percent.map_or(u64::MAX, |_| self.queue.total / 100);
            let wanted =
                usize::try_from(paced.min(pace.budget().rows).min(of_stage)).unwrap_or(usize::MAX);
            let count = self.queue.fill(runner, wanted.min(self.suspects).min(self.ceiling))?;
            let keys: Vec<_> = self.queue.rows[..count].iter().map(|row| &row.key).collect();
            self.work.verdicts.ask_functions(runner.job.conn(), &keys)?;
            if let Some(await_pages) = &mut await_pages {
                await_pages(self.queue.done + count as u64);
            }
            self.transact(runner, progress, count)?.into_iter().for_each(verify);
        }
        Ok(())
    }

    /// Creates the temporary triggers that record the writes of all statements for the undo log.
    fn install_capture(&mut self, runner: &Runner<'_, '_>) -> Result<()> {
        let (conn, Work { purge, sweep, feed, .. }) = (runner.job.conn(), &self.work);
        let captured =
            sweep.tied.iter().map(|tied| tied.at).chain(feed.is_none().then_some(sweep.deleting));
        let (mut effects, mut colliding) = (Effects::default(), Vec::new());
        for statement in captured.map(|position| purge.statements[position]) {
            for (table, writes) in &statement.effects.direct {
                effects.direct.entry(table.clone()).or_default().add(writes);
            }
            effects.triggers.extend(statement.effects.triggers.clone());
            let collides =
                statement.may_replace() || self.finds_collisions && statement.verb == Verb::Insert;
            colliding.extend(collides.then_some(&statement.clauses.table));
        }
        let fires = !effects.direct.is_empty()
            || has_foreign_triggers(runner, &sweep.selection.table.name)?;
        db::fire_triggers(runner.job.conn(), fires)?;
        let mut capture = Capture::install(conn, &effects.direct, &colliding)?;
        capture.added_columns.clone_from(&runner.ledger.undo.added_columns);
        let delete = purge.statements[sweep.deleting];
        if matches!(runner.route, Route::Local) && only_updates_search_indexes(conn, delete)? {
            capture.add_outer_statement(conn, delete)?;
        }
        self.work.capture = capture.with_side_effects(conn, &effects, &effects.direct)?;
        Ok(())
    }

    /// Whether the snapshot on which the condition was evaluated is outdated, and must be replaced before the lock is
    /// taken again.
    fn must_refresh(&self) -> bool {
        let verdicts = &self.work.verdicts;
        verdicts.is_outdated() && verdicts.is_costly == Some(true) && verdicts.debt.is_zero()
    }

    /// Measures the cost of the condition for one group. If the condition is costly and its snapshot is outdated, takes
    /// a new snapshot.
    fn prepare_verdicts(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        self.work.verdicts.sweep_watch(runner)?;
        let verdicts = &self.work.verdicts;
        if verdicts.is_costly.is_none() && (verdicts.is_outdated() || verdicts.is_doubted()) {
            let (count, conn, mut steps) = (self.queue.fill(runner, 1)?, runner.job.conn(), 0);
            let keys: Vec<_> = self.queue.rows[..count].iter().map(|row| &row.key).collect();
            until_cancelled(conn, &runner.job.options.cancel, "evaluating a condition", || {
                // An error of a row is ignored here, because that row's batch will report it.
                let failure = self.work.verdicts.rejected(conn, (&keys, &[]), &mut steps).err();
                Ok(failure.map(row_error).transpose()?)
            })?;
            self.work.verdicts.is_costly = Some(cost::is_costly(steps, count));
        }
        if self.must_refresh() {
            self.work.verdicts.refresh(runner)?;
            self.work.floor = Floor::default();
        }
        Ok(())
    }

    /// Whether a batch may have to do more than delete single rows.
    fn has_statements_to_run(&self) -> bool {
        let Work { sweep, verdicts, .. } = &self.work;
        verdicts.is_outdated() || !sweep.tied.is_empty() || sweep.groups.is_some()
    }

    /// Processes at most `count` keys in one transaction. Returns the ids of the undo records that it has written.
    fn transact(
        &mut self,
        runner: &mut Runner<'_, '_>,
        progress: &mut Progress,
        count: usize,
    ) -> Result<Vec<i64>> {
        let (options, step) =
            (runner.job.options, &self.work.purge.steps[self.work.sweep.deleting]);
        let limit = if self.has_statements_to_run() {
            fan_out::limit_of_batch(runner)
        } else {
            fan_out::Watch::limit(runner, step)
        };
        let timer = Timer::new(limit, &runner.job.db);
        let mut budget = runner.job.pace.budget();
        budget.time = budget.time.min(fan_out::share_of(limit));
        let (mut next, mut attempt) = (progress.clone(), Attempt::default());
        let (ledger, marks, changes_before) =
            (&runner.ledger, &runner.marks, runner.job.conn().total_changes());
        let is_recorded = matches!(runner.route, Route::Extension);
        let is_relayed = matches!(runner.route, Route::Agent(_));
        let body = |conn: &Connection| {
            let checked_all = self.work.verdicts.checks_all();
            let was_outdated = self.work.verdicts.is_outdated();
            self.work.verdicts.read_notes(conn)?;
            let Some(deadline) = self.work.drain(conn, (&mut runner.drain, marks), budget)? else {
                return Ok((0, Vec::new()));
            };
            if self.work.verdicts.is_outdated() != was_outdated || self.work.verdicts.is_undecided()
            {
                return Ok((0, Vec::new()));
            }
            self.work.verdicts.read_marks(conn)?;
            if self.work.verdicts.checks_all() && !checked_all {
                return Ok((0, Vec::new()));
            }
            if self.work.purge.statements.iter().any(|statement| statement.defers_foreign_keys) {
                conn.pragma_update(None, "defer_foreign_keys", true).doing("defer foreign keys")?;
            }
            let batch = Batch {
                conn,
                events: vec![Vec::new(); next.changes.len()],
                work: &mut self.work,
                ledger,
                marks,
                marked: marks.iter().filter(|marks| marks.any(conn, "1").unwrap_or(true)).collect(),
                concurrent: ConcurrentUpdates::new(ledger),
                changes: &mut next.changes,
                attempt: &mut attempt,
                blocks: Vec::new(),
                steps: 0,
            };
            let rows = &self.queue.rows[..count];
            let (keys, records) = timer.run(conn, &options.cancel, || batch.run(rows, deadline))?;
            if is_relayed {
                next.count_change_records(progress, self.work.purge);
            } else if is_recorded {
                next.changes[self.work.sweep.deleting].counters.change_records_written +=
                    conn.value::<u64>("count change records", "SELECT crsql_get_seq()", [])?;
            }
            next.save(conn, ledger, self.queue.done_after(keys))?;
            Ok((keys, records))
        };
        let done = if is_relayed {
            runner.route.transact(runner.job, ledger, body)
        } else {
            runner.job.session.transact_interruptible(body).map(Some)
        };
        let done = match done {
            Ok(Some(done)) => done,
            Ok(None) => return Ok(Vec::new()),
            Err(_) if timer.has_run_out() => {
                return self.note_overrun(runner, attempt.rows.end).map(|()| Vec::new());
            }
            Err(error) => return self.note_failure(runner, error, attempt).map(|()| Vec::new()),
        };
        runner.job.pace.report_backlog(runner.drain.backlog);
        let (keys, hold) = (done.value.0, done.hold);
        if keys == 0 {
            return Ok(runner.job.pace.after_commit(done, None).1);
        }
        let written = next.rows_written() - progress.rows_written();
        if is_recorded || is_relayed {
            runner.job.pace.count_records(written);
        }
        if !self.has_statements_to_run() {
            let dependent =
                (runner.job.conn().total_changes() - changes_before).saturating_sub(written);
            self.fan_out.committed(runner, step, dependent, hold);
        }
        self.note_commit(runner, keys, hold);
        let (rows, overhead) = (keys as u64, runner.drain.cost);
        let batch =
            pace::Batch { rows_written: written.max(rows), overhead, ..pace::Batch::rows(rows) };
        let (_, records) = runner.job.pace.after_commit(done, batch);
        progress.advance_to(runner, next);
        Ok(records)
    }

    fn note_commit(&mut self, runner: &Runner<'_, '_>, keys: usize, hold: Duration) {
        let is_one_group = end_of_group(&self.queue.rows, 1) == keys;
        let has_floor = self.work.floor.keys > 0;
        let is_long = hold > runner.job.options.sql.statement_lock();
        if is_long && self.has_statements_to_run() && (is_one_group || has_floor) {
            self.warn(
                runner,
                &format!("a batch of this purge blocked writers for {} ms", hold.as_millis()),
            );
        }
        let verdicts = &mut self.work.verdicts;
        let has_evaluated = verdicts.is_outdated() || verdicts.is_doubted();
        if has_floor && has_evaluated {
            self.costly_batches_left = self.costly_batches_left.map(|left| left.saturating_sub(1));
        }
        if has_floor && has_evaluated && self.work.sweep.tied.is_empty() {
            verdicts.is_costly = Some(true);
        }
        for row in self.queue.rows.drain(..keys) {
            self.work.refused.remove(&row.key);
        }
        self.queue.done = self.queue.done_after(keys);
        self.work.verdicts.debt = self.work.verdicts.debt.saturating_sub(hold);
        self.suspects = self.suspects.saturating_mul(2);
        // A scan that takes nearly the whole limit exceeds it now and then, however few keys its batch has.
        let growth = if self.work.floor.is_all_scan {
            self.ceiling.saturating_mul(3)
        } else {
            self.ceiling / 16
        };
        self.ceiling = self.ceiling.saturating_add(growth).saturating_add(1);
        self.overruns = 0;
    }

    /// Handles a transaction of `keys` keys that has exceeded its time limit: makes the next transaction smaller, or
    /// gives up.
    fn note_overrun(&mut self, runner: &mut Runner<'_, '_>, keys: usize) -> Result<()> {
        let step = &self.work.purge.steps[self.work.sweep.deleting];
        if !self.has_statements_to_run() {
            self.suspects = 1;
            return self.fan_out.overran(runner, step);
        }
        self.overruns += u32::from(keys <= end_of_group(&self.queue.rows, 1));
        (self.ceiling, self.work.verdicts.debt) = (keys.min(self.ceiling) / 4, Duration::ZERO);
        if self.overruns <= OVERRUNS_MAX {
            return runner.job.idle(db::busy_handler::SLEEP_MAX);
        }
        let exceeded = fan_out::limit_of_batch(runner).time().saturating_mul(4);
        let max_lock = trial::sufficient(runner, self.work.purge.steps, exceeded);
        let problem = format!(
            "the smallest batch of this purge blocks writers {}; the rows before it are done: allow the pause with \
             --max-lock {max_lock}, or {}",
            long::describe_excess(runner.job.options),
            self.remedy()
        );
        Err(RunError::Blocked { at: place(runner.job.migration, &step.statement), problem })
    }

    /// Handles a failed transaction by narrowing the failure down to one row or one group. That row or group is then
    /// skipped, or the run ends with its error.
    fn note_failure(
        &mut self,
        runner: &mut Runner<'_, '_>,
        error: RunError,
        attempt: Attempt,
    ) -> Result<()> {
        let error = match error {
            RunError::Interrupted { .. } => return Err(RunError::Stopped(Stop::Interrupted)),
            RunError::TakenBack { message } if !attempt.rows.is_empty() => {
                RowError::from_message(message)
            }
            RunError::Db(error) if !attempt.rows.is_empty() => RowError::of(error)?,
            other => return Err(other),
        };
        // The duplicate key may belong to a row that the application has written, and then the application's row wins.
        // Repeat the batch with capturing triggers that report such collisions.
        if error.is_duplicate() && !std::mem::replace(&mut self.finds_collisions, true) {
            return self.install_capture(runner);
        }
        let rows = &self.queue.rows[attempt.rows.clone()];
        let continues = attempt.is_overwriting || runner.job.options.sql.skip_errors;
        let is_first_group = attempt.rows.end == end_of_group(&self.queue.rows, 1);
        if !(is_first_group || continues && attempt.key.is_some()) {
            self.suspects = attempt.rows.start.max(rows.len() / 2).min(self.suspects / 2).max(1);
            return Ok(());
        }
        let keys = attempt
            .key
            .map_or_else(|| rows.iter().map(|row| row.key.clone()).collect(), |key| vec![key]);
        if !continues || keys.iter().all(|key| self.work.refused.contains_key(key)) {
            let Work { purge, sweep, .. } = &self.work;
            let is_editable = runner.ledger.current().is_none_or(|current| !current.is_whole);
            let row = (Some(&sweep.selection.table), &keys[0]);
            let step = &purge.steps[attempt.statement];
            return Err(row_failure(
                runner,
                step,
                row,
                &error,
                is_editable || self.queue.done == 0,
            )?);
        }
        let verdict =
            if attempt.is_overwriting { Verdict::Left(OVERWRITES) } else { Verdict::Failed(error) };
        self.work
            .refused
            .extend(keys.into_iter().map(|key| (key, (attempt.statement, verdict.clone()))));
        Ok(())
    }

    fn remedy(&self) -> String {
        match &self.missing_index {
            Some(index) => format!("add the missing index: {index}"),
            None => "use a condition that compares fewer rows".to_owned(),
        }
    }

    fn warn(&mut self, runner: &Runner<'_, '_>, problem: &str) {
        if !std::mem::replace(&mut self.has_warned, true) {
            let step = &self.work.purge.steps[self.work.sweep.deleting];
            let at = place(runner.job.migration, &step.statement);
            runner
                .job
                .monitor
                .warn_about(OF_RESULT, &format!("{at}: {problem}; {}", self.remedy()));
        }
    }
}

impl Work<'_> {
    /// Like [`Drain::run`], which turns the writes that the triggers have recorded into marks. For an exact purge, it
    /// also records which rows have got another key, and which have joined a group.
    fn drain(
        &self,
        conn: &Connection,
        (drain, marks): (&mut Drain, &[RowStates]),
        budget: TransactionBudget,
    ) -> Result<Option<Instant>, DbError> {
        let pass = (self.written != Written::Spared).then_some(&self.pass);
        let Some(latecomers) = &self.latecomers else {
            return drain.run(conn, marks, pass, budget);
        };
        let (own, mut written) = (&self.sweep.selection.table.name, Vec::new());
        let see = &mut |table: &str, key| written.extend((table == own).then_some(key));
        let deadline = drain.run_showing(conn, marks, pass, budget, see)?;
        latecomers.record(conn, &written).map(|()| deadline)
    }
}

/// The names of the columns that decide a row's group, and its position under a `LIMIT`, in the hexadecimal form that
/// marks use.
fn placing_labels(catalog: Catalog<'_>, sweep: &Sweep) -> BTreeSet<String> {
    let table = &sweep.selection.table;
    let limit = sweep.selection.inner(catalog).map(|inner| inner.limit);
    let terms = sweep.groups.iter().flat_map(|groups| groups.terms.clone());
    let terms = ParsedSql::new(list(terms.chain(limit)));
    let names = table.columns.iter().map(|column| column.name.to_string());
    let named: Vec<String> = names.filter(|name| terms.mentions(&[name])).collect();
    table.with_bases(&named).iter().map(|name| label(name)).collect()
}

/// Whether deleting a row writes nothing but that row and virtual tables. Any other effect can be arbitrarily large, so
/// a batch must then read the clock after each row.
fn only_updates_search_indexes(conn: &Connection, delete: &Batched) -> Result<bool> {
    let mut tables = Tables::default();
    for (name, _) in delete.effects.triggers.values().flatten() {
        if tables.get(conn, name)?.is_some() {
            return Ok(false);
        }
    }
    Ok(delete.effects.direct.len() == 1 && !delete.defers_foreign_keys)
}

//! One transaction of a purge: judges picked rows, and runs all statements for those that are to go.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::cost::Floor;
use super::latecomers::{Joining, Latecomers};
use super::picks::{Picked, end_of_group};
use super::plan::{Purge, Sweep};
use super::selection::fill_batch;
use super::ties::Tied;
use super::verdicts::{Verdicts, select_keys, take_steps};
use crate::analyse::Verb;
use crate::db::threads::processor_time;
use crate::db::violation::RowError;
use crate::db::{self, DbError, Doing, Sql};
use crate::in_place::feed::Delete;
use crate::in_place::pins::{NOT_COPIED, Pins};
use crate::in_place::proposal::Verdict;
use crate::in_place::recheck::NO_LONGER;
use crate::in_place::stale::{DELETED_EARLY, SAVED};
use crate::in_place::store::{CHANGED_SINCE, OVERWRITES, touches_marked};
use crate::job::error::{Result, RunError};
use crate::job::state::ChangeRow;
use crate::runner::conflicts::left::{LeftRow, shown_marked};
use crate::runner::conflicts::rules::{Frontier, Pass, RowStates};
use crate::runner::log::block::Block;
use crate::runner::log::capture::{Capture, Event, Parameters, take_events};
use crate::runner::log::later::ConcurrentUpdates;
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;

/// The most keys between two looks at the clock, unless a group or the [`Floor`] needs more.
const STEP_KEYS_MAX: usize = 256;
const WHAT: &str = "run a statement";

/// What a sweep does with the rows that the application has written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Written {
    /// They stay, and are listed.
    Spared,
    /// They go if they match now, under whichever key they have.
    Judged,
    /// The same, unless the write has changed a row's place among the keys, which only a snapshot can tell.
    JudgedInTheirPlace,
}

/// What all batches of a sweep share.
pub(super) struct Work<'w> {
    pub purge: &'w Purge<'w>,
    pub sweep: &'w Sweep,
    pub verdicts: Verdicts<'w>,
    pub pass: Pass,
    pub pins: Pins,
    pub written: Written,
    pub latecomers: Option<Latecomers<'w>>,
    /// The labels of the columns that the condition reads in the row itself.
    pub read: BTreeSet<String>,
    /// Those that have decided a row's place among the keys, and the last note of its table at that time.
    pub placed_by: (BTreeSet<String>, i64),
    /// Whether a row that no longer matches is listed.
    pub lists_rejected: bool,
    /// The query for [`Sweep::copied`].
    pub copied_sql: Option<String>,
    /// Whether an agent commits the batches, and must repeat their queries.
    pub guards_queries: bool,
    pub capture: Capture,
    /// Deletes the rows if that causes no other write.
    pub feed: Option<Delete>,
    pub floor: Floor,
    /// The rows for which a transaction was rolled back, with the number of the statement that was the cause.
    pub refused: HashMap<Key, (usize, Verdict)>,
    /// Whether a batch has come to a key whose row had just got another one.
    pub has_missed_row: bool,
}

/// What a transaction was doing last, and so why it was rolled back.
#[derive(Default)]
pub(super) struct Attempt {
    pub rows: Range<usize>,
    pub statement: usize,
    /// The row, if it ran for only one.
    pub key: Option<Key>,
    pub is_overwriting: bool,
}

pub(super) struct Batch<'b, 'w> {
    pub conn: &'b Connection,
    pub work: &'b mut Work<'w>,
    pub ledger: &'b Ledger,
    pub marks: &'b [RowStates],
    /// Those of `marks` that have any.
    pub marked: Vec<&'b RowStates>,
    pub concurrent: ConcurrentUpdates<'b>,
    pub changes: &'b mut [ChangeRow],
    pub attempt: &'b mut Attempt,
    /// For the undo log: the events of each statement, and the blocks of the feed.
    pub events: Vec<Vec<Event>>,
    pub blocks: Vec<Block>,
    /// The instructions of `SQLite` in the current step.
    pub steps: u64,
}

impl Batch<'_, '_> {
    /// Deals with whole groups of `rows` until the deadline. Returns how many rows, and the new records of the undo log.
    pub fn run(mut self, rows: &[Picked], deadline: Instant) -> Result<(usize, Vec<i64>)> {
        // Pages are written before the commit only once they overflow the connection's cache.
        let pages = db::PagesWritten::of(self.conn);
        let (pages_before, mut done) = (pages.now(), 0);
        let is_spent = || Instant::now() > deadline || pages.now() > pages_before;
        take_events();
        while done < rows.len() && (done == 0 || !is_spent()) {
            // The cost of a row is not known beforehand, so the first steps are small.
            let is_single = self.work.feed.is_none()
                && !self.work.capture.has_outer_statement()
                && self.work.sweep.tied.is_empty()
                && !self.work.verdicts.is_outdated();
            let wanted = if is_single { 1 } else { (done + 1).min(STEP_KEYS_MAX) };
            let count = end_of_group(&rows[done..], wanted.max(self.work.floor.keys));
            let statement = self.work.sweep.selecting;
            *self.attempt = Attempt { rows: done..done + count, statement, ..Attempt::default() };
            // Reading that clock is a system call, which only a batch with a floor is worth.
            let is_timed = self.work.floor.keys > 0;
            let clock = || if is_timed { processor_time() } else { Duration::ZERO };
            let began = clock();
            let step = &rows[done..done + count];
            let joining = self.find_latecomers(step)?;
            let keys = match self.work.written {
                Written::Spared => self.judge_sparingly(step)?,
                _ => self.judge(step, &joining)?,
            };
            self.guard_condition(&keys)?;
            let keys = self.run_tied_statements(keys)?;
            let searched = clock();
            self.delete(&keys)?;
            self.work.floor.learn(count, std::mem::take(&mut self.steps));
            if is_timed {
                let deleting = clock().saturating_sub(searched);
                self.work.floor.limit(count, searched.saturating_sub(began), deleting);
            }
            done += count;
            if self.work.floor.keys > 0 {
                break;
            }
        }
        // A deferred constraint fails at the commit, for any of the rows.
        *self.attempt =
            Attempt { rows: 0..done, statement: self.work.sweep.deleting, ..Attempt::default() };
        self.note_own_writes()?;
        Ok((done, self.record()?))
    }

    /// Keeps the watch from taking the batch's writes for those of the application.
    fn note_own_writes(&self) -> Result<(), DbError> {
        let Work { verdicts, capture, sweep, .. } = &*self.work;
        let Some(watch) = verdicts.watch() else { return Ok(()) };
        let events = self.events.iter().flatten();
        let captured = events.map(|event| (capture.shapes[event.shape].table.as_str(), &event.key));
        let entries = self.blocks.iter().flat_map(|block| &block.entries);
        let fed = entries.map(|entry| (sweep.selection.table.name.as_str(), &entry.key));
        watch.note_own(self.conn, &captured.chain(fed).collect::<Vec<_>>())
    }

    fn find_latecomers(&self, rows: &[Picked]) -> Result<Joining, DbError> {
        let Work { latecomers, verdicts, refused, .. } = &*self.work;
        // A latecomer may be the reason why its group has failed.
        let has_failed = rows.iter().any(|row| refused.contains_key(&row.key));
        match latecomers.as_ref().filter(|_| !has_failed && !self.marked.is_empty()) {
            Some(latecomers) => latecomers.find(self.conn, rows, verdicts),
            None => Ok(Joining::default()),
        }
    }

    /// The keys of the rows that the plain file would delete now.
    fn judge<'k>(
        &mut self,
        rows: &'k [Picked],
        joining: &'k Joining,
    ) -> Result<Vec<&'k Key>, DbError> {
        let (table, mut keys, mut changed) =
            (&self.work.sweep.selection.table, Vec::new(), Vec::new());
        let marks = self.marked.iter().copied().find(|one| one.table.name == table.name);
        let mut placed = Vec::new();
        for row in rows {
            placed
                .extend((!row.has_left_its_place(self.conn, self.work.sweep)?).then_some(&row.key));
        }
        for key in placed.into_iter().chain(&joining.all) {
            let mut is_changed = joining.written.contains(key);
            if let Some(marks) = marks
                && let Some(mut mark) = marks.get(self.conn, key)?
            {
                let has_moved_here = mark.todo_by.take().is_some();
                if has_moved_here {
                    marks.put(self.conn, key, &mark)?;
                }
                let is_new = has_moved_here || mark.is_inserted;
                let has_lost_place = self.work.written == Written::JudgedInTheirPlace
                    && (is_new || !mark.changed.is_disjoint(&self.work.placed_by.0));
                self.work.has_missed_row |= mark.has_moved;
                if mark.is_gone || has_lost_place {
                    continue;
                }
                is_changed |=
                    is_new || mark.changed.is_empty() || !mark.changed.is_disjoint(&self.work.read);
            }
            if let Some((at, Verdict::Failed(error))) = self.work.refused.get(key).cloned() {
                self.leave(at, key, &error.message, None)?;
                continue;
            }
            keys.push(key);
            changed.extend(is_changed.then_some(key));
        }
        let rejected =
            self.work.verdicts.rejected(self.conn, (&keys, &changed), &mut self.steps)?;
        keys.retain(|key| !rejected.contains(key));
        Ok(keys)
    }

    /// The keys of the rows that are to go, where the application wins. Lists the others.
    fn judge_sparingly<'k>(&mut self, rows: &'k [Picked]) -> Result<Vec<&'k Key>, DbError> {
        let (sweep, mut keys, mut changed) = (self.work.sweep, Vec::new(), Vec::new());
        let marks =
            self.marked.iter().copied().find(|one| one.table.name == sweep.selection.table.name);
        let has_begun = self.changes[sweep.deleting].counters.rows_written > 0;
        let statements = &self.work.purge.statements;
        let has_copied =
            has_begun && sweep.tied.iter().any(|one| statements[one.at].verb == Verb::Insert);
        let pins_apply = self.work.pins.are_in_force(self.conn, self.marks)?;
        for Picked { key, .. } in rows {
            let mark = marks.map(|marks| marks.get(self.conn, key)).transpose()?.flatten();
            let (columns, last_note) = &self.work.placed_by;
            let why = match &mark {
                Some(mark) if mark.has_moved => Some(CHANGED_SINCE),
                Some(mark) if mark.is_gone => {
                    if has_copied {
                        self.leave(sweep.deleting, key, DELETED_EARLY, Some(false))?;
                    }
                    continue;
                }
                Some(mark) => self.work.pass.why_left(mark).or_else(|| {
                    (mark.note > *last_note && !mark.changed.is_disjoint(columns))
                        .then_some(CHANGED_SINCE)
                }),
                None => None,
            };
            let why = why
                .or_else(|| (pins_apply && !self.work.pins.was_copied(key)).then_some(NOT_COPIED));
            match (self.work.refused.get(key).cloned(), why) {
                (Some((at, Verdict::Failed(error))), _) => {
                    self.leave(at, key, &error.message, None)?;
                }
                (Some((_, Verdict::Left(why))), _) | (_, Some(why)) => {
                    self.leave(sweep.deleting, key, why, Some(true))?;
                }
                _ => {
                    keys.push(key);
                    let cells = mark.filter(|mark| mark.note > *last_note).map(|mark| mark.changed);
                    let is_read = |cells: BTreeSet<String>| {
                        cells.is_empty() || !cells.is_disjoint(&self.work.read)
                    };
                    changed.extend(cells.is_some_and(is_read).then_some(key));
                }
            }
        }
        let rejected =
            self.work.verdicts.rejected(self.conn, (&keys, &changed), &mut self.steps)?;
        for key in &rejected {
            if has_begun && sweep.shares_lookups && !sweep.is_entangled && !changed.contains(key) {
                self.leave(sweep.deleting, key, SAVED, Some(false))?;
            } else if self.work.lists_rejected {
                self.leave(sweep.deleting, key, NO_LONGER, Some(sweep.is_entangled))?;
            }
        }
        keys.retain(|key| !rejected.contains(key));
        Ok(keys)
    }

    /// Has an agent make sure that `keys` still match.
    fn guard_condition(&self, keys: &[&Key]) -> Result<(), DbError> {
        let sweep = self.work.sweep;
        if self.work.guards_queries && !sweep.reads.is_empty() && !keys.is_empty() {
            fill_batch(self.conn, &sweep.selection.table, keys)?;
            self.guard(&self.work.verdicts.check_sql(), keys.len() as u64)?;
        }
        Ok(())
    }

    /// Lists a row for statement number `at`, and has later statements leave it alone too.
    fn leave(
        &mut self,
        at: usize,
        key: &Key,
        reason: &str,
        matches: Option<bool>,
    ) -> Result<(), DbError> {
        let (step, table) = (&self.work.purge.steps[at], &self.work.sweep.selection.table);
        let marks = RowStates::of(self.marks, &table.name);
        let mark = marks.map(|marks| marks.get(self.conn, key)).transpose()?.flatten();
        let mut mark = mark.unwrap_or_default();
        let row = LeftRow {
            line: step.statement.line,
            table: table.name.to_string(),
            key: shown_marked(self.conn, table, key, &mark)?,
            reason: reason.to_owned(),
            matches,
        };
        self.ledger.leave(self.conn, step.position, &row)?;
        self.changes[at].counters.rows_skipped += u64::from(matches.is_none());
        let Some(marks) = marks else { return Ok(()) };
        self.work.pass.leave(&mut mark);
        marks.put(self.conn, key, &mark)
    }

    /// Returns the `keys` whose rows may be deleted afterwards.
    fn run_tied_statements<'k>(&mut self, mut keys: Vec<&'k Key>) -> Result<Vec<&'k Key>> {
        let Sweep { tied, selection, .. } = self.work.sweep;
        for (number, one) in tied.iter().enumerate() {
            for some in keys.chunks(if one.needs_order { 1 } else { keys.len().max(1) }) {
                fill_batch(self.conn, &selection.table, some)?;
                self.run_tied(one)?;
            }
            let copied = self.work.copied_sql.clone().filter(|_| number == 0);
            let condition = one.changes_condition.then(|| self.work.verdicts.check_sql());
            for sql in copied.iter().chain(&condition) {
                fill_batch(self.conn, &selection.table, &keys)?;
                let found = select_keys(self.conn, sql, &mut self.steps)?;
                if self.work.guards_queries {
                    self.guard(sql, found.len() as u64)?;
                }
                keys.retain(|key| found.contains(*key));
            }
        }
        Ok(keys)
    }

    fn run_tied(&mut self, tied: &Tied) -> Result<()> {
        let conn = self.conn;
        self.attempt.statement = tied.at;
        if self.work.guards_queries && !tied.links.is_empty() {
            let count = format!("SELECT count(*) FROM ({})", tied.rows_sql);
            self.guard(&tied.rows_sql, conn.value(WHAT, &count, [])?)?;
        }
        let mut statement =
            db::absent::naming_functions(conn, || conn.prepare_cached(&tied.sql)).doing(WHAT)?;
        let rows = match statement.raw_execute().doing(WHAT) {
            Ok(rows) => rows as u64,
            Err(error) => {
                let error = RowError::of(error)?;
                let mut events = take_events();
                events.retain(|event| event.is_collision && error.is_duplicate());
                self.protect(tied.at, &events)?;
                return Err(RunError::TakenBack { message: error.message });
            }
        };
        self.steps += take_steps(&statement).saturating_sub(rows * super::cost::STEPS_PER_DELETE);
        self.changes[tied.at].counters.rows_written += rows;
        let events = self.work.capture.settle(conn)?;
        // Adding to a total keeps what the application has added.
        if tied.groups.as_ref().is_none_or(|groups| groups.divisible_at.is_none()) {
            self.protect(tied.at, &events)?;
        }
        self.events[tied.at].extend(events);
        Ok(())
    }

    fn delete(&mut self, keys: &[&Key]) -> Result<()> {
        let (conn, at) = (self.conn, self.work.sweep.deleting);
        self.attempt.statement = at;
        if let Some(feed) = &self.work.feed {
            self.changes[at].counters.rows_written +=
                feed.delete_keys(conn, keys, &mut self.blocks)?;
            return Ok(());
        }
        let delete = self.work.purge.statements[at];
        let sql = delete.query.store_sql(&delete.clauses);
        let mut statement =
            db::absent::naming_functions(conn, || conn.prepare_cached(&sql)).doing(WHAT)?;
        let mut parameters =
            keys.iter().map(|key| Parameters { key: Some(key), values: &[], may_wait: false });
        let mut ahead = self.work.capture.store_ahead(conn, &mut parameters, Instant::now())?;
        for key in keys {
            self.attempt.key = Some((*key).clone());
            let alone = || key.bind(&mut statement).and_then(|_| statement.raw_execute());
            let rows = ahead.take_next().unwrap_or_else(alone).doing(WHAT)?;
            self.changes[at].counters.rows_written += rows as u64;
            let events = self.work.capture.settle(conn)?;
            self.protect(at, &events)?;
            self.events[at].extend(events);
        }
        Ok(())
    }

    /// Has the transaction rolled back if statement number `at` has destroyed what the application has written.
    fn protect(&mut self, at: usize, events: &[Event]) -> Result<()> {
        let Work { purge, capture, .. } = &*self.work;
        let (batched, key) = (purge.statements[at], self.attempt.key.as_ref());
        if self.marked.is_empty() || self.work.written != Written::Spared {
            return Ok(());
        }
        // The children that a statement deletes are judged as its own rows.
        let children = RowStates::of_driver(self.marks, batched)
            .filter(|_| batched.verb == Verb::Delete && key.is_none())
            .and_then(|marks| {
                Some((marks, Pass::new(&purge.steps[at], batched, Frontier::Through(None))?))
            });
        for event in events {
            self.attempt.is_overwriting = match &children {
                Some((marks, pass)) if capture.shapes[event.shape].table == marks.table.name => {
                    marks
                        .get(self.conn, &event.key)?
                        .is_some_and(|mark| pass.why_left(&mark).is_some())
                }
                _ => touches_marked(
                    self.conn,
                    (batched, capture),
                    &self.marked,
                    &self.concurrent,
                    key,
                    event,
                )?,
            };
            if self.attempt.is_overwriting {
                return Err(RunError::TakenBack { message: OVERWRITES.to_owned() });
            }
        }
        Ok(())
    }

    /// Writes the undo log, in the order of the statements.
    fn record(self) -> Result<Vec<i64>, DbError> {
        let (keeps_undo, mut records) = (self.ledger.settings.keeps_undo, Vec::new());
        for (at, events) in self.events.into_iter().enumerate() {
            let mut blocks = self.work.capture.blocks(self.conn, events, keeps_undo)?;
            for block in self.blocks.iter().filter(|_| at == self.work.sweep.deleting) {
                blocks.push(block.encode(keeps_undo)?);
            }
            let step = &self.work.purge.steps[at];
            for block in blocks {
                let statement = (step.position, step.statement.foreign_keys);
                records.push(self.ledger.append(self.conn, statement, "rows", &block)?);
            }
        }
        Ok(records)
    }
}

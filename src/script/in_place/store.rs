//! One transaction of the writer. It checks the *proposals* (the new values that were computed for each row) against
//! the application's latest writes, stores those that are still valid, and records what it has done.
//!
//! Terms in this file:
//!
//! - A *piece* is a list of proposals from one snapshot. The pieces wait in the writer's *queue*.
//! - A *block* is one record of the undo log. It lists the rows that a transaction has written, with their old values.
//! - A *mark* is a stored record that the application has written a certain row during the run, and how.
//! - A *feed* stores many proposals with one SQL statement, instead of one statement for each row.
//! - A *verdict* is the reason why a proposal is not stored: its row is skipped, is left alone, or has failed.

mod advance;
mod pages;

use std::collections::VecDeque;
use std::time::Instant;

use rusqlite::Connection;

use super::edits::{Planned, find_marked};
use super::feed::{Feed, Written};
use super::own_fill::hashes::PassHashes;
use super::parents::Parents;
use super::pins::Pins;
use super::proposal::{Piece, Verdict};
use super::vanished::Replaceable;
use super::write::Source;
use super::{recheck, stragglers};
use crate::analyse::rehearse::Step;
use crate::analyse::{Batched, Verb};
use crate::db::violation::RowError;
use crate::db::{DbError, Doing, Sql};
use crate::job::budget::TransactionBudget;
use crate::job::error::{Result, RunError};
use crate::job::state::ChangeRow;
use crate::pages::Edited;
use crate::runner::conflicts::drain::Drain;
use crate::runner::conflicts::rules::{Frontier, Pass, RowState, RowStates};
use crate::runner::conflicts::write_log::label;
use crate::runner::log::capture::{Capture, Event, SideEffect, take_events};
use crate::runner::log::later::ConcurrentUpdates;
use crate::statement::key::{Key, bind};
use crate::statement::ledger::Ledger;

pub(super) const CHANGED_SINCE: &str = "changed after the statement read it";
pub(super) const PARENT_GONE: &str = "the application has deleted the row that it would refer to";
const KEEPS_CHANGING: &str = "the application keeps changing it";
pub(super) const OVERWRITES: &str =
    "storing it would overwrite or delete a row that the application has written";

/// What a transaction has done, or had done when it was rolled back.
#[derive(Debug, Default)]
pub(crate) struct Stored {
    /// How far the transaction has come in each of the queue's first pieces: the index after the last proposal that it
    /// has processed from that piece.
    pub ends: Vec<usize>,
    /// The number of proposals that the transaction has tried to store, and the number of source rows that they come
    /// from.
    pub attempted: u64,
    pub rows_of_driver: u64,
    /// How many of those proposals were stored by changing the table's pages directly, without SQL.
    pub edited: Edited,
    /// The ids of the transaction's blocks in the undo log.
    pub records: Vec<i64>,
    /// The row that the transaction tried last: the index of its piece in the queue, and its key.
    pub last: Option<(usize, Key)>,
    /// Why the row in `last` cannot be stored.
    pub refusal: Option<Verdict>,
    /// The row that has failed, at which the statement stops.
    pub failure: Option<(Key, RowError)>,
}

/// The state of one transaction of the writer.
pub(crate) struct Batch<'b> {
    pub step: &'b Step,
    pub batched: &'b Batched,
    pub pins: &'b Pins,
    pub parents: &'b Parents,
    pub replaceable: Option<&'b Replaceable<'b>>,
    pub source: Source,
    pub pass: Option<&'b Pass>,
    pub ledger: &'b Ledger,
    pub marks: &'b [RowStates],
    pub concurrent: ConcurrentUpdates<'b>,
    pub drain: &'b mut Drain,
    pub feed: Option<&'b Feed>,
    /// Set in an own fill, which stores these hashes instead of blocks.
    pub hashes: Option<&'b PassHashes>,
    /// Captures the rows that the statement changes, for the undo log. It is `None` if the feed stores the rows,
    /// because the feed makes its own undo blocks.
    pub capture: Option<&'b mut Capture>,
    /// The changed pages that store the next proposals without SQL, if they were prepared before the transaction.
    pub planned: Option<Planned>,
    pub skips_errors: bool,
    pub evaluates_in_lock: bool,
    pub gives_up: bool,
    /// The connection's `PRAGMA data_version` before the first proposal was made, which shows whether another
    /// connection has committed since. It is `None` if an earlier process has made some of the proposals.
    pub data_version: Option<i64>,
    /// Once the time of this budget has passed, the transaction begins no further row.
    pub budget: TransactionBudget,
    pub stored: Stored,
}

impl Batch<'_> {
    /// Stores at most `rows` proposals, and moves the checkpoint in `change`. Fails with [`RunError::TooMuch`] if the
    /// caller must roll the transaction back; `self.stored` then says why.
    pub fn store(
        &mut self,
        conn: &Connection,
        queue: &mut VecDeque<Piece>,
        rows: u64,
        change: &mut ChangeRow,
    ) -> Result<()> {
        if let Some((table, marks)) = self.replaceable.zip(self.driver()) {
            table.examine(conn, &marks.write_log)?;
        }
        let Some(deadline) = self.drain.run(conn, self.marks, self.pass, self.budget)? else {
            return Ok(());
        };
        if self.batched.defers_foreign_keys {
            conn.pragma_update(None, "defer_foreign_keys", true).doing("defer foreign keys")?;
        }
        take_events();
        if let Some(planned) = self.planned.take()
            && self.store_pages(conn, queue, planned, change)?
        {
            return Ok(());
        }
        let (mut room, mut events) = (usize::try_from(rows).unwrap_or(usize::MAX), Vec::new());
        for (number, piece) in queue.iter_mut().enumerate() {
            // Avoid splitting a piece, unless its prepared undo block covers exactly the rows that still fit.
            let is_cut = piece.block.as_ref().is_some_and(|(rows, _)| rows.len() == room);
            let is_full = piece.waiting() > room && !is_cut;
            let fits = self.capture.is_some()
                || self.feed.is_some_and(|feed| feed.accepts(self.source, piece));
            if number > 0 && (is_full || !fits || Instant::now() > deadline) {
                break;
            }
            let mut end = piece.next + piece.waiting().min(room);
            if self.source != Source::Staged && end > piece.next {
                end = piece.end_of_row(end - 1);
            }
            end = self.screen(conn, piece, end)?;
            let end = match self.capture {
                Some(_) => {
                    self.store_rows(conn, (number, piece), end, deadline, (&mut events, change))?
                }
                None => self.feed_rows(conn, (number, piece), end, deadline, change)?,
            };
            self.advance(conn, piece, end, change)?;
            room = room.saturating_sub(end - piece.next);
            if end < piece.proposals.rows.len() {
                break;
            }
        }
        if let Some(capture) =
            self.capture.as_mut().filter(|_| !events.is_empty() && self.hashes.is_none())
        {
            // These undo blocks may cover whole rows, and the verification accepts a changed row only if it has a mark.
            // So from now on, the application's writes to any column must mark the row.
            self.drain.mark_all_columns();
            for block in capture.blocks(conn, events, self.ledger.keeps_old_values())? {
                self.record(conn, &block)?;
            }
        }
        Ok(())
    }

    fn driver(&self) -> Option<&RowStates> {
        RowStates::of_driver(self.marks, self.batched)
    }

    fn record(&mut self, conn: &Connection, block: &[u8]) -> Result<(), DbError> {
        let statement = (self.step.position, self.step.statement.foreign_keys);
        if self.hashes.is_none() {
            self.stored.records.push(self.ledger.append(conn, statement, "rows", block)?);
        }
        Ok(())
    }

    /// Gives a *verdict* (a reason not to store it) to each proposal before index `end` that the application's writes
    /// have outdated. Returns the index at which storing must stop: `end`, or the first row that has failed.
    fn screen(&mut self, conn: &Connection, piece: &mut Piece, mut end: usize) -> Result<usize> {
        if let Some(marks) = self.driver() {
            let last = marks.write_log.last_notes(conn)?.0;
            if self.evaluates_in_lock && last > piece.last_write_id {
                end = stragglers::evaluate_again(conn, self.batched, piece, last)?;
            }
            match (self.source, self.pass) {
                _ if !marks.any(conn, "1")? => {}
                (Source::Ranges, Some(pass)) => defer_changed(conn, marks, pass, piece)?,
                _ => self.judge_each(conn, marks, piece, end)?,
            }
            if let Some(table) = self.replaceable {
                table.skip_vanished(conn, piece, end)?;
            }
        }
        if self.source != Source::Staged {
            recheck::under_lock(conn, self.batched, self.marks, piece, end, self.budget.time)
                .map(|checked| end = checked)?;
        }
        if self.ledger.is_exact_purge && Some(conn.setting("data_version")?) != self.data_version {
            recheck::skip_unmatched(conn, self.batched, piece, end)?;
        }
        self.pins.leave_uncopied(conn, self.marks, piece, end)?;
        self.leave_orphaned(conn, piece, end)?;
        let has_failed = |number: &usize| {
            matches!(
                piece.verdicts.get(&piece.proposals.rows[*number].key),
                Some(Verdict::Failed(_))
            )
        };
        let failed = (piece.next..end)
            .filter(|_| !self.skips_errors && !piece.verdicts.is_empty())
            .find(has_failed);
        Ok(failed.unwrap_or(end))
    }

    /// Skips a row if the application has deleted the parent row that its proposal refers to. With foreign keys on,
    /// only proposals that have already failed on a foreign key are candidates. With them off, the parent of each
    /// proposal before `end` must be looked up.
    fn leave_orphaned(
        &self,
        conn: &Connection,
        piece: &mut Piece,
        end: usize,
    ) -> Result<(), DbError> {
        let lacks_parent = |verdict: &Verdict| match verdict {
            Verdict::Failed(error) => error.breaks_foreign_key(),
            _ => false,
        };
        let is_enforced = self.step.statement.foreign_keys;
        if !piece.proposals.had_parents || is_enforced && !piece.verdicts.values().any(lacks_parent)
        {
            return Ok(());
        }
        let end = if is_enforced { piece.proposals.rows.len() } else { end };
        for row in &piece.proposals.rows[piece.next..end] {
            if piece.verdicts.get(&row.key).map_or(!is_enforced, lacks_parent)
                && self.parents.lacks_one(conn, &piece.proposals, row)?
            {
                piece.verdicts.insert(row.key.clone(), Verdict::Left(PARENT_GONE));
            }
        }
        Ok(())
    }

    /// Looks up the mark of each proposal before `end`, to find the rows that the application has written. Gives a
    /// verdict to each such proposal that must not be stored.
    fn judge_each(
        &self,
        conn: &Connection,
        marks: &RowStates,
        piece: &mut Piece,
        end: usize,
    ) -> Result<(), DbError> {
        let last_write_id = match self.pass.map(|pass| &pass.frontier) {
            Some(Frontier::Snapshot(last)) => *last,
            _ => piece.last_write_id,
        };
        for (at, mark) in find_marked(conn, marks, piece, end)? {
            let verdict = match self.pass.and_then(|pass| pass.why_left(&mark)) {
                Some(why) => Verdict::Left(why),
                None if mark.note <= last_write_id => continue,
                None if self.source == Source::Staged && (mark.has_moved || !mark.is_gone) => {
                    Verdict::Left(CHANGED_SINCE)
                }
                None if self.gives_up && !mark.is_gone => Verdict::Left(KEEPS_CHANGING),
                None => Verdict::Skipped,
            };
            piece.verdicts.insert(piece.proposals.rows[at].key.clone(), verdict);
        }
        Ok(())
    }

    fn feed_rows(
        &mut self,
        conn: &Connection,
        (number, piece): (usize, &mut Piece),
        end: usize,
        deadline: Instant,
        change: &mut ChangeRow,
    ) -> Result<usize> {
        let Some(feed) = self.feed.filter(|_| end > piece.next) else { return Ok(end) };
        self.stored.last = Some((number, piece.proposals.rows[piece.next].key.clone()));
        let Written { rows, blocks, stopped_at, covers_whole_rows } = feed
            .store(conn, piece, piece.next..end, (self.ledger.keeps_old_values(), deadline))?
            .ok_or(RunError::TooMuch)?;
        if covers_whole_rows {
            self.drain.mark_all_columns();
        }
        blocks.iter().try_for_each(|block| self.record(conn, block))?;
        self.stored.attempted += rows;
        change.counters.rows_written += rows;
        Ok(stopped_at.unwrap_or(end))
    }

    /// Stores proposals one by one, until `end` or the deadline. Returns the number of the first proposal that it has
    /// not stored.
    fn store_rows(
        &mut self,
        conn: &Connection,
        (number, piece): (usize, &Piece),
        end: usize,
        deadline: Instant,
        (events, change): (&mut Vec<Event>, &mut ChangeRow),
    ) -> Result<usize> {
        let what = "store a row";
        let sql = self.batched.query.store_sql(&self.batched.clauses);
        // If a trigger calls a function that only the application has, the rows that fire it fail, and the error names
        // that function.
        let mut statement =
            crate::db::absent::naming_functions(conn, || conn.prepare_cached(&sql)).doing(what)?;
        let marked: Vec<_> =
            self.marks.iter().filter(|marks| marks.any(conn, "1").unwrap_or(true)).collect();
        // `SQLite` writes pages before the commit only if they overflow the connection's cache. The transaction ends
        // once that happens.
        let pages = crate::db::PagesWritten::of(conn);
        let pages_before = pages.now();
        let is_spent = || Instant::now() > deadline || pages.now() > pages_before;
        let mut parameters = piece.parameters(self.batched.verb, end);
        let ahead = self
            .capture
            .as_ref()
            .map(|capture| capture.store_ahead(conn, &mut parameters, deadline));
        let mut ahead = ahead.transpose()?.unwrap_or_default();
        for at in piece.next..end {
            let (rows, row) = (&piece.proposals.rows, &piece.proposals.rows[at]);
            let is_first_of_row = at == piece.next || rows[at - 1].key != row.key;
            if is_first_of_row && at > piece.next && ahead.is_empty() && is_spent() {
                return Ok(at);
            }
            if !piece.verdicts.is_empty() && piece.verdicts.contains_key(&row.key) {
                continue;
            }
            self.stored.attempted += 1;
            self.stored.rows_of_driver += u64::from(is_first_of_row);
            self.stored.last = Some((number, row.key.clone()));
            let executed = ahead.take_next().unwrap_or_else(|| {
                let is_insert = self.batched.verb == Verb::Insert;
                let first = if is_insert { 1 } else { row.key.bind(&mut statement)? };
                bind(&mut statement, first, piece.proposals.new_values(row))?;
                statement.raw_execute()
            });
            match executed.doing(what) {
                Ok(rows) => change.counters.rows_written += rows as u64,
                Err(error) => {
                    let error = RowError::of(error)?;
                    let collisions: Vec<Event> =
                        take_events().into_iter().filter(|event| event.is_collision).collect();
                    let suspects = if error.is_duplicate() { &collisions[..] } else { &[] };
                    let overwrite = self.find_overwrite(conn, &marked, &row.key, suspects)?;
                    self.stored.refusal = Some(overwrite.unwrap_or(Verdict::Failed(error)));
                    return Err(RunError::TooMuch);
                }
            }
            let caused =
                self.capture.as_mut().map_or(Ok(Vec::new()), |capture| capture.settle(conn))?;
            if let Some(verdict) = self.find_overwrite(conn, &marked, &row.key, &caused)? {
                self.stored.refusal = Some(verdict);
                return Err(RunError::TooMuch);
            }
            self.move_marks(conn, &marked, &caused)?;
            events.extend(caused);
        }
        Ok(end)
    }

    /// The marks of the table that the captured write `event` has changed, if that table is among `marked`.
    fn marks_for<'m>(&self, marked: &[&'m RowStates], event: &Event) -> Option<&'m RowStates> {
        let shape = &self.capture.as_ref()?.shapes[event.shape];
        marked.iter().copied().find(|marks| marks.table.name == shape.table)
    }

    /// Returns a verdict if storing the row at `key` has changed another row that the application has written. A
    /// conflict clause, a foreign key action or a trigger can do that.
    fn find_overwrite(
        &self,
        conn: &Connection,
        marked: &[&RowStates],
        key: &Key,
        events: &[Event],
    ) -> Result<Option<Verdict>, DbError> {
        for event in events.iter().filter(|_| self.source != Source::Followed) {
            if let Some(capture) = &self.capture
                && touches_marked(
                    conn,
                    (self.batched, capture),
                    marked,
                    &self.concurrent,
                    Some(key),
                    event,
                )?
            {
                let table = capture.shapes[event.shape].table.clone();
                return Ok(Some(Verdict::Overwrites(table.into(), event.former_key.clone())));
            }
        }
        Ok(None)
    }

    /// Moves the marks of rows whose keys the statement has changed.
    fn move_marks(
        &self,
        conn: &Connection,
        marked: &[&RowStates],
        events: &[Event],
    ) -> Result<(), DbError> {
        // Several events may report the same move.
        let mut moves: Vec<&Event> =
            events.iter().filter(|event| event.key != event.former_key).collect();
        let table = |event: &Event| self.marks_for(marked, event).map(|marks| &marks.table.name);
        moves.dedup_by(|later, earlier| {
            later.key == earlier.key
                && later.former_key == earlier.former_key
                && table(later) == table(earlier)
        });
        for event in moves {
            let Some(marks) = self.marks_for(marked, event) else { continue };
            marks.remove(conn, &event.key)?;
            if let Some(mark) = marks.get(conn, &event.former_key)? {
                marks.remove(conn, &event.former_key)?;
                marks.put(conn, &event.key, &mark)?;
            }
        }
        Ok(())
    }
}

/// Gives the verdict `Skipped` to those rows of the piece's range that the statement must not touch, and those that the
/// application has changed since they were read. The changed rows are evaluated again after the walk through the table.
fn defer_changed(
    conn: &Connection,
    marks: &RowStates,
    pass: &Pass,
    piece: &mut Piece,
) -> Result<(), DbError> {
    let Some(range) = &piece.range else { return Ok(()) };
    for (key, mark) in marks.within(conn, range, usize::MAX)? {
        let is_changed = mark.note > piece.last_write_id;
        if is_changed && !mark.is_gone && !marks.skips(pass, &mark) {
            marks.put(conn, &key, &RowState { todo_by: Some(pass.position), ..mark.clone() })?;
        }
        if is_changed || marks.skips(pass, &mark) {
            piece.verdicts.insert(key, Verdict::Skipped);
        }
    }
    Ok(())
}

/// Whether `event`, a write that the statement has caused, has changed a row that the application has written, other
/// than the row at `key` that was just stored.
pub(super) fn touches_marked(
    conn: &Connection,
    (batched, capture): (&Batched, &Capture),
    marked: &[&RowStates],
    concurrent: &ConcurrentUpdates<'_>,
    key: Option<&Key>,
    event: &Event,
) -> Result<bool, DbError> {
    let shape = &capture.shapes[event.shape];
    let Some(marks) = marked.iter().find(|marks| marks.table.name == shape.table) else {
        return Ok(false);
    };
    let is_target = shape.table == batched.clauses.table;
    let is_own = is_target && batched.verb != Verb::Insert && Some(&event.former_key) == key;
    let mark = if is_own || shape.verb == Verb::Insert {
        None
    } else {
        marks.get(conn, &event.former_key)?
    };
    let Some(mark) = mark.filter(|mark| !mark.is_gone) else { return Ok(false) };
    let overwrites = || shape.columns.iter().any(|column| mark.changed.contains(&label(column)));
    let is_uncopied = marks.write_log.read.is_some() && (mark.is_inserted || mark.is_behind);
    Ok(match (is_target, batched.verb, shape.verb) {
        _ if shape.is_witness() => {
            is_uncopied && capture.side_effect(event) == Some(SideEffect::Removed)
        }
        (true, Verb::Insert, _) | (true, Verb::Update, Verb::Delete) => {
            mark.is_inserted || overwrites()
        }
        (_, _, Verb::Delete) => {
            is_uncopied
                || mark.is_inserted
                || !concurrent.include(conn, &shape.table, &mark.changed)?
        }
        (true, Verb::Update, _) => false,
        _ => mark.is_inserted || mark.is_held || overwrites(),
    })
}

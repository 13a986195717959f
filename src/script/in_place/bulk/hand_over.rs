//! Judges the rows of a fill by the application's writes since their snapshot, as the writer judges a batch, and then
//! exchanges the b-trees of the twin and the table.

use std::time::Instant;

use rusqlite::Connection;

use super::load::{Loaded, Suspicion};
use super::rows::{self, Inserter, Reader};
use super::untracked_writes::EarlierRows;
use super::{Fill, IS_WRITTEN, declined};
use crate::analyse::rehearse::Step;
use crate::db::Position;
use crate::in_place::store::{CHANGED_SINCE, PARENT_GONE};
use crate::in_place::write::{Source, Writer};
use crate::job::btree::schema;
use crate::job::error::Result;
use crate::job::state::ChangeRow;
use crate::runner::conflicts::left::{LeftRow, shown};
use crate::runner::conflicts::rules::{Frontier, Pass, RowState, RowStates};
use crate::runner::reading::Reading;
use crate::runner::{Runner, aside};
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;

/// The candidates that a transaction judges regardless of its time. It doubles while some are left, so that the job
/// outruns the application.
const CANDIDATES_FIRST: u64 = 16;
const CANDIDATES_MAX: u64 = 1 << 12;
/// The transactions after which that happens.
const DOUBLING_ROUNDS: u64 = 16;
/// The most source rows that are withdrawn for one parent. That holds the write lock.
const CHILDREN_MAX: usize = 2000;
/// How often the earlier rows of the table are compared. Only the WAL's restarts and writes of equal values repeat that.
const COMPARISONS_MAX: u32 = 10;

/// One transaction before the exchange.
struct Round<'r> {
    conn: &'r Connection,
    ledger: &'r Ledger,
    fill: &'r Fill,
    loaded: &'r mut Loaded,
    step: &'r Step,
    /// The marks and the rules of the table that the statement goes through.
    source: Option<(&'r RowStates, &'r Pass)>,
    is_whole: bool,
}

/// Makes the twin's rows those of the table, and moves the checkpoint of `writer` past them.
pub(super) fn run(
    runner: &mut Runner<'_, '_>,
    writer: &mut Writer<'_>,
    reading: &Reading,
    fill: &Fill,
    mut loaded: Loaded,
) -> Result<()> {
    let marks = runner.marks.clone();
    let source = RowStates::of_driver(&marks, writer.batched).zip(writer.pass.as_ref());
    let (step, is_whole, mut rounds) = (writer.step, writer.source == Source::Staged, 0);
    let (mut earlier, mut comparisons) = (None, 0);
    let change = loop {
        runner.job.turn()?;
        if earlier.is_none() {
            let rows =
                reading.long_snapshot(runner, |conn| Ok(EarlierRows::read(conn, &fill.table)?))?;
            comparisons += 1;
            if rows.digest != loaded.earlier_digest {
                return Err(declined(IS_WRITTEN));
            } else if comparisons > COMPARISONS_MAX {
                return Err(declined("the application may have written to it"));
            }
            earlier = Some(rows);
        }
        let (mut drain, mut budget) = (runner.drain.clone(), runner.job.pace.budget());
        // A note costs more in the twin than as a mark.
        (budget.time, budget.pages) = (budget.time / 4, budget.pages / 4);
        let least = (CANDIDATES_FIRST << (rounds / DOUBLING_ROUNDS).min(16)).min(CANDIDATES_MAX);
        let done = runner.transact(|conn, ledger| {
            let mut writes = Vec::new();
            let see = &mut |table: &str, key| writes.push((table.to_owned(), key));
            let deadline = drain.run_showing(conn, &marks, writer.pass.as_ref(), budget, see)?;
            let mut round =
                Round { conn, ledger, fill, loaded: &mut loaded, step, source, is_whole };
            writes.iter().try_for_each(|(table, key)| round.judge_write(table, key))?;
            let Some(deadline) = deadline else { return Ok(None) };
            if !round.judge_candidates(least, deadline)? {
                return Ok(None);
            }
            if !earlier.take().is_some_and(|rows| rows.are_unwritten(conn)) {
                return Ok(None);
            }
            exchange(conn, ledger, (fill, &loaded), &writer.change).map(Some)
        })?;
        runner.job.pace.report_backlog(drain.backlog);
        runner.drain = drain;
        if let Some(change) = runner.job.pace.after_commit(done, None) {
            break change;
        }
        rounds += 1;
    };
    runner.rows_written += loaded.workspace.rows_written;
    writer.change = change;
    if is_whole {
        return runner.empty_in_batches(&runner.ledger.table("staged"));
    }
    if let Some(pass) = &mut writer.pass {
        pass.frontier = Frontier::Through(loaded.checkpoint);
    }
    Ok(())
}

/// Commits the batch. Returns the counters of the statement, which were `change`.
fn exchange(
    conn: &Connection,
    ledger: &mut Ledger,
    (fill, loaded): (&Fill, &Loaded),
    change: &ChangeRow,
) -> Result<ChangeRow> {
    aside::drop_triggers(conn, ledger)?;
    loaded.workspace.store_counter(conn)?;
    schema::write(conn, &fill.storage.exchanged(conn, &fill.table.name, &fill.twin.name)?)?;
    ledger.end_aside();
    ledger.fill_attempts = None;
    ledger.verified = ledger.last_record(conn)?;
    let mut change = change.clone();
    change.checkpoint = loaded.checkpoint.as_ref().map(Position::to_text);
    change.counters.rows_passed += loaded.rows_passed;
    change.counters.rows_written += loaded.workspace.rows_written;
    change.save(conn)?;
    Ok(change)
}

impl Round<'_> {
    /// Follows one write of the application, whose note has become a mark.
    fn judge_write(&mut self, table: &str, key: &Key) -> Result<()> {
        if table == self.fill.table.name {
            return Err(declined(IS_WRITTEN));
        }
        if self.source.is_some_and(|(marks, _)| marks.table.name == table) {
            self.judge_source(key, Suspicion::Written)?;
        }
        Ok(())
    }

    /// Withdraws the source row at `key` if its mark says so, or if one of its proposals has lost its parent.
    fn judge_source(&mut self, key: &Key, suspicion: Suspicion) -> Result<()> {
        let has_lost_parent = suspicion == Suspicion::Orphaned;
        let mark = self.source.map(|(marks, _)| marks.get(self.conn, key)).transpose()?.flatten();
        let mut reason = has_lost_parent.then_some(PARENT_GONE);
        let mut is_overtaken = false;
        if let Some(((marks, pass), mark)) = self.source.zip(mark) {
            let is_changed = mark.note > self.loaded.source_note;
            if self.is_whole {
                let is_left = is_changed && (mark.has_moved || !mark.is_gone);
                let why = pass.why_left(&mark).or(is_left.then_some(CHANGED_SINCE));
                is_overtaken = is_changed || why.is_some();
                let is_proposed =
                    suspicion != Suspicion::Written || self.loaded.workspace.has_source(key)?;
                reason = if is_overtaken { why.filter(|_| is_proposed) } else { reason };
            } else {
                is_overtaken = is_changed || pass.skips(&mark);
                if is_changed && !mark.is_gone && !pass.skips(&mark) {
                    marks.put(
                        self.conn,
                        key,
                        &RowState { todo_by: Some(pass.position), ..mark },
                    )?;
                }
            }
        }
        if let Some(reason) = reason {
            self.leave(key, reason)?;
        }
        if is_overtaken || has_lost_parent {
            self.withdraw(std::slice::from_ref(key))
        } else {
            Ok(())
        }
    }

    /// Lists the source row at `key`, and has later statements leave it alone.
    fn leave(&self, key: &Key, reason: &str) -> Result<()> {
        let driver = self.source.map(|(marks, _)| &marks.table);
        let row = LeftRow {
            line: self.step.statement.line,
            table: driver.unwrap_or(&self.fill.table).name.clone(),
            key: shown(self.conn, driver, key)?,
            reason: reason.to_owned(),
            matches: Some(true),
        };
        self.ledger.leave(self.conn, self.step.position, &row)?;
        if let Some((marks, pass)) = self.source {
            let mut mark = marks.get(self.conn, key)?.unwrap_or_default();
            mark.is_held |= mark.changed.is_empty();
            pass.leave(&mut mark);
            marks.put(self.conn, key, &mark)?;
        }
        Ok(())
    }

    /// Judges at least `least` rows that may have gone, and more until `deadline`. Returns whether none is left.
    fn judge_candidates(&mut self, least: u64, deadline: Instant) -> Result<bool> {
        let mut count = 0;
        while count < least || Instant::now() < deadline {
            count += 1;
            if let Some((key, suspicion)) = self.loaded.unjudged.pop() {
                self.judge_source(&key, suspicion)?;
            } else if !self.judge_removal()? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Follows the next entry of the logs. Returns false if they are empty.
    fn judge_removal(&mut self) -> Result<bool> {
        for removals in &self.fill.removals {
            let Some(candidate) = removals.take(self.conn)? else { continue };
            if removals.exists(self.conn, &candidate)? {
                return Ok(true);
            }
            let sources = if let Some(reference) = &removals.reference {
                let found =
                    self.loaded.workspace.find_sources(&reference.condition(), &candidate)?;
                if found.len() > CHILDREN_MAX {
                    return Err(declined("the application has removed the parent of many rows"));
                }
                found.iter().try_for_each(|key| self.leave(key, PARENT_GONE))?;
                found
            } else {
                vec![Key::at(&Position(candidate))]
            };
            return self.withdraw(&sources).map(|()| true);
        }
        Ok(false)
    }

    /// Takes the proposals of `sources` out of the workspace, and has the twin and the undo log follow. The record of a row
    /// that is gone stays, as after a cascade.
    fn withdraw(&mut self, sources: &[Key]) -> Result<()> {
        let (conn, Fill { table, twin, removals, .. }) = (self.conn, self.fill);
        let keys = self.loaded.workspace.withdraw(conn, sources)?;
        if keys.is_empty() {
            return Ok(());
        }
        let workspace = &self.loaded.workspace;
        let [of_table, of_twin, of_result] = [table, twin, &workspace.result].map(Reader::new);
        let mut changed = Vec::new();
        for key in keys {
            let (old, new) = (of_twin.get(conn, &key)?, of_result.get(&workspace.conn, &key)?);
            if old != new {
                rows::delete(conn, twin, &key)?;
                changed.extend(new.map(|new| (key, old, new)));
            }
        }
        let mut block = rows::new_block(table, self.loaded.may_update);
        for (key, old, new) in changed {
            // Two keys may name one row, by their collation.
            rows::delete(conn, twin, &key)?;
            Inserter::new(twin).insert(conn, &key, &new)?;
            for removals in removals.iter().filter(|_| self.step.statement.foreign_keys) {
                removals.add_parent_of(conn, twin, &key)?;
            }
            let is_earlier = self.loaded.may_update && of_table.get(conn, &key)?.is_some();
            rows::record(&mut block, key, old.as_deref().filter(|_| is_earlier), &new);
        }
        if !block.entries.is_empty() {
            let statement = (self.step.position, self.step.statement.foreign_keys);
            self.ledger.append(
                conn,
                statement,
                "rows",
                &block.encode(self.ledger.settings.keeps_undo)?,
            )?;
        }
        Ok(())
    }
}

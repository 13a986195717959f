//! Undoes the entries of one record of rows, and keeps those that stay.

use std::collections::BTreeSet;
use std::time::Instant;

use rusqlite::Connection;

use super::{Leeway, Limit, RETRIES, Replay, Waiting, save};
use crate::analyse::Verb;
use crate::connection::set_foreign_keys;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::quote::ident;
use crate::db::violation::RowError;
use crate::db::{DbError, Doing};
use crate::job::error::{Result, RunError};
use crate::job::pace::Batch;
use crate::rollback::restore::{Restored, Restorer, Stay, Vacancy};
use crate::rollback::unrestored::DELETED;
use crate::rollback::{guard, records};
use crate::runner::Runner;
use crate::runner::log::block::{Block, Entry};
use crate::runner::log::kept::KEPT;
use crate::runner::replicated::{Route, without_records};
use crate::statement::ledger::way::Way;
use crate::statement::ledger::{Ledger, Record};
use crate::text::message::table_row;

/// The most deleted rows that move on to an earlier record, to wait for their parents there.
const CARRIED_MAX: usize = 500_000;

/// How often a transaction begins again because the former row of a vacant key has not returned.
const VACANCY_ROUNDS: u32 = 8;

/// The entries of a block that one transaction has not undone.
#[derive(Default)]
struct Unfinished {
    waiting: Vec<(usize, Stay)>,
    kept: Vec<usize>,
    /// The keys of deleted parents whose former rows have yet to return.
    vacancies: Vec<Vacancy>,
    /// The inserts whose keys must not become vacant. `None` if that holds for all.
    irreplaceable: Option<BTreeSet<usize>>,
}

impl Unfinished {
    /// The deleted rows that wait.
    fn list_deleted(&self, block: &Block) -> BTreeSet<usize> {
        let is_deleted = |at: &usize| block.shapes[block.entries[*at].shape].verb == Verb::Delete;
        self.waiting.iter().map(|(at, _)| *at).filter(is_deleted).collect()
    }

    /// Whether the transaction could end here without leaving a row behind.
    fn is_settled(&mut self, conn: &Connection) -> Result<bool, DbError> {
        while let Some(vacancy) = self.vacancies.last()
            && vacancy.is_filled(conn)?
        {
            self.vacancies.pop();
        }
        Ok(self.waiting.is_empty() && self.vacancies.is_empty())
    }
}

/// Moves the entries at `places` to the end of the record before, if that is full: it may then be the first part of the
/// same transaction, and have the rows that they refer to or have replaced. Returns whether it has.
fn carry(
    conn: &Connection,
    ledger: &Ledger,
    (record, block): (&Record, &Block),
    places: &BTreeSet<usize>,
) -> Result<bool, DbError> {
    if places.is_empty() || places.len() > CARRIED_MAX {
        return Ok(false);
    }
    let is_alike =
        |other: &Record| other.is_rows && other.position == record.position && other.undone == 0;
    let earlier = ledger.record(conn, record.id - 1)?.filter(is_alike);
    let earlier = earlier.and_then(|earlier| Block::decode(&earlier.data?));
    let Some(mut earlier) = earlier.filter(Block::is_full) else { return Ok(false) };
    for entry in places.iter().map(|at| &block.entries[*at]) {
        let shape = &block.shapes[entry.shape];
        let Some(number) = earlier.shapes.iter().position(|own| own == shape) else {
            return Ok(false);
        };
        let old = &block.old[entry.old.clone()];
        earlier.push(number, (entry.key.clone(), None), old, entry.fingerprint);
        if let Some(moved) = earlier.entries.last_mut() {
            moved.replaced.clone_from(&entry.replaced);
        }
    }
    ledger.replace_record(conn, record.id - 1, &earlier.encode(true)?).map(|()| true)
}

/// The first entry that is undone together with entry `at`, so that the application never misses a replaced row.
fn find_first_half(block: &Block, at: usize) -> usize {
    let (earlier, entry) = (&block.entries[..at], &block.entries[at]);
    let is_deletion =
        |other: &Entry| block.shapes[other.shape].is_replaced_by(&block.shapes[entry.shape]);
    let deletions = entry.replaced.iter().filter_map(|key| {
        earlier.iter().rposition(|other| other.key == *key && is_deletion(other))
    });
    deletions.min().unwrap_or_else(|| at - usize::from(earlier.last().is_some_and(is_deletion)))
}

impl Replay<'_> {
    pub(super) fn undo_block(
        &mut self,
        runner: &mut Runner<'_, '_>,
        (record, block): (&Record, &Block),
        restored: &mut u64,
    ) -> Result<()> {
        let (mut undone, mut suspects, mut refusal) = (record.undone, u64::MAX, None::<String>);
        let is_replicated = |table: &str| CrTable::exists(runner.job.conn(), table).unwrap_or(true);
        runner.route(block.shapes.iter().any(|shape| is_replicated(&shape.table)))?;
        let (conn, shapes) = (runner.job.conn(), block.used_shapes());
        let is_unrecorded = matches!(runner.route, Route::Extension)
            && records::is_unrecorded(conn, &runner.ledger, record.position, shapes)?;
        let records =
            block.shapes.iter().map(|shape| shape.columns.len() as u64).max().unwrap_or(1);
        loop {
            let limit = Limit {
                rows: runner
                    .job
                    .turn()?
                    .min(suspects)
                    .min(runner.route.rows_max(runner.job, records)),
                time: runner.job.pace.budget().time,
                may_wait: suspects >= block.entries.len() as u64,
            };
            let (ledger, mut tried, obstacle) = (&runner.ledger, 0, self.obstacle.clone());
            let done = runner.route.transact(runner.job, ledger, |conn| {
                let rest = &block.entries[..block.entries.len().saturating_sub(undone)];
                let Some((message, entry)) = refusal.take().zip(rest.last()) else {
                    let mut undo = || {
                        self.undo_entries(conn, ledger, (record, block, undone), limit, &mut tried)
                    };
                    return Ok(if is_unrecorded { without_records(conn, undo) } else { undo() }?);
                };
                let error = RowError::from_message(message);
                let stay = self.restorer.judge_error(&block.shapes[entry.shape], error);
                self.leave(conn, ledger, block, entry, stay)?;
                let enforces = self.enforces_foreign_keys(ledger, record, block);
                ledger.keep(
                    conn,
                    ("rows", enforces),
                    &block.part([entry].into_iter()).encode(true)?,
                )?;
                tried = 1;
                Ok(save(conn, ledger, record, undone + 1, block.entries.len()).map(|()| 0)?)
            });
            if !matches!(done, Ok(Some(_))) {
                self.obstacle = obstacle;
            }
            match done {
                // A deferred constraint, or a trigger that rolls back, does not name its row.
                Err(RunError::TakenBack { message }) if tried <= 1 => refusal = Some(message),
                Err(RunError::TakenBack { .. }) => suspects = tried as u64 / 2,
                done => {
                    let Some(done) = done? else { continue };
                    self.measure_batch(runner.job, tried as u64, done.pages);
                    if !is_unrecorded && !matches!(runner.route, Route::Local) {
                        runner.job.pace.count_records(tried as u64 * records.max(1));
                    }
                    let batch = Batch::rows(tried as u64);
                    *restored += runner.job.pace.after_commit(done, batch.passing(batch.rows));
                    (undone, suspects) = (undone + tried, suspects.saturating_mul(2));
                    if undone >= block.entries.len() {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Foreign keys would keep out the orphans that were there. They are needed where their actions undo a cascade.
    pub(super) fn enforces_foreign_keys(
        &self,
        ledger: &Ledger,
        record: &Record,
        block: &Block,
    ) -> bool {
        record.foreign_keys
            && (record.position == KEPT
                || ledger.undo.had_parents.contains(&record.position)
                || block.used_shapes().any(|shape| self.restorer.changes_parent_key(shape)))
    }

    /// Undoes the entries of a block before the last `undone`, from the end, and saves the checkpoint. Counts them in
    /// `tried`, and returns how many were restored.
    pub(super) fn undo_entries(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        (record, block, undone): (&Record, &Block, usize),
        limit: Limit,
        tried: &mut usize,
    ) -> Result<u64, DbError> {
        let restored = self.restore_entries(conn, ledger, (record, block, undone), limit, tried)?;
        save(conn, ledger, record, undone + *tried, block.entries.len()).map(|()| restored)
    }

    /// As [`Self::undo_entries`], without the checkpoint.
    pub(super) fn restore_entries(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        (record, block, undone): (&Record, &Block, usize),
        limit: Limit,
        tried: &mut usize,
    ) -> Result<u64, DbError> {
        let enforces = self.enforces_foreign_keys(ledger, record, block);
        set_foreign_keys(conn, enforces)?;
        if (record.foreign_keys || ledger.way() == Some(Way::CutOver)) && !enforces {
            let restoring =
                block.used_shapes().filter(|shape| self.restorer.writes_reference(shape));
            self.unchecked.extend(restoring.map(|shape| shape.table.to_string()));
        }
        let deleted = block.used_shapes().filter(|shape| shape.verb == Verb::Delete);
        self.refilled.extend(deleted.map(|shape| shape.table.to_string()));
        self.restorer.forget_table_ends();
        self.restorer.read_writes(conn, ledger)?;
        let corrections = self.owners.begin_block_sql(conn, block)?;
        let is_guarded = guard::install(conn, block)?;
        let rest = self.attempt_exactly((conn, ledger), (block, undone), enforces, limit, tried)?;
        let mut carried = if enforces { rest.list_deleted(block) } else { BTreeSet::new() };
        let is_replacing = |at: &usize| {
            let entry = &block.entries[*at];
            !entry.replaced.is_empty()
                && self.restorer.may_replace_parents(block, &block.shapes[entry.shape])
        };
        let waiting = rest.waiting.iter().map(|(at, _)| *at);
        let replacing: Vec<_> =
            waiting.filter(|_| !ledger.has_had_cut_over()).filter(is_replacing).collect();
        carried.extend(&replacing);
        let is_at_end = undone + *tried >= block.entries.len();
        if !(is_at_end && carry(conn, ledger, (record, block), &carried)?) {
            carried.clear();
        }
        let Unfinished { mut waiting, mut kept, .. } = rest;
        waiting.retain(|(at, _)| !carried.contains(at));
        self.waiting = match self.waiting {
            Waiting::Nothing if !(waiting.is_empty() && replacing.is_empty()) => Waiting::Kept,
            Waiting::Kept if *tried > kept.len() + waiting.len() => Waiting::MayBeFree,
            unchanged => unchanged,
        };
        for (at, stay) in waiting {
            self.may_have_cycles |= block.shapes[block.entries[at].shape].verb == Verb::Update;
            kept.push(at);
            self.leave(conn, ledger, block, &block.entries[at], stay)?;
        }
        if is_guarded {
            guard::uninstall(conn)?;
        }
        conn.execute_batch(&corrections).doing("mark restored rows to be derived again")?;
        kept.sort_unstable();
        if !kept.is_empty() {
            let part = block.part(kept.iter().map(|at| &block.entries[*at]));
            ledger.keep(conn, ("rows", enforces), &part.encode(true)?)?;
        }
        Ok((*tried - kept.len() - carried.len()) as u64)
    }

    /// As [`Self::attempt_all`], but leaves no key vacant: an insert stays if its former row does not return.
    fn attempt_exactly(
        &mut self,
        (conn, ledger): (&Connection, &Ledger),
        (block, undone): (&Block, usize),
        enforces: bool,
        limit: Limit,
        tried: &mut usize,
    ) -> Result<Unfinished, DbError> {
        let what = "restore replaced rows";
        let may_vacate = limit.may_wait
            && !ledger.has_had_cut_over()
            && block.used_shapes().any(|shape| self.restorer.may_replace_parents(block, shape));
        let (obstacle, mut irreplaceable) = (self.obstacle.clone(), BTreeSet::new());
        for _ in (0..VACANCY_ROUNDS).filter(|_| may_vacate) {
            conn.execute_batch("SAVEPOINT vacancies").doing(what)?;
            let mut rest =
                Unfinished { irreplaceable: Some(irreplaceable.clone()), ..Unfinished::default() };
            self.attempt_all((conn, ledger), (block, undone), enforces, limit, &mut rest, tried)?;
            let known = irreplaceable.len();
            for vacancy in &rest.vacancies {
                irreplaceable.extend((!vacancy.is_filled(conn)?).then_some(vacancy.at));
            }
            if irreplaceable.len() == known {
                return conn.execute_batch("RELEASE vacancies").doing(what).map(|()| rest);
            }
            conn.execute_batch("ROLLBACK TO vacancies; RELEASE vacancies").doing(what)?;
            (self.obstacle, *tried) = (obstacle.clone(), 0);
        }
        let mut rest = Unfinished::default();
        self.attempt_all((conn, ledger), (block, undone), enforces, limit, &mut rest, tried)?;
        Ok(rest)
    }

    /// Attempts the entries of a block before the last `undone`, from the end, and counts them in `tried`.
    fn attempt_all(
        &mut self,
        (conn, ledger): (&Connection, &Ledger),
        (block, undone): (&Block, usize),
        enforces: bool,
        limit: Limit,
        rest: &mut Unfinished,
        tried: &mut usize,
    ) -> Result<(), DbError> {
        let (began, mut first) = (Instant::now(), usize::MAX);
        for at in (0..block.entries.len().saturating_sub(undone)).rev() {
            let is_halfway = first <= at;
            first = if limit.may_wait { first.min(find_first_half(block, at)) } else { at };
            let is_full = (*tried + at - first) as u64 >= limit.rows;
            let is_enough = *tried > 0 && !is_halfway && (is_full || began.elapsed() > limit.time);
            if is_enough && (!limit.may_wait || rest.is_settled(conn)?) {
                break;
            }
            *tried += 1;
            self.attempt((conn, ledger), (block, at), enforces, rest)?;
        }
        self.retry_waiting((conn, ledger), block, enforces, rest)
    }

    /// Undoes entry `at`, or adds it to the `rest`.
    fn attempt(
        &mut self,
        (conn, ledger): (&Connection, &Ledger),
        (block, at): (&Block, usize),
        enforces: bool,
        rest: &mut Unfinished,
    ) -> Result<(), DbError> {
        let entry = &block.entries[at];
        let restore = if enforces { Restorer::restore_child } else { Restorer::restore };
        match restore(&mut self.restorer, conn, ledger, block, entry)? {
            Restored::Yes => {}
            Restored::NotYet(stay) => {
                let may_vacate = block.shapes[entry.shape].verb == Verb::Insert
                    && rest.irreplaceable.as_ref().is_some_and(|all| !all.contains(&at));
                let vacated = may_vacate
                    .then(|| self.restorer.vacate((conn, ledger), (block, at), enforces))
                    .transpose()?;
                match vacated.filter(|keys| !keys.is_empty()) {
                    Some(keys) => rest.vacancies.extend(keys),
                    None => rest.waiting.push((at, stay)),
                }
            }
            // Its row may be one of those that wait.
            Restored::No(Stay::Overtaken(why)) if why == DELETED && !rest.waiting.is_empty() => {
                rest.waiting.push((at, Stay::Overtaken(why)));
            }
            Restored::No(stay) => {
                rest.kept.push(at);
                self.leave(conn, ledger, block, entry, stay)?;
            }
        }
        Ok(())
    }

    /// Tries the waiting entries again while that helps: one by one, and then the deleted rows together.
    fn retry_waiting(
        &mut self,
        (conn, ledger): (&Connection, &Ledger),
        block: &Block,
        enforces: bool,
        rest: &mut Unfinished,
    ) -> Result<(), DbError> {
        for round in 0..RETRIES {
            let before = std::mem::take(&mut rest.waiting);
            for (at, _) in before.iter().rev() {
                self.attempt((conn, ledger), (block, *at), enforces, rest)?;
            }
            let is_stuck = rest.waiting.len() == before.len();
            // A long chain would take more rounds than there are.
            if enforces && (is_stuck || round == RETRIES / 2) {
                let deleted = rest.list_deleted(block);
                let restored = self.restorer.restore_together(conn, ledger, block, deleted)?;
                rest.waiting.retain(|(at, _)| !restored.contains(at));
            }
            if rest.waiting.len() == before.len() {
                break;
            }
        }
        Ok(())
    }

    fn leave(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        block: &Block,
        entry: &Entry,
        stay: Stay,
    ) -> Result<(), DbError> {
        let is_obstacle =
            matches!(stay, Stay::Obstacle(_)) && (self.leeway == Leeway::None || self.is_atomic);
        let row = self.restorer.leave(conn, ledger, (block, entry), stay)?;
        if is_obstacle && self.obstacle.is_none() {
            self.obstacle =
                Some(format!("{}: {}", table_row(&ident(&row.table), &row.key), row.reason));
        }
        Ok(())
    }
}

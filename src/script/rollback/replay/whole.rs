//! Drops a new table, or new columns, without emptying them first. The result is that of the batches.
//!
//! 1. A [`removal`] names what is dropped, and the records at the end of the log that have filled it.
//! 2. Triggers [`watch`] for the application's writes, while a [`trial`] undoes the records in memory.
//! 3. One transaction asks the triggers, drops, and marks the records as discarded. For a column of a
//!    large table that others use, that transaction is the switch of an online alter.
//!
//! If a value of the application turns up before that commit, nothing is dropped, and the batches
//! restore the rows. The records that would drop the objects stay, and later find nothing to do.

mod removal;
mod trial;
mod watch;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use rusqlite::Connection;

use self::removal::{Removal, Search};
use self::trial::Trial;
use self::watch::Watch;
use super::columns::list_last_undos;
use super::outline::read_pending;
use super::{Limit, Replay, Waiting, save};
use crate::alter::{self, Assumption, LockedStep};
use crate::connection::set_foreign_keys;
use crate::cutover::Prepared;
use crate::db::foreign_keys::{Reference, references_to};
use crate::db::{self, DbError, Doing, Sql};
use crate::job::btree;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::thresholds::thresholds;
use crate::rollback::long_drop::{
    drop_online, drop_within_limit, estimate_drop, find_long_lock, warn_of_lock,
};
use crate::runner::Runner;
use crate::runner::log::block::Tables;
use crate::runner::log::schema_undo::Inverse;
use crate::statement::ledger::{Created, Ledger};

/// The longest chain of new tables that refer to each other and are dropped from its end.
const REFERENCES_MAX: usize = 8;

#[derive(Debug, thiserror::Error)]
#[error("the rows must be restored one by one")]
struct NeedsBatches;

fn require(holds: bool) -> Result<()> {
    if holds { Ok(()) } else { Err(RunError::unwinding(NeedsBatches)) }
}

/// Whether `name` is a table for which a drop saves more than its checks cost.
pub(super) fn is_large(conn: &Connection, name: &str) -> Result<bool, DbError> {
    let least = thresholds().dropped_rows;
    let mut tables = Tables::default();
    let rows = tables.get(conn, name)?.map(|table| table.count_rows_up_to(conn, least));
    Ok(rows.transpose()? >= Some(least))
}

/// Drops the triggers that an attempt, or a killed process, has left.
pub(in crate::rollback) fn remove_watch(runner: &mut Runner<'_, '_>) -> Result<()> {
    let ledger = &runner.ledger;
    if Watch::exists(runner.job.conn(), ledger)? {
        btree::transact(runner.job, |conn, _| Ok(Watch::remove(conn, ledger)?))?;
    }
    Ok(())
}

impl Replay<'_> {
    /// Drops a new column at the end of the log whose `DROP COLUMN` would hold the lock for long,
    /// with the other new ones of its table. Returns whether it has.
    pub(super) fn drop_large_columns(
        &mut self,
        runner: &mut Runner<'_, '_>,
        restored: &mut u64,
    ) -> Result<bool> {
        for (_, inverse) in list_last_undos(runner.job.conn(), &runner.ledger)? {
            if let Inverse::DropColumn { table, column } = inverse
                && is_large(runner.job.conn(), &table)?
                && find_long_lock(runner, &table, 1)?.is_some()
                && self.drop_whole(runner, &table, &[column], restored)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Drops `table` if it is new, and otherwise its `wanted` columns and those that the last records
    /// have filled. Returns whether it has, and adds the entries of those records to `restored`.
    pub(super) fn drop_whole(
        &mut self,
        runner: &mut Runner<'_, '_>,
        table: &str,
        wanted: &[String],
        restored: &mut u64,
    ) -> Result<bool> {
        let is_allowed = self.replacements.is_empty()
            && !runner.job.pace.is_staged()
            && !runner.job.options.sql.prepare;
        Ok(is_allowed && self.drop_after_children(runner, (table, wanted), restored, 0)?)
    }

    /// `depth` counts the tables that wait for this one to lose its foreign key.
    fn drop_after_children(
        &mut self,
        runner: &mut Runner<'_, '_>,
        (table, wanted): (&str, &[String]),
        restored: &mut u64,
        depth: usize,
    ) -> Result<bool> {
        let Some(mut removal) = self.find_removal(runner, table, wanted)? else { return Ok(false) };
        if removal.is_of_table() {
            // A cycle of references ends here too.
            self.undroppable.insert(table.to_ascii_lowercase());
            let is_other = |key: &Reference| key.child != table;
            while let Some(key) =
                references_to(runner.job.conn(), table)?.into_iter().find(is_other)
            {
                let child = (key.child.as_str(), key.columns.as_slice());
                if depth == REFERENCES_MAX
                    || !self.drop_after_children(runner, child, restored, depth + 1)?
                {
                    return Ok(false);
                }
            }
            self.undroppable.remove(&table.to_ascii_lowercase());
        }
        let is_dropped = add_unwritten_columns(runner, &mut removal)?
            && self.try_drop(runner, &removal, restored)?;
        runner.job.pace.stage(Stage::Clearing, (*restored).min(self.total), self.total);
        if !is_dropped {
            self.undroppable.insert(table.to_ascii_lowercase());
        }
        Ok(is_dropped)
    }

    fn find_removal(
        &mut self,
        runner: &Runner<'_, '_>,
        table: &str,
        wanted: &[String],
    ) -> Result<Option<Removal>, DbError> {
        let (conn, ledger) = (runner.job.conn(), &runner.ledger);
        if self.undroppable.contains(&table.to_ascii_lowercase())
            || self.restorer.has_notes_about(conn, ledger, table)?
        {
            return Ok(None);
        }
        let mut search = Search {
            conn,
            ledger,
            outline: &mut self.outline,
            has_waiting_entries: self.waiting != Waiting::Nothing,
            skips_triggers: ledger.equipment(runner.job.options).skips_triggers,
        };
        let may_hold_only_copies = |removal: &Removal| {
            removal.is_of_table() && !removal.records.is_empty() && self.restorer.has_lost_values()
        };
        Ok(search.find(table, wanted)?.filter(|removal| !may_hold_only_copies(removal)))
    }

    fn try_drop(
        &mut self,
        runner: &mut Runner<'_, '_>,
        removal: &Removal,
        restored: &mut u64,
    ) -> Result<bool> {
        runner.route(false)?;
        let attempt = Attempt {
            replay: RefCell::new(self),
            removal,
            watch: Watch::new(&runner.ledger, removal),
            entries: Cell::new(0),
            data_version: Cell::new(None),
        };
        let dropped = attempt.drop_all(runner);
        let entries = attempt.entries.get();
        if matches!(&dropped, Err(RunError::Unwinding { 0: why, .. }) if why.is::<NeedsBatches>()) {
            alter::clean_up(runner)?;
            return remove_watch(runner).map(|()| false);
        }
        dropped?;
        *restored += entries;
        if self.waiting == Waiting::Kept {
            self.waiting = Waiting::MayBeFree;
        }
        self.restorer.read_schema_again(runner.job.conn())?;
        removal.records.last().map_or(Ok(()), |first| delete_records(runner, first.id))?;
        Ok(true)
    }

    /// Lists the updates of rows that the application has `deleted`, as the batches would, and takes
    /// them out of their records. That needs the columns, so it precedes the drop.
    fn list_deleted(
        &mut self,
        runner: &mut Runner<'_, '_>,
        mut deleted: &[(i64, Vec<usize>)],
    ) -> Result<()> {
        let ledger = &runner.ledger;
        let limit = Limit { rows: u64::MAX, time: Duration::MAX, may_wait: true };
        while !deleted.is_empty() {
            btree::transact(runner.job, |conn, budget| {
                while let Some((id, numbers)) = deleted.split_off_first() {
                    let Some((record, block)) = read_pending(conn, ledger, *id)? else {
                        return require(false);
                    };
                    let part = |is_deleted: bool| {
                        let all = block.entries.iter().enumerate();
                        let own =
                            all.filter(|(at, _)| numbers.binary_search(at).is_ok() == is_deleted);
                        block.part(own.map(|(_, entry)| entry))
                    };
                    self.restore_entries(conn, ledger, (&record, &part(true), 0), limit, &mut 0)?;
                    let rest = part(false).encode(true)?;
                    ledger.replace_record(conn, *id, &rest)?;
                    save(conn, ledger, &record, 0, 1)?;
                    if !budget.spend(numbers.len() as u64, rest.len() as u64) {
                        break;
                    }
                }
                Ok(())
            })?;
        }
        Ok(())
    }
}

/// Has the unfilled columns that hold only their defaults share the drop. Returns false if there
/// are no records, and a column that must be dropped has a value.
fn add_unwritten_columns(runner: &mut Runner<'_, '_>, removal: &mut Removal) -> Result<bool> {
    if removal.records.is_empty() && !removal.holds_defaults(runner.job)? {
        return Ok(false);
    }
    for column in std::mem::take(&mut removal.unfilled) {
        if Assumption::unwritten(removal.table.clone(), column.clone()).holds(runner.job)? {
            removal.columns.push(column);
        }
    }
    Ok(true)
}

/// Deletes the end of the log, down to record `first`.
pub(super) fn delete_records(runner: &mut Runner<'_, '_>, first: i64) -> Result<()> {
    let sql = format!(
        "DELETE FROM {0} WHERE id = (SELECT max(id) FROM {0}) AND id >= ?1",
        runner.ledger.table("undo")
    );
    while runner.ledger.last_record(runner.job.conn())? >= first {
        btree::transact(runner.job, |conn, budget| {
            while conn.run("write the checkpoint", &sql, [first])? > 0 && budget.spend(0, 0) {}
            Ok(())
        })?;
    }
    Ok(())
}

/// One try to drop a [`Removal`]. It ends with [`NeedsBatches`] if that could lose a value.
struct Attempt<'a, 'r> {
    replay: RefCell<&'a mut Replay<'r>>,
    removal: &'a Removal,
    watch: Watch,
    /// The entries that the drop undoes.
    entries: Cell<u64>,
    /// Set if nobody else may commit before the drop, because no trigger sees a BLOB handle.
    data_version: Cell<Option<i64>>,
}

impl Attempt<'_, '_> {
    fn drop_all(&self, runner: &mut Runner<'_, '_>) -> Result<()> {
        let Removal { table, columns, .. } = self.removal;
        let mut long_lock = None;
        if !self.removal.is_of_table()
            && let Some(needed) = find_long_lock(runner, &table.name, columns.len())?
        {
            // The trial and the watch notice a blob in a dropped column.
            let drops = self.removal.list_statements();
            let Some(why) = drop_online(runner, table, columns, drops, self)? else {
                return Ok(());
            };
            long_lock = Some((needed, why));
        }
        alter::clean_up(runner)?;
        self.begin(runner)?;
        if let Some((needed, why)) = long_lock {
            warn_of_lock(runner, table, needed, &why);
        }

        let (before, mut ledger) = (runner.ledger.clone(), runner.ledger.clone());
        let mut finish = |conn: &Connection| {
            ledger.clone_from(&before);
            self.check(conn, &ledger)?;
            Watch::remove(conn, &ledger)?;
            if !self.removal.is_of_table() {
                let replay = self.replay.borrow();
                let mut indexes = self.removal.list_indexes();
                indexes.try_for_each(|name| replay.large.take_entries(conn, replay.id, name))?;
            }
            self.discard(conn, &mut ledger)?;
            Ok(ledger.save(conn)?)
        };
        if self.removal.is_of_table() {
            btree::drop_table_after(runner.job, &table.name, &mut finish)?;
        } else {
            let needed = estimate_drop(runner.job.conn(), &table.name, columns.len())?;
            let drops = self.removal.list_statements();
            drop_within_limit(runner, drops, needed, &mut |runner, timer| {
                btree::transact(runner.job, |conn, _| timer.run_uncancelled(conn, || finish(conn)))
            })?;
        }
        runner.ledger = ledger;
        Ok(())
    }

    /// Drops the columns, if there are any, and marks the records as discarded.
    fn discard(&self, conn: &Connection, ledger: &mut Ledger) -> Result<()> {
        let Removal { table, columns, records, .. } = self.removal;
        set_foreign_keys(conn, false)?;
        for (_, sql) in self.removal.list_statements().iter().filter(|_| !columns.is_empty()) {
            match conn.execute_batch(sql) {
                // The batches meet the same obstacle, and report it.
                Err(error) if db::is_statement_error(&error) => require(false)?,
                done => done.doing("roll back a change of the schema")?,
            }
        }
        for column in columns {
            let dropped = Inverse::DropColumn { table: table.name.clone(), column: column.clone() };
            ledger.adapt_kept(conn, &dropped)?;
        }
        ledger.undo.created.extend(records.last().zip(records.first()).map(|(first, last)| {
            Created { table: table.name.clone(), since: first.id - 1, until: Some(last.id) }
        }));
        Ok(())
    }
}

impl LockedStep for Attempt<'_, '_> {
    fn begin(&self, runner: &mut Runner<'_, '_>) -> Result<()> {
        let ledger = &runner.ledger;
        let data_version = btree::transact(runner.job, |conn, _| {
            self.watch.begin(conn, ledger)?;
            Ok(conn.setting::<i64>("data_version")?)
        })?;
        let Some(outcome) = Trial::run(runner.job, ledger, self.removal)? else {
            return require(false);
        };
        self.entries.set(outcome.restored);
        self.data_version.set(outcome.has_blobs.then_some(data_version));
        self.replay.borrow_mut().list_deleted(runner, &outcome.deleted)
    }

    fn check(&self, conn: &Connection, _: &Ledger) -> Result<()> {
        let now = conn.setting::<i64>("data_version")?;
        require(self.data_version.get().is_none_or(|then| then == now))?;
        require(!self.watch.has_seen_write(conn)?)
    }

    fn apply(&self, conn: &Connection, ledger: &mut Ledger, _: &mut dyn Prepared) -> Result<()> {
        self.discard(conn, ledger)
    }
}

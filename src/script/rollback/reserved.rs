//! Abandons an [own fill](crate::in_place::own_fill) that has not taken effect yet, by dropping its *reserved* columns
//! and indexes: the new ones, which still have temporary names.
//!
//! The application has stored no value in those columns, so no row has to be restored or examined. Afterwards, the file
//! is in the state that it had before the fill.

use rusqlite::Connection;

use super::long_drop::{
    drop_online, drop_within_limit, estimate_drop, find_long_lock, warn_of_lock,
};
use crate::alter::{self, LockedStep};
use crate::connection::{read_clock, set_instant};
use crate::cutover::Prepared;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Sql, Table};
use crate::job::btree;
use crate::job::error::{Result, RunError};
use crate::job::sharing::{Need, Needs};
use crate::job::state::ChangeRow;
use crate::migration::script::Ddl;
use crate::runner::Runner;
use crate::statement::ledger::{Ledger, anchors};

const WHAT: &str = "drop the columns of an unfinished fill";

/// The reserved columns of one table.
struct Columns {
    table: String,
    names: Vec<String>,
}

impl Columns {
    fn all(conn: &Connection, ledger: &Ledger) -> Result<Vec<Self>, DbError> {
        let found = ledger.list_reserved_columns(conn)?.into_iter();
        Ok(found.map(|(table, names)| Self { table, names }).collect())
    }

    fn list_statements(&self) -> Vec<(Ddl, String)> {
        let drop_column = |name: &String| {
            let ddl =
                Ddl::DropColumn { table: self.table.clone().into(), column: name.clone().into() };
            (ddl, format!("ALTER TABLE {} DROP COLUMN {}", ident(&self.table), ident(name)))
        };
        self.names.iter().map(drop_column).collect()
    }

    fn release_anchors(&self, conn: &Connection) -> Result<(), DbError> {
        self.names.iter().try_for_each(|name| anchors::release_column(conn, &self.table, name))
    }

    fn drop_now(&self, conn: &Connection) -> Result<(), DbError> {
        self.list_statements().iter().try_for_each(|(_, sql)| conn.execute_batch(sql).doing(WHAT))
    }
}

impl LockedStep for Columns {
    fn apply(&self, conn: &Connection, _: &mut Ledger, _: &mut dyn Prepared) -> Result<()> {
        Ok(self.drop_now(conn)?)
    }
}

/// Lists the tables from which [`discard`] drops columns, so that the caller can check for conflicts with other
/// migrations.
pub(crate) fn list_needs(conn: &Connection, ledger: &Ledger) -> Result<Needs, DbError> {
    Ok(Columns::all(conn, ledger)?
        .into_iter()
        .map(|columns| (Need::Remove, columns.table))
        .collect())
}

/// Drops the fill's columns, indexes, triggers and logs of writes, at the job's pace. If that is interrupted, the next
/// run or rollback completes it.
pub(crate) fn discard(runner: &mut Runner<'_, '_>) -> Result<()> {
    let Some(first) = runner.ledger.own_fill().map(|fill| fill.first) else { return Ok(()) };
    runner.route(false)?;
    runner.commit(None, |conn, ledger| {
        ledger.give_up_own_fill();
        Ok(ledger.write_logs.drain(..).try_for_each(|write_log| write_log.remove(conn))?)
    })?;
    if !runner.ledger.is_altering() {
        btree::abandon(runner.job)?;
    }
    for index in runner.ledger.list_reserved_indexes(runner.job.conn())? {
        btree::drop_index(runner.job, &index)?;
    }
    for columns in Columns::all(runner.job.conn(), &runner.ledger)? {
        drop_columns(runner, &columns)
            .map_err(|error| explain(runner.job.id(), &columns, error))?;
    }
    alter::clean_up(runner)?;
    runner.empty_in_batches(&runner.ledger.table("staged"))?;
    runner.delete_in_batches(&runner.ledger.table("undo"), &format!("position >= {first}"))?;

    let id = runner.job.id();
    runner.commit(None, |conn, ledger| {
        let sql = format!("DELETE FROM {} WHERE position >= ?1", ledger.table("left"));
        conn.run(WHAT, &sql, [first])?;
        for change in ChangeRow::of(conn, id)?.iter().filter(|change| change.position >= first) {
            change.remove(conn)?;
        }
        ledger.forget_own_fill();
        ledger.verified = ledger.last_record(conn)?;
        if ledger.done.is_empty() {
            ledger.settings.now = read_clock(0);
        }
        Ok(())
    })?;
    runner.forget_counters();
    runner.drain.mark_all_columns();
    runner.job.pace.readers.close_idle();
    Ok(set_instant(runner.job.conn(), &runner.ledger.settings.now)?)
}

fn drop_columns(runner: &mut Runner<'_, '_>, columns: &Columns) -> Result<()> {
    runner.commit(None, |conn, _| Ok(columns.release_anchors(conn)?))?;
    if let Some(needed) = find_long_lock(runner, &columns.table, columns.names.len())? {
        let table = Table::read_to_index(runner.job.conn(), &columns.table)?;
        let statements = columns.list_statements();
        let Some(why) = drop_online(runner, &table, &columns.names, statements, columns)? else {
            return Ok(());
        };
        warn_of_lock(runner, &table, needed, &why);
    }
    alter::clean_up(runner)?;
    db::fire_triggers(runner.job.conn(), true)?;
    let needed = estimate_drop(runner.job.conn(), &columns.table, columns.names.len())?;
    drop_within_limit(runner, columns.list_statements(), needed, &mut |runner, timer| {
        runner.commit(None, |conn, _| timer.run_uncancelled(conn, || Ok(columns.drop_now(conn)?)))
    })
}

/// Adds a remedy to the error of a failed drop. `SQLite` refuses to drop a column while an object uses it, or while any
/// view or trigger does not compile.
fn explain(id: &str, columns: &Columns, error: RunError) -> RunError {
    match &error {
        RunError::Db(DbError::Sql { source, .. }) if db::is_statement_error(source) => {
            let (table, cause) = (ident(&columns.table), db::expr::plain(source));
            let problem = format!(
                "the unfinished new columns of table {table} cannot be dropped: {cause}; remove the cause, and repeat \
                 the command"
            );
            RunError::Blocked { at: format!("migration {id}"), problem }
        }
        _ => error,
    }
}

/// Drops the fill's columns and indexes inside the caller's transaction. The caller has already removed the triggers
/// and tables that record the application's writes.
pub(crate) fn forget(conn: &Connection, ledger: &Ledger) -> Result<(), DbError> {
    if !ledger.has_reserved_columns() {
        return Ok(());
    }
    for index in ledger.list_reserved_indexes(conn)? {
        conn.execute_batch(&format!("DROP INDEX {}", ident(&index))).doing(WHAT)?;
    }
    for columns in Columns::all(conn, ledger)? {
        columns.release_anchors(conn)?;
        columns.drop_now(conn)?;
    }
    Ok(())
}

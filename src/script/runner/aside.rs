//! Removes what a fill has built beside the application's table.
//!
//! `_dotfill_fill_<n>_<suffix>` become the inner tables of an R-Tree (`in_place/spatial.rs`). In the bulk fill of an
//! earlier release, `_dotfill_fill_<n>` is the twin of the application's table. `_dotfill_fill_<n>_gone_<i>` are its
//! logs, and the triggers that fill them have names that begin alike. While [`Ledger::void_after`] is set, the later
//! records of the undo log describe the twin. Neither fill can be continued, so whoever finds these objects removes them.

use rusqlite::Connection;

use super::Runner;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::error::Result;
use crate::job::{btree, track};
use crate::statement::ledger::Ledger;

const WHAT: &str = "discard the rows that were built aside";

/// The name of the twin.
fn twin(ledger: &Ledger) -> String {
    format!("_dotfill_fill_{}", ledger.n)
}

/// The name of the table that is built in place of the inner table with this `suffix`.
pub(crate) fn inner_table(ledger: &Ledger, suffix: &str) -> String {
    format!("{}_{suffix}", twin(ledger))
}

/// Those of the tables that exist.
fn list_tables(conn: &Connection, ledger: &Ledger) -> Result<Vec<String>, DbError> {
    let twin = twin(ledger);
    let mut tables = Objects::tables(conn).prefixed(&format!("{twin}_")).names()?;
    tables.extend(db::has_table(conn, &twin)?.then_some(twin));
    Ok(tables)
}

/// Stops recording in the logs. The caller holds a write transaction.
fn drop_triggers(conn: &Connection, ledger: &Ledger) -> Result<(), DbError> {
    track::drop_all(conn, &format!("{}_", twin(ledger)))
}

/// Removes all of it at the job's pace.
pub(crate) fn discard(runner: &mut Runner<'_, '_>) -> Result<()> {
    if let Some(last) = runner.ledger.void_after() {
        runner.transact(|conn, ledger| Ok(drop_triggers(conn, ledger)?))?;
        let undo = runner.ledger.table("undo");
        let sql = format!("DELETE FROM {undo} WHERE id > ?1 AND id = (SELECT max(id) FROM {undo})");
        while runner.ledger.last_record(runner.job.conn())? > last {
            btree::transact(runner.job, |conn, budget| {
                while conn.run(WHAT, &sql, [last])? > 0 && budget.spend(0, 0) {}
                Ok(())
            })?;
        }
        // Only the indexes of the twin can be half built.
        btree::abandon(runner.job)?;
        runner.transact(|_, ledger| {
            ledger.end_aside();
            Ok(())
        })?;
    }
    let tables = list_tables(runner.job.conn(), &runner.ledger)?;
    btree::drop_tables(runner.job, &tables)
}

/// Drops the tables and the triggers at once. The caller holds a write transaction.
pub(crate) fn forget(conn: &Connection, ledger: &Ledger) -> Result<(), DbError> {
    drop_triggers(conn, ledger)?;
    let drop = |table: &String| conn.execute_batch(&format!("DROP TABLE {table}")).doing(WHAT);
    list_tables(conn, ledger)?.iter().try_for_each(drop)
}

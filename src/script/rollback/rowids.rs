//! Keeps a `VACUUM` from stopping the rollback of a table without a key, whose rows the records name by their rowids.
//!
//! The table has an [anchor](crate::script::statement::ledger::anchors) while the rollback runs. If its rows were renumbered
//! before, the fingerprints of a cut-over find them again.

use rusqlite::Connection;

use super::{list_renames, shapes, shapes_in, why_renumbered};
use crate::db::{DbError, witness};
use crate::job::error::{Result, RunError};
use crate::job::state::Phase;
use crate::script::cutover;
use crate::script::runner::Runner;
use crate::script::runner::log::block::Tables;
use crate::script::statement::ledger::Ledger;

/// The renumbered tables whose rows can be found again, because no undo record has their former rowids yet.
pub(super) fn list_realignable(conn: &Connection, ledger: &Ledger) -> Result<Vec<String>, DbError> {
    let mut tables = cutover::list_renumbered(conn, ledger)?;
    if !tables.is_empty() {
        let all = format!("SELECT id FROM {} WHERE kind = 'rows'", ledger.table("undo"));
        let logged = shapes_in(conn, ledger, &list_renames(conn, ledger)?, &all)?;
        tables.retain(|table| !logged.iter().any(|shape| shape.table.eq_ignore_ascii_case(table)));
    }
    Ok(tables)
}

/// Runs `rollback` while the tables have anchors. Those stay if it is interrupted, or fails after it has begun.
pub(super) fn with_anchors(
    runner: &mut Runner<'_, '_>,
    rollback: impl FnOnce(&mut Runner<'_, '_>) -> Result<()>,
) -> Result<()> {
    let (conn, id) = (runner.job.conn(), runner.job.id());
    let had_anchors = runner.ledger.anchors(conn).exists()?;
    let last_record = runner.ledger.last_record(conn)?;
    let done = runner.retry_on_schema_change(anchor_all).and_then(|()| rollback(runner));
    let conn = runner.job.conn();
    let is_over = match &done {
        Ok(()) => true,
        Err(RunError::Blocked { .. } | RunError::Refused { .. }) => {
            !had_anchors
                && runner.ledger.last_record(conn)? == last_record
                && Phase::of(conn, id)? != Some(Phase::RollingBack)
        }
        Err(_) => false,
    };
    if is_over {
        runner.retry_on_schema_change(release)?;
    }
    done
}

fn anchor_all(runner: &mut Runner<'_, '_>) -> Result<()> {
    for table in list_realignable(runner.job.conn(), &runner.ledger)? {
        cutover::realign(runner, &table)?;
    }
    let (conn, ledger) = (runner.job.conn(), &runner.ledger);
    let mut written = shapes(conn, ledger, &list_renames(conn, ledger)?)?;
    written.extend(cutover::copied_tables(ledger).cloned());
    let (mut tables, mut due) = (Tables::default(), Vec::new());
    for shape in &written {
        if let Some(table) = tables.fitting(conn, shape)?
            && table.is_keyless()
            && !due.contains(&table.name)
            && !ledger.anchors(conn).on_table(&table.name).exists()?
            && !ledger.was_renumbered(conn, &table)?
        {
            due.push(table.name.clone());
        }
    }
    if !due.is_empty() {
        runner.transact(|conn, ledger| {
            Ok(due.iter().try_for_each(|table| ledger.anchor(conn, table))?)
        })?;
    }
    Ok(())
}

/// Drops the anchors. The next rollback can use the kept records if those have protected them.
pub(super) fn release(runner: &mut Runner<'_, '_>) -> Result<()> {
    if runner.ledger.anchors(runner.job.conn()).exists()? {
        runner.transact(|conn, ledger| {
            if cutover::copied_tables(ledger).next().is_none()
                && why_renumbered(conn, ledger)?.is_none()
            {
                witness::renew(conn, &ledger.table("rowids"))?;
            }
            Ok(ledger.drop_anchors(conn)?)
        })?;
    }
    Ok(())
}

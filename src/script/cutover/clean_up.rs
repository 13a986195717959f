//! The last stage of a cut-over. It removes the cut-over's tables, indexes and triggers from the database, without a
//! long lock.

use rusqlite::Connection;

use super::special::search_index;
use super::state::{Stage, prefix};
use crate::db::schema::Objects;
use crate::db::{DbError, Doing};
use crate::job::error::Result;
use crate::job::{btree, track};
use crate::runner::Runner;
use crate::statement::ledger::Ledger;

const WHAT: &str = "remove the copies";

/// The names of the indexes that the cut-over has created on the application's tables for its own lookups.
fn helper_indexes(conn: &Connection, prefix: &str) -> Result<Vec<String>, DbError> {
    let indexes = Objects::indexes(conn).prefixed(prefix).all()?.into_iter();
    Ok(indexes
        .filter(|index| !index.table.starts_with("_dotfill"))
        .map(|index| index.name.into())
        .collect())
}

/// Removes everything that a cut-over has created in the database. Before the switch, that leaves no trace of it. After
/// the switch, it means that the cut-over can no longer be rolled back.
pub(crate) fn discard(runner: &mut Runner<'_, '_>) -> Result<()> {
    let Some(state) = runner.ledger.cutover() else { return Ok(()) };
    if state.is_open() || state.undo.is_some() {
        runner.transact(|conn, ledger| Ok(begin_to_discard(conn, ledger)?))?;
    }
    let discarded = std::mem::take(&mut runner.rows_in_copies);
    runner.rows_written = runner.rows_written.saturating_sub(discarded);
    runner.job.pace.set_freeing(true);
    let freed = tidy(runner);
    runner.job.pace.set_freeing(false);
    freed
}

fn begin_to_discard(conn: &Connection, ledger: &mut Ledger) -> Result<(), DbError> {
    ledger.discard_copies();
    track::drop_all(conn, &prefix(ledger.n))
}

/// Removes the triggers and indexes that the cut-over of file `id` has on the application's tables, inside the caller's
/// transaction. The copies stay until [`tidy`] removes them.
pub(crate) fn abandon(conn: &Connection, id: &str, ledger: &mut Ledger) -> Result<(), DbError> {
    begin_to_discard(conn, ledger)?;
    btree::forget(conn, id)?;
    let helpers = helper_indexes(conn, &prefix(ledger.n))?;
    helpers
        .iter()
        .try_for_each(|name| conn.execute_batch(&format!("DROP INDEX {name}")))
        .doing(WHAT)
}

/// Removes the tables and indexes that a cut-over no longer needs, once it has switched or was abandoned.
pub(crate) fn tidy(runner: &mut Runner<'_, '_>) -> Result<()> {
    let Some(state) = runner.ledger.cutover().cloned().filter(|state| !state.is_open()) else {
        return Ok(());
    };
    let (prefix, kept) =
        (prefix(runner.ledger.n), state.undo.as_ref().map_or_default(super::state::Undo::tables));
    let way_back = runner.ledger.undo.way_back.clone();
    btree::abandon(runner.job)?;
    for name in Objects::virtual_tables(runner.job.conn()).prefixed(&prefix).names()? {
        runner.job.session.transact(|conn| Ok(search_index::drop_copy(conn, &name)?))?;
    }
    let anchor = runner.ledger.anchor_prefix();
    let helpers = helper_indexes(runner.job.conn(), &prefix)?;
    for name in helpers.iter().filter(|name| !name.starts_with(&anchor)) {
        btree::drop_index(runner.job, name)?;
    }
    let mut tables = Objects::tables(runner.job.conn()).prefixed(&prefix).names()?;
    // While a rollback drops a column, it has triggers with this prefix. The table that they write must stay, or every
    // write of the application would fail.
    let triggers = Objects::triggers(runner.job.conn()).prefixed(&prefix).definitions()?;
    tables.retain(|name| {
        !kept.contains(&name.as_str())
            && !way_back.as_ref().is_some_and(|kept| kept.needs(name))
            && !triggers.iter().any(|sql| sql.contains(name))
    });
    btree::drop_tables(runner.job, &tables)?;
    if state.stage == Stage::Discarding {
        runner.transact(|_, ledger| {
            ledger.forget_copies();
            Ok(())
        })?;
    }
    Ok(())
}

/// Drops all of a cut-over's triggers, indexes and tables at once, inside the caller's transaction.
pub(crate) fn forget(conn: &Connection, ledger: &Ledger) -> Result<(), DbError> {
    let prefix = prefix(ledger.n);
    track::drop_all(conn, &prefix)?;
    let drop_all = |kind: &str, names: Vec<String>| {
        names
            .iter()
            .try_for_each(|name| conn.execute_batch(&format!("DROP {kind} {name}")))
            .doing(WHAT)
    };
    drop_all("TABLE", Objects::virtual_tables(conn).prefixed(&prefix).names()?)?;
    drop_all("INDEX", helper_indexes(conn, &prefix)?)?;
    drop_all("TABLE", Objects::tables(conn).prefixed(&prefix).names()?)
}

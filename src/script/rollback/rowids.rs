//! Keeps a `VACUUM` from stopping the rollback of a table without a key, whose rows the records name by their rowids.
//!
//! A [rebuild](crate::runner::log::rebuilds) counts as a `VACUUM` here.
//! The table has an [anchor](crate::statement::ledger::anchors) while the file or its rollback runs. If its rows were renumbered
//! before, the rollback refuses and changes nothing. What a rollback has kept of
//! such a table then stays in the log of the next run, and is listed under its former rowid.

use rusqlite::Connection;

use super::why_renumbered;
use crate::analyse::Verb;
use crate::db::schema::Objects;
use crate::db::{DbError, KeyKind, Table, witness};
use crate::job::diagnosis::Class;
use crate::job::error::Result;
use crate::job::state::Phase;
use crate::runner::Runner;
use crate::runner::log::block::{Block, Shape, Tables, vacant_key};
use crate::runner::log::schema_undo::Inverse;
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;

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
        Err(error) if matches!(error.class(), Some(Class::Blocked | Class::Refused)) => {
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
    let (conn, ledger, mut due) = (runner.job.conn(), &runner.ledger, Vec::new());
    for table in list_named_by_rowid(conn, ledger)? {
        if !ledger.anchors(conn).on_table(&table).exists()?
            && !ledger.were_rowids_renumbered(conn, ledger.has_older_index(conn, &table)?)?
        {
            due.push(table);
        }
    }
    if !due.is_empty() {
        runner.transact(|conn, ledger| Ok(ledger.anchor(conn, &due)?))?;
    }
    Ok(())
}

/// The tables whose rows a rollback can find only by their hidden rowids.
pub(crate) fn list_named_by_rowid(
    conn: &Connection,
    ledger: &Ledger,
) -> Result<Vec<String>, DbError> {
    let (mut tables, mut found) = (Tables::default(), Vec::new());
    if !ledger.can_roll_back() {
        return Ok(found);
    }
    for shape in &ledger.written_shapes(conn)? {
        if let Some(table) = tables.fitting(conn, shape)?
            && table.key_kind == KeyKind::Rowid
            && (table.is_keyless() || !shape.has_key_of(&table))
            && !found.iter().any(|name| name == table.name)
        {
            found.push(table.name.to_string());
        }
    }
    Ok(found)
}

/// Whether the rowids in the records of this `shape` may name other rows of `table` now.
pub(super) fn was_renumbered(
    conn: &Connection,
    ledger: &Ledger,
    shape: &Shape,
    table: &Table,
) -> Result<bool, DbError> {
    let needs_rowids =
        table.key_kind == KeyKind::Rowid && (table.is_keyless() || !shape.has_key_of(table));
    if needs_rowids && ledger.was_rebuilt(conn, &table.name)? {
        return Ok(true);
    }
    if !needs_rowids || table.is_keyless() {
        return ledger.was_renumbered(conn, table);
    }
    // The key is newer than the records. The application may have added it after a `VACUUM`.
    let indexes = Objects::indexes(conn).on_table(&table.name).names()?;
    let is_of_file = |(_, inverse): &(i64, Inverse)| matches!(inverse, Inverse::Drop { name, .. } if indexes.iter().any(|listed| listed == name.as_str()));
    let has_index = ledger.keeps_rowids(conn, &table.name)?
        || Inverse::all(conn, ledger)?.iter().any(is_of_file);
    ledger.were_rowids_renumbered(conn, has_index)
}

/// Gives vacant keys to the entries that `ledger` has just inherited from the `earlier` run, if their rows were renumbered in
/// between. The witness of the new run cannot show that. The old values stay in the log, and return to no other row.
/// The entries of rows that a rollback has moved get the present rowids.
pub(crate) fn vacate_inherited(
    conn: &Connection,
    ledger: &Ledger,
    earlier: &Ledger,
) -> Result<(), DbError> {
    let mut tables = Tables::default();
    for id in 1..=ledger.last_record(conn)? {
        let block = ledger.record(conn, id)?.and_then(|record| Block::decode(&record.data?));
        let Some(mut block) = block else { continue };
        let mut are_stale = Vec::new();
        for shape in &block.shapes {
            let table = tables.fitting(conn, shape)?;
            are_stale
                .push(table.map_or(Ok(false), |it| was_renumbered(conn, earlier, shape, &it))?);
        }
        let mut has_changed = are_stale.contains(&true);
        for entry in &mut block.entries {
            let shape = &block.shapes[entry.shape];
            if shape.verb != Verb::Delete
                && let Some(key) = earlier.find_moved(conn, &shape.table, &entry.key)?
            {
                (entry.key, has_changed) = (key, true);
            }
        }
        if !has_changed {
            continue;
        }
        for entry in block.entries.iter_mut().filter(|entry| are_stale[entry.shape]) {
            let others = entry.former_key.as_deref_mut().into_iter().chain(&mut entry.replaced);
            for key in std::iter::once(&mut entry.key).chain(others) {
                if let Key::Integer(rowid) = *key {
                    *key = vacant_key(rowid);
                }
            }
        }
        ledger.replace_record(conn, id, &block.encode(true)?)?;
    }
    Ok(())
}

/// Forgets a `VACUUM` that has renumbered no table which the file has written or tracks.
pub(crate) fn renew_witness(conn: &Connection, ledger: &Ledger) -> Result<(), DbError> {
    if !ledger.were_rowids_renumbered(conn, false)?
        || ledger.copied_shapes().next().is_some()
        || why_renumbered(conn, ledger)?.is_some()
    {
        return Ok(());
    }
    let mut tables = Tables::default();
    for write_log in &ledger.write_logs {
        if let Some(table) = tables.get(conn, &write_log.table)?
            && ledger.was_renumbered(conn, table)?
        {
            return Ok(());
        }
    }
    witness::renew(conn, &ledger.table("rowids"))
}

/// Drops the anchors, unless the file still has triggers. From then on, only their own indexes protect the `tables`.
pub(crate) fn leave(conn: &Connection, ledger: &Ledger, tables: &[String]) -> Result<(), DbError> {
    if !ledger.write_logs.is_empty() || ledger.undo.way_back.is_some() {
        return Ok(());
    }
    if ledger.anchors(conn).exists()? {
        renew_witness(conn, ledger)?;
        ledger.drop_anchors(conn)?;
    }
    date_indexes(conn, ledger, tables)
}

/// Lets these `tables`, and the indexes that they have now, vouch for their rowids.
pub(crate) fn date_indexes(
    conn: &Connection,
    ledger: &Ledger,
    tables: &[String],
) -> Result<(), DbError> {
    let mut is_due = false;
    for table in tables {
        let (is_younger, is_own) =
            (ledger.is_younger(conn, table)?, ledger.has_created(conn, table)?);
        if is_younger && !is_own {
            return Ok(());
        }
        is_due |= Objects::indexes(conn).on_table(table).exists()?
            && !ledger.has_older_index(conn, table)?
            || if ledger.index_date(conn)?.is_some() { is_younger } else { !is_own };
    }
    if is_due && !ledger.were_rowids_renumbered(conn, false)? {
        ledger.date_indexes(conn)?;
    }
    Ok(())
}

/// The same in a transaction of its own, if there are anchors.
pub(super) fn release(runner: &mut Runner<'_, '_>) -> Result<()> {
    if runner.ledger.anchors(runner.job.conn()).exists()? {
        runner.transact(|conn, ledger| Ok(leave(conn, ledger, &[])?))?;
    }
    Ok(())
}

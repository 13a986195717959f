//! Finds the rows that a cut-over has inserted into a table with a declared key, after a rebuild of that table.
//!
//! Their fingerprints cover the key, but do not have it. Such a row has a fingerprint of the switch, and a key that no
//! former row has.

use std::collections::HashMap;

use rusqlite::Connection;

use super::cells::Updates;
use super::moved::undo_of;
use super::{WHAT, why_dropped};
use crate::analyse::Verb;
use crate::cutover::state::Pass;
use crate::db::quote::{ident, list};
use crate::db::{self, DbError};
use crate::job::btree;
use crate::job::error::Result;
use crate::runner::Runner;
use crate::runner::log::block::{DeclaredKey, Tables, fingerprint};
use crate::runner::log::later::LaterUpdates;
use crate::statement::key::Key;

/// The rows that one transaction notes.
const BATCH_ROWS: usize = 500;

/// Notes the present rowids of those rows as [moves](crate::runner::log::moves).
pub(crate) fn follow_inserted(runner: &mut Runner<'_, '_>) -> Result<()> {
    let ledger = &runner.ledger;
    let passes = undo_of(ledger).into_iter().flat_map(|undo| &undo.passes);
    for pass in passes.filter(|pass| pass.shape.verb == Verb::Insert) {
        let (conn, table) = (runner.job.conn(), &pass.shape.table);
        if !ledger.was_rebuilt(conn, table)? || why_dropped(conn, pass)?.is_some() {
            continue;
        }
        for batch in pair_rows(conn, pass)?.chunks(BATCH_ROWS) {
            btree::transact(runner.job, |conn, _| {
                Ok(batch.iter().try_for_each(|pair| ledger.note_move(conn, &[], table, *pair))?)
            })?;
        }
    }
    Ok(())
}

/// The former and the present rowid of each inserted row that is unchanged.
fn pair_rows(conn: &Connection, pass: &Pass) -> Result<Vec<[i64; 2]>, DbError> {
    let (shape, table) = (&pass.shape, Tables::default().fitting(conn, &pass.shape)?);
    let table = table.filter(|table| DeclaredKey::of(table, shape).is_some());
    let Some((table, former)) = table.zip(pass.former.as_ref()) else { return Ok(Vec::new()) };
    let origin = |key: &db::KeyColumn| {
        Some(ident(pass.origins[shape.guards.iter().position(|it| *it == key.name)?].as_ref()?))
    };
    let Some(origins) = table.key.iter().map(origin).collect::<Option<Vec<_>>>() else {
        return Ok(Vec::new());
    };

    // For each fingerprint, the rowids that had it and those that have it.
    let (mut rows, mut after) = (HashMap::<_, [Vec<i64>; 2]>::new(), None);
    while let Some((block, through)) =
        pass.next_block(conn, after, &LaterUpdates::default(), &Updates::default(), None)?
    {
        for entry in &block.entries {
            if let Key::Integer(rowid) = entry.key {
                rows.entry(entry.fingerprint).or_default()[0].push(rowid);
            }
        }
        after = Some(through);
    }
    let sql = format!(
        "SELECT {}, {} FROM main.{} WHERE ({}) NOT IN (SELECT {} FROM {former} WHERE {} NOT NULL)",
        list(shape.guards.iter().map(|name| ident(name))),
        table.scan.columns(),
        table.sql(),
        list(table.keys()),
        origins.join(", "),
        origins.join(" NOT NULL AND ")
    );
    let mut cells = Vec::new();
    db::each_row(conn, (WHAT, &sql), [], &mut |row| {
        cells.clear();
        db::encode_row(row, shape.guards.len(), &mut cells)?;
        if let Some([_, present]) = rows.get_mut(&fingerprint(&cells)) {
            present.push(row.get(shape.guards.len())?);
        }
        Ok(true)
    })?;
    let single = rows.into_values().filter(|sides| sides.iter().all(|side| side.len() == 1));
    let mut pairs: Vec<[i64; 2]> = single.map(|sides| sides.map(|side| side[0])).collect();
    pairs.sort_unstable();
    Ok(pairs)
}

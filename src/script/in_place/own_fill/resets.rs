//! Finds the rows that have lost the values of their new columns, although their inputs are unchanged. A `REPLACE`
//! without triggers does that.
//!
//! Such a row is *empty*: all of its new cells hold their defaults. The undo blocks of the batches show whether it
//! should be empty.

use std::collections::HashMap;

use rusqlite::Connection;

use super::inputs::Source;
use crate::db::DbError;
use crate::in_place::verify::{damaged_block, list_changed_rows, read_block};
use crate::job::error::Result;
use crate::job::ordered::{Cut, ordered};
use crate::runner::Runner;
use crate::runner::reading::Reading;
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;

/// The most rows that are kept in memory in case a later statement explains why they are empty. Beyond that, the rows
/// are simply marked to catch up.
const SUSPECTS_MAX: usize = 1 << 18;

/// The keys of empty rows, each with the columns in which a statement has stored other values than the defaults.
type Suspects = HashMap<Key, Vec<String>>;

/// Marks the rows of `source` that are empty, although the batches have left values in them.
pub(super) fn mark_emptied_rows(runner: &mut Runner<'_, '_>, source: &Source) -> Result<()> {
    let (ledger, reading) = (runner.ledger.clone(), Reading::new(runner));
    let last = ledger.last_record(runner.job.conn())?;
    let cut: Cut<'_, i64> = &|hand_out| {
        (1..=last).all(hand_out);
        Ok(())
    };
    let compare = |record: i64| {
        reading.snapshot(|conn| Ok((record, find_emptied(conn, &ledger, record, source)?)))
    };
    let threads = runner.job.threads();
    std::thread::scope(|scope| {
        let mut suspects = Suspects::new();
        for compared in ordered(scope, (threads, 4 * threads), cut, &compare)? {
            let (record, emptied) = compared?;
            let emptied = emptied.ok_or_else(|| damaged_block(runner.job.id(), record))?;
            runner.job.wait_while_paused()?;
            if !suspects.is_empty() {
                excuse(runner.job.conn(), &ledger, record, source, &mut suspects)?;
            }
            for (key, columns) in emptied {
                suspects.entry(key).or_default().extend(columns);
            }
            if suspects.len() >= SUSPECTS_MAX || record == last {
                let keys: Vec<Key> = std::mem::take(&mut suspects).into_keys().collect();
                source.mark_in_batches(runner, &keys)?;
            }
        }
        Ok(())
    })
}

/// The empty rows that differ from the undo block with the id `record`, apart from those that will catch up anyway.
/// Returns `None` if that block is damaged.
fn find_emptied(
    conn: &Connection,
    ledger: &Ledger,
    record: i64,
    source: &Source,
) -> Result<Option<Suspects>, DbError> {
    let Some(changed) = list_changed_rows(conn, ledger, record)? else { return Ok(None) };
    let mut emptied = Suspects::new();
    for entry in &changed.entries {
        let shape = &changed.shapes[entry.shape];
        if source.is_of(&shape.table)
            && source.is_empty_at(conn, &entry.key)?
            && !source.is_due(conn, &entry.key)?
        {
            emptied.insert(entry.key.clone(), shape.columns.clone());
        }
    }
    Ok(Some(emptied))
}

/// Removes from `suspects` the columns that the undo block with the id `record` has written again.
fn excuse(
    conn: &Connection,
    ledger: &Ledger,
    record: i64,
    source: &Source,
    suspects: &mut Suspects,
) -> Result<(), DbError> {
    let block = read_block(conn, ledger, record)?;
    for entry in &block.entries {
        let shape = &block.shapes[entry.shape];
        if let Some(columns) = suspects.get_mut(&entry.key).filter(|_| source.is_of(&shape.table)) {
            columns.retain(|column| !shape.has_column(column));
            if columns.is_empty() {
                suspects.remove(&entry.key);
            }
        }
    }
    Ok(())
}

//! What a deploy needs to know of a whole group: whether it has an online way, and whether the
//! application has written its tables since the switch.

use std::collections::HashSet;
use std::path::Path;

use rusqlite::Connection;

use super::analyse::Verb;
use super::check::judge;
use super::group::{self, Division};
use super::ledger::Ledger;
use super::undo::from_log::rollback_obstacle;
use super::undo::log::block::{Block, Tables};
use super::way::Way;
use crate::db::{DbError, Position, Range};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::migration::Migration;

/// Divides `files`, which are pending and in their order. Writes nothing.
///
/// # Errors
/// [`crate::job::error::RunError::Blocked`] if files depend on each other, and cannot be a group.
pub(crate) fn divide(db: &Path, files: &[&Migration], options: &RunOptions) -> Result<Division> {
    group::divide(db, files, options, |conn, mut schema, group, options| {
        let way = judge(conn, &mut schema, group, options).ok().and_then(|(ledger, ..)| ledger.way);
        way.is_some_and(|recorded| recorded.way != Way::Locked.as_str())
    })
}

/// Whether the application has written the tables of the group `id` since its switch. `None` if
/// the group has not run as a cut-over that its undo log can roll back.
pub(crate) fn has_later_writes(conn: &Connection, id: &str) -> Result<Option<bool>, DbError> {
    let Some(ledger) = Ledger::read(conn, id)? else { return Ok(None) };
    if !ledger.cuts_over() || ledger.is_reversible || rollback_obstacle(conn, &ledger)?.is_some() {
        return Ok(None);
    }

    let mut tables = Tables::default();
    for end in &ledger.table_ends {
        let Some(table) = tables.get(conn, &end.table)? else { return Ok(Some(true)) };
        let range = Range::beyond(end.after.as_deref().and_then(Position::from_text));
        if table.keys() != end.key || !end.inserted_keys(conn, table, &range)?.is_empty() {
            return Ok(Some(true));
        }
    }
    Ok(Some(super::cutover::has_written_copies(conn, &ledger)? || differs_from_log(conn, &ledger)?))
}

/// Whether a row no longer has what its last undo record says.
fn differs_from_log(conn: &Connection, ledger: &Ledger) -> Result<bool, DbError> {
    let mut tables = Tables::default();
    let mut seen = HashSet::new();
    for id in (1..=ledger.last_record(conn)?).rev() {
        let record = ledger.record(conn, id)?.filter(|record| record.is_rows);
        let Some(block) = record.and_then(|record| Block::decode(&record.data?)) else { continue };
        for (entry, found) in block.entries.iter().zip(block.read_back(conn, &mut tables)?).rev() {
            let shape = &block.shapes[entry.shape];
            let expected = Some(entry.fingerprint).filter(|_| shape.verb != Verb::Delete);
            if seen.insert((shape.table.clone(), entry.key.clone())) && found != expected {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

//! Chooses the updated rows that a new row could be taken for, and hashes their other cells: the rows at the end of the
//! table, and those that get a common value.
//!
//! The statement does not change those cells, so they can be read before its write, outside the lock.

use std::sync::OnceLock;

use rusqlite::Connection;

use super::{
    COMMON, END_ROWS_MAX, Likeness, RARE, hash_cells, last_rows, read_cells, reuses_ids, rowid,
};
use crate::analyse::Verb;
use crate::db::{DbError, Table};
use crate::runner::log::block::{Block, Entry, Fingerprint, Shape, fingerprint};
use crate::statement::key::Key;
use crate::statement::ledger::AddedColumn;

/// A block whose rows are all below the last rows names every so many of those. Any one proves that no id was reused.
const LAST_ROWS_STEP: usize = 16;

/// Describes the rows of one shape, for all blocks of a statement.
#[derive(Debug)]
pub(crate) struct Describer {
    table: Table,
    others: Vec<String>,
    /// Empty unless `SQLite` reuses the table's ids.
    last: Vec<(i64, Fingerprint)>,
    /// The values that several of the last rows have in the written columns.
    common: Vec<u64>,
    /// One row of the statement. It shows that a value is common where each block has it only once.
    example: OnceLock<(Key, Fingerprint)>,
}

impl Describer {
    /// For one of the shapes of `block`. `None` if its rows have no other cells, or no former values because the file has
    /// `added` all the columns that it writes.
    pub fn new(
        conn: &Connection,
        table: &Table,
        block: &Block,
        shape: &Shape,
        added: &[AddedColumn],
    ) -> Result<Option<Self>, DbError> {
        let is_added = |name: &String| added.iter().any(|one| one.is(&table.name, name));
        if shape.verb != Verb::Update || shape.columns.iter().all(is_added) {
            return Ok(None);
        }
        let mut others = block.other_columns(conn, table, shape)?;
        others.retain(|name| {
            !is_added(name) && table.key.iter().all(|key| key.name.as_str() != *name)
        });
        if others.is_empty() {
            return Ok(None);
        }
        let written = last_rows(conn, table, &[&shape.guards[..], &shape.columns].concat(), "1")?;
        let common = repeated(written.into_iter().map(|(_, values)| values));
        let last = if reuses_ids(conn, table)? {
            last_rows(conn, table, &others, "1")?
        } else {
            Vec::new()
        };
        Ok(Some(Self { table: table.clone(), others, last, common, example: OnceLock::new() }))
    }

    /// Describes the entries of shape number `shape`, which have their old values and their fingerprints.
    pub fn describe(
        &self,
        conn: &Connection,
        block: &mut Block,
        shape: usize,
    ) -> Result<(), DbError> {
        let chosen = self.choose(block, shape);
        if chosen.is_empty() {
            return Ok(());
        }
        let keys: Vec<&Key> = chosen.iter().map(|(at, _)| &block.entries[*at].key).collect();
        let (bytes, mut starts) = (&mut block.descriptions, Vec::with_capacity(keys.len()));
        read_cells(conn, &self.table, &self.others, &keys, &mut |number, row| {
            let (at, kind) = chosen[number];
            starts.push((at, u32::try_from(bytes.len()).ok()));
            bytes.push(kind);
            hash_cells(row).for_each(|hash| bytes.extend_from_slice(&hash));
        })?;
        let last = self.last_rows_for(conn, &keys)?;
        for (at, start) in starts {
            block.entries[at].description = start;
        }
        block.likenesses.push(Likeness { shape, others: self.others.clone(), last });
        Ok(())
    }

    /// The entries that need a description, each with its first byte.
    fn choose(&self, block: &Block, shape: usize) -> Vec<(usize, u8)> {
        let own = block.entries.iter().enumerate().filter(|(_, entry)| entry.shape == shape);
        let Some((_, first)) = own.clone().next() else { return Vec::new() };
        let example = self.example.get_or_init(|| (first.key.clone(), first.fingerprint));
        let mut common = repeated(own.clone().map(|(_, entry)| entry.fingerprint));
        common.extend(&self.common);
        common.sort_unstable();
        let end = self.last.first().zip(self.last.last());
        let end = end.map(|(high, low)| high.0.saturating_sub_unsigned(END_ROWS_MAX).min(low.0));
        let choose = |(at, entry): (usize, &Entry)| {
            let is_common = common.binary_search(&number(entry.fingerprint)).is_ok()
                || entry.fingerprint == example.1 && entry.key != example.0;
            let is_at_end = end.is_some() && rowid(&self.table, &entry.key) >= end;
            let is_changed = || fingerprint(&block.old[entry.old.clone()]) != entry.fingerprint;
            ((is_common || is_at_end) && is_changed())
                .then_some((at, if is_common { COMMON } else { RARE }))
        };
        own.filter_map(choose).collect()
    }

    /// The last rows that can show that `SQLite` has not used `keys` again.
    fn last_rows_for(
        &self,
        conn: &Connection,
        keys: &[&Key],
    ) -> Result<Vec<(i64, Fingerprint)>, DbError> {
        let ids = keys.iter().filter_map(|key| rowid(&self.table, key));
        let (lowest, highest) = (ids.clone().min(), ids.max());
        if self.last.last().is_none_or(|(id, _)| highest < Some(*id)) {
            return Ok(self.last.iter().copied().step_by(LAST_ROWS_STEP).collect());
        }
        // The table may have grown since the statement began.
        let mut last = last_rows(conn, &self.table, &self.others, "1")?;
        last.retain(|(id, _)| Some(*id) >= lowest);
        Ok(last)
    }
}

fn number(fingerprint: Fingerprint) -> u64 {
    fingerprint.iter().fold(0, |high, byte| high << 8 | u64::from(*byte))
}

/// The fingerprints that occur more than once.
fn repeated(all: impl Iterator<Item = Fingerprint>) -> Vec<u64> {
    let mut all: Vec<u64> = all.map(number).collect();
    all.sort_unstable();
    all.chunk_by(u64::eq).filter_map(|same| same.get(1).copied()).collect()
}

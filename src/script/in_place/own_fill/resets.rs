//! Finds the rows that have lost values of their new columns, although their inputs are unchanged. A `REPLACE` without
//! triggers does that.
//!
//! Such a cell holds its default, and the last undo block that has written the cell disagrees with the row. The fill looks
//! for that after its batches. A statement that reads new columns also skips such rows and marks them for catching up,
//! because its own block or a later one would hide the loss.

use std::collections::{HashMap, HashSet};

use parking_lot::Mutex;
use rusqlite::{Connection, params_from_iter};

use crate::analyse::Batched;
use crate::db::quote::list;
use crate::db::{DbError, Position, Range, Sql, Table};
use crate::in_place::verify::{differing, read_block};
use crate::job::error::{Result, RunError};
use crate::pages::CellScan;
use crate::runner::Runner;
use crate::runner::log::block::Tables;
use crate::runner::log::emptied::Defaults;
use crate::statement::key::{Key, values};
use crate::statement::ledger::Ledger;
use crate::statement::ledger::reserved::is_reserved;

const WHAT: &str = "look for rows that have lost their new values";

/// Examines some new columns of one table.
pub(crate) struct Resets {
    id: String,
    ledger: Ledger,
    table: Table,
    columns: Vec<String>,
    defaults: Defaults,
    cells: CellScan,
    /// For each finished pass over the table, the numbers of its blocks. Those follow the order of the rows.
    passes: Vec<Vec<i64>>,
    /// The table and the position of the last row of each block that was looked at.
    ends: Mutex<HashMap<i64, Option<(String, Position)>>>,
}

impl Resets {
    /// Examines `columns` by the blocks of the statements before the position `end`.
    pub(super) fn new(
        runner: &Runner<'_, '_>,
        (table, columns): (&Table, Vec<String>),
        end: usize,
    ) -> Result<Self> {
        let (conn, undo) = (runner.job.conn(), runner.ledger.table("undo"));
        let mut resets = Self {
            id: runner.job.id().to_owned(),
            ledger: runner.ledger.clone(),
            table: table.clone(),
            defaults: Defaults::of(table, &columns),
            cells: CellScan::new(conn, table, &columns)?,
            columns,
            passes: Vec::new(),
            ends: Mutex::default(),
        };
        let sql = format!("SELECT position, id FROM {undo} WHERE kind = 'rows' ORDER BY id");
        let blocks = conn.all(WHAT, &sql, [], |row| <(usize, i64)>::try_from(row))?;
        for pass in blocks.chunk_by(|one, next| one.0 == next.0).filter(|pass| pass[0].0 < end) {
            let records: Vec<i64> = pass.iter().map(|(_, record)| *record).collect();
            if resets.find_end(conn, &records)?.is_some_and(|(name, _)| name == table.name) {
                resets.passes.push(records);
            }
        }
        Ok(resets)
    }

    /// Examines the new columns that `batched` reads, if an earlier statement of the own fill may have written them.
    pub fn before(
        runner: &Runner<'_, '_>,
        position: usize,
        batched: &Batched,
    ) -> Result<Option<Self>> {
        let read: Vec<_> =
            batched.own_reads.iter().filter(|name| is_reserved(name)).cloned().collect();
        let table =
            batched.driver().filter(|_| runner.ledger.has_reserved_columns() && !read.is_empty());
        let resets = table.map(|table| Self::new(runner, (table, read), position)).transpose()?;
        Ok(resets.filter(|resets| !resets.passes.is_empty()))
    }

    /// Whether a row may have lost values if the columns have these encoded `cells`. A `REPLACE` empties them all, and
    /// only a further pass can have filled some again.
    pub(super) fn is_suspect(&self, cells: &[u8]) -> bool {
        let mut pairs = values(cells).zip(self.defaults.values());
        match self.passes.len() {
            0 => false,
            1 => pairs.all(|(cell, default)| cell == default.as_ref()),
            _ => pairs.any(|(cell, default)| cell == default.as_ref()),
        }
    }

    /// The rows in `range` that have lost a value. It may add a row of which a later statement has written another cell.
    pub fn find(&self, conn: &Connection, range: &Range) -> Result<Vec<Key>> {
        let width = self.table.scan.terms.len();
        let mut blanks = vec![HashSet::new(); self.columns.len()];
        self.cells.scan(conn, range, &mut |row| {
            let cells = values(row).skip(width).zip(self.defaults.values());
            for ((cell, default), keys) in cells.zip(&mut blanks) {
                if cell == default.as_ref() {
                    keys.insert(Key::of(values(row).take(width).collect::<Vec<_>>().into_iter()));
                }
            }
        })?;
        let (mut found, tables) = (Vec::new(), &mut Tables::default());
        for pass in self.passes.iter().rev() {
            if blanks.iter().all(HashSet::is_empty) {
                break;
            }
            for record in self.select_blocks(conn, pass, range)? {
                let mut block = read_block(conn, (&self.id, &self.ledger), *record)?;
                block.entries.retain(|entry| {
                    let mut is_last_writer = false;
                    for (name, keys) in self.columns.iter().zip(&mut blanks) {
                        is_last_writer |=
                            block.shapes[entry.shape].has_column(name) && keys.remove(&entry.key);
                    }
                    is_last_writer
                });
                let changed = differing(conn, &block, tables)?;
                found.extend(changed.into_iter().map(|(entry, _)| entry.key.clone()));
            }
        }
        Ok(found)
    }

    /// The blocks of `pass` that may have rows in `range`.
    fn select_blocks<'p>(
        &self,
        conn: &Connection,
        pass: &'p [i64],
        range: &Range,
    ) -> Result<&'p [i64]> {
        let count_through = |bound: &Position| {
            let (mut low, mut high) = (0, pass.len());
            while low < high {
                let middle = low.midpoint(high);
                match self.find_end(conn, &pass[..=middle])? {
                    Some((_, end)) if !self.is_through(conn, &end, bound)? => high = middle,
                    _ => low = middle + 1,
                }
            }
            Ok::<_, RunError>(low)
        };
        let first = range.after.as_ref().map_or(Ok(0), count_through)?;
        let end = if range.is_open() { pass.len() } else { count_through(&range.through)? + 1 };
        Ok(&pass[first..end.min(pass.len())])
    }

    /// The table and the position of the last row in the blocks with the numbers `records`.
    fn find_end(&self, conn: &Connection, records: &[i64]) -> Result<Option<(String, Position)>> {
        for record in records.iter().rev() {
            if !self.ends.lock().contains_key(record) {
                let block = read_block(conn, (&self.id, &self.ledger), *record)?;
                let last = block.entries.last();
                let end = last
                    .map(|last| (block.shapes[last.shape].table.to_string(), last.key.position()));
                self.ends.lock().insert(*record, end);
            }
            if let Some(end) = self.ends.lock()[record].clone() {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// Whether `position` is not after `bound` in the order of the table, which only `SQLite` knows.
    fn is_through(
        &self,
        conn: &Connection,
        position: &Position,
        bound: &Position,
    ) -> Result<bool, DbError> {
        let (scan, width) = (self.table.scan.over('k'), bound.0.len());
        let row = list(
            scan.terms.iter().zip(width + 1..).map(|(term, n)| format!("?{n} AS {}", term.sql)),
        );
        let sql = format!(
            "SELECT 1 FROM (SELECT {row}) WHERE {}",
            scan.within(&Range::between(None, bound))
        );
        conn.has(WHAT, &sql, params_from_iter(bound.0.iter().chain(&position.0)))
    }
}

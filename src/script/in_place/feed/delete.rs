//! Stores the proposals of a plain `DELETE`: reads the rows for the undo log, and deletes each run of consecutive rowids
//! with one statement. Such a statement cannot abort, so `SQLite` copies no page into a statement journal for it.

use std::time::Instant;

use rusqlite::Connection;

use super::Written;
use crate::analyse::Verb;
use crate::db::{DbError, Doing, KeyKind, Sql, Table};
use crate::in_place::proposal::Proposals;
use crate::runner::log::block::{Block, Entry, Fingerprint, Shape, read_rows};
use crate::statement::key::Key;

/// The most rows that are deleted between two looks at the clock.
const STEP_ROWS_MAX: usize = 128;

const WHAT: &str = "delete rows";

#[derive(Clone, Debug)]
pub(crate) struct Delete {
    table: Table,
    shape: Shape,
    /// Deletes the row at a key.
    one: String,
    /// Deletes the rows between two rowids; `None` for a table without them.
    between: Option<String>,
}

impl Delete {
    pub(super) fn of(table: &Table) -> Self {
        let columns = table.stored_columns().map(|column| column.name.to_string()).collect();
        let (delete, rowid) =
            (format!("DELETE FROM main.{}", table.sql()), &table.scan.terms[0].sql);
        Self {
            shape: Shape {
                table: table.name.clone(),
                verb: Verb::Delete,
                columns,
                guards: Vec::new(),
            },
            one: format!("{delete} WHERE {}", table.scan.is_at()),
            between: (table.key_kind != KeyKind::WithoutRowid)
                .then(|| format!("{delete} WHERE {rowid} BETWEEN ?1 AND ?2")),
            table: table.clone(),
        }
    }

    /// Deletes the rows of the proposals `wanted` that still exist, until the deadline.
    pub(super) fn store(
        &self,
        conn: &Connection,
        proposals: &Proposals,
        wanted: &[usize],
        deadline: Instant,
        keeps_undo: bool,
    ) -> Result<Option<Written>, DbError> {
        let new_block = || Block { shapes: vec![self.shape.clone()], ..Block::default() };
        let (mut written, mut block, mut done) = (Written::default(), new_block(), 0);
        while done < wanted.len() && (done == 0 || Instant::now() < deadline) {
            // The size of a row is not known before it is read, so the first steps are small.
            let step = wanted[done..].iter().take((done + 1).min(STEP_ROWS_MAX));
            let keys: Vec<&Key> = step.map(|at| &proposals.rows[*at].key).collect();
            let before = block.entries.len();
            done += self.read(conn, &keys, &mut block)?;
            let found = &block.entries[before..];
            if self.delete(conn, found)? != found.len() as u64 {
                return Ok(None);
            }
            written.rows += found.len() as u64;
            if block.is_full() {
                written.blocks.push(std::mem::replace(&mut block, new_block()).encode(keeps_undo)?);
            }
        }
        if !block.entries.is_empty() {
            written.blocks.push(block.encode(keeps_undo)?);
        }
        Ok(Some(Written { stopped_at: wanted.get(done).copied(), ..written }))
    }

    /// Deletes the rows at `keys` that still exist, and adds them to `blocks`. Returns how many they are.
    pub fn delete_keys(
        &self,
        conn: &Connection,
        mut keys: &[&Key],
        blocks: &mut Vec<Block>,
    ) -> Result<u64, DbError> {
        let mut deleted = 0;
        while !keys.is_empty() {
            let new_block = || Block { shapes: vec![self.shape.clone()], ..Block::default() };
            let mut block = blocks.pop_if(|last| !last.is_full()).unwrap_or_else(new_block);
            let before = block.entries.len();
            keys = &keys[self.read(conn, &keys[..keys.len().min(STEP_ROWS_MAX)], &mut block)?..];
            deleted += self.delete(conn, &block.entries[before..])?;
            blocks.extend((!block.entries.is_empty()).then_some(block));
        }
        Ok(deleted)
    }

    /// Adds the rows at `keys` to `block` until that is full. Returns how many of the keys are dealt with.
    fn read(&self, conn: &Connection, keys: &[&Key], block: &mut Block) -> Result<usize, DbError> {
        let mut taken = keys.len();
        let keep = &mut |at: usize, old: &[u8]| {
            if block.is_full() {
                taken = taken.min(at);
            } else {
                block.push(0, (keys[at].clone(), None), old, Fingerprint::default());
            }
        };
        read_rows(conn, &self.table, &self.shape, keys, keep).doing(WHAT)?;
        Ok(taken)
    }

    /// Returns how many rows it has deleted.
    fn delete(&self, conn: &Connection, rows: &[Entry]) -> Result<u64, DbError> {
        let are_consecutive = |a: &Entry, b: &Entry| match (&a.key, &b.key, &self.between) {
            (Key::Integer(a), Key::Integer(b), Some(_)) => a.checked_add(1) == Some(*b),
            _ => false,
        };
        let (mut one, mut deleted) = (conn.prepare_cached(&self.one).doing(WHAT)?, 0);
        for run in rows.chunk_by(are_consecutive) {
            deleted += match (&run[0].key, &run[run.len() - 1].key, &self.between) {
                (Key::Integer(first), Key::Integer(last), Some(between)) if first < last => {
                    conn.run(WHAT, between, (first, last))?
                }
                (key, ..) => key.bind(&mut one).and_then(|_| one.raw_execute()).doing(WHAT)? as u64,
            };
        }
        Ok(deleted)
    }
}

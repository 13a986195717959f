//! Keeps an `INSERT .. SELECT` from copying a row that the application's `REPLACE` has removed since it was read.
//!
//! No trigger fires for that row, so the writer looks the rows up again. It does so only after a write that can collide.

use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

use rusqlite::Connection;

use super::proposal::{Piece, Verdict};
use crate::analyse::{Batched, Verb};
use crate::db::quote::chain;
use crate::db::replace::{Collisions, removes_unnoticed};
use crate::db::{DbError, Doing, Sql, Table};
use crate::runner::conflicts::write_log::{WriteLog, label};
use crate::runner::log::block::{Shape, read_rows};
use crate::statement::key::Key;
use crate::text::name::SqlName;

const WHAT: &str = "look for replaced rows";

/// A table that a statement copies, and whose rows can vanish without a note.
pub(crate) struct Replaceable<'t> {
    table: &'t Table,
    /// The condition that a note is of a write that may have removed another row.
    may_collide: String,
    /// The last note that was examined.
    examined: AtomicI64,
    /// The later notes are known to have removed no row.
    suspected: AtomicI64,
}

impl<'t> Replaceable<'t> {
    pub fn of(conn: &Connection, batched: &'t Batched) -> Result<Option<Self>, DbError> {
        let table = match batched.driver().filter(|_| batched.verb == Verb::Insert) {
            Some(table) if removes_unnoticed(conn, table)? => table,
            _ => return Ok(None),
        };
        let is_changed = |name: &String| {
            // Notes name no generated column.
            if table.stored_columns().any(|column| column.name == name) {
                format!("instr(',' || changed, ',{},')", label(name))
            } else {
                "verb = 'update'".to_owned()
            }
        };
        let unique = Collisions::all(conn, table)?;
        let writes = unique.columns().iter().map(is_changed).chain(["verb = 'insert'".to_owned()]);
        let (examined, suspected) = Default::default();
        Ok(Some(Self { table, may_collide: chain(writes, " OR "), examined, suspected }))
    }

    /// Examines the new notes. A transaction calls that before it drains them.
    pub fn examine(&self, conn: &Connection, log: &WriteLog) -> Result<(), DbError> {
        let (last, drained) = log.last_notes(conn)?;
        let sql = || {
            format!("SELECT 1 FROM {} WHERE verb NOT NULL AND ({})", log.notes(), self.may_collide)
        };
        let examined = self.examined.load(Relaxed);
        if drained > examined || last > examined && conn.has(WHAT, &sql(), [])? {
            self.suspected.store(last, Relaxed);
        }
        self.examined.store(last, Relaxed);
        Ok(())
    }

    /// Passes over the proposals before `end` whose row no longer exists.
    pub fn skip_vanished(
        &self,
        conn: &Connection,
        piece: &mut Piece,
        end: usize,
    ) -> Result<(), DbError> {
        if self.suspected.load(Relaxed) <= piece.last_write_id {
            return Ok(());
        }
        let mut keys: Vec<&Key> =
            piece.proposals.rows[piece.next..end].iter().map(|row| &row.key).collect();
        keys.dedup();
        let guards = vec![self.table.key[0].name.to_string()];
        let shape =
            Shape { table: SqlName::default(), verb: Verb::Insert, columns: Vec::new(), guards };
        let mut exists = vec![false; keys.len()];
        read_rows(conn, self.table, &shape, &keys, &mut |at, _| exists[at] = true).doing(WHAT)?;
        for (key, _) in keys.into_iter().zip(exists).filter(|(_, exists)| !exists) {
            piece.verdicts.entry(key.clone()).or_insert(Verdict::Skipped);
        }
        Ok(())
    }
}

//! Deriving again what others have changed: takes noted keys, decides whose each cell is, and derives what is ours.
//!
//! # Invariants
//! Notes are removed in the transaction that acts on them. While a chain of deltas is fed, the keys of what is ours
//! and was decided are remembered in the same transaction, whether or not their value changed: whoever ships left them
//! out while they were noted.

mod cells;
mod notes;
mod sql;

use rusqlite::Connection;

use self::cells::Cells;
use super::or_set::SetWriter;
use super::{Committed, Session, Share};
use crate::db::{DbError, Sql, rows_of};
use crate::error::{Result, RunError};
use crate::layout::{Strategy, Subject, Target};
use crate::state::{ChangeRow, Counters};

/// How many keys are noted and wait.
pub fn rows_dirty(conn: &Connection, n: i64) -> Result<u64, DbError> {
    rows_of(conn, &format!("_dotfill_dirty_{n}"))
}

/// Whether keys are noted and wait.
pub fn any_dirty(conn: &Connection, n: i64) -> Result<bool, DbError> {
    conn.has("look for dirty rows", &format!("SELECT 1 FROM _dotfill_dirty_{n} LIMIT 1"), [])
}

/// What one drain did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Drained {
    /// Notes taken.
    pub notes: u64,
    /// What it did to rows.
    pub counters: Counters,
    /// The scan keys of the rows that it decided, encoded.
    pub keys: Vec<Vec<u8>>,
    /// Whether a cell that was left as it is, and ours, has a clock row.
    pub null_clocks: bool,
}

impl Drained {
    fn join(&mut self, more: Self) {
        self.notes += more.notes;
        self.counters += more.counters;
        self.keys.extend(more.keys);
        self.null_clocks |= more.null_clocks;
    }
}

/// What becomes of a noted cell that is ours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Then {
    /// It is derived again.
    Derive,
    /// It is emptied.
    Clear,
    /// It stays as it is: whoever ships values writes it.
    Leave,
}

/// Drains the noted keys of one change.
#[derive(Debug)]
pub struct Drainer<'a> {
    kind: Kind<'a>,
    then: Then,
}

#[derive(Debug)]
enum Kind<'a> {
    Cells(Box<Cells<'a>>),
    Adds(Box<SetWriter<'a>>),
}

impl<'a> Drainer<'a> {
    /// Drains `subject`; of a column it does `then` with the cells that are ours.
    pub fn new(subject: &'a Subject, migration: &str, then: Then) -> Self {
        match subject {
            Subject::Column(target) => Self::of_cells(target, migration, then),
            Subject::OrSet(target) => {
                Self { kind: Kind::Adds(Box::new(SetWriter::new(target))), then }
            }
        }
    }

    /// Drains the cells of a column.
    pub fn of_cells(target: &'a Target, migration: &str, then: Then) -> Self {
        Self { kind: Kind::Cells(Box::new(Cells::new(target, migration))), then }
    }

    /// Takes the first notes, as many as `share` allows, in one transaction with the counters of `change`.
    pub fn drain(
        &self,
        session: &mut Session<'_>,
        change: &mut ChangeRow,
        share: Share,
    ) -> Result<Committed<Drained>> {
        let done = session.transact_change(change, |conn, change| {
            let drained = self.drain_share(conn, share)?;
            change.counters += drained.counters;
            change.null_clocks |= drained.null_clocks;
            Ok(drained)
        });
        match (done, &self.kind) {
            (Err(RunError::TakenBack { .. }), _) if share.rows > 1 => {
                self.drain(session, change, share.at_most(share.rows / 2))
            }
            (Err(RunError::TakenBack { message }), Kind::Cells(cells)) => {
                let skips = self.then != Then::Leave;
                session.transact_change(change, |conn, change| {
                    change.counters.rows_skipped += 1;
                    cells.pass_over(conn, skips, message)
                })
            }
            (done, _) => done,
        }
    }

    fn drain_share(&self, conn: &Connection, share: Share) -> Result<Drained> {
        if let Kind::Cells(cells) = &self.kind
            && cells.target.strategy == Strategy::Replicate
        {
            // Each call publishes a version of its own.
            return self.drain_in(conn, share.rows);
        }
        let mut drained = Drained::default();
        share.spend(|notes| {
            let more = self.drain_in(conn, notes)?;
            let taken = more.notes;
            drained.join(more);
            Ok::<_, RunError>(taken)
        })?;
        Ok(drained)
    }

    /// Takes at most `limit` notes inside the caller's transaction.
    pub fn drain_in(&self, conn: &Connection, limit: u64) -> Result<Drained> {
        match &self.kind {
            Kind::Cells(cells) => cells.drain_in(conn, limit, self.then),
            Kind::Adds(writer) => writer.drain_in(conn, limit),
        }
    }

    /// Takes at most `limit` notes of a plain table, inside the caller's transaction, before the first cell is filled: a
    /// cell that holds a value is a user's, whatever the notes say. Returns how many it took.
    pub fn settle_in(&self, conn: &Connection, limit: u64) -> Result<u64> {
        match &self.kind {
            Kind::Cells(cells) => cells.settle_in(conn, limit),
            Kind::Adds(_) => Ok(0),
        }
    }
}

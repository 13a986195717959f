//! Writing and verifying what another replica has derived: each row by its key, each batch in one transaction. Derives
//! nothing.
//!
//! # Invariants
//! A cell is written only if it is ours, as `drain` decides it: what others have noted is settled in the transaction that
//! writes, or left to the drain if the replica derives; there a cell that holds another value is noted, and never
//! overwritten. A value whose row is not here is remembered in that transaction too, unless cr-sqlite knows that the row
//! was deleted. A proof reads the data, and never repairs anything.

use std::ops::Range;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use crate::db::crdt::crsqlite::CrTable;
use crate::db::{Datum, DbError, Doing, Sql, cells};
use crate::derived::kind::Subject;
use crate::derived::kind::deltas::{Applied, AppliedCount, Overwrite, Receiving, key};
use crate::derived::kind::orphans::{OrphanSql, adds_without_object};
use crate::derived::kind::rows::Then;
use crate::exchange::segment::{Rows, set_value};
use crate::job::error::Result;
use crate::job::session::{Committed, Session};
use crate::job::state::ChangeRow;

/// Notes that the transaction of a batch settles at most; if there are more, it writes nothing else.
const NOTES: u64 = 500;

/// What a proof of many rows found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShippedProof {
    /// Rows that hold what was shipped.
    pub right: u64,
    /// Rows of others.
    pub user: u64,
    /// Rows that are not here and not remembered: deleted.
    pub deleted: u64,
    /// The numbers of those that are ours and hold something else.
    pub wrong: Vec<usize>,
}

/// Writes and verifies shipped rows of one change.
pub struct Applier {
    subject: Subject,
    migration: String,
    overwrite: Overwrite,
    sql: OrphanSql,
}

impl Applier {
    /// Writes the rows of `subject` that are ours, as far as `overwrite` says; its table is one of cr-sqlite if `cr` says
    /// so.
    pub fn new(
        subject: &Subject,
        migration: &str,
        overwrite: Overwrite,
        cr: Option<&CrTable>,
    ) -> Self {
        let sql = OrphanSql::new(subject.n(), subject.table(), cr);
        Self { subject: subject.clone(), migration: migration.to_owned(), overwrite, sql }
    }

    /// Writes rows of a block, with the counters of `change`; `None` if it came to nothing but settling what others have
    /// noted.
    pub fn write(
        &self,
        session: &mut Session<'_>,
        rows: &Rows,
        range: &Range<usize>,
        change: &mut ChangeRow,
    ) -> Result<Committed<Option<AppliedCount>>> {
        session.transact_change(change, |conn, change| {
            if !self.settle(conn, change)? {
                return Ok(None);
            }
            let done = self.write_in(conn, rows, range.clone(), change)?;
            change.counters.rows_written += done.values;
            Ok(Some(done))
        })
    }

    /// Settles whose the cells are, as others have noted it; false if there is more to be settled.
    fn settle(&self, conn: &Connection, change: &mut ChangeRow) -> Result<bool> {
        if self.overwrite == Overwrite::Missing {
            // It derives, and drains by itself.
            return Ok(true);
        }
        let Some(drainer) = self.subject.drainer(&self.migration, Then::Leave) else {
            return Ok(true);
        };
        let settled = drainer.drain(conn, NOTES)?;
        change.null_clocks |= settled.null_clocks;
        Ok(settled.notes < NOTES)
    }

    fn write_in(
        &self,
        conn: &Connection,
        rows: &Rows,
        range: Range<usize>,
        change: &ChangeRow,
    ) -> Result<AppliedCount> {
        let mut count = AppliedCount::default();
        let mut write = self.subject.require_ship(conn)?.applier(self.to(conn), change)?;
        let any_orphan = format!("SELECT 1 FROM _dotfill_pending_{} LIMIT 1", self.subject.n());
        let mut any_orphan = conn.has("look for orphans", &any_orphan, [])?;
        for i in range {
            let here = write(rows, i)?;
            count += here.unwrap_or_default();
            if here.is_none() {
                let mut key = key(rows, i);
                if !self.is_deleted(conn, &key)? {
                    key.push(rows.value(i).into());
                    let what = "remember a value whose row has not arrived";
                    conn.run(what, &self.sql.add, params_from_iter(key))?;
                    any_orphan = true;
                    continue;
                }
                count.deleted += 1;
            }
            if any_orphan {
                let what = "forget a value whose row has arrived";
                let known = conn.run(what, &self.sql.remove, params_from_iter(key(rows, i)))?;
                count.arrived += u64::from(known > 0 && here.is_some_and(|here| here.written > 0));
            }
        }
        Ok(count)
    }

    /// Whether cr-sqlite knows the row, and that it was deleted: an even causal length.
    fn is_deleted(&self, conn: &Connection, key: &[Datum]) -> Result<bool, DbError> {
        let Some(sql) = &self.sql.causal_length else { return Ok(false) };
        let read = |row: &rusqlite::Row<'_>| row.get::<_, i64>(0);
        let length = conn.first("look for a deleted row", sql, params_from_iter(key), read)?;
        Ok(length.is_some_and(|length| length % 2 == 0))
    }

    /// Verifies rows of a block from the data, in one short snapshot.
    pub fn verify(
        &self,
        conn: &Connection,
        rows: &Rows,
        range: Range<usize>,
    ) -> Result<ShippedProof> {
        // Ends when it is dropped.
        let _snapshot = conn.unchecked_transaction().doing("begin a snapshot")?;
        let mut proof = ShippedProof::default();
        let mut look = self.subject.require_ship(conn)?.finder(self.to(conn))?;
        for i in range {
            match look(rows, i)? {
                Applied::Right => proof.right += 1,
                Applied::User => proof.user += 1,
                Applied::Wrong => proof.wrong.push(i),
                Applied::Absent => {
                    let key = params_from_iter(key(rows, i));
                    let is_orphan = conn.has("look for orphans", &self.sql.find, key)?;
                    proof.deleted += u64::from(!is_orphan);
                }
            }
        }
        Ok(proof)
    }

    /// At most `limit` remembered rows after the key `after`, in order.
    pub fn orphans(
        &self,
        conn: &Connection,
        after: Option<&[Datum]>,
        limit: u64,
    ) -> Result<Rows, DbError> {
        let keys = self.subject.table().key.len();
        let mut rows = Rows::new(keys);
        let sql = &self.sql.select[usize::from(after.is_some())];
        for row in keys_after(conn, ("read the orphans", sql), after, limit)? {
            rows.push(row[..keys].iter().map(Datum::as_ref), row[keys].as_ref());
        }
        Ok(rows)
    }

    /// Whether a row has arrived whose value is remembered.
    pub fn has_arrived(&self, conn: &Connection) -> Result<bool, DbError> {
        conn.has("look for rows that have arrived", &self.sql.any_arrived, [])
    }

    /// At most `limit` keys of adds after the key `after` whose object is not here.
    pub fn adds_without_object(
        &self,
        conn: &Connection,
        after: Option<&[Datum]>,
        limit: u64,
    ) -> Result<Vec<Vec<Datum>>, DbError> {
        let Some(adds) = self.subject.store() else { return Ok(Vec::new()) };
        let sql = adds_without_object(self.subject.table(), adds, after.is_some());
        keys_after(conn, ("look for adds without an object", &sql), after, limit)
    }

    /// Deletes the adds of ours of these objects, as far as they are still not here.
    pub fn clear_adds(
        &self,
        conn: &Connection,
        change: &ChangeRow,
        keys: &[Vec<Datum>],
    ) -> Result<()> {
        let mut write = self.subject.require_ship(conn)?.applier(self.to(conn), change)?;
        let (mut rows, empty) = (Rows::new(self.subject.table().key.len()), set_value(Vec::new()));
        for key in keys {
            if !self.to(conn).has_row(key)? {
                rows.push(key.iter().map(Datum::as_ref), ValueRef::Blob(&empty));
                write(&rows, rows.len() - 1)?;
            }
        }
        Ok(())
    }

    fn to<'c>(&'c self, conn: &'c Connection) -> Receiving<'c> {
        Receiving { conn, overwrite: self.overwrite, exists: &self.sql.exists }
    }
}

/// What a statement selects after a key, at most `limit` rows.
fn keys_after(
    conn: &Connection,
    (what, sql): (&str, &str),
    after: Option<&[Datum]>,
    limit: u64,
) -> Result<Vec<Vec<Datum>>, DbError> {
    let limit = Datum::Integer(limit.cast_signed());
    let parameters = params_from_iter(after.unwrap_or_default().iter().chain([&limit]));
    conn.all(what, sql, parameters, cells)
}

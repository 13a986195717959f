//! Writing and proving what another replica has derived: each row by its key, each batch in one transaction. Derives
//! nothing.
//!
//! # Invariants
//! A cell is written only if it is ours, as `drain` decides it: what others have noted is settled in the transaction that
//! writes, or left to the drain if the replica derives; there a cell that holds another value is noted, and never
//! overwritten. A value whose row is not here is remembered in that transaction too, unless cr-sqlite knows that the row
//! was deleted. A proof reads the data, and never repairs anything.
//!
//! The adds of ours of an object become those that were shipped. Of one whose epoch is closed *here* nothing is written:
//! its adds are this replica's own state, and what a chain brings may be older than what was decided. If the object is
//! not here, its adds of ours are deleted.

use std::ops::{AddAssign, Range};

use rusqlite::types::ToSqlOutput;
use rusqlite::{Connection, Statement, params_from_iter};

use super::drain::{Drainer, Then};
use super::or_set::SetWriter;
use super::{Committed, Session};
use crate::db::{Datum, DbError, Doing, Sql, expr, is_row_error, rows_of};
use crate::delta::{Rows, set_elements};
use crate::error::{Result, RunError};
use crate::layout::crsqlite::{ClockSql, CrTable};
use crate::layout::or_set::SetTarget;
use crate::layout::{
    ApplySql, Filter, Overwrite, PendingSql, Subject, Target, add_key, adds_without_object,
};
use crate::scan::or_set::is_clocked;
use crate::split::Position;
use crate::state::ChangeRow;

/// Notes that the transaction of a batch settles at most; if there are more, it writes nothing else.
const NOTES: u64 = 500;

/// What became of rows that were written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppliedCount {
    /// Rows that were changed.
    pub written: u64,
    /// Cells written, or adds.
    pub values: u64,
    /// Of the rows changed, those whose value was remembered.
    pub arrived: u64,
    /// Rows that are not here because they were deleted.
    pub deleted: u64,
    /// Rows of ours that hold another value though the replica derives: noted, to be derived again.
    pub noted: u64,
}

impl AddAssign for AppliedCount {
    fn add_assign(&mut self, more: Self) {
        self.written += more.written;
        self.values += more.values;
        self.arrived += more.arrived;
        self.deleted += more.deleted;
        self.noted += more.noted;
    }
}

/// What a proof finds at the place of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    /// What was shipped.
    Right,
    /// Something of others.
    User,
    /// Something else, though it is ours.
    Wrong,
    /// No row.
    Absent,
}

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

/// Does something with one row of a block.
type ForRow<'c, T, E> = Box<dyn FnMut(&Rows, usize) -> Result<T, E> + 'c>;

/// Writes and proves shipped rows of one change.
pub struct Applier {
    subject: Subject,
    migration: String,
    overwrite: Overwrite,
    sql: PendingSql,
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
        let sql = PendingSql::new(subject.n(), subject.table(), cr);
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
        let Subject::Column(target) = &self.subject else { return Ok(true) };
        if self.overwrite == Overwrite::Missing {
            // It derives, and drains by itself.
            return Ok(true);
        }
        let settled =
            Drainer::of_cells(target, &self.migration, Then::Leave).drain_in(conn, NOTES)?;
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
        let mut write = match &self.subject {
            Subject::Column(target) => self.cell_writer(conn, target, change)?,
            Subject::OrSet(target) => self.add_writer(conn, target),
        };
        let any_pending = format!("SELECT 1 FROM _dotfill_pending_{} LIMIT 1", self.subject.n());
        let mut any_pending = conn.has("look for orphans", &any_pending, [])?;
        for i in range {
            let here = write(rows, i)?;
            count += here.unwrap_or_default();
            if here.is_none() {
                let mut key = key(rows, i);
                if !self.is_deleted(conn, &key)? {
                    key.push(rows.value(i).into());
                    let what = "remember a value whose row has not arrived";
                    conn.run(what, &self.sql.add, params_from_iter(key))?;
                    any_pending = true;
                    continue;
                }
                count.deleted += 1;
            }
            if any_pending {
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

    fn is_here(&self, conn: &Connection, key: &[Datum]) -> Result<bool, DbError> {
        conn.has("look for a row", &self.sql.exists, params_from_iter(key))
    }

    /// Writes cells in a transaction of `conn`; `None` of a row that is not here.
    fn cell_writer<'c>(
        &'c self,
        conn: &'c Connection,
        target: &'c Target,
        change: &ChangeRow,
    ) -> Result<ForRow<'c, Option<AppliedCount>, RunError>, DbError> {
        let what = "write a shipped value";
        let sql = ApplySql::new(target, self.overwrite);
        let mut update =
            conn.prepare_cached(&sql.update(Filter::now(conn, target)?)).doing(what)?;
        let note = (self.overwrite == Overwrite::Missing).then(|| sql.note_differing());
        // A row without a value stays known as refused if it was derived.
        let refuse = target.skip_errors.then(|| add_key(target, &target.refused_table()));
        // Others' clock rows make the cell theirs, unless ours is kept.
        let keeps = |cr: &&CrTable| cr.alter_stamps || change.null_clocks;
        let clock = target.layout.crsqlite().filter(keeps).map(|cr| ClockSql::new(cr, target));
        Ok(Box::new(move |rows, i| {
            bind(&mut update, rows, i)?;
            let written = match update.raw_execute() {
                Err(error) if is_row_error(&error) => {
                    return Err(self.refused(rows, i, expr::plain(&error)));
                }
                other => other.doing(what)? as u64,
            };
            let mut count = AppliedCount { written, values: written, ..AppliedCount::default() };
            if written == 0 {
                if !self.is_here(conn, &key(rows, i))? {
                    return Ok(None);
                }
                if let Some(note) = &note {
                    let row = key(rows, i).into_iter().chain([rows.value(i).into()]);
                    let what = "note a row that is to be derived again";
                    count.noted = conn.run(what, note, params_from_iter(row))?;
                }
            } else if let Some(clock) = &clock {
                clock.keep_managed(conn, &key(rows, i))?;
            }
            if let Some(refuse) = &refuse
                && target.is_empty_value(&rows.value(i).into())
            {
                let what = "remember a row that was skipped";
                conn.run(what, refuse, params_from_iter(key(rows, i)))?;
            }
            Ok(Some(count))
        }))
    }

    /// The same with sets. A replica that derives only notes what differs, and derives it from its own old form.
    fn add_writer<'c>(
        &'c self,
        conn: &'c Connection,
        target: &'c SetTarget,
    ) -> ForRow<'c, Option<AppliedCount>, RunError> {
        let writer = SetWriter::new(target);
        Box::new(move |rows, i| {
            let key = key(rows, i);
            let Some(mut set) = rows.value(i).as_blob().ok().and_then(set_elements) else {
                return Err(self.refused(rows, i, "it is no set".to_owned()));
            };
            let mut count = AppliedCount::default();
            let is_here = self.is_here(conn, &key)?;
            if is_here && !target.is_followed() {
                return Ok(Some(count));
            }
            if !is_here {
                set.clear();
            }
            let difference = writer.difference(conn, &key, set)?;
            if self.overwrite == Overwrite::Differing {
                count.values = writer.set(conn, &key, &difference)?;
                count.written = u64::from(count.values > 0 || !difference.only_lacks());
            } else if is_here && !difference.is_empty() {
                let (what, sql) = ("note an object that is to be derived again", &writer.sql);
                if !conn.has(what, &sql.is_noted, params_from_iter(&key))? {
                    count.noted = conn.run(what, &sql.note, params_from_iter(&key))?;
                }
            }
            Ok(is_here.then_some(count))
        })
    }

    /// Proves rows of a block from the data, in one short snapshot.
    pub fn prove(
        &self,
        conn: &Connection,
        rows: &Rows,
        range: Range<usize>,
    ) -> Result<ShippedProof, DbError> {
        // Ends when it is dropped.
        let _snapshot = conn.unchecked_transaction().doing("begin a snapshot")?;
        let mut proof = ShippedProof::default();
        let mut look = match &self.subject {
            Subject::Column(target) => self.cell_prover(conn, target)?,
            Subject::OrSet(target) => self.add_prover(conn, target),
        };
        for i in range {
            match look(rows, i)? {
                Found::Right => proof.right += 1,
                Found::User => proof.user += 1,
                Found::Wrong => proof.wrong.push(i),
                Found::Absent => {
                    let key = params_from_iter(key(rows, i));
                    let is_pending = conn.has("look for orphans", &self.sql.find, key)?;
                    proof.deleted += u64::from(!is_pending);
                }
            }
        }
        Ok(proof)
    }

    fn cell_prover<'c>(
        &self,
        conn: &'c Connection,
        target: &Target,
    ) -> Result<ForRow<'c, Found, DbError>, DbError> {
        const FOUND: [Found; 3] = [Found::Right, Found::Wrong, Found::User];
        let what = "look for shipped rows";
        let sql = ApplySql::new(target, self.overwrite).look();
        let mut look = conn.prepare_cached(&sql).doing(what)?;
        Ok(Box::new(move |rows, i| {
            bind(&mut look, rows, i)?;
            let mut found = look.raw_query();
            let Some(row) = found.next().doing(what)? else { return Ok(Found::Absent) };
            Ok(FOUND[row.get::<_, usize>(0).doing(what)?])
        }))
    }

    fn add_prover<'c>(
        &'c self,
        conn: &'c Connection,
        target: &'c SetTarget,
    ) -> ForRow<'c, Found, DbError> {
        let writer = SetWriter::new(target);
        Box::new(move |rows, i| {
            let key = key(rows, i);
            if !self.is_here(conn, &key)? {
                return Ok(Found::Absent);
            }
            if self.overwrite == Overwrite::Missing {
                // Its adds are those of its own old form, or it is noted.
                return Ok(Found::Right);
            }
            if !target.is_followed() {
                return Ok(Found::User);
            }
            let set = rows.value(i).as_blob().ok().and_then(set_elements).unwrap_or_default();
            let difference = writer.difference(conn, &key, set)?;
            let mut right = difference.only_lacks();
            for (element, dot) in &difference.missing {
                // What others have written or deleted stays theirs.
                right &= is_clocked(conn, &writer.sql, &key, element, &(*dot).into())?;
            }
            Ok(if right { Found::Right } else { Found::Wrong })
        })
    }

    /// At most `limit` remembered rows after the key `after`, in order.
    pub fn pending(
        &self,
        conn: &Connection,
        after: Option<&[Datum]>,
        limit: u64,
    ) -> Result<Rows, DbError> {
        let keys = self.subject.table().key.len();
        let mut rows = Rows::new(keys);
        let sql = &self.sql.select[usize::from(after.is_some())];
        for row in keys_after(conn, ("read the orphans", sql), after, limit, keys + 1)? {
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
        let Subject::OrSet(target) = &self.subject else { return Ok(Vec::new()) };
        let sql = adds_without_object(target, after.is_some());
        let keys = target.table.key.len();
        keys_after(conn, ("look for adds without an object", &sql), after, limit, keys)
    }

    /// Deletes the adds of ours of these objects, as far as they are still not here.
    pub fn clear_adds(&self, conn: &Connection, keys: &[Vec<Datum>]) -> Result<()> {
        let Subject::OrSet(target) = &self.subject else { return Ok(()) };
        let writer = SetWriter::new(target);
        for key in keys {
            if !self.is_here(conn, key)? {
                writer.set(conn, key, &writer.difference(conn, key, Vec::new())?)?;
            }
        }
        Ok(())
    }

    /// The database refuses row `i`.
    pub fn refused(&self, rows: &Rows, i: usize, message: String) -> RunError {
        let key = Position(key(rows, i)).to_string();
        RunError::Value { table: self.subject.table().name.clone(), key, message }
    }
}

/// How many values wait for their row; none if there is no table of them.
pub fn orphans(conn: &Connection, n: i64) -> Result<u64, DbError> {
    rows_of(conn, &format!("_dotfill_pending_{n}"))
}

/// The key of a row.
pub fn key(rows: &Rows, i: usize) -> Vec<Datum> {
    rows.key(i).map(Datum::from).collect()
}

/// What a statement selects after a key, at most `limit` rows.
fn keys_after(
    conn: &Connection,
    (what, sql): (&str, &str),
    after: Option<&[Datum]>,
    limit: u64,
    columns: usize,
) -> Result<Vec<Vec<Datum>>, DbError> {
    let limit = Datum::Integer(limit.cast_signed());
    let parameters = params_from_iter(after.unwrap_or_default().iter().chain([&limit]));
    conn.all(what, sql, parameters, |row| (0..columns).map(|i| row.get(i)).collect())
}

/// Binds the key of a row, then its value.
fn bind(statement: &mut Statement<'_>, rows: &Rows, i: usize) -> Result<(), DbError> {
    for (at, value) in rows.key(i).chain([rows.value(i)]).enumerate() {
        let bound = statement.raw_bind_parameter(at + 1, ToSqlOutput::Borrowed(value));
        bound.doing("write a shipped value")?;
    }
    Ok(())
}

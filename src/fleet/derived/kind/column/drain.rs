//! Deriving the dirty cells of a column again.
//!
//! A user's cell stands in the table of users' keys from the transaction on that decides it, so that neither
//! the fill nor verification takes it for a managed one. In a plain table no cell is derived while later
//! notes of its row wait: they may tell more.

mod sql;

use rusqlite::{Connection, params_from_iter};

use self::sql::DrainSql;
use super::Target;
use super::arrival::Found;
use super::clock::ClockSql;
use super::owner::{Cell, Claim};
use super::write::row_failed;
use crate::db::crdt::crsqlite::{ClockWrites, Publisher};
use crate::db::quote::ident;
use crate::db::{Datum, DbError, Position, Sql, encoded};
use crate::derived::kind::Drain;
use crate::derived::kind::reship::Reship;
use crate::derived::kind::rows::{Drained, Then};
use crate::job::error::{Result, RunError};
use crate::job::state::{Counters, Strategy};

/// The cells of one target.
#[derive(Debug)]
pub(crate) struct Cells<'a> {
    pub target: &'a Target,
    migration: String,
    pub sql: DrainSql,
    /// If clock rows tell whose a cell is.
    pub clock: Option<ClockSql>,
    then: Then,
}

impl<'a> Cells<'a> {
    pub fn new(target: &'a Target, migration: &str, then: Then) -> Self {
        Self {
            target,
            migration: migration.to_owned(),
            sql: DrainSql::new(target),
            clock: target.layout.crsqlite().map(|cr| ClockSql::new(cr, target)),

            then,
        }
    }

    pub(crate) fn drain_in(&self, conn: &Connection, limit: u64, then: Then) -> Result<Drained> {
        let noted = self.take(conn, limit)?;
        let mut drained = Drained::default();
        let Some(last) = noted.last else { return Ok(drained) };
        if self.clock.is_none() {
            self.keep_claims(conn, &noted.keys)?;
        }
        let find = match &self.clock {
            Some(clock) => clock.find(&Publisher::ordinals(conn, &self.migration)?),
            None => String::new(),
        };
        let reship = Reship::kept(conn, self.target.n, &self.target.table)?;
        let mut batch = Batch { conn, last, find, then, publisher: None, reship };
        for (key, claim) in &noted.keys {
            if self.clock.is_some() || *claim != Claim::Gone {
                self.decide(&mut batch, key, *claim, &mut drained)?;
            }
        }
        drained.notes = conn.run("remove the marks of derived rows", &self.sql.remove, [last])?;
        Ok(drained)
    }

    /// Decides the rows that have a noted key: one, but for keys that hold a NULL.
    fn decide(
        &self,
        batch: &mut Batch<'_>,
        key: &[Datum],
        claim: Claim,
        drained: &mut Drained,
    ) -> Result<()> {
        let conn = batch.conn;
        if self.target.skip_errors {
            on_key(conn, &self.sql.remove_refused, key)?;
        }
        let read = |row: &rusqlite::Row<'_>| {
            let scan = (1..=self.target.table.scan.terms.len()).map(|i| row.get(i));
            Ok((row.get::<_, Datum>(0)?, Position(scan.collect::<Result<_, _>>()?)))
        };
        let rows = conn.all("look at a dirty row", &self.sql.rows, params_from_iter(key), read)?;
        if rows.is_empty() {
            return Ok(self.row_is_gone(batch, key)?);
        }
        drained.keys.extend(rows.iter().map(|(_, position)| encoded(&position.0)));
        let mut is_ours = false;
        for (cell, position) in rows {
            let owner = self.owner((conn, &batch.find), key, claim, &cell)?;
            if self.clock.is_some() {
                let user = owner == Cell::User;
                on_key(conn, if user { &self.sql.add_user } else { &self.sql.remove_user }, key)?;
            } else if self.is_waiting(batch, key)? {
                // Later notes tell more of the row; they decide it.
                continue;
            }
            is_ours |= owner != Cell::User;
            let row = NotedRow { key, position: &position, cell: &cell };
            match (owner, batch.then) {
                (Cell::User, _) => {}
                (_, Then::Derive) => match self.derive(batch, &row, &mut drained.counters) {
                    Err(RunError::Row { .. }) if self.postpone(batch, &row)? => {
                        drained.postponed += 1;
                    }
                    derived => derived?,
                },
                (_, Then::Clear) => {
                    self.set(conn, &position, &self.emptied(conn, &position)?)?;
                    if let (Some(clock), Strategy::Derive) = (&self.clock, self.target.strategy) {
                        clock.give_back(conn, key)?;
                    }
                }
                (owner, Then::Leave) => {
                    drained.null_clocks |= owner == Cell::Inserted;
                    self.prepare_for_fill(conn, key)?;
                }
            }
        }
        if let (Some(reship), Then::Derive, true) = (&batch.reship, batch.then, is_ours) {
            reship.add(conn, key)?;
        }
        Ok(())
    }

    /// Writes the clock row of a cell that is left to a fill, if the pass over the clock table may have missed it.
    fn prepare_for_fill(&self, conn: &Connection, key: &[Datum]) -> Result<(), DbError> {
        match self.clock.as_ref().zip(self.target.derived_in()) {
            Some((clock, cr)) if cr.clock_writes != ClockWrites::WithCells => {
                clock.keep_managed(conn, key)
            }
            _ => Ok(()),
        }
    }

    /// No row has the key. A plain table keeps its claim: the row may have got another key, or a rollback may
    /// restore it.
    fn row_is_gone(&self, batch: &Batch<'_>, key: &[Datum]) -> Result<(), DbError> {
        if self.clock.is_none() {
            return Ok(());
        }
        on_key(batch.conn, &self.sql.remove_user, key)
    }

    fn is_waiting(&self, batch: &Batch<'_>, key: &[Datum]) -> Result<bool, DbError> {
        let last = Datum::Integer(batch.last);
        let note = params_from_iter(key.iter().chain([&last]));
        batch.conn.has("look for dirty rows", &self.sql.waiting, note)
    }

    fn postpone(&self, batch: &Batch<'_>, row: &NotedRow<'_>) -> Result<bool, DbError> {
        self.target.postpone_if_incomplete(batch.conn, row.position, Found::Dirty)
    }

    fn derive(
        &self,
        batch: &mut Batch<'_>,
        row: &NotedRow<'_>,
        counters: &mut Counters,
    ) -> Result<()> {
        let conn = batch.conn;
        let replicate = self.target.strategy == Strategy::Replicate;
        if replicate && !self.target.is_empty_value(row.cell) {
            // Published: a second value at version 0 would not win where the first one arrived.
            return Ok(());
        }
        let value = self.value(conn, row.position, counters)?;
        let written = match self.set(conn, row.position, &value) {
            Err(RunError::Row { .. }) if self.target.skip_errors => {
                counters.rows_skipped += 1;
                return self.refused(conn, row);
            }
            written => written?,
        };
        counters.rows_written += written;
        let Some(clock) = &self.clock else { return Ok(()) };
        if replicate && written > 0 {
            let to = match batch.publisher {
                Some(to) => to,
                None => *batch.publisher.insert(Publisher::advance(conn, &self.migration)?),
            };
            clock.publish(conn, row.key, to, counters.change_records_written.cast_signed())?;
            counters.change_records_written += 1;
        } else if !replicate && self.target.is_unwritten_value(&value) {
            clock.lower(conn, row.key)?;
        } else if !replicate {
            clock.keep_managed(conn, row.key)?;
        }
        Ok(())
    }

    /// The table refuses the derived value: what the cell holds was derived from an older source, and goes if it may.
    fn refused(&self, conn: &Connection, row: &NotedRow<'_>) -> Result<()> {
        on_key(conn, &self.sql.add_refused, row.key)?;
        match self.set(conn, row.position, &self.emptied(conn, row.position)?) {
            Ok(_) | Err(RunError::Row { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The derived value; that of an empty cell if the expression fails and the row is skipped, so that replicas with the
    /// same source have the same cell.
    fn value(&self, conn: &Connection, at: &Position, counters: &mut Counters) -> Result<Datum> {
        match conn.value("derive a dirty row", &self.sql.value, params_from_iter(&at.0)) {
            Err(error) if error.is_row_error() && self.target.skip_errors => {
                counters.rows_skipped += 1;
                self.emptied(conn, at)
            }
            value => value.map_err(|error| row_failed(conn, self.target, at, error)),
        }
    }

    /// What the cell holds once no value of ours is in it: what it does already if it is empty.
    fn emptied(&self, conn: &Connection, at: &Position) -> Result<Datum> {
        Ok(conn.value("look at a dirty row", &self.sql.emptied, params_from_iter(&at.0))?)
    }

    fn set(&self, conn: &Connection, at: &Position, value: &Datum) -> Result<u64> {
        let what = format!("write {}", ident(&self.target.column));
        conn.run(&what, &self.sql.set, params_from_iter(at.0.iter().chain([value])))
            .map_err(|error| row_failed(conn, self.target, at, error))
    }
}

pub(crate) fn on_key(conn: &Connection, sql: &str, key: &[Datum]) -> Result<(), DbError> {
    conn.run("remember user-owned cells", sql, params_from_iter(key)).map(drop)
}

/// What is the same for every row of a batch.
struct Batch<'c> {
    conn: &'c Connection,
    /// The id of the last note that was taken.
    last: i64,
    /// The statement that finds whose a cell is by its clock row.
    find: String,
    then: Then,
    publisher: Option<Publisher>,
    /// If a chain of deltas is to have derived rows again.
    reship: Option<Reship>,
}

/// A row that has a noted key.
struct NotedRow<'r> {
    key: &'r [Datum],
    position: &'r Position,
    cell: &'r Datum,
}

impl Drain for Cells<'_> {
    fn drain(&self, conn: &Connection, limit: u64) -> Result<Drained> {
        self.drain_in(conn, limit, self.then)
    }

    fn pass_over(&self, conn: &Connection, message: String) -> Result<Drained> {
        let noted = self.take(conn, 1)?.keys;
        if !self.target.skip_errors || self.then == Then::Leave {
            let key = Position(noted.into_iter().next().map_or_default(|(key, _)| key));
            let table = self.target.table.name.clone();
            return Err(RunError::Row { table: table.into(), key: key.to_string(), message });
        }
        let drained = self.drain_in(conn, 1, Then::Leave)?;
        noted.iter().try_for_each(|(key, _)| on_key(conn, &self.sql.add_refused, key))?;
        Ok(drained)
    }
}

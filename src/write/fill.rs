//! Filling: ranges by the writer's own statements, or what readers have derived.

use std::collections::HashMap;

use rusqlite::types::ToSql;
use rusqlite::{Connection, params_from_iter};

use super::or_set::SetWriter;
use super::{Committed, Session};
use crate::db::{DbError, Doing, Sql, Table, encoded, expr, is_row_error};
use crate::error::{Result, RunError};
use crate::layout::crsqlite::{CrTable, Publisher};
use crate::layout::{FillSql, Filter, Strategy, Subject, Target};
use crate::scan::ChangeBatch;
use crate::split::{Position, Range};
use crate::state::{ChangeRow, Counters};

/// What is to be written next.
#[derive(Clone, Debug)]
pub enum Input {
    /// A range whose values the writer derives.
    Range(Range),
    /// What readers have derived.
    Derived(ChangeBatch),
}

impl Input {
    /// Its range.
    pub fn range(&self) -> &Range {
        match self {
            Self::Range(range) => range,
            Self::Derived(batch) => &batch.range,
        }
    }

    /// How many rows are written for it, at most.
    pub fn writes(&self) -> u64 {
        match self {
            Self::Range(range) => range.rows,
            Self::Derived(batch) => batch.writes(),
        }
    }

    /// Whether a part of it can be written by itself.
    pub fn is_divisible(&self) -> bool {
        match self {
            Self::Range(range) => range.rows > 1,
            Self::Derived(batch) => batch.rows.len() > 1,
        }
    }

    /// Cuts off what about so many rows are written for; the second part is the rest, if there may be one.
    pub fn cut(
        self,
        conn: &Connection,
        table: &Table,
        writes: u64,
    ) -> Result<(Self, Option<Self>), DbError> {
        Ok(match self {
            Self::Range(range) => {
                let (range, rest) = range.cut(conn, table, writes)?;
                (Self::Range(range), rest.map(Self::Range))
            }
            Self::Derived(batch) => {
                let (batch, rest) = batch.split_at(writes);
                (Self::Derived(batch), rest.map(Self::Derived))
            }
        })
    }

    /// Takes back what [`Self::cut`] has cut off.
    pub fn join(&mut self, rest: Self) {
        match (self, rest) {
            (Self::Derived(batch), Self::Derived(rest)) => batch.join(rest),
            (Self::Range(range), rest) => range.join(rest.range().clone()),
            (Self::Derived(batch), Self::Range(rest)) => batch.range.join(rest),
        }
    }
}

/// Keys that the drain has decided, by the epoch in which it did: what readers have derived from an older snapshot must
/// not overwrite them.
pub(super) type DrainedKeys = HashMap<Vec<u8>, u64>;

/// Whether a row was drained after the snapshot that a batch of `epoch` was read from.
pub(super) fn is_drained(drained: &DrainedKeys, key: &Position, epoch: u64) -> bool {
    !drained.is_empty() && drained.get(&encoded(&key.0)).is_some_and(|at| *at > epoch)
}

/// Fills one change, in order, and keeps its row of `_dotfill_changes`.
pub struct Filler<'a> {
    subject: &'a Subject,
    /// The change as it was last committed.
    pub change: ChangeRow,
    drained: DrainedKeys,
}

impl<'a> Filler<'a> {
    /// Fills `subject`, whose state is `change`.
    pub fn new(subject: &'a Subject, change: ChangeRow) -> Self {
        Self { subject, change, drained: HashMap::new() }
    }

    /// Remembers that the drain of `epoch` has decided these keys.
    pub fn note_drained(&mut self, keys: impl IntoIterator<Item = Vec<u8>>, epoch: u64) {
        self.drained.extend(keys.into_iter().map(|key| (key, epoch)));
    }

    /// Forgets keys drained in `epoch` and before: no batch of an older snapshot is on its way.
    pub fn forget_drained(&mut self, epoch: u64) {
        self.drained.retain(|_, at| *at > epoch);
    }

    /// Writes it, with the checkpoint, in one transaction; in several if the database takes that back because of a row
    /// that it does not name.
    pub fn write(
        &mut self,
        session: &mut Session<'_>,
        input: &Input,
    ) -> Result<Committed<Counters>> {
        let (subject, drained, schema) = (self.subject, &self.drained, session.schema_version());
        let done = session.transact_change(&mut self.change, |conn, change| {
            let count = match subject {
                Subject::Column(target) => {
                    Batch { conn, target, sql: &FillSql::new(target), change }.write(input, drained)
                }
                Subject::OrSet(target) => SetWriter::new(target).append(conn, input, drained),
            }?;
            Ok(advance(change, input.range(), count, schema))
        });
        match done {
            Err(RunError::TakenBack { message }) => {
                self.write_halves(session, input.range(), message)
            }
            done => done,
        }
    }

    /// Fills a range whose transaction was taken back, until the row that is the cause is alone.
    fn write_halves(
        &mut self,
        session: &mut Session<'_>,
        range: &Range,
        message: String,
    ) -> Result<Committed<Counters>> {
        let table = self.subject.table();
        let rows = range.one_by_one(session.conn(), table)?;
        if let [_, .., _] = rows[..] {
            let (half, through) = (rows.len() as u64 / 2, &rows[rows.len() / 2 - 1].through);
            let rest = Range {
                after: Some(through.clone()),
                through: range.through.clone(),
                rows: range.rows.saturating_sub(half),
            };
            let (after, through) = (range.after.clone(), through.clone());
            let first = Range { after, through, rows: range.rows.min(half) };
            let first = self.write(session, &Input::Range(first))?;
            let rest = self.write(session, &Input::Range(rest))?;
            return Ok(rest.after(&first).map(|mut rest| {
                rest += first.value;
                rest
            }));
        }
        let skips = match self.subject {
            Subject::Column(target) if target.skip_errors => Some(target),
            Subject::Column(_) | Subject::OrSet(_) => None,
        };
        if let (Some(row), None) = (rows.first(), skips) {
            let key = row.through.key(session.conn(), table)?.to_string();
            return Err(RunError::Row { table: table.name.clone(), key, message });
        }
        let schema = session.schema_version();
        session.transact_change(&mut self.change, |conn, change| {
            for (row, target) in rows.iter().zip(skips) {
                refuse(conn, &FillSql::new(target), &row.through)?;
            }
            let count = Counters { rows_skipped: rows.len() as u64, ..Counters::default() };
            Ok(advance(change, range, count, schema))
        })
    }
}

/// Moves the checkpoint behind a range, with what was done there.
fn advance(change: &mut ChangeRow, range: &Range, count: Counters, schema: i64) -> Counters {
    change.checkpoint = Some(range.through.to_text());
    change.checkpoint_schema = Some(schema);
    let count = Counters { rows_passed: range.rows, ..count };
    change.counters += count;
    count
}

/// The table has refused a value: the proof must not take the row for one that was forgotten.
fn refuse(conn: &Connection, sql: &FillSql<'_>, at: &Position) -> Result<(), DbError> {
    conn.run("remember a refused value", &sql.refuse(), params_from_iter(&at.0)).map(drop)
}

/// One batch of a column inside its transaction.
pub(super) struct Batch<'a> {
    pub conn: &'a Connection,
    pub target: &'a Target,
    pub sql: &'a FillSql<'a>,
    pub change: &'a ChangeRow,
}

impl Batch<'_> {
    fn write(&self, input: &Input, drained: &DrainedKeys) -> Result<Counters> {
        match input {
            Input::Derived(batch) if self.target.strategy != Strategy::Replicate => {
                self.apply(batch, drained)
            }
            // Change records are written by range: the values are derived again.
            Input::Range(_) | Input::Derived(_) => self.update(input.range()),
        }
    }

    pub(super) fn update(&self, range: &Range) -> Result<Counters> {
        let filter = Filter::now(self.conn, self.target)?;
        match self.statements(range, filter) {
            Err(error) if error.is_row_error() && !self.is_over() => self.row_by_row(range, filter),
            other => Ok(other?),
        }
    }

    /// Whether a statement has ended the transaction: what is written then stays, whatever
    /// becomes of the batch.
    fn is_over(&self) -> bool {
        self.conn.is_autocommit()
    }

    /// Executes a statement over a range.
    fn run(&self, range: &Range, sql: &str, extra: &[&dyn ToSql]) -> Result<u64, DbError> {
        let values = params_from_iter(range.parameters().chain(extra.iter().copied()));
        self.conn.run(&format!("fill rows up to {}", range.through), sql, values)
    }

    /// Executes a statement that writes clock rows. A row that cr-sqlite has never seen has no key
    /// number yet, and gets one.
    fn write_clocks(
        &self,
        cr: &CrTable,
        range: &Range,
        sql: &str,
        extra: &[&dyn ToSql],
    ) -> Result<u64, DbError> {
        // Has the records of this statement counted from 0.
        let start = || {
            self.conn.value::<i64>("count change records", "SELECT dotfill_seq(-1)", []).map(drop)
        };
        start()?;
        match self.run(range, sql, extra) {
            Err(error) if error.is_row_error() => {
                let within = self.sql.range.within(range.bounded());
                self.run(range, &cr.create_keys(self.target, &within), &[])?;
                start()?;
                self.run(range, sql, extra)
            }
            other => other,
        }
    }

    /// Has what was filled stay managed, if clock rows tell of it.
    fn keep_managed(&self, range: &Range, filter: Filter) -> Result<(), DbError> {
        let keeps = |cr: &&CrTable| cr.alter_stamps || self.change.null_clocks;
        let Some(cr) = self.target.layout.crsqlite().filter(keeps) else { return Ok(()) };
        let sql = self.sql.keep_managed(cr, range.bounded(), filter);
        self.write_clocks(cr, range, &sql, &[]).map(drop)
    }

    /// The statements of a batch. One that fails has changed nothing; those before it are undone
    /// by the savepoint.
    fn statements(&self, range: &Range, filter: Filter) -> Result<Counters, DbError> {
        let bounded = range.bounded();
        let update = self.sql.update(bounded, filter);
        let replicates = self.target.strategy == Strategy::Replicate;
        let Some(cr) = self.target.layout.crsqlite().filter(|_| replicates) else {
            let rows_written = self.run(range, &update, &[])?;
            self.keep_managed(range, filter)?;
            return Ok(Counters { rows_written, ..Counters::default() });
        };
        self.conn.execute_batch("SAVEPOINT batch").doing("begin a batch")?;
        let all = || {
            let publisher = Publisher::advance(self.conn, &self.change.migration)?;
            let version: [&dyn ToSql; 2] = [&publisher.db_version, &publisher.ordinal];
            let sql = self.sql.publish(cr, bounded, filter);
            let change_records_written = self.write_clocks(cr, range, &sql, &version)?;
            if change_records_written == 0 {
                let what = "take an unused version back";
                self.conn.execute_batch("ROLLBACK TO batch").doing(what)?;
            }
            let rows_written = self.run(range, &update, &[])?;
            Ok(Counters { rows_written, change_records_written, ..Counters::default() })
        };
        let result = all();
        if self.is_over() {
            return result;
        }
        let end = if result.is_ok() { "RELEASE batch" } else { "ROLLBACK TO batch; RELEASE batch" };
        self.conn.execute_batch(end).doing("end a batch")?;
        result
    }

    /// Finds the rows whose expression fails: each row of the range is a range of its own.
    fn row_by_row(&self, range: &Range, filter: Filter) -> Result<Counters> {
        let mut total = Counters::default();
        for one in range.one_by_one(self.conn, &self.target.table)? {
            match self.statements(&one, filter) {
                Ok(count) => total += count,
                Err(error)
                    if error.is_row_error() && self.target.skip_errors && !self.is_over() =>
                {
                    total.rows_skipped += 1;
                    if error.is_refusal() {
                        refuse(self.conn, self.sql, &one.through)?;
                    }
                }
                Err(error) => return Err(row_failed(self.conn, self.target, &one.through, error)),
            }
        }
        Ok(total)
    }

    fn apply(&self, batch: &ChangeBatch, drained: &DrainedKeys) -> Result<Counters> {
        let filter = Filter::now(self.conn, self.target)?;
        let sql = self.sql.update_one(filter);
        let mut statement = self.conn.prepare_cached(&sql).doing("prepare a batch")?;
        let mut count = Counters::default();
        for row in &batch.rows {
            if is_drained(drained, &row.key, batch.epoch) {
                continue;
            }
            match statement.execute(params_from_iter(row.key.0.iter().chain([&row.value]))) {
                Ok(n) => count.rows_written += n as u64,
                Err(error)
                    if is_row_error(&error) && self.target.skip_errors && !self.is_over() =>
                {
                    count.rows_skipped += 1;
                    refuse(self.conn, self.sql, &row.key)?;
                }
                Err(source) => {
                    let error = DbError::Sql { doing: "write a derived value".to_owned(), source };
                    return Err(row_failed(self.conn, self.target, &row.key, error));
                }
            }
        }
        self.keep_managed(&batch.range, filter)?;
        Ok(count)
    }
}

/// The failure of one row, if it is one; any other failure as it is.
pub(super) fn row_failed(
    conn: &Connection,
    target: &Target,
    at: &Position,
    error: DbError,
) -> RunError {
    match error {
        // Which rows are skipped is found out in transactions that stand.
        error if target.skip_errors && conn.is_autocommit() => error.into(),
        DbError::Sql { source, .. } if is_row_error(&source) => match at.key(conn, &target.table) {
            Ok(key) => RunError::Row {
                table: target.table.name.clone(),
                key: key.to_string(),
                message: expr::plain(&source),
            },
            Err(error) => error.into(),
        },
        other => other.into(),
    }
}

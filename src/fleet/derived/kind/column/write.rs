//! Storing the cells of a column: ranges by the writer's own statement, or what readers have derived.

use rusqlite::types::ToSql;
use rusqlite::{Connection, params_from_iter};

use super::Target;
use super::arrival::Found;
use super::drain::Cells;
use super::owner::Filter;
use super::seed::Seeder;
use super::sql::FillSql;
use crate::db::crdt::crsqlite::{ClockWrites, CrTable, Publisher};
use crate::db::feed::PackedRows;
use crate::db::keys::side_keys;
use crate::db::quote::list;
use crate::db::{DbError, Doing, KeyKind, Position, Range, Sql, expr, is_row_error};
use crate::derived::kind::rows::{ChangeBatch, DrainedKeys, Input, Then, is_drained};
use crate::derived::kind::{Drain, Kind, Skipping, Write};
use crate::job::error::{Result, RunError};
use crate::job::state::{ChangeRow, Counters, Strategy};

impl Target {
    /// Returns the scan for cells that users wrote before the migration.
    pub fn ownership_scan(&self, change: &ChangeRow) -> Seeder<'_> {
        Seeder::new(self, change)
    }

    /// Explains why a rollback cannot clear the values, if it cannot.
    pub fn keeps_values(&self) -> Option<String> {
        let column = format!("column {} of table {}", self.column, self.table.name);
        let why = format!("{column} keeps its values: the previous ones were not recorded");
        self.emptied().is_none().then_some(why)
    }

    /// Whether storing a value fires triggers of the application.
    pub fn fires_triggers(&self) -> bool {
        !self.triggers.is_empty()
    }

    /// The statements for rows that cannot be filled, if such rows are skipped.
    pub fn skipping(&self) -> Option<Skipping> {
        let keys = list(side_keys(&self.table));
        let (dirty, refused) = (self.dirty_table(), self.refused_table());
        let note = format!("INSERT INTO {dirty} (kind, {keys}) SELECT 0, {keys} FROM {refused}");
        let retry = format!("{note}; DELETE FROM {refused};");
        let remember = FillSql::new(self, &Range::beyond(None)).refuse();
        self.skip_errors.then_some(Skipping { remember, retry })
    }
}

impl Write for Target {
    fn fill(
        &self,
        conn: &Connection,
        change: &ChangeRow,
        input: &Input,
        drained: &DrainedKeys,
    ) -> Result<Counters> {
        let batch = Batch { conn, target: self, change };
        match input {
            Input::Derived(rows) if self.strategy != Strategy::Replicate => {
                batch.apply(rows, drained)
            }
            // Change records are written by range: the values are derived again.
            Input::Range(_) | Input::Derived(_) => batch.update(input.range()),
        }
    }

    fn drainer(&self, migration: &str, then: Then) -> Option<Box<dyn Drain + '_>> {
        self.is_followed().then(|| Box::new(Cells::new(self, migration, then)) as _)
    }

    fn note(&self, conn: &Connection, range: &Range) -> Result<u64, DbError> {
        let (what, sql) = ("note rows that verification found missing", FillSql::new(self, range));
        match range.run(conn, what, &sql.note_unverified()) {
            // Some row's expression fails: the drain tells which.
            Err(error) if error.is_row_error() => range.run(conn, what, &sql.note_unclaimed()),
            noted => noted,
        }
    }

    fn clear(&self, conn: &Connection, range: &Range) -> Result<u64> {
        let (what, sql) = ("empty the cells that dotfill filled", FillSql::new(self, range));
        let cells = range.run(conn, what, &sql.clear())?;
        if let Some(cr) = self.derived_in().filter(|cr| cr.clock_writes == ClockWrites::WithCells) {
            for statement in sql.give_back(cr) {
                range.run(conn, what, &statement)?;
            }
        }
        Ok(cells)
    }

    fn value_bytes(&self) -> u64 {
        // The whole record is rewritten.
        64 + 16 * self.table.columns.len() as u64
    }
}

/// The table has refused a value: the proof must not take the row for one that was forgotten.
fn refuse(conn: &Connection, sql: FillSql<'_>, at: &Position) -> Result<(), DbError> {
    conn.run("remember a refused value", &sql.refuse(), params_from_iter(&at.0)).map(drop)
}

/// One batch of a column inside its transaction.
pub(crate) struct Batch<'a> {
    pub conn: &'a Connection,
    pub target: &'a Target,

    pub change: &'a ChangeRow,
}

impl Batch<'_> {
    pub fn update(&self, range: &Range) -> Result<Counters> {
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

    /// Writes clock rows with `sql`. Usually the cells have none yet, so the plain `insert` is tried first: it takes a
    /// third less time than an upsert. A row that cr-sqlite has never seen has no key number yet, and gets one.
    fn write_clocks(
        &self,
        cr: &CrTable,
        range: &Range,
        (insert, sql): (Option<String>, &str),
        extra: &[&dyn ToSql],
    ) -> Result<u64, DbError> {
        // Has the records of this statement counted from 0.
        let start = || {
            self.conn.value::<i64>("count change records", "SELECT dotfill_seq(-1)", []).map(drop)
        };
        start()?;
        if let Some(insert) = insert.filter(|_| !self.change.null_clocks) {
            match self.run(range, &insert, extra) {
                Ok(written) if !self.may_have_omitted(cr, range, written)? => return Ok(written),
                Err(error) if !error.is_row_error() || self.is_over() => return Err(error),
                _ => start()?,
            }
        }
        match self.run(range, sql, extra) {
            Err(error) if error.is_row_error() => {
                self.run(range, &cr.create_keys(&self.target.table, range), &[])?;
                start()?;
                self.run(range, sql, extra)
            }
            other => other,
        }
    }

    /// Whether a statement that has `written` clock rows for a range may have omitted a row without a key number.
    fn may_have_omitted(&self, cr: &CrTable, range: &Range, written: u64) -> Result<bool, DbError> {
        let (what, table) = ("look for rows without a key number", &self.target.table);
        let bounds = params_from_iter(range.parameters());
        Ok(table.key_kind == KeyKind::Integer
            && range.count(self.conn, table)? != written
            && self.conn.has(what, &cr.without_key(table, range), bounds)?)
    }

    /// Leaves the clock rows of a range as its cells need them.
    pub(super) fn keep_managed(&self, range: &Range, filter: Filter) -> Result<(), DbError> {
        let Some(cr) = self.target.kept_clocks(self.change) else { return Ok(()) };
        let sql = FillSql::new(self.target, range);
        match cr.clock_writes {
            ClockWrites::InSampledPass => {
                return self.run(range, &sql.remove_spare(cr, filter), &[]).map(drop);
            }
            ClockWrites::InPass => return Ok(()),
            ClockWrites::WithCells => {}
        }
        if self.change.null_clocks {
            self.run(range, &sql.lower_empty(cr, filter), &[])?;
        }
        self.write_clocks(cr, range, (None, &sql.keep_managed(cr, filter)), &[]).map(drop)
    }

    /// The statements of a batch. One that fails has changed nothing; those before it are undone
    /// by the savepoint.
    fn statements(&self, range: &Range, filter: Filter) -> Result<Counters, DbError> {
        let sql = FillSql::new(self.target, range);
        let update = sql.update(filter);
        let replicates = self.target.strategy == Strategy::Replicate;
        let Some(cr) = self.target.layout.crsqlite().filter(|_| replicates) else {
            let rows_written = self.run(range, &update, &[])?;
            self.keep_managed(range, filter)?;
            return Ok(Counters { rows_written, ..Counters::default() });
        };
        self.conn.run("begin a batch", "SAVEPOINT batch", [])?;
        let all = || {
            let publisher = Publisher::advance(self.conn, &self.change.migration)?;
            let version: [&dyn ToSql; 2] = [&publisher.db_version, &publisher.ordinal];
            let (insert, upsert) = (Some(sql.publish_new(cr, filter)), sql.publish(cr, filter));
            let change_records_written =
                self.write_clocks(cr, range, (insert, &upsert), &version)?;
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
        if result.is_err() {
            self.conn.run("end a batch", "ROLLBACK TO batch", [])?;
        }
        self.conn.run("end a batch", "RELEASE batch", [])?;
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
                        refuse(self.conn, FillSql::new(self.target, range), &one.through)?;
                    }
                }
                Err(error) => self.fail_unless_incomplete(&one.through, error)?,
            }
        }
        Ok(total)
    }

    fn fail_unless_incomplete(&self, at: &Position, error: DbError) -> Result<()> {
        if error.is_row_error()
            && self.target.postpone_if_incomplete(self.conn, at, Found::InFill)?
        {
            return Ok(());
        }
        Err(row_failed(self.conn, self.target, at, error))
    }

    /// Stores what readers have derived, with one statement; row by row if the table refuses a value.
    pub(super) fn apply(&self, batch: &ChangeBatch, drained: &DrainedKeys) -> Result<Counters> {
        let filter = Filter::now(self.conn, self.target)?;
        let sql = FillSql::new(self.target, &batch.range);
        let current = || batch.rows.filter(|key| !is_drained(drained, key, batch.epoch));
        let count = match current().feed(|| self.run(&batch.range, &sql.update_fed(filter), &[])) {
            Err(error) if error.is_row_error() && !self.is_over() => {
                self.apply_each(&current(), sql, filter)?
            }
            written => Counters { rows_written: written?, ..Counters::default() },
        };
        // After a pass, only a cell that stays empty may have the wrong clock row.
        let is_full = batch.nulls.is_empty() && count.rows_written == batch.rows.len() as u64;
        let writes = self.target.layout.crsqlite().map(|cr| cr.clock_writes);
        if !is_full || writes == Some(ClockWrites::WithCells) {
            self.keep_managed(&batch.range, filter)?;
        }
        Ok(count)
    }

    fn apply_each(&self, rows: &PackedRows, sql: FillSql<'_>, filter: Filter) -> Result<Counters> {
        let mut statement =
            self.conn.prepare_cached(&sql.update_one(filter)).doing("prepare a batch")?;
        let mut count = Counters::default();
        for row in rows.iter() {
            let key = Position::decode(row.key).expect("a packed key is encoded");
            match statement.execute(params_from_iter(key.0.iter().chain([&row.value.into()]))) {
                Ok(n) => count.rows_written += n as u64,
                Err(error)
                    if is_row_error(&error) && self.target.skip_errors && !self.is_over() =>
                {
                    count.rows_skipped += 1;
                    refuse(self.conn, sql, &key)?;
                }
                Err(source) => {
                    let error = DbError::Sql { doing: "write a derived value".to_owned(), source };
                    self.fail_unless_incomplete(&key, error)?;
                }
            }
        }
        Ok(count)
    }
}

/// The failure of one row, if it is one; any other failure as it is.
pub(crate) fn row_failed(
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
                table: target.table.name.to_string(),
                key: key.to_string(),
                message: expr::plain(&source),
            },
            Err(error) => error.into(),
        },
        other => other.into(),
    }
}

//! What every way to run a file, and its rollback, works with: the job, the ledger, and transactions that save both.

pub(crate) mod aside;
pub(super) mod conflicts;
mod counters;
pub(crate) mod derived;
pub(super) mod log;
pub(crate) mod prefetch;
pub(crate) mod reading;
pub(super) mod replicated;
pub(crate) mod wal_limit;
pub(crate) mod wasteful;

use std::cell::Cell;
use std::time::Duration;

use rusqlite::Connection;

use crate::db::{self, Sql};
use crate::job::allowance::Remaining;
use crate::job::budget::TransactionBudget;
use crate::job::error::Result;
use crate::job::pace::Batch;
use crate::job::session::Committed;
pub(crate) use crate::job::unlogged;
use crate::job::{Job, restart};
use crate::runner::conflicts::drain::Drain;
use crate::runner::conflicts::lag::Lag;
use crate::runner::conflicts::rules::{Pass, RowStates};
use crate::runner::conflicts::write_log;
use crate::runner::log::capture;
use crate::runner::replicated::Route;
use crate::statement::ledger::{Ledger, note};

type Body<'b> = Box<dyn FnOnce(&Connection, &mut Ledger) -> Result<()> + 'b>;

/// A job that works on a SQL file.
pub(super) struct Runner<'r, 'a> {
    pub job: &'r mut Job<'a>,
    /// As it was last committed.
    pub ledger: Ledger,
    pub marks: Vec<RowStates>,
    pub drain: Drain,
    /// Set during an own fill, which ends if the application outruns it.
    pub lag: Option<Lag>,
    /// Rows that this process has written.
    pub rows_written: u64,
    /// Those of them that are in copies which have not switched, and go if those are discarded.
    pub rows_in_copies: u64,
    /// How the rows of the current statement are written.
    pub route: Route,
    /// Whether the file runs in place if its cut-over gives up.
    pub has_fallback: bool,
    /// The estimated lock of the longest cascade that the run has warned of.
    pub cascade_lock: Duration,
    place: Cell<Option<counters::Place>>,
}

impl<'r, 'a> Runner<'r, 'a> {
    /// Sets the connection of `job` up for the file that `ledger` describes.
    pub fn new(job: &'r mut Job<'a>, mut ledger: Ledger) -> Result<Self> {
        note::earlier::upgrade(job)?;
        if ledger.is_packed() {
            let unpack = |conn: &Connection| {
                let mut unpacked = ledger.clone();
                Ok(unpacked.unpack(conn).map(|()| unpacked)?)
            };
            ledger = job.session.transact_again(unpack)?.value;
        }
        let equipment = ledger.equipment(job.options);
        let conn = job.session.conn_mut();
        equipment.equip(conn)?;
        write_log::hide_own_writes(conn, &ledger)?;
        crate::analyse::settings::delete_securely(conn, job.migration)?;
        // The application's triggers fire unless they are skipped, and other migrations see these writes as the application's.
        job.session.set_fire_triggers(false, false)?;
        if equipment.skips_triggers {
            job.session.fire_only_other_migrations(ledger.n);
        }
        db::fire_triggers(job.conn(), true)?;
        Ok(Self {
            job,
            ledger,
            marks: Vec::new(),
            drain: Drain::default(),
            lag: None,
            rows_written: 0,
            rows_in_copies: 0,
            route: Route::Local,
            has_fallback: false,
            cascade_lock: Duration::ZERO,
            place: Cell::new(None),
        })
    }

    /// Before the file takes effect: waits until a framework's loop has no row left to visit.
    pub fn await_rows(&self) -> Result<()> {
        let options = self.job.options;
        let awaited = options.sql.engine.awaited.as_ref().filter(|_| self.ledger.done.is_empty());
        awaited.map_or(Ok(()), |rows| rows.wait(&self.job.db, &options.cancel))
    }

    /// What is left of this run's budget and window.
    pub fn remaining(&self) -> Remaining {
        let pace = &self.job.pace;
        Remaining::new(self.job.options.sql.bytes_written_max, pace.bytes_written(), pace.tuning())
    }

    /// Chooses how the rows of the next statement are written.
    pub fn route(&mut self, is_replicated: bool) -> Result<()> {
        if is_replicated == matches!(self.route, Route::Local) {
            capture::drop_temporary(self.job.conn(), "_dotfill_journal_*")?;
            self.route = if is_replicated { replicated::prepare(self.job)? } else { Route::Local };
        }
        Ok(())
    }

    /// Runs `body` in a transaction that also saves the ledger as `body` leaves it.
    pub fn transact<T>(
        &mut self,
        body: impl FnOnce(&Connection, &mut Ledger) -> Result<T>,
    ) -> Result<Committed<T>> {
        let mut value = None;
        let done = self.transact_boxed(Box::new(|conn, ledger| {
            body(conn, ledger).map(|made| value = Some(made))
        }))?;
        Ok(done.map(|()| value.expect("what was committed has a value")))
    }

    /// As [`Job::commit`], with the ledger.
    pub fn commit<T>(
        &mut self,
        batch: impl Into<Option<Batch>>,
        body: impl FnOnce(&Connection, &mut Ledger) -> Result<T>,
    ) -> Result<T> {
        self.job.turn()?;
        let done = self.transact(body)?;
        Ok(self.job.pace.after_commit(done, batch))
    }

    /// Compiled once, and not for each body.
    fn transact_boxed(&mut self, body: Body<'_>) -> Result<Committed<()>> {
        let mut ledger = self.ledger.clone();
        let mut marks = None;
        let done = self.job.session.transact_interruptible(|conn| {
            body(conn, &mut ledger)?;
            if ledger != self.ledger {
                ledger.save(conn)?;
                marks = Some(RowStates::all(conn, &ledger)?);
            }
            Ok(())
        })?;
        if ledger.done.len() != self.ledger.done.len() {
            self.job.pace.note_progress();
        }
        self.ledger = ledger;
        self.marks = marks.unwrap_or_else(|| std::mem::take(&mut self.marks));
        Ok(done)
    }

    /// As [`Self::transact`], once every note has become a mark. That may take transactions of its own.
    pub fn transact_drained<T>(
        &mut self,
        pass: Option<&Pass>,
        mut body: impl FnMut(&Connection, &mut Ledger) -> Result<T>,
    ) -> Result<T> {
        loop {
            let marks = self.marks.clone();
            let mut drain = self.drain.clone();
            let budget = self.job.pace.budget();
            let done = self.transact(|conn, ledger| {
                drain.run(conn, &marks, pass, budget)?.map(|_| body(conn, ledger)).transpose()
            })?;
            self.job.pace.report_backlog(drain.backlog);
            self.drain = drain;
            if let Some(value) = self.job.pace.after_commit(done, None) {
                return Ok(value);
            }
            self.check_lag(true)?;
            self.job.turn()?;
        }
    }

    /// What a switch in a file that runs in place may spend on its notes. Those of the whole copy are
    /// waiting, and the switch has a limited number of attempts.
    pub(crate) fn drain_budget_of_switch(&self) -> TransactionBudget {
        let mut budget = self.job.pace.budget();
        budget.time = budget.time.max(self.job.options.sql.statement_lock() / 4);
        budget.pages = u64::MAX;
        budget
    }

    /// Runs `work`, and again after the application has changed the schema.
    pub fn retry_on_schema_change<T>(
        &mut self,
        mut work: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let done = restart::retry(self, |runner, is_retry| {
            if is_retry {
                capture::uninstall(runner.job.conn())?;
            }
            work(runner)
        });
        done.map_err(|error| self.job.explain_interruption(error))
    }

    /// Deletes all rows of one of our tables, at the job's pace: dropping a large one would hold the lock.
    pub fn empty_in_batches(&mut self, table: &str) -> Result<()> {
        self.delete_in_batches(table, "1")
    }

    /// The same for its rows that meet a `condition`.
    pub fn delete_in_batches(&mut self, table: &str, condition: &str) -> Result<()> {
        let what = "empty a table of dotfill's";
        let rows = format!("SELECT rowid FROM {table} WHERE {condition}");
        let sql = format!("DELETE FROM {table} WHERE rowid IN ({rows} LIMIT ?1)");
        while db::has_table(self.job.conn(), table)? && self.job.conn().has(what, &rows, [])? {
            self.job.turn()?;
            let budget = self.job.pace.budget();
            let budget = TransactionBudget { rows: u64::MAX, time: budget.time / 4, ..budget };
            let done = self
                .job
                .session
                .transact(|conn| Ok(budget.spend(|rows| conn.run(what, &sql, [rows]))?))?;
            self.job.pace.after_commit(done, None);
        }
        Ok(())
    }
}

impl<'a> AsMut<Job<'a>> for Runner<'_, 'a> {
    fn as_mut(&mut self) -> &mut Job<'a> {
        self.job
    }
}

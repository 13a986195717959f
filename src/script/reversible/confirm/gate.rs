//! Lets a way back switch only when every logged write has been checked.
//!
//! A *full* check covers all writes up to its snapshot. *Partial* checks then cover the later ones,
//! on the few rows that those concern, and the last of them runs under the write lock. A partial
//! check may fail because it lacks a row, so a full one decides about its failure. If that passes
//! and was short, a full check takes the place of the partial ones. Otherwise the gate tries again,
//! and in the end notes the unchecked rows as stops.
//!
//! A file that computes each row from all others needs whole tables for each check. If those do not
//! fit `--max-lock` and the application keeps writing, the rollback stops.

use rusqlite::{Connection, params_from_iter};

use super::limit::Limit;
use super::marks::Marks;
use super::search::IndexCheck;
use super::trial::Trial;
use super::unlogged::Watch;
use super::{Checks, Subject, WHAT};
use crate::db::quote::text;
use crate::db::{self, Datum, Sql};
use crate::job::error::{Result, RunError};
use crate::reversible::follow::{Stop, key_text};
use crate::reversible::prepare::{in_batches, interruptible, load};
use crate::reversible::related::RelatedRows;
use crate::reversible::switch::{check_schema, check_stops, find_rollback};
use crate::runner::Runner;
use crate::runner::wal_limit::{SNAPSHOTS_MAX, WalLimit};

/// The most writes that are left to the check under the lock, unless more come meanwhile.
const LAST_WRITES: u64 = 128;

/// The most partial checks before one attempt to switch.
const ROUNDS_MAX: u32 = 8;

/// How many full checks run, and how many switches are refused, before the gate gives up.
const FULL_CHECKS_MAX: u32 = 4;
const REFUSALS_MAX: u32 = 12;

const OVERTAKEN: &str = "it was written during the rollback, and cannot be checked under a short lock \
                         (raise --max-lock, or repeat the command while the application writes nothing)";
const WAL_IS_FULL: &str =
    "it cannot be checked, because the WAL outgrows its limit meanwhile (raise --wal-bytes-max)";

/// A row of the table of stops.
pub(super) type Note = Vec<Datum>;

/// Does nothing for a migration that is no way back.
pub(crate) struct Gate<'g>(Option<(Checker<'g>, Watch<'g>)>);

impl Gate<'_> {
    /// Runs the full check, and then `switch`. That must call the other methods in their order.
    pub fn around<T>(
        runner: &mut Runner<'_, '_>,
        related: Option<&dyn RelatedRows>,
        switch: impl FnOnce(&mut Runner<'_, '_>, &mut Gate<'_>) -> Result<T>,
    ) -> Result<T> {
        let Some((id, ledger, rollback)) = find_rollback(runner.job.conn(), runner.job.migration)?
        else {
            return switch(runner, &mut Gate(None));
        };
        let Some(options) = runner.job.options.sql.engine.rollback.clone() else {
            let remedy = format!("repeat `dotfill rollback {id} --db FILE`");
            return Err(RunError::refused(runner.job.id(), "it is a part of a rollback", remedy));
        };
        let subject =
            Subject { related, ..Subject::new(runner.job, &id, &ledger, &rollback, &options)? };
        check_schema(runner.job.conn(), &id, subject.down.names, &rollback)?;

        let watch = interruptible(&options, Watch::begin(runner, &subject))?;
        let mut checker = Checker::new(&subject)?;
        interruptible(&options, checker.check_all(runner))?;
        let mut gate = Gate(Some((checker, watch)));
        let done = switch(runner, &mut gate);
        if done.as_ref().is_err_and(RunError::is_blocked)
            && let Some((checker, _)) = &mut gate.0
        {
            checker.store_notes(runner)?;
        }
        interruptible(&options, done)
    }

    /// Before each attempt to switch: leaves few writes unchecked.
    pub fn catch_up(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        let Some((checker, watch)) = &mut self.0 else { return Ok(()) };
        // Either may take long, and the switch needs both to be current.
        watch.catch_up(runner)?;
        checker.catch_up(runner)?;
        watch.catch_up(runner)
    }

    /// Under the write lock: checks the last writes. Returns false if it must catch up first.
    pub fn admits(&mut self, conn: &Connection) -> Result<bool> {
        let Some((checker, watch)) = &mut self.0 else { return Ok(true) };
        Ok(watch.admits(conn)? && checker.admits(conn)?)
    }

    /// In the same transaction, once the former tables are back: fails if a row must stop that.
    pub fn check_result(&mut self, conn: &Connection) -> Result<()> {
        let Some((checker, _)) = &mut self.0 else { return Ok(()) };
        for key in &checker.checks.keys {
            checker.notes.extend(key.find_late_orphans(conn, checker.subject)?);
        }
        checker.insert(conn, &checker.notes)?;
        checker.check_stops(conn)
    }
}

/// Runs one full check.
pub(super) fn check_once(runner: &mut Runner<'_, '_>, subject: &Subject<'_>) -> Result<()> {
    let mut checker = Checker::new(subject)?;
    checker.check_all(runner)?;
    checker.store_notes(runner)?;
    checker.check_stops(runner.job.conn())
}

/// What must happen before the next attempt to switch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Due {
    Nothing,
    PartialCheck,
    FullCheck,
    /// No further check runs, and the switch notes all later writes.
    GivingUp,
}

struct Checker<'c> {
    subject: &'c Subject<'c>,
    checks: Checks<'c>,
    /// The writes that are checked or noted.
    marks: Marks,
    /// The database for later writes. It is prepared outside the lock, and used again.
    trial: Option<Trial<'c>>,
    /// The notes that are not stored yet.
    notes: Vec<Note>,
    due: Due,
    full_checks: u32,
    /// The work of the last of them.
    full_work: u64,
    refusals: u32,
}

impl<'c> Checker<'c> {
    fn new(subject: &'c Subject<'c>) -> Result<Self> {
        Ok(Self {
            subject,
            checks: Checks::new(subject)?,
            marks: Marks::default(),
            trial: None,
            notes: Vec::new(),
            due: Due::Nothing,
            full_checks: 0,
            full_work: 0,
            refusals: 0,
        })
    }

    fn backlog(&self, conn: &Connection) -> Result<u64> {
        Ok(Marks::read(conn, &self.subject.down)?.total().saturating_sub(self.marks.total()))
    }

    fn check_all(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        // Without writes the former rows return, and only an index can have changed.
        let has_index = self.checks.indexes.iter().any(IndexCheck::has_content);
        if !has_index && self.backlog(runner.job.conn())? == 0 {
            return Ok(());
        }

        (self.due, self.trial) = (Due::Nothing, None);
        runner.job.pace.wal.checkpointer().beside(|| {
            for _ in 0..SNAPSHOTS_MAX {
                if self.check_snapshot(runner)? {
                    return Ok(());
                }
            }
            self.due = Due::GivingUp;
            self.note_unchecked(runner.job.conn(), WAL_IS_FULL)?;
            if self.marks.total() == 0 {
                let table = self.subject.down.old.first().map(|pairing| &pairing.table.name);
                let values = (table, Stop::Row as u8, WAL_IS_FULL);
                self.notes =
                    runner.job.conn().all(WHAT, "SELECT ?, 'any', ?, ?", values, db::cells)?;
            }
            self.store_notes(runner)
        })?;
        self.check_stops(runner.job.conn())
    }

    /// Returns false if the WAL has ended the snapshot.
    fn check_snapshot(&mut self, runner: &mut Runner<'_, '_>) -> Result<bool> {
        runner.job.turn()?;
        let (down, mut trial) = (&self.subject.down, Trial::open(runner.job, self.subject)?);
        let limit = Limit { work: u64::MAX, wal: Some(WalLimit::new(runner.job, down.kept.bytes)) };
        let marks = trial.begin(&self.marks)?;
        runner.job.monitor.note(&format!("checking {} writes on a snapshot", marks.total()));
        let Some(work) = limit.run(&mut self.checks, &mut trial)? else { return Ok(false) };
        self.full_checks += u32::from(marks.total() > 0);
        (self.marks, self.full_work) = (marks, work);

        if trial.has_gone_back {
            load(runner, &trial.end()?, &down.names.work("stops"))?;
        } else {
            // If the switch fails too, its error has the better remedy.
            self.notes.extend(trial.reset()?);
            self.due = Due::GivingUp;
        }
        Ok(true)
    }

    fn catch_up(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        let lock_work = Limit::under_lock(self.subject.options).work;
        for _ in 0..ROUNDS_MAX {
            let backlog = self.backlog(runner.job.conn())?;
            if backlog == 0 || self.due == Due::GivingUp {
                break;
            }

            if self.due == Due::FullCheck && self.full_checks >= FULL_CHECKS_MAX {
                self.due = Due::GivingUp;
            } else if self.due == Due::FullCheck || self.full_checks == 0 {
                self.check_all(runner)?;
            } else if self.trial.is_none() {
                let trial = self.trial.insert(Trial::open(runner.job, self.subject)?);
                if self.full_checks == 1 || self.full_work > lock_work {
                    trial.make_partial()?;
                }
            } else if self.due == Due::PartialCheck || backlog > LAST_WRITES {
                let wal = Some(WalLimit::new(runner.job, self.subject.down.kept.bytes));
                let work = self.full_work.saturating_add(lock_work).saturating_add(backlog * 16);
                self.due = self.check_later(Limit { work, wal })?.unwrap_or(Due::FullCheck);
                self.store_notes(runner)?;
            } else {
                break;
            }
        }
        Ok(())
    }

    fn admits(&mut self, conn: &Connection) -> Result<bool> {
        if self.backlog(conn)? == 0 {
            return Ok(true);
        }
        if self.due == Due::GivingUp || self.refusals == REFUSALS_MAX {
            return self.note_unchecked(conn, OVERTAKEN).map(|()| true);
        }

        let limit = Limit::under_lock(self.subject.options);
        self.due = self.check_later(limit)?.unwrap_or(Due::PartialCheck);
        self.refusals += u32::from(self.due != Due::Nothing);
        Ok(self.due == Due::Nothing)
    }

    /// Checks the writes after the marks. Returns `None` without a verdict.
    fn check_later(&mut self, limit: Limit) -> Result<Option<Due>> {
        let Some(trial) = &mut self.trial else { return Ok(None) };
        let marks = trial.begin(&self.marks)?;
        let work = limit.run(&mut self.checks, trial)?;
        let notes = trial.reset()?;
        if work.is_none() {
            return Ok(None);
        }

        let stops = notes.iter().any(|note| note[2] != Datum::Integer(Stop::Dropped as i64));
        if stops && !self.subject.rollback.accepts_loss {
            return Ok(Some(Due::FullCheck));
        }
        self.notes.extend(notes);
        self.marks = marks;
        Ok(Some(Due::Nothing))
    }

    /// Notes the row of each write after the marks.
    fn note_unchecked(&mut self, conn: &Connection, why: &str) -> Result<()> {
        let marks = Marks::read(conn, &self.subject.down)?;
        for log in self.subject.down.new.iter().map(|new| &new.log) {
            let key = key_text(log.key.iter().map(|at| format!("coalesce(n{at}, o{at})")));
            let (table, entries) = (text(&log.table.name), self.marks.entries_after(log));
            let sql = format!("SELECT DISTINCT {table}, {key}, ?1, ?2 FROM {entries}");
            self.notes.extend(conn.all(WHAT, &sql, (Stop::Row as u8, why), db::cells)?);
        }
        self.marks = marks;
        Ok(())
    }

    fn insert(&self, conn: &Connection, notes: &[Note]) -> Result<u64> {
        let sql =
            format!("INSERT INTO {} VALUES (?, ?, ?, ?)", self.subject.down.names.work("stops"));
        notes.iter().map(|note| Ok(conn.run(WHAT, &sql, params_from_iter(note))?)).sum()
    }

    fn store_notes(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        if self.notes.is_empty() {
            return Ok(());
        }
        let mut notes = std::mem::take(&mut self.notes).into_iter();
        in_batches(runner, &mut |conn, rows| {
            let batch = notes.by_ref().take(rows.try_into().unwrap_or(usize::MAX));
            self.insert(conn, &batch.collect::<Vec<_>>())
        })
    }

    fn check_stops(&self, conn: &Connection) -> Result<()> {
        let Subject { down, rollback, .. } = self.subject;
        check_stops(conn, down.id, down.names, rollback)
    }
}

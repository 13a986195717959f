//! Reads the database in snapshots, on connections that can evaluate the file's statements.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rusqlite::Connection;

use super::Runner;
use crate::connection::Equipment;
use crate::db::{Doing, interrupt};
use crate::function::{AskOptions, Calls, Resolver};
use crate::job::Job;
use crate::job::cancellable::run_cancellable;
use crate::job::error::{Result, RunError};
use crate::job::readers::Readers;

/// Instructions of `SQLite` between two looks at the flags that end a reader.
const INSTRUCTIONS: i32 = 10_000;

/// How the readers of a statement get at the database.
#[derive(Clone)]
pub(crate) struct Reading {
    readers: Arc<Readers>,
    equipment: Equipment,
    cancel: Arc<AtomicBool>,
    skips_errors: bool,
    /// Ends what is being read.
    pub leave: Arc<AtomicBool>,
}

impl Reading {
    pub fn new(runner: &Runner<'_, '_>) -> Self {
        let (readers, cancel) =
            (Arc::clone(&runner.job.pace.readers), Arc::clone(&runner.job.options.cancel));
        Self {
            readers,
            equipment: runner.ledger.equipment(runner.job.options),
            cancel,
            skips_errors: runner.job.options.sql.skip_errors,
            leave: Arc::default(),
        }
    }

    /// Does `work` in one short snapshot.
    pub fn snapshot<T>(&self, work: impl FnOnce(&Connection) -> Result<T>) -> Result<T> {
        self.readers.read(|conn| self.within(conn, work))
    }

    /// Does `work` in one snapshot of any length, on another thread, while the job hears the operator.
    pub fn long_snapshot<T: Send>(
        &self,
        runner: &mut Runner<'_, '_>,
        work: impl FnOnce(&Connection) -> Result<T> + Send,
    ) -> Result<T> {
        run_cancellable(runner.job, &self.leave, &mut |_| Ok(()), |_| {
            self.readers.read_long(|conn| self.within(conn, work))
        })
    }

    /// How the user's functions are asked.
    pub fn ask_options(&self) -> AskOptions {
        let stop = vec![Arc::clone(&self.cancel), Arc::clone(&self.leave)];
        AskOptions { skip_errors: self.skips_errors, stop, ..AskOptions::default() }
    }

    /// Does `pass` in short snapshots until its `calls` have their answers, which are returned too.
    pub fn resolve<T>(
        &self,
        calls: &Calls,
        mut pass: impl FnMut(&Connection) -> Result<T>,
    ) -> Result<(T, Resolver)> {
        let mut resolver = calls.resolver(self.ask_options());
        Ok((resolver.resolve(|| self.snapshot(&mut pass))?, resolver))
    }

    /// The same in snapshots of any length, on another thread, while the job hears the operator.
    pub fn resolve_long<T: Send>(
        &self,
        runner: &mut Runner<'_, '_>,
        resolver: &mut Resolver,
        meanwhile: &mut dyn FnMut(&mut Job<'_>) -> Result<()>,
        mut pass: impl FnMut(&Connection) -> Result<T> + Send,
    ) -> Result<T> {
        runner.job.options.functions.limit(runner.job.pace.tuning().rows_per_second);
        run_cancellable(runner.job, &self.leave, meanwhile, |_| {
            resolver.resolve(|| self.readers.read_long(|conn| self.within(conn, &mut pass)))
        })
    }

    fn within<T>(
        &self,
        conn: &mut Connection,
        work: impl FnOnce(&Connection) -> Result<T>,
    ) -> Result<T> {
        let what = "begin a snapshot";
        self.prepare(conn)?;
        let done = conn
            .unchecked_transaction()
            .doing(what)
            .map_err(RunError::from)
            .and_then(|snapshot| work(&snapshot));
        interrupt::never(conn)?;
        done
    }

    fn prepare(&self, conn: &mut Connection) -> Result<()> {
        self.equipment.equip(conn)?;
        let flags = [Arc::clone(&self.cancel), Arc::clone(&self.leave)];
        let ends = move || flags.iter().any(|flag| flag.load(Ordering::Relaxed));
        Ok(interrupt::when(conn, INSTRUCTIONS, ends)?)
    }
}

//! The runtime that every engine works in: the lease, the write connection, the pace, threads, progress and reports.
//!
//! It knows no engine. [`Unclaimed`] opens the database; the engine checks what it needs on that connection, and
//! claims the lease, which yields a [`Job`].

pub mod agent_indexes;
pub mod alarm;
pub mod allowance;
pub mod application;
pub mod ask;
pub mod awaited;
pub mod btree;
pub mod budget;
pub mod cancellable;
pub mod checkpointer;
pub mod claim;
pub mod deadline;
pub mod diagnosis;
pub mod disk;
pub mod earlier;
pub mod edits;
pub mod error;
pub mod firing;
pub mod gap;
pub mod journal;
pub mod known;
pub mod lasting;
pub mod late_values;
pub(crate) mod letter_case;
mod lock_wait;
pub mod monitor;
pub mod options;
pub mod ordered;
pub mod pace;
pub mod panics;
mod plain_leaves;
pub mod pool;
pub mod precondition;
pub mod progress;
pub mod publication;
pub mod read_gaps;
pub mod readers;
pub mod report;
pub mod request;
pub mod restart;
pub mod retired;
pub mod search_merge;
pub mod session;
pub mod settings;
pub mod sharing;
pub mod standing;
pub mod state;
pub mod thresholds;
pub mod throttle;
pub mod track;
pub mod trial;
pub mod triggers;
mod unclaimed;
pub mod unlogged;
pub(crate) mod upkeep;
pub mod verifiers;
pub mod wal;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rusqlite::Connection;

use crate::db::crdt::crsqlite;
use crate::db::locks::LockWatch;
use crate::db::{self, DbError, Sql};
use crate::migration::Migration;
use error::{Result, RunError, Stop};
use journal::Journal;
use monitor::Monitor;
use options::RunOptions;
use pace::usage::Usage;
use pace::{Batch, Pace};
use report::{FullReport, Outcome, RunReport};
use session::Session;
use state::Phase;
use state::lease::Holder;
use state::lease::heartbeat::Pulse;
pub use state::lease::heartbeat::WriteWatch;
pub use unclaimed::{Start, Unclaimed};
use wal::Wal;

/// The kind of the event that says what was estimated.
pub const ESTIMATE: &str = "estimate";

/// A job that holds its lease.
pub struct Job<'a> {
    pub db: PathBuf,
    pub migration: &'a Migration,
    pub options: &'a RunOptions,
    pub monitor: &'a dyn Monitor,
    journal: Journal,
    /// Whether the application's triggers are kept from firing.
    pub skips_triggers: bool,
    pulse: Pulse,
    pub pace: Pace<'a>,
    /// Dropped after the two above: the last connection removes the WAL, if it can write.
    pub session: Session<'a>,
    pub started: Instant,
    /// How it has written the last indexes that it has built in batches.
    pub index_method: Option<btree::Method>,
}

/// The result of [`Job::read_in_gap`].
pub struct ReadInGap<T> {
    pub found: T,
    version: i64,
}

impl<T> ReadInGap<T> {
    /// Whether nobody else has committed since. `conn` is the job's connection.
    pub fn is_current(&self, conn: &Connection) -> Result<bool, DbError> {
        Ok(conn.setting::<i64>("data_version")? == self.version)
    }
}

impl<'a> Job<'a> {
    /// The connection, for reading.
    pub fn conn(&self) -> &Connection {
        self.session.conn()
    }

    /// The migration's phase.
    pub fn phase(&self) -> Result<Option<Phase>, DbError> {
        Phase::of(self.conn(), self.id())
    }

    /// Waits until the next batch may be written. Returns how many rows it may have.
    pub fn turn(&mut self) -> Result<u64> {
        let rows = self.turn_without_gap();
        self.pace.gap.finish();
        rows
    }

    /// As [`Self::turn`], but returns while the gap for other writers still lasts, so that the caller can prepare its
    /// batch meanwhile. The caller ends the gap with `pace.gap.finish()`.
    pub fn turn_without_gap(&mut self) -> Result<u64> {
        self.pace.before_batch(&mut self.session)
    }

    /// Ends the gap of [`Self::turn_without_gap`], and uses it for `read`, which is repeated once if the application
    /// commits meanwhile. The next transaction then finds those pages in the cache, and usually need not read them.
    pub fn read_in_gap<T>(&self, read: impl Fn(&Connection) -> T) -> Result<ReadInGap<T>> {
        let (mut version, mut found) = (self.session.data_version()?, read(self.conn()));
        self.pace.gap.finish();
        let now = self.session.data_version()?;
        if now != version {
            (version, found) = (now, read(self.conn()));
        }
        Ok(ReadInGap { found, version })
    }

    /// Waits for the job's turn, commits `body`, and reports that to the pace as `batch`.
    pub fn commit<T>(
        &mut self,
        batch: impl Into<Option<Batch>>,
        body: impl FnOnce(&Connection) -> Result<T>,
    ) -> Result<T> {
        self.turn()?;
        let done = self.session.transact(body)?;
        Ok(self.pace.after_commit(done, batch))
    }

    /// Has `begin` begin snapshots under the write lock, so that all see the same rows. They can be read during the gap.
    pub fn begin_snapshots(
        &mut self,
        begin: &mut dyn FnMut(&Connection) -> Result<()>,
    ) -> Result<()> {
        let done = self.commit(Batch::BOOKKEEPING, begin);
        done.map_err(|error| self.explain_interruption(error))
    }

    /// Waits for `time`, and ends early with an error if the job is asked to stop.
    pub fn idle(&mut self, time: Duration) -> Result<()> {
        self.pace.idle(&mut self.session, time)
    }

    /// Waits while a limit or the operator pauses the job, which is not writing the database.
    pub fn wait_while_paused(&mut self) -> Result<()> {
        self.pace.wait_while_paused(&mut self.session, pace::Next::Reading)
    }

    /// See [`Pace::pace_workers`].
    pub(crate) fn pace_workers(&mut self) {
        self.pace.pace_workers(self.session.conn());
    }

    /// See [`Pace::store_progress`].
    pub fn store_progress(&mut self) -> Result<()> {
        self.pace.store_progress(&mut self.session)
    }

    /// Replaces the job's connections by new ones. It keeps its lease, its pace and its budget.
    pub fn reconnect(&mut self) -> Result<()> {
        let mut conn = session::equip(session::open(&self.db)?, self.options.crsqlite.as_deref())?;
        session::give_up_soon(&mut conn)?;
        if self.options.crsqlite.is_some() {
            crsqlite::finalize(self.conn())?;
        }
        self.session.replace_connection(conn)?;
        self.pace.readers.close_idle();
        Ok(self.session.set_fire_triggers(false, self.skips_triggers)?)
    }

    /// Ends the job, whatever came of it.
    pub fn end<T>(&mut self, result: Result<T>) -> Result<T> {
        // A job that was suspended may fail on its successor's work, before any transaction checks its token.
        let result = result.map_err(|error| match Holder::read(self.conn(), self.id()) {
            Ok(Some(holder)) if holder.token != self.session.token() => RunError::Replaced,
            // The successor has closed the migration, and has dropped the table of leases.
            Ok(None) if self.session.has_lease() && self.is_sealed() => RunError::Replaced,
            _ => error,
        });
        let began = Instant::now();
        // If somebody else has the lease now, nothing of it is ours to give back.
        let ended = if let Err(RunError::Replaced) = result { Ok(()) } else { self.leave() };
        // That is mostly the last checkpoint.
        self.pace.spent.waited.checkpoints += began.elapsed();
        result.and_then(|value| ended.map(|()| value))
    }

    fn is_sealed(&self) -> bool {
        let row = state::MigrationRow::read(self.conn(), self.id());
        row.is_ok_and(|row| {
            row.is_some_and(|row| crate::migration::script::sealed::is_sealed(&row.text))
        })
    }

    /// How the job has used the machine so far. After [`Self::end`], that includes its last checkpoint.
    pub fn usage(&self) -> Usage {
        self.pace.usage(self.threads())
    }

    /// Ends a run, and adds to the engine's report what the job has measured. The second half of `result` is the
    /// reason for which the run stopped early.
    pub fn end_run(&mut self, result: Result<(RunReport, Option<Stop>)>) -> Result<FullReport> {
        let result = result.and_then(|ended| match ended {
            (_, Some(Stop::Budget(_))) if self.pace.has_wasted_budget() => {
                Err(self.refuse_budget()?)
            }
            ended => Ok(ended),
        });
        let (mut report, stop) = self.end(result)?;
        if let Some(script) = &mut report.script {
            script.index_method = self.index_method.map(btree::Method::name);
            script.index_method_reason = self.index_method.and_then(btree::Method::reason);
            script.bytes_written = self.pace.bytes_written();
            script.lock_seconds = self.pace.longest_lock.map(|time| time.as_secs_f64());
        }
        let report = RunReport {
            outcome: match stop {
                None => Outcome::Complete,
                Some(Stop::Budget(_)) => Outcome::Budget,
                Some(_) => Outcome::Interrupted,
            },
            reason: stop.as_ref().map(Stop::reason).or(report.reason),
            batches: self.pace.batches,
            paused_seconds: self.pace.paused().as_secs_f64(),
            throttled_seconds: self.pace.throttled().as_secs_f64(),
            wal_bytes_max: self.pace.wal.peak_bytes(),
            ..report
        };
        Ok(FullReport { report: report.timed(self.started), stop, usage: Some(self.usage()) })
    }

    /// The error of a run whose budget ends before its first checkpoint.
    fn refuse_budget(&self) -> Result<RunError> {
        // The temporary files hold the rows that are read, their results, and each pass of a sort. A result whose keys need
        // overflow pages can be four times as large as its source, and goes to the WAL, the database and the proof.
        let bytes = (16 * db::used_bytes(self.conn())?).max(4 * self.pace.bytes_written());
        let problem = format!(
            "a sort or an evaluation that cannot be continued writes more to temporary files than --bytes-written-max \
             allows, so the same command would never finish; the work so far is kept: pass --bytes-written-max {}MiB",
            bytes.div_ceil(1 << 20)
        );
        Ok(RunError::Blocked { at: format!("migration {}", self.id()), problem })
    }

    /// The migration's id.
    pub fn id(&self) -> &'a str {
        self.migration.id.as_str()
    }

    /// Threads that may work beside the writer.
    pub fn threads(&self) -> usize {
        threads(self.pace.tuning().threads)
    }

    /// The same, while the writer is busy. Beside an application it gets a core: it would wait for one under the lock.
    pub fn threads_while_writing(&self) -> usize {
        (self.threads() - usize::from(self.pace.has_neighbour())).max(1)
    }

    /// Whether the threads beside the writer must [yield](db::threads::yield_to_others) to an application.
    /// They may then use all [`Self::threads`].
    pub fn workers_yield(&self) -> bool {
        db::threads::CAN_YIELD && self.pace.has_neighbour()
    }

    /// Has the job's readers yield to an application from now on, if there is one. Returns how many may work at once.
    pub fn start_yielding_readers(&self) -> usize {
        if !self.workers_yield() {
            return self.threads_while_writing();
        }
        self.pace.readers.yield_to_writer();
        self.threads()
    }

    /// As [`Self::threads`], while the job only reads. An application that is writing gets a core.
    pub fn threads_beside_writers(&self) -> usize {
        if self.session.has_seen_writer() { self.threads_while_writing() } else { self.threads() }
    }

    /// The same, while they share one snapshot. The WAL grows until that ends, so two cores are both used.
    pub fn threads_in_snapshot(&self) -> usize {
        self.threads_beside_writers().max(self.threads().min(2))
    }

    /// Leaves the WAL small, and gives the lease back.
    fn leave(&mut self) -> Result<()> {
        let has_writers = self.session.has_seen_writer();
        self.pace.gap.finish();
        let settled = self.pace.settle_wal(&self.session);
        if let Err(error) = self.pulse.stop() {
            self.monitor.warn(&format!("the heartbeat could not be written: {error}"));
        }
        check_not_replaced(&self.pace, self.conn(), &self.db)?;
        self.session.release()?;
        settled?;
        self.pace.wal.end(self.session.conn(), &self.pace.locks, has_writers)?;
        if self.options.crsqlite.is_some() {
            crsqlite::finalize(self.session.conn())?;
        }
        self.pace.readers.close_idle();
        self.journal.finish(self.session.conn(), self.monitor)?;
        // A reader can keep the WAL from being copied, and then nothing has synced it.
        Ok(db::make_durable(&self.db)?)
    }
}

impl Drop for Job<'_> {
    /// After a panic, gives the lease back. The process may live on, so the next run would have to wait for it to expire.
    fn drop(&mut self) {
        if std::thread::panicking() && self.conn().is_autocommit() {
            // The panic is reported, and a lease that stays expires.
            let _ = self.pulse.stop();
            let _ = self.session.release();
        }
    }
}

/// At the end of a job: fails if another file has taken the name of its database.
fn check_not_replaced(pace: &Pace<'_>, conn: &Connection, db: &Path) -> Result<()> {
    let checked = pace.file.check();
    // Whoever opens the new file would take the log of the old one for its own. Who has done so by
    // now may have written to it.
    if matches!(checked, Err(DbError::Replaced { .. })) && !LockWatch::new(db).is_in_use() {
        pace.wal.checkpointer().stop()?;
        Wal::empty(conn)?;
    }
    Ok(checked?)
}

/// Threads that may read `db` for a command that takes no lease.
///
/// Without a WAL a process gives up its lock when none of its connections reads: with several, a writer
/// that wants to commit would wait until they are done.
pub fn readers(db: &Path, asked: usize) -> usize {
    if db::is_in_wal_mode(db) { threads(asked) } else { 1 }
}

/// `asked` threads, or one per core for 0.
pub fn threads(asked: usize) -> usize {
    match asked {
        0 => crate::db::threads::default_count(),
        n => n,
    }
}

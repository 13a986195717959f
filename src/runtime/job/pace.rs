//! When the next batch may be written, and how large it may be: one place that asks the limits,
//! the signals, the neighbours, the WAL, the operator and the budget.

mod batch;
mod controller;
mod pauses;
mod placing;
mod progress;
mod sizing;
pub mod slow;
mod steering;
pub mod usage;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rusqlite::Connection;

pub use self::batch::{Batch, BatchKind};
pub use self::controller::{Backlog, planned_holds};
use self::controller::{Company, Controller};
use self::pauses::Contact;
use self::placing::PageSizer;
pub use self::placing::Placed;
use self::progress::Reporter;
pub use self::sizing::least_deletion;
use self::sizing::{BatchSizer, LEAST_DELETION_TIME, ROW_BYTES_FIRST};
use self::slow::Waits;
use self::steering::Steering;
use self::usage::Spent;
use super::budget::TransactionBudget;
use super::disk::Disk;
use super::gap::{Gap, Margin};
use super::options::RunOptions;
use super::session::Session;
use super::wal::Wal;
use crate::db::crdt::environment;
use crate::db::free_space::in_mib;
use crate::db::locks::LockWatch;
use crate::db::written::WriteMeter;
use crate::db::{PinnedFile, threads};
use crate::job::error::{Result, Stop};
use crate::job::monitor::Monitor;
use crate::job::readers::Readers;
use crate::job::throttle::{Limits, SystemClock, Throttles, Work};
use crate::migration::MigrationId;

/// What a run may write before its first progress, whatever its budget is. Its lease and its records would otherwise use up a
/// very small budget each time.
const SET_UP_BYTES: u64 = 512 << 10;

/// What a job does after a pause.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    Batch,
    /// Work that needs no room in the WAL.
    Reading,
}

/// Paces one job. Lives in the writer's thread.
pub struct Pace<'a> {
    clock: SystemClock,
    monitor: &'a dyn Monitor,
    migration: &'a MigrationId,
    cancel: Arc<AtomicBool>,
    pub readers: Arc<Readers>,
    steering: Steering,
    /// Where the requests of operators are read if the job has no migration, and so no stored settings.
    pub(crate) relayed: Option<Arc<parking_lot::Mutex<Limits>>>,
    throttles: Throttles,
    controller: Controller,
    sizer: BatchSizer,
    /// That of the last transaction. The next one is usually of the same kind.
    margin: Margin,
    /// Who else has the database open.
    pub locks: LockWatch,
    /// The database that bears the name: the job ends soon after another one does.
    pub(crate) file: PinnedFile,
    /// The WAL, for its checkpointer.
    pub wal: Wal,
    disk: Disk,
    /// All batches. Their bytes are an estimate of the rows' pages.
    work: Work,
    /// The last batch that had rows, with their pages counted twice.
    last_batch: Work,
    meter: WriteMeter,
    /// `--bytes-written-max`.
    budget_bytes: Option<u64>,
    /// Set during an attempt that the job can give up.
    pub allowance: Option<super::allowance::Allowance>,
    pub gap: Gap,
    pages: PageSizer,
    contact: Contact,
    waits: Waits,
    /// Why the present stage gains nothing, if its engine knows. `status` shows that as the reason for a slow job.
    pub lag: Option<String>,
    /// What `plan` would name as the cause and the remedy if the present statement is slow.
    pub known_cause: Option<String>,
    pub(super) spent: Spent,
    pub batches: u64,
    stop: Option<Stop>,
    reporter: Reporter,
    /// See [`Self::note_lock`].
    pub(super) longest_lock: Option<Duration>,
    /// See [`Self::note_progress`].
    has_progressed: bool,
}

impl<'a> Pace<'a> {
    pub(crate) fn new(
        (db, conn): (&Path, &Connection),
        options: &RunOptions,
        monitor: &'a dyn Monitor,
        migration: &'a MigrationId,
    ) -> Result<Self> {
        let tuning = &options.tuning;
        if let Some(sql) = &tuning.pause_when {
            crate::job::ask::check(conn, sql)?;
        }
        let readers = Arc::new(Readers::with_collations_of(db, options.functions.clone()));
        let wal = Wal::new((db, conn), &readers, tuning.wal_bytes_max)?;
        let mut throttles = Throttles::new(tuning);
        if environment(conn)?.corrosion {
            throttles.watch_corrosion();
        }
        Ok(Self {
            clock: SystemClock::new(),
            monitor,
            migration,
            cancel: Arc::clone(&options.cancel),
            readers,
            throttles,
            controller: Controller::new(options.sql.max_lock),
            sizer: BatchSizer::new(tuning.batch_rows_max),
            margin: Margin::Wide,
            steering: Steering::new(options),
            relayed: None,
            locks: LockWatch::new(db),
            file: PinnedFile::at(db),
            wal,
            disk: Disk::new(db, conn)?,
            work: Work::default(),
            last_batch: Work { rows: 1, bytes: ROW_BYTES_FIRST },
            meter: WriteMeter::start(),
            budget_bytes: options.sql.bytes_written_max,
            allowance: None,
            gap: Gap::new(SystemClock::new()),
            pages: PageSizer::new(),
            contact: Contact::new(options.lease),
            waits: Waits::default(),
            lag: None,
            known_cause: None,
            spent: Spent::start(),
            batches: 0,
            stop: None,
            reporter: Reporter::new(migration),
            longest_lock: None,
            has_progressed: false,
        })
    }

    /// Whether another process has the database open.
    pub fn has_neighbour(&self) -> bool {
        self.locks.neighbour().is_some()
    }

    /// Tells the workers that begin from now on how much of the machine they leave to an application.
    fn look_at_machine(&self) {
        if self.has_neighbour() {
            threads::expect_application();
            threads::look_for_saturation();
        }
    }

    /// Whether others use the database. A process that has had it open during this job counts, because many applications
    /// connect for each request.
    pub fn has_company(&self) -> bool {
        self.controller.has_seen_neighbour()
            || self.has_neighbour()
            || self.controller.company() != Company::Alone
    }

    /// Records that something without an online way has `held` the write lock.
    pub fn note_lock(&mut self, held: Duration) {
        self.longest_lock = self.longest_lock.max(Some(held));
    }

    /// What the job has written to the database, its WAL and temporary files.
    pub fn bytes_written(&self) -> u64 {
        // The meter counts nothing under a foreign VFS.
        self.meter.bytes().max(self.work.bytes)
    }

    /// Records that the next run will not begin where this one has. A batch with rows does so by itself.
    pub fn note_progress(&mut self) {
        self.has_progressed = true;
    }

    /// Whether the job has spent its budget on temporary files, which end with it, before any progress. Every later run
    /// would then stop at the same place.
    pub(super) fn has_wasted_budget(&self) -> bool {
        let is_temporary = |budget: u64| self.meter.temporary_bytes() > budget / 4;
        !self.has_progressed && self.budget_bytes.is_some_and(is_temporary)
    }

    /// What counts for the rates so far.
    fn paced_work(&self) -> Work {
        Work { bytes: self.meter.paced_bytes().max(self.work.bytes), ..self.work }
    }

    /// Applies `--bytes-per-second` to the temporary files of the job's other threads. Call it regularly while waiting for them.
    ///
    /// A thread may hold a snapshot, so none waits while the WAL is filling up. The next batch then waits for the excess.
    pub(crate) fn pace_workers(&mut self, conn: &Connection) {
        let allowed = self.throttles.bytes_allowed(self.clock.elapsed(), self.paced_work().bytes);
        self.meter.allow_temporary(allowed.filter(|_| !self.wal.is_filling_up(conn)));
    }

    /// What the next transaction should write to the WAL.
    pub fn next_batch_bytes(&self) -> u64 {
        let of_rate = self.throttles.batch_bytes_max() / 2;
        if self.is_behind() {
            return self.wal.batch_bytes().min(of_rate);
        }
        self.wal.next_batch_bytes(self.has_neighbour()).min(of_rate)
    }

    /// What `--bytes-written-max` allows one transaction. The last one may exceed it, and is written twice.
    fn budget_batch_bytes(&self) -> u64 {
        self.budget_bytes.map_or(u64::MAX, |budget| budget / 16)
    }

    /// The most rows that the rates and `--batch-rows-max` allow the next transaction.
    fn batch_rows_max(&self) -> u64 {
        self.throttles.batch_rows_max(&self.last_batch).min(self.tuning().batch_rows_max)
    }

    /// Counts the change records of a transaction for their default pace.
    pub fn count_records(&mut self, records: u64) {
        self.throttles.count_records(records);
    }

    /// Ends the job after this batch.
    pub fn stop(&mut self, why: Stop) {
        self.stop.get_or_insert(why);
    }

    /// Whether `--stage` asks for less than the whole job.
    pub fn is_staged(&self) -> bool {
        self.tuning().stage_percent.is_some_and(|percent| percent < 100.0)
    }

    /// Ends the job after this batch if as many rows are done as `--stage` asks for.
    #[expect(clippy::cast_precision_loss, reason = "a percentage")]
    pub fn end_after_stage(&mut self, done: u64, total: u64) {
        let Some(percent) = self.tuning().stage_percent else { return };
        if total > 0 && 100.0 * done as f64 / total as f64 >= percent {
            self.stop(Stop::Stage(format!("--stage {percent} % of the rows are done")));
        }
    }

    /// Says whether the next batches only free pages, which the disk's reserve must not prevent.
    pub fn set_freeing(&mut self, is_freeing: bool) {
        self.disk.is_freeing = is_freeing;
    }

    /// Waits until the next batch may be written, except for the gap. Returns how many rows it may have.
    ///
    /// # Errors
    /// `RunError::Stopped` if the job is to end.
    pub(crate) fn before_batch(&mut self, session: &mut Session<'_>) -> Result<u64> {
        self.store_progress(session)?;
        self.wal.fit_into(self.disk.check(session.conn(), &self.reporter.progress)?);
        self.wait_while_paused(session, Next::Batch)?;
        self.explain_slowness(session)?;
        // The transaction may wait for a worker, under the write lock.
        self.meter.allow_temporary(None);
        let has_neighbour = self.has_neighbour();
        self.controller.observe(self.clock.elapsed(), has_neighbour);
        session.stands_back = self.controller.stands_back();
        let rows = self.sizer.rows(self.hold()).min(self.batch_rows_max());
        let bytes = self.wal.next_batch_bytes(has_neighbour).min(self.budget_batch_bytes());
        let light = self.sizer.rows_within(bytes);
        Ok(rows.min(light).max(1))
    }

    /// Why the job is to end, if it is.
    pub fn asked_to_stop(&mut self) -> Option<Stop> {
        if self.cancel.load(Ordering::Relaxed) {
            self.stop(Stop::Interrupted);
        }
        let written = self.bytes_written();
        let least = if self.has_progressed { 0 } else { SET_UP_BYTES };
        if let Some(budget) = self.budget_bytes.filter(|budget| written >= least.max(*budget)) {
            let why = format!(
                "{} are written, and --bytes-written-max is {}",
                in_mib(written),
                in_mib(budget)
            );
            self.stop(Stop::Budget(why));
        }
        self.stop.clone().or_else(|| self.allowance?.check(written))
    }

    /// What a transaction may do now that learns on the way how long its rows take.
    pub fn budget(&self) -> TransactionBudget {
        TransactionBudget {
            rows: self.batch_rows_max().max(1),
            time: self.hold().max(self.sizer.floor.map_or(Duration::ZERO, |_| LEAST_DELETION_TIME)),
            pages: self.wal.batch_pages(),
        }
    }

    fn hold(&self) -> Duration {
        self.controller.hold(self.margin)
    }

    /// Says whether the next batches delete rows: see [`least_deletion`]. `--hold-ms` overrules that.
    pub fn expect_deletions(&mut self, deletes: bool) {
        self.sizer.floor = least_deletion(self.wal.bytes(1))
            .filter(|_| deletes && self.controller.fixed_hold.is_none());
    }

    /// Takes a round of following the application's writes. The job gets more of the lock while
    /// such rounds gain little, until its next stage.
    pub fn report_backlog(&mut self, round: Backlog) {
        self.controller.observe_backlog(round);
    }

    /// Whether those rounds need the largest share of the lock that the job takes.
    pub(crate) fn is_behind(&self) -> bool {
        self.controller.is_behind()
    }

    /// The longest that the last of those rounds may hold the lock.
    pub fn lock_max(&self) -> Duration {
        self.controller.lock_max()
    }

    /// Starts again with small batches, because the next rows cost something else than the last ones.
    pub fn forget_speed(&mut self) {
        self.sizer.forget_speed();
        self.last_batch = Work { rows: 1, bytes: ROW_BYTES_FIRST };
    }

    /// A batch of `rows` rows was not written, because it would have been too large.
    pub fn was_too_much(&mut self, rows: u64) {
        self.sizer.was_too_much(rows);
    }
}

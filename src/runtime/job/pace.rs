//! When the next batch may be written, and how large it may be: one place that asks the limits,
//! the signals, the neighbours, the WAL, the operator and the budget.

mod placing;
mod progress;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rusqlite::Connection;

pub use self::placing::Placed;
use self::progress::Reporter;
use super::budget::TransactionBudget;
use super::disk::Disk;
use super::gap::Gap;
use super::options::RunOptions;
use super::session::{Committed, Session};
use super::settings::Settings;
use super::wal::Wal;
use crate::compat::Release;
use crate::db::PinnedFile;
use crate::db::crdt::environment;
use crate::db::locks::LockWatch;
use crate::db::written::WriteMeter;
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor::Monitor;
use crate::job::readers::Readers;
use crate::job::state;
use crate::job::state::lease::Fence;
use crate::job::throttle::{
    Clock, Limits, Pause, Politeness, SystemClock, Throttles, Tuning, TuningError, Verdict, Work,
};
use crate::migration::MigrationId;

/// The longest sleep between two looks at the cancel flag.
const SLICE: Duration = Duration::from_millis(50);
/// When a reason that changes while the job pauses is written down again; later each time four times
/// as long after the last one, so that a long pause writes nearly nothing.
const NEWS: Duration = Duration::from_secs(1);
/// What a row is taken to weigh until some were written, in bytes.
const ROW_BYTES_FIRST: u64 = 64 << 10;
/// Pages that a small transaction writes whatever its rows are: of our own tables, and inner ones.
const PAGES_OF_OURS: u64 = 16;
/// What a row is estimated to weigh in a batch that is too small to be measured in pages.
const ROW_BYTES_OF_SMALL_BATCH: u64 = 100;
/// How often it is looked for what operators ask.
const HEARS: Duration = Duration::from_millis(250);
/// Whether a signal is `--rows-per-second` or `--bytes-per-second`.
fn is_rate(signal: &str) -> bool {
    signal.ends_with("per-second")
}

/// What a job does after a pause.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Next {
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
    tuning: Tuning,
    /// What operators ask for, as it was read last, and when that was.
    asked_for: (Limits, Option<Duration>),
    /// Where that is read if the job has no migration, and so no stored settings.
    pub relayed: Option<Arc<parking_lot::Mutex<Limits>>>,
    /// The tuning without what operators ask for.
    base: Tuning,
    throttles: Throttles,
    politeness: Politeness,
    /// Who else has the database open.
    pub locks: LockWatch,
    /// The database that bears the name: the job ends soon after another one does.
    pub file: PinnedFile,
    /// The WAL, for its checkpointer.
    pub wal: Wal,
    disk: Disk,
    /// All batches. Their bytes are an estimate of the rows' pages.
    work: Work,
    /// The last batch that had rows, with their pages counted twice.
    last_batch: Work,
    /// Whether `--bytes-per-second` limits only the estimate in `work`, as in earlier releases.
    limits_estimate: bool,
    meter: WriteMeter,
    /// `--bytes-written-max`.
    budget_bytes: Option<u64>,
    /// Set during an attempt that the job can give up.
    pub allowance: Option<super::allowance::Allowance>,
    gap: Gap,
    /// What a row weighs that is written, in bytes.
    row_bytes: u64,
    /// The finished pages that fit into the time of a transaction.
    placing_bytes: u64,
    /// How often the lease's row is looked at while nothing is written.
    listens: Duration,
    listened: Duration,
    /// When the reason of a pause was written down, and when it may be again.
    told: (Duration, Duration),
    batches: u64,
    stop: Option<Stop>,
    /// The reason of the pause has changed, and `status` does not show it yet.
    unseen: bool,
    /// Warnings that are no events yet.
    warnings: Vec<String>,
    reporter: Reporter<'a>,
    /// Whether another process has had the database open at any look.
    has_seen_neighbour: bool,
    longest_lock: Option<Duration>,
}

impl<'a> Pace<'a> {
    pub fn new(
        (db, conn): (&Path, &Connection),
        options: &RunOptions,
        monitor: &'a dyn Monitor,
        migration: &'a MigrationId,
    ) -> Result<Self> {
        let tuning = options.tuning.clone();
        if let Some(sql) = &tuning.pause_when {
            crate::job::ask::check(conn, sql)?;
        }
        let readers = Arc::new(Readers::with_collations_of(db, options.functions.clone()));
        let wal = Wal::new((db, conn), &readers, tuning.wal_bytes_max)?;
        let hold = Duration::from_millis(tuning.hold_ms);
        let mut throttles = Throttles::new(&tuning);
        if environment(conn)?.corrosion {
            throttles.watch_corrosion();
        }
        let limits_estimate = Release::Fourth.is_selected();
        if limits_estimate {
            throttles.allow_small_batches();
        }
        Ok(Self {
            clock: SystemClock::new(),
            monitor,
            migration,
            cancel: Arc::clone(&options.cancel),
            readers,
            throttles,
            politeness: Politeness::new(hold, tuning.batch_rows_max),
            asked_for: (Limits::default(), None),
            relayed: None,
            base: tuning.clone(),
            tuning,
            locks: LockWatch::new(db),
            file: PinnedFile::at(db),
            wal,
            disk: Disk::new(db, conn)?,
            work: Work::default(),
            last_batch: Work { rows: 1, bytes: ROW_BYTES_FIRST },
            limits_estimate,
            meter: WriteMeter::start(),
            budget_bytes: options.sql.bytes_written_max,
            allowance: None,
            gap: Gap::new(SystemClock::new()),
            row_bytes: ROW_BYTES_FIRST,
            placing_bytes: placing::BYTES_FIRST,
            listens: options.lease / 4,
            listened: Duration::ZERO,
            told: (Duration::ZERO, NEWS),
            batches: 0,
            stop: None,
            unseen: false,
            warnings: Vec::new(),
            reporter: Reporter::new(monitor, migration),
            has_seen_neighbour: false,
            longest_lock: None,
        })
    }

    /// The tuning in force.
    pub fn tuning(&self) -> &Tuning {
        &self.tuning
    }

    /// Whether another process has the database open.
    pub fn has_neighbour(&self) -> bool {
        self.locks.neighbour().is_some()
    }

    /// Whether others use the database. A process that has had it open during this job counts, because many applications
    /// connect for each request.
    pub fn has_company(&self) -> bool {
        self.has_seen_neighbour
            || self.has_neighbour()
            || self.politeness.company() != crate::job::throttle::Company::Alone
    }

    /// Records that something without an online way has `held` the write lock.
    pub fn note_lock(&mut self, held: Duration) {
        self.longest_lock = self.longest_lock.max(Some(held));
    }

    pub(crate) fn longest_lock(&self) -> Option<Duration> {
        self.longest_lock
    }

    /// Batches so far.
    pub fn batches(&self) -> u64 {
        self.batches
    }

    /// What the job has written to the database, its WAL and temporary files.
    pub fn bytes_written(&self) -> u64 {
        // The meter counts nothing under a foreign VFS.
        self.meter.bytes().max(self.work.bytes)
    }

    /// What counts for the rates so far.
    fn paced_work(&self) -> Work {
        let measured = if self.limits_estimate { 0 } else { self.meter.paced_bytes() };
        Work { bytes: measured.max(self.work.bytes), ..self.work }
    }

    /// Applies `--bytes-per-second` to the temporary files of the job's other threads. Call it regularly while waiting for them.
    ///
    /// A thread may hold a snapshot, so none waits while the WAL is filling up. The next batch then waits for the excess.
    pub(crate) fn pace_workers(&mut self, conn: &Connection) {
        let allowed = self.throttles.bytes_allowed(self.clock.elapsed(), self.paced_work().bytes);
        self.meter.allow_temporary(
            allowed.filter(|_| !self.limits_estimate && !self.wal.is_filling_up(conn)),
        );
    }

    /// What the next transaction should write to the WAL.
    pub fn next_batch_bytes(&self) -> u64 {
        let of_rate =
            if self.limits_estimate { u64::MAX } else { self.throttles.batch_bytes_max() / 2 };
        self.wal.next_batch_bytes(self.has_neighbour()).min(of_rate)
    }

    /// What `--bytes-written-max` allows one transaction. The last one may exceed it, and is written twice.
    fn budget_batch_bytes(&self) -> u64 {
        self.budget_bytes.map_or(u64::MAX, |budget| budget / 16)
    }

    /// The most rows that the rates and `--batch-rows-max` allow the next transaction.
    fn batch_rows_max(&self) -> u64 {
        let sample = if self.limits_estimate { &self.work } else { &self.last_batch };
        self.throttles.batch_rows_max(sample).min(self.tuning.batch_rows_max)
    }

    /// Ends the job after this batch.
    pub fn stop(&mut self, why: Stop) {
        self.stop.get_or_insert(why);
    }

    /// Whether `--stage` asks for less than the whole job.
    pub fn is_staged(&self) -> bool {
        self.tuning.stage_percent.is_some_and(|percent| percent < 100.0)
    }

    /// Ends the job after this batch if as many rows are done as `--stage` asks for.
    #[expect(clippy::cast_precision_loss, reason = "a percentage")]
    pub fn end_after_stage(&mut self, done: u64, total: u64) {
        let Some(percent) = self.tuning.stage_percent else { return };
        if total > 0 && 100.0 * done as f64 / total as f64 >= percent {
            self.stop(Stop::Stage(format!("--stage {percent} % of the rows are done")));
        }
    }

    /// Waits until the next batch may be written, except for [`Self::finish_gap`]. Returns how many rows it may have.
    ///
    /// # Errors
    /// [`RunError::Stopped`] if the job is to end.
    pub(crate) fn before_batch(&mut self, session: &mut Session<'_>) -> Result<u64> {
        self.store_progress(session)?;
        self.wal.fit_into(self.disk.check(session.conn(), &self.reporter.progress)?);
        self.wait_while_paused(session, Next::Batch)?;
        // The transaction may wait for a worker, under the write lock.
        self.meter.allow_temporary(None);
        let (foreign, busy) = (false, false);
        let now = self.clock.now().monotonic;
        let has_neighbour = self.has_neighbour();
        self.has_seen_neighbour |= has_neighbour;
        self.politeness.observe(now, has_neighbour, foreign, busy);
        let rows = self.politeness.batch_rows().min(self.batch_rows_max());
        let of_budget = self.budget_batch_bytes();
        let light = self.wal.next_batch_bytes(has_neighbour).min(of_budget) / self.row_bytes.max(1);
        Ok(rows.min(light).max(1))
    }

    /// Waits for as long as a limit, a signal or the operator asks for.
    pub fn wait_while_paused(&mut self, session: &mut Session<'_>, next: Next) -> Result<()> {
        loop {
            self.file.check()?;
            if let Some(stop) = self.asked_to_stop() {
                return Err(RunError::Stopped(stop));
            }
            let pause = match self.verdict(session, next)? {
                Verdict::Go => break,
                Verdict::Stop(why) => return Err(RunError::Stopped(Stop::Window(why))),
                Verdict::Pause(pause) => pause,
            };
            self.pause(session, &pause)?;
        }
        if session.throttle().is_some() {
            session.set_throttle(None);
        }
        self.reporter.progress.paused = None;
        Ok(())
    }

    /// Whether [`Self::wait_while_paused`] would hold back work that only reads, for another reason than a rate.
    pub fn must_pause(&mut self, session: &mut Session<'_>) -> Result<bool> {
        Ok(match self.verdict(session, Next::Reading)? {
            Verdict::Go => false,
            Verdict::Pause(pause) => !is_rate(pause.signal),
            Verdict::Stop(_) => true,
        })
    }

    /// Why the job is to end, if it is.
    pub fn asked_to_stop(&mut self) -> Option<Stop> {
        if self.cancel.load(Ordering::Relaxed) {
            self.stop(Stop::Interrupted);
        }
        let written = self.bytes_written();
        if let Some(budget) = self.budget_bytes.filter(|budget| written >= *budget) {
            let why = format!("{written} bytes are written, and --bytes-written-max is {budget}");
            self.stop(Stop::Budget(why));
        }
        self.stop.clone().or_else(|| self.allowance?.check(written))
    }

    fn verdict(&mut self, session: &mut Session<'_>, next: Next) -> Result<Verdict> {
        if let Some(error) = self.hear(session)? {
            let (seen, wait) = (error.to_string(), Duration::from_millis(500));
            return Ok(Verdict::Pause(Pause { signal: "limits", seen, wait }));
        }
        if next == Next::Batch
            && let Some(pause) = self.wal.relieve(session.conn(), &self.locks)?
        {
            return Ok(Verdict::Pause(pause));
        }
        let verdict =
            self.throttles.check(self.clock.now(), &self.paced_work(), &mut &*self.readers);
        for warning in self.throttles.take_warnings() {
            self.monitor.warn(&warning);
            self.warnings.extend(session.has_lease().then_some(warning));
        }
        self.record_warnings(session)?;
        Ok(verdict)
    }

    /// Records warnings as events, for whoever asks for the status later. What cannot be recorded
    /// now, because others hold the lock or have changed the schema, is recorded the next time.
    fn record_warnings(&mut self, session: &mut Session<'_>) -> Result<()> {
        let id = self.migration.as_str();
        while let Some(warning) = self.warnings.last() {
            if self.locks.writer().is_some() {
                break;
            }
            match session.transact(|conn| Ok(state::event(conn, id, "warning", warning)?)) {
                Ok(done) if done.stop => self.stop(Stop::Requested),
                Ok(_) => {}
                Err(RunError::SchemaChanged) => break,
                Err(error) => return Err(error),
            }
            self.warnings.pop();
        }
        Ok(())
    }

    /// Begins with these flags.
    pub fn begin(&mut self, tuning: Tuning) {
        self.base = tuning.clone();
        self.retune(tuning);
    }

    /// Hears what operators ask for; returns what is wrong with that.
    fn hear(&mut self, session: &Session<'_>) -> Result<Option<TuningError>> {
        let (known, at) = &self.asked_for;
        if at.is_some_and(|at| self.clock.elapsed() < at + HEARS) {
            return Ok(None);
        }
        let asked = match &self.relayed {
            Some(limits) => limits.lock().clone(),
            None => Settings::read(session.conn(), self.migration.as_str())?.asked,
        };
        let asked = crate::job::earlier::options::given().under(asked);
        if asked != *known {
            match asked.over(&self.base) {
                Ok(tuning) => self.retune(tuning),
                Err(error) => return Ok(Some(error)),
            }
            self.monitor.note(&format!("limits set by an operator: {asked}"));
        }
        self.asked_for = (asked, Some(self.clock.elapsed()));
        Ok(None)
    }

    fn retune(&mut self, tuning: Tuning) {
        self.throttles.retune(&tuning);
        self.politeness.retune(Duration::from_millis(tuning.hold_ms), tuning.batch_rows_max);
        self.wal.retune(tuning.wal_bytes_max);
        if let Some(why) = self.wal.raised_from(tuning.wal_bytes_max) {
            self.monitor.warn(&why);
        }
        self.tuning = tuning;
    }

    fn pause(&mut self, session: &mut Session<'_>, pause: &Pause) -> Result<()> {
        // A job that keeps to a rate is running, not paused.
        let reason = (!is_rate(pause.signal)).then(|| pause.to_string());
        let began = session.throttle().is_some() != reason.is_some();
        let news = session.throttle() != reason.as_deref();
        if news {
            session.set_throttle(reason.clone());
            self.unseen = true;
        }
        let (told, patience) = self.told;
        if began || (self.unseen && self.clock.elapsed() >= told + patience) {
            self.told = (self.clock.elapsed(), if began { NEWS } else { patience * 4 });
            self.tell_unless_locked(session)?;
        }
        self.reporter.progress.paused = reason;
        self.reporter.show(false);
        self.pace_workers(session.conn());
        let slice = pause.wait.clamp(Duration::from_millis(1), SLICE);
        self.clock.sleep(slice);
        *self.reporter.progress.pauses.entry(pause.signal.trim_end_matches(':')).or_default() +=
            slice;
        self.listen(session)
    }

    /// Hears whether the job is to stop, or was replaced. Writes nothing: that we live is told by the
    /// pulse.
    fn listen(&mut self, session: &Session<'_>) -> Result<()> {
        if self.clock.elapsed() < self.listened + self.listens {
            return Ok(());
        }
        self.listened = self.clock.elapsed();
        match session.fence() {
            Ok(Fence::Ours) => Ok(()),
            Ok(Fence::StopRequested) => {
                self.stop(Stop::Requested);
                Ok(())
            }
            Ok(Fence::Replaced) => Err(RunError::Replaced),
            Err(error) if error.is_busy() => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Writes down why the job pauses; later where somebody is in a write transaction: an agent that
    /// applies a large version may be for a minute, and waiting for the lock would not hear an
    /// interrupt.
    fn tell_unless_locked(&mut self, session: &mut Session<'_>) -> Result<()> {
        if self.locks.writer().is_some() {
            return Ok(());
        }
        self.unseen = false;
        match session.transact(|_| Ok(())) {
            Ok(done) if done.stop => self.stop(Stop::Requested),
            // The next batch finds out what changed.
            Ok(_) | Err(RunError::SchemaChanged) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// What a transaction may do now that learns on the way how long its rows take.
    pub fn budget(&self) -> TransactionBudget {
        TransactionBudget {
            rows: self.batch_rows_max().max(1),
            time: self.politeness.hold(),
            pages: self.wal.batch_pages(),
        }
    }

    /// Starts again with small batches, because the next rows cost something else than the last ones.
    pub fn forget_speed(&mut self) {
        self.politeness.forget_speed();
        (self.row_bytes, self.last_batch) =
            (ROW_BYTES_FIRST, Work { rows: 1, bytes: ROW_BYTES_FIRST });
    }

    /// A batch of `rows` rows was not written, because it would have been too large.
    pub fn was_too_much(&mut self, rows: u64) {
        self.politeness.was_too_much(rows);
    }

    /// After a commit: learns from it, and leaves the others their turn. Returns its value.
    pub fn after_batch<T>(&mut self, done: Committed<T>, rows: u64, bytes: u64) -> T {
        self.politeness.set_tight(false);
        let value = self.learn(done, rows, bytes);
        self.finish_gap();
        value
    }

    /// As [`Self::after_tight_batch`], for one of many that write a b-tree in its order.
    pub fn after_ordered_batch<T>(&mut self, done: Committed<T>, rows: u64, bytes: u64) -> T {
        let pages = done.pages;
        // The job's readers work during the gap.
        self.politeness.set_tight(crate::db::threads::CAN_YIELD);
        let value = self.learn(done, rows, bytes);
        self.wal.note_ordered(pages, 0);
        value
    }

    /// As [`Self::after_batch`], with the margins of [`Politeness::set_tight`]. It returns at once, so that the caller
    /// can use the gap, and call [`Self::finish_gap`] before its next transaction.
    pub fn after_tight_batch<T>(&mut self, done: Committed<T>, rows: u64, bytes: u64) -> T {
        self.politeness.set_tight(true);
        self.learn(done, rows, bytes)
    }

    fn learn<T>(&mut self, done: Committed<T>, rows: u64, bytes: u64) -> T {
        self.politeness.held(rows, done.hold);
        let written = self.wal.bytes(done.pages);
        if let Some(row_bytes) = written.checked_div(rows) {
            // A light batch between heavy ones is forgotten slowly.
            self.row_bytes = row_bytes.max(self.row_bytes / 2);
            self.politeness.weighed(self.row_bytes);
        }
        self.leave_turn(done, rows, bytes)
    }

    /// Lengthens the gap after the last batch, because the job's own threads work during it.
    pub fn allow_for_late_waiters(&mut self) {
        self.gap.lengthen(self.politeness.late_wake_up());
    }

    /// What is left of the gap after the last batch.
    pub fn gap_left(&self) -> Duration {
        self.gap.left()
    }

    /// Waits until that gap has ended.
    pub fn finish_gap(&self) {
        self.gap.finish();
    }

    /// As [`Self::after_batch`], for a transaction that read `rows` rows and wrote only `written` of them. A limit on
    /// rows per second counts the written ones.
    pub fn after_scan<T>(&mut self, done: Committed<T>, rows: u64, written: u64) -> T {
        let value = self.after_batch(done, rows, 0);
        self.refund(rows.saturating_sub(written));
        value
    }

    /// Counts further rows that the last batch has written for the limit on rows per second.
    pub fn charge(&mut self, rows: u64) {
        self.work.rows += rows;
    }

    /// Exempts rows of the last batch from the limit on rows per second, because they were read but not written.
    pub fn refund(&mut self, rows: u64) {
        self.work.rows -= rows.min(self.work.rows);
    }

    /// As [`Self::after_batch`], for a transaction that was sized by [`Self::budget`]: what its rows
    /// cost says nothing of those of other batches.
    pub fn after_transaction<T>(&mut self, done: Committed<T>, rows: u64) -> T {
        self.politeness.set_tight(false);
        let value = self.leave_turn(done, rows, 0);
        self.finish_gap();
        value
    }

    fn leave_turn<T>(&mut self, done: Committed<T>, rows: u64, bytes: u64) -> T {
        self.batches += 1;
        self.reporter.progress.locked += done.hold;
        self.listened = self.clock.elapsed();
        self.work.rows += rows;
        if rows > 0 {
            // The pages of our own tables may be large, and must not shrink batches to single rows.
            let pages = done.pages.saturating_sub(PAGES_OF_OURS).max(done.pages / 8);
            self.last_batch = Work { rows, bytes: 2 * self.wal.bytes(pages) };
        }
        self.work.bytes += match bytes.max(self.wal.bytes(done.pages.saturating_sub(PAGES_OF_OURS)))
        {
            0 => (rows * ROW_BYTES_OF_SMALL_BATCH).min(self.wal.bytes(done.pages)),
            bytes => bytes,
        };
        self.wal.after_commit();
        if done.stop {
            self.stop(Stop::Requested);
        }
        let now = self.clock.now().monotonic;
        let neighbour = self.locks.neighbour().is_some();
        self.has_seen_neighbour |= neighbour;
        self.politeness.observe(now, neighbour, done.foreign, done.was_busy);
        self.gap.begin(self.politeness.gap(done.hold));
        done.value
    }

    /// Waits while nothing is to be done, hearing the operator.
    ///
    /// # Errors
    /// [`RunError::Stopped`] if the job is to end.
    pub fn idle(&mut self, session: &mut Session<'_>, time: Duration) -> Result<()> {
        let mut left = time;
        while left > Duration::ZERO {
            self.pace_workers(session.conn());
            let slice = left.min(SLICE);
            self.clock.sleep(slice);
            left -= slice;
            self.listen(session)?;
            self.file.check()?;
            if let Some(stop) = self.asked_to_stop() {
                return Err(RunError::Stopped(stop));
            }
        }
        self.reporter.show(false);
        self.store_progress(session)
    }
}

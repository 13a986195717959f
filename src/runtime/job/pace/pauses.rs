//! Makes a job wait, and shows the reason, while something asks for a pause: a rate limit, a condition such as
//! `--pause-when`, a full WAL, or an operator. A `Signal` names such a cause. The job stores the reason in the
//! database, where `dotfill status` reads it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rusqlite::Connection;

use super::{Next, Pace};
use crate::db::DbError;
use crate::db::free_space::in_mib;
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor::Stage;
use crate::job::session::Session;
use crate::job::state;
use crate::job::state::lease::Fence;
use crate::job::throttle::{Clock, Pause, Signal, Verdict};

/// The longest that a waiting job sleeps before it checks again whether it has been cancelled.
const SLICE: Duration = Duration::from_millis(50);
/// If the reason of a pause changes, the job stores the new one after this delay. Each further delay is four times as
/// long, so that a long pause writes almost nothing.
const NEWS: Duration = Duration::from_secs(1);
/// The longest time for which a finished job waits for a reader that blocks the last checkpoint.
const SETTLE_MAX: Duration = Duration::from_mins(1);

/// The state of a waiting job's few database accesses: when it last read its lease, and which pause reason and warnings
/// it has yet to store.
#[derive(Default)]
pub(super) struct Contact {
    /// The interval at which a job that writes nothing reads its lease. `listened` is the time of the last such read.
    listens: Duration,
    pub listened: Duration,
    /// When the reason of the pause was last stored, and the delay until it may be stored again.
    told: (Duration, Duration),
    /// The reason of the pause has changed, and `status` does not show it yet.
    unseen: bool,
    /// Warnings that have not been stored yet in the migration's log of events, which `status` shows.
    warnings: Vec<String>,
}

impl Contact {
    pub fn new(lease: Duration) -> Self {
        Self { listens: lease / 4, told: (Duration::ZERO, NEWS), ..Self::default() }
    }
}

impl Pace<'_> {
    /// Waits for as long as a limit, a `Signal` or the operator asks for a pause.
    pub(crate) fn wait_while_paused(
        &mut self,
        session: &mut Session<'_>,
        next: Next,
    ) -> Result<()> {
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

    /// Whether a read-only stage of the job must pause or stop now. Rate limits do not apply to such a stage.
    pub fn must_pause(&mut self, session: &mut Session<'_>) -> Result<bool> {
        Ok(match self.verdict(session, Next::Reading)? {
            Verdict::Go => false,
            Verdict::Pause(pause) => !pause.signal.is_rate(),
            Verdict::Stop(_) => true,
        })
    }

    fn verdict(&mut self, session: &mut Session<'_>, next: Next) -> Result<Verdict> {
        if let Some(error) = self.hear(session)? {
            let (seen, wait) = (error.to_string(), Duration::from_millis(500));
            return Ok(Verdict::Pause(Pause { signal: Signal::Limits, seen, wait }));
        }
        let verdict =
            self.throttles.check(self.clock.now(), &self.paced_work(), &mut &*self.readers);
        for warning in self.throttles.take_warnings() {
            self.monitor.warn(&warning);
            self.contact.warnings.extend(session.has_lease().then_some(warning));
        }
        self.record_warnings(session)?;
        if next == Next::Reading || verdict != Verdict::Go {
            return Ok(verdict);
        }
        let began = self.clock.elapsed();
        let max_lock = self.controller.max_lock;
        let pause = self.wal.relieve(session.conn(), &self.locks, &self.gap, max_lock)?;
        self.spent.waited.checkpoints += self.clock.elapsed().saturating_sub(began);
        Ok(pause.map_or(Verdict::Go, Verdict::Pause))
    }

    /// Stores the pending warnings as events, which `status` shows. If others hold the lock or have changed the schema,
    /// the warnings wait for the next call.
    fn record_warnings(&mut self, session: &mut Session<'_>) -> Result<()> {
        let id = self.migration.as_str();
        while let Some(warning) = self.contact.warnings.last().cloned() {
            if self.locks.writer().is_some()
                || !self.record(session, |conn| state::event(conn, id, "warning", &warning))?
            {
                break;
            }
            self.contact.warnings.pop();
        }
        Ok(())
    }

    fn pause(&mut self, session: &mut Session<'_>, pause: &Pause) -> Result<()> {
        // A job that only waits for a rate limit counts as running, so it gets no reason for a pause.
        let reason = (!pause.signal.is_rate()).then(|| pause.to_string());
        if reason.is_some() {
            self.wal.expect_pause(pause.signal, SLICE);
        }
        let began = session.throttle().is_some() != reason.is_some();
        let news = session.throttle() != reason.as_deref();
        if news {
            session.set_throttle(reason.clone());
            self.contact.unseen = true;
        }
        let (told, patience) = self.contact.told;
        if began || (self.contact.unseen && self.clock.elapsed() >= told + patience) {
            self.contact.told = (self.clock.elapsed(), if began { NEWS } else { patience * 4 });
            // The job does not wait for the lock here. A Corrosion agent may keep it for a minute, and the job would
            // not notice a request to stop meanwhile.
            if self.locks.writer().is_none() {
                self.contact.unseen = false;
                self.record(session, |_| Ok(()))?;
            }
        }
        self.reporter.progress.paused = reason;
        self.show_progress(false);
        self.pace_workers(session.conn());
        let slice = pause.wait.clamp(Duration::from_millis(1), SLICE);
        self.clock.sleep(slice);
        *self.reporter.progress.pauses.entry(pause.signal.as_str()).or_default() += slice;
        self.listen(session)
    }

    /// Reads the lease, to learn whether the job was asked to stop or another process has taken it over. It does not
    /// renew the lease, because a background thread does that.
    fn listen(&mut self, session: &Session<'_>) -> Result<()> {
        if self.clock.elapsed() < self.contact.listened + self.contact.listens {
            return Ok(());
        }
        self.contact.listened = self.clock.elapsed();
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

    /// Runs `write`, which stores some of the job's state, in a transaction of its own. Returns false, with nothing
    /// stored, if the schema has changed; the next batch handles that change.
    pub(super) fn record(
        &mut self,
        session: &mut Session<'_>,
        write: impl FnOnce(&Connection) -> Result<(), DbError>,
    ) -> Result<bool> {
        match session.transact(|conn| Ok(write(conn)?)) {
            Ok(done) if done.stop => self.stop(Stop::Requested),
            Ok(_) => {}
            Err(RunError::SchemaChanged) => return Ok(false),
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// At the end of a job, checkpoints the pages that a long read has kept in the WAL. Otherwise the application's
    /// next commit would have to copy them. The job waits for that read for up to three quarters of the time that it
    /// has worked.
    pub(crate) fn settle_wal(&mut self, session: &Session<'_>) -> Result<()> {
        let conn = session.conn();
        let is_pending = self.wal.uncopied_bytes(conn) > 0 || self.wal.is_oversized();
        if !is_pending || !self.has_neighbour() || !conn.is_autocommit() {
            return Ok(());
        }
        let began = self.clock.elapsed();
        let deadline = began + (began.saturating_sub(self.paused()) * 3 / 4).min(SETTLE_MAX);
        let checkpointer = self.wal.checkpointer();
        checkpointer.start();
        while self.file.check().is_ok() && !checkpointer.prepare_restart(conn, &self.locks)? {
            let bytes = self.wal.uncopied_bytes(conn);
            if bytes == 0 {
                break;
            }
            let reader = super::slow::name(self.locks.naming().long_reader());
            let reason = format!("a long read by {reader} keeps {} in the WAL", in_mib(bytes));
            let is_hurried = self.cancel.load(Ordering::Relaxed)
                || !matches!(self.stop, None | Some(Stop::Budget(_) | Stop::Stage(_)))
                || session.fence()? != Fence::Ours;
            if is_hurried || !self.controller.expects_writes() || self.clock.elapsed() >= deadline {
                if self.wal.is_oversized() {
                    self.monitor.warn(&format!(
                        "{reason}; the first commit after that read copies them, unless \
                         `PRAGMA wal_checkpoint` runs before it"
                    ));
                }
                break;
            }
            self.reporter.progress.paused = Some(reason);
            self.show_progress(false);
            self.clock.sleep(SLICE);
        }
        Ok(())
    }

    /// Sleeps for `time` while the job has no work, and checks meanwhile whether it was asked to stop.
    ///
    /// # Errors
    /// [`RunError::Stopped`] if the job is to end.
    pub fn idle(&mut self, session: &mut Session<'_>, time: Duration) -> Result<()> {
        self.wal.checkpointer().stop_unless_needed()?;
        let mut left = time;
        while left > Duration::ZERO {
            self.pace_workers(session.conn());
            self.wal.checkpointer().expect_wait(time);
            let slice = left.min(SLICE);
            self.clock.sleep(slice);
            left -= slice;
            self.listen(session)?;
            self.file.check()?;
            if let Some(stop) = self.asked_to_stop() {
                return Err(RunError::Stopped(stop));
            }
        }
        if self.reporter.progress.phase == Stage::Following {
            self.waits.restart(self.clock.elapsed(), self.spent.waited);
        }
        self.show_progress(false);
        self.store_progress(session)
    }
}

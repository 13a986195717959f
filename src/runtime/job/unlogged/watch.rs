//! Moves the baseline of a watch on behalf of any thread, and releases it in the background.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::Connection;

use super::baseline::{Baseline, Report, Snapshot};
use super::notes::Notes;
use super::{LoggedTable, Start, WHAT, is_possible, open_marker};
use crate::db::locks::LockWatch;
use crate::db::{DbError, Sql, threads};
use crate::job::error::Result;
use crate::job::readers::Observer;
use crate::job::session::OwnCommits;

/// How often the background thread checks whether the baseline must release its snapshot.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How long short work waits for another thread to unlock the baseline. If that takes longer, the thread is reading the
/// tables.
const LOOK_TIME: Duration = Duration::from_millis(2);
/// How often a reader and the baseline try to begin their snapshots between the same two commits.
const ALIGNMENTS_MAX: usize = 10_000;

/// A watch with its background thread.
pub(super) struct Watch {
    pub shared: Arc<Shared>,
    /// Dropping the sender ends the thread.
    thread: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

/// A thread that needs both the `baseline` and the `notes` locks them in this order.
pub(super) struct Shared {
    pub tables: Vec<LoggedTable>,
    baseline: Mutex<Baseline>,
    pub notes: Mutex<Notes>,
    own_commits: Arc<OwnCommits>,
    marker: Mutex<Connection>,
    /// The number of [`OwnCommits::mark`] before the baseline; `None` if that is unknown, or the baseline is lost.
    other_commits: Mutex<Option<u32>>,
    /// Whether the notes may have rows that the caller has yet to deal with.
    pub has_findings: AtomicBool,
    cancel: Arc<AtomicBool>,
    has_ended: AtomicBool,
}

impl Watch {
    /// Takes the baseline of `tables`; `conn` is the job's connection. Returns `None` if there is no table, or unless a
    /// watch [is possible](is_possible).
    pub fn begin(
        conn: &Connection,
        start: &Start,
        tables: Vec<LoggedTable>,
    ) -> Result<Option<Self>> {
        if tables.is_empty() || !is_possible(conn)? {
            return Ok(None);
        }
        let db = start.helpers.readers.db().to_owned();
        let notes = Notes::new(conn, tables.len())?;
        let (baseline, other_commits) = Baseline::take(conn, start, &tables, &notes)?;
        // A job that has yet to write the tables soon gives up its first snapshot, and the maps with it.
        let mut needs_maps =
            start.scan_wal_bytes.is_some() || tables.iter().all(|table| table.log_name().is_some());
        let shared = Arc::new(Shared {
            tables,
            baseline: Mutex::new(baseline),
            notes: Mutex::new(notes),
            own_commits: Arc::clone(&start.own_commits),
            marker: Mutex::new(start.marker.take().map_or_else(|| open_marker(&db), Ok)?),
            other_commits: Mutex::new(other_commits),
            has_findings: AtomicBool::new(false),
            cancel: Arc::clone(&start.cancel),
            has_ended: AtomicBool::new(false),
        });
        let (own, (end, ended)) = (Arc::clone(&shared), mpsc::channel());
        let thread = threads::detached(move || {
            let locks = LockWatch::new(&db);
            loop {
                if needs_maps && locks.neighbour().is_some() {
                    needs_maps = false;
                    own.baseline.lock().read_maps_early(&own.tables, &own.has_ended);
                }
                if ended.recv_timeout(LOOK_EVERY) != Err(mpsc::RecvTimeoutError::Timeout) {
                    break;
                }
                own.baseline.lock().release_if_due(&own.tables, &locks, &own.has_ended);
            }
        })?;
        Ok(Some(Self { shared, thread: Some((end, thread)) }))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.shared.has_ended.store(true, Relaxed);
        if let Some((end, thread)) = self.thread.take() {
            drop(end);
            // Nothing depends on the thread's work any more.
            let _ = thread.join();
        }
    }
}

impl Shared {
    /// Whether no other connection has committed since the baseline.
    pub fn is_quiet(&self) -> bool {
        let before = *self.other_commits.lock();
        self.is_quiet_since(before)
    }

    fn is_quiet_since(&self, before: Option<u32>) -> bool {
        let count = || self.own_commits.mark(&self.marker.lock()).map(|(_, others)| others);
        before.is_some() && before == count()
    }

    /// Takes a step. Returns false if the baseline is lost; the caller must then confirm its results again. The step fails
    /// soon after `leave` is set.
    pub fn sweep(&self, leave: &AtomicBool, report: Report<'_>) -> Result<bool> {
        let mut baseline = self.baseline.lock();
        self.step(&mut baseline, &mut |_| Ok(true), leave, report)
    }

    /// Takes a step if that is short. Returns false if a sweep must come first. The caller holds the write lock.
    pub fn step_under_lock(&self) -> Result<bool> {
        let baseline = self.baseline.try_lock_for(LOOK_TIME);
        let Some(mut baseline) = baseline.filter(|baseline| baseline.is_recent()) else {
            return Ok(false);
        };
        self.step(&mut baseline, &mut |_| Ok(true), &self.has_ended, &mut |_, _| Ok(()))
    }

    /// As [`Self::step_under_lock`], but it leaves the baseline and the notes as they were. `conn` is the job's connection.
    /// It does not call `report` if a sweep must come first.
    pub fn compare_under_lock(&self, conn: &Connection, report: Report<'_>) -> Result<()> {
        let Some(baseline) = self.baseline.try_lock_for(LOOK_TIME) else { return Ok(()) };
        baseline.compare_under_lock(conn, &self.tables, &self.notes.lock(), report)
    }

    /// Moves `baseline` to the first new snapshot that the caller `accepts`.
    fn step(
        &self,
        baseline: &mut Baseline,
        accepts: &mut dyn FnMut(&Snapshot) -> Result<bool, DbError>,
        leave: &AtomicBool,
        report: Report<'_>,
    ) -> Result<bool> {
        let notes = self.notes.lock();
        let mut advance = || {
            for _ in 0..ALIGNMENTS_MAX {
                let new = baseline.begin_snapshot()?;
                if accepts(&new)? {
                    let others = new.other_commits;
                    let is_kept = baseline.advance(new, &self.tables, &notes, leave, report)?;
                    return Ok(others.filter(|_| is_kept));
                }
                baseline.end_snapshot(new)?;
            }
            Ok(None)
        };
        let advanced: Result<Option<u32>> = advance();
        let others = advanced.as_ref().ok().copied().flatten();
        if others.is_none() {
            baseline.lose();
        }
        self.has_findings.store(true, Relaxed);
        *self.other_commits.lock() = others;
        advanced.map(|others| others.is_some())
    }
}

impl Observer for Shared {
    fn prepare(&self) -> Result<()> {
        if self.is_quiet() {
            return Ok(());
        }
        let mut baseline = self.baseline.lock();
        if baseline.is_lost() || baseline.is_mapped() {
            return Ok(());
        }
        self.step(&mut baseline, &mut |_| Ok(true), &self.cancel, &mut |_, _| Ok(())).map(drop)
    }

    fn observe(&self, conn: &Connection, schema: &str) -> Result<()> {
        let version = format!("{schema}.schema_version");
        let begin = || conn.setting::<i64>(&version).map(drop);
        // Another thread may move the baseline beyond this snapshot, so the number is read first.
        let before = *self.other_commits.lock();
        begin()?;
        if self.is_quiet_since(before) {
            return Ok(());
        }
        let mut baseline = self.baseline.lock();
        if baseline.is_lost() {
            return Ok(());
        }
        let mut align = |new: &Snapshot| {
            ["ROLLBACK", "BEGIN"].iter().try_for_each(|sql| conn.run(WHAT, sql, []).map(drop))?;
            begin().map(|()| new.is_current())
        };
        self.step(&mut baseline, &mut align, &self.cancel, &mut |_, _| Ok(())).map(drop)
    }

    fn renew(&self) {
        let baseline = self.baseline.try_lock_for(LOOK_TIME);
        let Some(mut baseline) = baseline.filter(|baseline| baseline.is_recent()) else { return };
        let ends = baseline.ends;
        // After an error the baseline is lost, which the next sweep reports.
        let _ = self.step(&mut baseline, &mut |_| Ok(true), &self.has_ended, &mut |_, _| Ok(()));
        baseline.ends = ends;
    }
}

//! The heartbeat of a runner that writes nothing for a while: a thread with a connection of its own.
//!
//! Reading, measuring, verifying and waiting for others' transactions take as long as they take. The
//! writer's transactions count heartbeats; where none came for a quarter of the lease period, this
//! thread counts one. After some of these it falls silent, until somebody asks. It writes that and the
//! counter under its token and nothing else, and ends when the token is no longer the row's.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use rusqlite::Connection;

use super::{BEATS, Holder, Lease, SILENT};
use crate::db::threads;
use crate::db::{self, Access, DbError, Doing, Sql};
use crate::job::throttle::SystemClock;

/// Looks in a lease period; a beat is due when two of them have found the same counter.
const LOOKS: u32 = 8;
/// The shortest and the longest time between two looks.
const TICK: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(2));

/// How long it waits for a lock: whoever ends the job waits for that.
const TRY: Duration = Duration::from_millis(250);

/// The beats of this process that have begun, and those that have ended.
static BEATS_BEGUN: AtomicU64 = AtomicU64::new(0);
static BEATS_ENDED: AtomicU64 = AtomicU64::new(0);

/// Notices the commits of other connections, but for heartbeats. A commit at the same time as a beat goes unnoticed.
#[derive(Debug, Default)]
pub struct WriteWatch {
    data_version: Option<i64>,
    beats_ended: u64,
}

impl WriteWatch {
    /// Whether another connection than `conn` has written since the last call.
    pub fn has_seen_write(&mut self, conn: &Connection) -> Result<bool, DbError> {
        let beats_ended = BEATS_ENDED.load(Ordering::SeqCst);
        let version = conn.setting("data_version")?;
        let has_beaten = BEATS_BEGUN.load(Ordering::SeqCst) != self.beats_ended;
        let is_written = self.data_version.is_some_and(|before| before != version);
        *self = Self { data_version: Some(version), beats_ended };
        Ok(is_written && !has_beaten)
    }
}

/// Says whether a beat has to be postponed.
type MustWait = Box<dyn Fn() -> bool + Send>;

/// Beats until it is stopped or dropped.
#[derive(Debug, Default)]
pub(crate) struct Pulse {
    end: Option<Sender<()>>,
    thread: Option<JoinHandle<Result<(), DbError>>>,
}

impl Pulse {
    /// Begins to beat for the holder of `lease`. Where no thread is to be had, only the writer's
    /// transactions count heartbeats.
    pub fn start(db: &Path, lease: &Lease, period: Duration, must_wait: MustWait) -> Self {
        let (end, ended) = bounded(0);
        let beating = Beating { db: db.to_owned(), lease: lease.clone(), ended, must_wait };
        let tick = SystemClock::real_time((period / LOOKS).clamp(TICK.0, TICK.1));
        let thread = threads::detached(move || beating.run(tick)).ok();
        Self { end: Some(end), thread }
    }

    /// Ends the thread, and waits for it: at most for one try to get the lock.
    ///
    /// # Errors
    /// What kept it from beating.
    pub fn stop(&mut self) -> Result<(), DbError> {
        drop(self.end.take());
        let Some(thread) = self.thread.take() else { return Ok(()) };
        // A panic in it is a defect, and no reason to lose what the job has done.
        thread.join().unwrap_or(Ok(()))
    }
}

impl Drop for Pulse {
    fn drop(&mut self) {
        // A job that ends by an error has a better reason to tell.
        let _ = self.stop();
    }
}

struct Beating {
    db: PathBuf,
    lease: Lease,
    ended: Receiver<()>,
    must_wait: MustWait,
}

impl Beating {
    fn run(&self, tick: Duration) -> Result<(), DbError> {
        // Most jobs end before the first look, and need no connection.
        let mut opened = None;
        let (mut seen, mut looks, mut beats) = (None, 0, 0);
        while self.ended.recv_timeout(tick) == Err(RecvTimeoutError::Timeout) {
            let conn = match opened.take() {
                Some(conn) => opened.insert(conn),
                None => opened.insert(self.connect()?),
            };
            let holder = match self.lease.read(conn) {
                Err(error) if error.is_busy() => continue,
                other => other?,
            };
            let Some(Holder { heartbeat, lease, .. }) = holder else { return Ok(()) };
            if seen != Some(heartbeat) || lease == Some(SILENT) {
                (seen, looks, beats) = (Some(heartbeat), 0, 0);
                continue;
            }
            looks += 1;
            if looks < 2 || (self.must_wait)() {
                continue;
            }
            BEATS_BEGUN.fetch_add(1, Ordering::SeqCst);
            let beat = if beats < BEATS {
                self.lease.beat(conn).map(|_| ())
            } else {
                self.lease.fall_silent(conn)
            };
            BEATS_ENDED.fetch_add(1, Ordering::SeqCst);
            match beat {
                // Others have the lock: whoever would replace us needs it too.
                Err(error) if error.is_busy() => {}
                other => {
                    other?;
                    (seen, looks, beats) = (Some(heartbeat + 1), 0, beats + 1);
                }
            }
        }
        Ok(())
    }

    fn connect(&self) -> Result<Connection, DbError> {
        let conn = db::open(&self.db, Access::Write)?;
        conn.busy_timeout(TRY).doing("configure the connection")?;
        // Who beats is not to pay for copying the WAL.
        conn.execute_batch("PRAGMA wal_autocheckpoint = 0").doing("configure the connection")?;
        Ok(conn)
    }
}

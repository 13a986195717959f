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
use crate::db::{self, Access, DbError, Doing};
use crate::job::throttle::SystemClock;

/// Looks in a lease period; a beat is due when two of them have found the same counter.
const LOOKS: u32 = 8;
/// The shortest and the longest time between two looks.
const TICK: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(2));

/// How long it waits for a lock: whoever ends the job waits for that.
const TRY: Duration = Duration::from_millis(250);

/// Rises before and after each beat of this process.
static BEAT_EDGES: AtomicU64 = AtomicU64::new(0);

/// Says whether a beat has to be postponed.
type MustWait = Box<dyn Fn() -> bool + Send>;

/// Beats until it is stopped or dropped.
#[derive(Debug, Default)]
pub(crate) struct Pulse {
    end: Option<Sender<()>>,
    thread: Option<JoinHandle<Result<(), DbError>>>,
}

impl Pulse {
    /// A number that changes with each beat. The writer's connection would take a beat for another process's write.
    pub fn mark() -> u64 {
        BEAT_EDGES.load(Ordering::Relaxed)
    }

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
            BEAT_EDGES.fetch_add(1, Ordering::Relaxed);
            let beat = if beats < BEATS {
                self.lease.beat(conn).map(|_| ())
            } else {
                self.lease.fall_silent(conn)
            };
            BEAT_EDGES.fetch_add(1, Ordering::Relaxed);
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

//! The connections by which threads read a database. Each piece of work takes one that is idle, so that no more
//! are opened than are used at once.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::ThreadId;
use std::time::Duration;

use crossbeam::queue::ArrayQueue;
use parking_lot::{Condvar, Mutex};
use rusqlite::Connection;

use crate::db::crdt::reader;
use crate::db::{Position, Range, Splitter, threads};
use crate::function::Functions;
use crate::job::error::{Result, RunError, Stop};
use crate::job::ordered::HandOut;

/// The longest that a snapshot waits before it begins.
const STOP_MAX: Duration = Duration::from_millis(100);
/// The most values that wait for [`Readers::drop_later`].
const SPENT_MAX: usize = 8;

/// A watch that must know each state of the database from which the job computes. It keeps a snapshot open in between.
pub(crate) trait Observer: Send + Sync {
    /// Does the part of the next [`Self::observe`] that may take long.
    fn prepare(&self) -> Result<()>;

    /// See [`Readers::observe`].
    fn observe(&self, conn: &Connection, schema: &str) -> Result<()>;

    /// Replaces its snapshot by a new one if that is quick, so that the WAL can restart.
    fn renew(&self);
}

pub struct Readers {
    db: PathBuf,
    functions: Functions,
    idle: Mutex<Vec<Connection>>,
    snapshots: Snapshots,
    spent: ArrayQueue<Box<dyn Send>>,
    /// The job's writer, once every other thread that reads has to yield.
    writer: OnceLock<ThreadId>,
    is_forbidden: OnceLock<()>,
    observer: Mutex<Option<Weak<dyn Observer>>>,
}

impl Readers {
    pub fn new(db: &Path) -> Self {
        Self::with_collations_of(db, Functions::default())
    }

    /// Its connections have the collations that the extensions among `functions` replace.
    pub(crate) fn with_collations_of(db: &Path, functions: Functions) -> Self {
        Self {
            db: db.to_owned(),
            functions,
            idle: Mutex::default(),
            snapshots: Snapshots::default(),
            spent: ArrayQueue::new(SPENT_MAX),
            writer: OnceLock::new(),
            is_forbidden: OnceLock::new(),
            observer: Mutex::default(),
        }
    }

    /// Lowers the priority of every other thread that reads from now on. The caller must have started them.
    pub(crate) fn yield_to_writer(&self) {
        self.writer.get_or_init(|| std::thread::current().id());
    }

    /// Makes all reading stop the job. Its connection has uncommitted writes, which no other would see.
    pub(crate) fn forbid(&self) {
        self.is_forbidden.get_or_init(|| ());
    }

    /// Replaces the observer. It serves until it is dropped.
    pub(crate) fn set_observer(&self, observer: Weak<dyn Observer>) {
        *self.observer.lock() = Some(observer);
    }

    pub(crate) fn observer(&self) -> Option<Arc<dyn Observer>> {
        self.observer.lock().as_ref()?.upgrade()
    }

    /// Keeps the next [`Self::observe`] short. Call it before a short piece of work.
    pub fn prepare_to_observe(&self) -> Result<()> {
        self.observer().map_or(Ok(()), |observer| observer.prepare())
    }

    /// Shows the snapshot of `conn` to the job's [watch](super::unlogged::ImageWatch), if it has one. `conn` must be in a
    /// transaction that has done nothing yet, and have the application's database as its `schema`.
    pub fn observe(&self, conn: &Connection, schema: &str) -> Result<()> {
        self.observer().map_or(Ok(()), |observer| observer.observe(conn, schema))
    }

    /// Does a short piece of work, which the writer may wait for.
    pub fn read<T>(&self, work: impl FnOnce(&mut Connection) -> Result<T>) -> Result<T> {
        self.read_long(|conn| {
            let _reading = self.snapshots.begin();
            work(conn)
        })
    }

    /// Counts a snapshot on another connection as a short piece of work, until the result is dropped.
    pub fn begin_short_read(&self) -> impl Sized + '_ {
        self.snapshots.begin()
    }

    pub fn db(&self) -> &Path {
        &self.db
    }

    /// Does work of any length. If that fails, its connection is not used again.
    pub fn read_long<T>(&self, work: impl FnOnce(&mut Connection) -> Result<T>) -> Result<T> {
        let mut conn = self.take_connection()?;
        let done = work(&mut conn)?;
        self.return_connection(conn);
        Ok(done)
    }

    /// Leaves a value to the next thread that reads. Freeing the pages of a batch would take a third of the writer's gap.
    pub fn drop_later(&self, value: impl Send + 'static) {
        // If too many wait, it is dropped here.
        let _ = self.spent.push(Box::new(value));
    }

    fn take_connection(&self) -> Result<Connection> {
        if self.is_forbidden.get().is_some() {
            return Err(RunError::Stopped(Stop::Interrupted));
        }
        if self.writer.get().is_some_and(|writer| *writer != std::thread::current().id()) {
            threads::yield_to_others();
            threads::leave_headroom();
        }
        while self.spent.pop().is_some() {}
        let idle = self.idle.lock().pop();
        let open = || {
            reader(&self.db).and_then(|conn| self.functions.load_collations(&conn).map(|()| conn))
        };
        Ok(idle.map_or_else(open, Ok)?)
    }

    fn return_connection(&self, conn: Connection) {
        self.idle.lock().push(conn);
    }

    /// Hands out the ranges of a table; returns the end of the last one.
    pub fn split(
        &self,
        mut splitter: Splitter<'_>,
        hand_out: HandOut<'_, Range>,
    ) -> Result<Option<Position>> {
        let mut end = None;
        while !splitter.is_done()
            && let Some(range) = self.read(|conn| Ok(splitter.next_range(conn)?))?
        {
            end = Some(range.through.clone());
            if !hand_out(range) {
                break;
            }
        }
        Ok(end)
    }

    /// Closes the connections that are not in use.
    pub fn close_idle(&self) {
        self.idle.lock().clear();
    }

    /// Keeps short snapshots from beginning, until the result is dropped.
    pub(crate) fn stop(&self) -> Stopped<'_> {
        self.snapshots.open.lock().stops += 1;
        Stopped(&self.snapshots)
    }

    /// Waits until the short snapshots that are open now have ended, and renews that of the observer. Readers begin new
    /// ones meanwhile.
    pub(crate) fn wait(&self) {
        let mut open = self.snapshots.open.lock();
        let later = open.next;
        while open.numbers.first().is_some_and(|oldest| *oldest < later) {
            self.snapshots.ended.wait(&mut open);
        }
        drop(open);
        self.observer().inspect(|observer| observer.renew());
    }
}

/// The short snapshots, numbered in the order in which they began.
#[derive(Default)]
struct Snapshots {
    open: Mutex<Open>,
    ended: Condvar,
}

#[derive(Default)]
struct Open {
    next: u64,
    numbers: BTreeSet<u64>,
    stops: u32,
}

/// See [`Readers::stop`].
pub(crate) struct Stopped<'s>(&'s Snapshots);

impl Drop for Stopped<'_> {
    fn drop(&mut self) {
        self.0.open.lock().stops -= 1;
        self.0.ended.notify_all();
    }
}

/// Counts as open until it is dropped.
struct Snapshot<'s>(&'s Snapshots, u64);

impl Snapshots {
    fn begin(&self) -> Snapshot<'_> {
        let mut open = self.open.lock();
        // An open snapshot, for which the stop waits, may itself wait for this one.
        self.ended.wait_while_for(&mut open, |open| open.stops > 0, STOP_MAX);
        let number = open.next;
        open.next += 1;
        open.numbers.insert(number);
        Snapshot(self, number)
    }
}

impl Drop for Snapshot<'_> {
    fn drop(&mut self) {
        self.0.open.lock().numbers.remove(&self.1);
        self.0.ended.notify_all();
    }
}

//! Finds the writes that no trigger has logged: those through a BLOB handle, and on a connection without triggers.
//!
//! # Invariant
//! The *baseline* is a snapshot of the watched tables. The caller's results reflect each row as it was in the baseline,
//! or as the caller has *noted* it since, apart from the writes that the triggers' log describes. So any other
//! difference comes from a write without triggers. [`images`] and [`values`] find those for the two kinds of logs.
//!
//! # Operations
//! 1. [`UnloggedWrites::begin`] takes the baseline. The caller must then confirm its results by other means.
//! 2. The caller calls [`UnloggedWrites::note`] before it processes some images, and removes them from the log.
//! 3. [`UnloggedWrites::sweep`] returns the images that the log lacks, and takes a new baseline. It holds no lock.
//! 4. [`UnloggedWrites::check`] returns the images that the log has missed since that sweep. It runs under the write
//!    lock.
//!
//! The work is proportional to the written pages, apart from one scan of each table. Nothing is read unless another
//! connection commits, or the [`baseline`] has to give up its snapshot.
//!
//! These operations serve a cut-over, which never writes the watched tables. Migrations in place and online indexes use
//! the same baseline through a [`CellWatch`]; [`cells`] says how.

mod baseline;
mod cells;
mod digests;
mod images;
mod mapper;
mod notes;
mod states;
mod values;

use std::cell::Cell;
use std::fs::File;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::Connection;

use self::baseline::Baseline;
pub use self::cells::{CellWatch, Changed};
pub use self::digests::write_digests;
pub use self::images::{MARK_COLUMN, UNREAD};
use self::notes::Notes;
use crate::connection::Equipment;
use crate::db::locks::LockWatch;
use crate::db::quote::list;
use crate::db::raw_pages::RawPages;
use crate::db::{self, Datum, DbError, Position, Sql, Table, threads};
use crate::job::Job;
use crate::job::error::Result;
use crate::job::plain_leaves::LeafReaders;

const WHAT: &str = "look for writes without triggers";
/// How often the background thread checks whether the baseline must release its snapshot.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How long a check waits for the background thread to unlock the baseline. If that takes longer, the thread is reading
/// the tables.
const LOOK_TIME: Duration = Duration::from_millis(2);
/// No connection has this `data_version`.
const NO_VERSION: i64 = i64::MIN;

/// A watched table. An *image* is a row's position in the table, followed by the `linking` columns.
pub struct LoggedTable {
    pub table: Table,
    /// The SQL for the other columns whose old values the caller needs.
    pub linking: Vec<String>,
    pub log: Log,
}

/// The evidence that a change to a row is already known to the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Log {
    /// The row has an image in the log table `name`, whose columns are named like those of an image. Its
    /// [`MARK_COLUMN`] is 1 if the write has kept the image, and [`UNREAD`] if it has also kept the `read` columns. Those
    /// and the `unread` ones are the stored columns outside the image, as SQL.
    Images { name: String, read: Vec<String>, unread: Vec<String> },
    /// The log table `name` has an entry with the values of each write, and keeps it. Its columns `images` are the image
    /// before the write and that after it: all NULL where there is no row, and NULL in both for a cell that stays.
    Values { name: String, images: String },
    /// There is no log, so the row must have been noted. Only the cells of its image are compared.
    None,
    /// As with `None`, the row must have been noted. The caller must also have removed the results of each former image
    /// of the row, as an index must remove its old entries.
    OldCells,
}

impl LoggedTable {
    /// The name of the table that logs this table's images, if there is one.
    pub fn log_name(&self) -> Option<&str> {
        if let Log::Images { name, .. } = &self.log { Some(name) } else { None }
    }

    /// The columns of an image, as SQL.
    pub fn image_sql(&self) -> String {
        list([self.table.scan.columns()].into_iter().chain(self.linking.iter().cloned()))
    }
}

/// For each table, the images that its log lacks.
pub type Missing = Vec<Vec<Vec<Datum>>>;

pub struct UnloggedWrites {
    shared: Arc<Shared>,
    notes: Mutex<Notes>,
    /// The `data_version` of the job's connection before the baseline.
    data_version: AtomicI64,
    /// Whether the last sweep has found no missing image.
    was_complete: AtomicBool,
    /// Dropping the sender ends the thread.
    thread: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

struct Shared {
    tables: Vec<LoggedTable>,
    baseline: Mutex<Baseline>,
    has_ended: AtomicBool,
}

/// What a watch needs from its job, so that it can begin inside one of the job's transactions.
pub struct Start {
    helpers: LeafReaders,
    equipment: Equipment,
    wal_bytes_max: u64,
    table_bytes: u64,
    /// For a job that only scans until its first sweep: the size that the WAL may reach during a long read.
    scan_wal_bytes: Option<u64>,
    /// A connection that is opened in advance, because reading a large schema would make that transaction long.
    reader: Cell<Option<Connection>>,
    /// The arguments of [`Self::since`].
    earlier: Cell<Option<(File, Option<i64>)>>,
}

impl Start {
    /// Prepares a watch. `table_bytes` is the approximate size of the watched tables, or 0 if that is unknown.
    pub fn new(job: &Job<'_>, equipment: &Equipment, table_bytes: u64) -> Result<Self, DbError> {
        let wal_bytes_max = job.pace.tuning().wal_bytes_max;
        let reader = Cell::new(Some(baseline::open_reader(&job.db, equipment)?));
        Ok(Self {
            helpers: LeafReaders::of(job, mapper::THREADS_MAX),
            equipment: equipment.clone(),
            wal_bytes_max,
            table_bytes,
            scan_wal_bytes: None,
            reader,
            earlier: Cell::new(None),
        })
    }

    /// Says that the job scans the tables until its first sweep, and writes little. Only the application fills the WAL then,
    /// so the baseline may keep its snapshot as any long read does. Digests would cost several times as much as that scan.
    #[must_use]
    pub fn before_scan(self, job: &Job<'_>) -> Self {
        Self { scan_wal_bytes: Some(job.pace.wal.limit_bytes()), ..self }
    }

    /// Makes the baseline an earlier moment, for which [`write_digests`] has written the `digests` of the same tables.
    /// `data_version` is that of the job's connection before that moment, or `None` if it was in another run.
    #[must_use]
    pub fn since(self, digests: File, data_version: Option<i64>) -> Self {
        Self { earlier: Cell::new(Some((digests, data_version))), ..self }
    }
}

impl UnloggedWrites {
    /// Whether the database has a WAL, and this build can read pages.
    pub fn is_possible(conn: &Connection) -> Result<bool, DbError> {
        Ok(conn.setting::<String>("journal_mode")? == "wal" && RawPages::are_available())
    }

    /// Takes the baseline of `tables`; `conn` is the job's connection. Returns `None` unless a watch
    /// [is possible](Self::is_possible).
    pub fn begin(
        conn: &Connection,
        start: &Start,
        tables: Vec<LoggedTable>,
    ) -> Result<Option<Self>> {
        if tables.is_empty() || !Self::is_possible(conn)? {
            return Ok(None);
        }
        let (digests, data_version) = match start.earlier.take() {
            Some((digests, data_version)) => (Some(digests), data_version.unwrap_or(NO_VERSION)),
            None => (None, conn.setting("data_version")?),
        };
        let data_version = AtomicI64::new(data_version);
        let baseline = Mutex::new(Baseline::take(conn, start, &tables, digests)?);
        let shared = Arc::new(Shared { tables, baseline, has_ended: AtomicBool::new(false) });
        let (notes, (end, ended)) = (Mutex::new(Notes::new()?), mpsc::channel());
        let (own, db) = (Arc::clone(&shared), start.helpers.readers.db().to_owned());
        // A job that has yet to write the tables soon gives up its first snapshot, and the maps with it.
        let mut needs_maps = start.scan_wal_bytes.is_some()
            || own.tables.iter().all(|table| table.log_name().is_some());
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
        let (was_complete, thread) = (AtomicBool::new(true), Some((end, thread)));
        Ok(Some(Self { shared, notes, data_version, was_complete, thread }))
    }

    pub fn tables(&self) -> &[LoggedTable] {
        &self.shared.tables
    }

    /// Whether no other connection has committed since the baseline. `conn` is the job's connection.
    pub fn is_quiet(&self, conn: &Connection) -> Result<bool, DbError> {
        Ok(conn.setting::<i64>("data_version")? == self.data_version.load(Relaxed))
    }

    fn was_complete(&self) -> bool {
        self.was_complete.load(Relaxed)
    }

    /// Notes the present state of some rows of table number `at`. The query `images` returns their images, each
    /// with its mark, or only their keys if the table has no log.
    pub fn note(&self, conn: &Connection, at: usize, images: &str) -> Result<(), DbError> {
        let (notes, logged) = (self.notes.lock(), &self.shared.tables[at]);
        if logged.log_name().is_some() {
            return notes.note(conn, (at, logged), images);
        }
        let keys = conn.all(WHAT, images, [], |row| db::cells(row).map(Position))?;
        cells::note(&notes, conn, (at, logged), keys)
    }

    /// Returns the images that the logs lack, and takes a new baseline. Returns `None` if the unlogged writes cannot be
    /// identified or replayed; the caller must then confirm its results again. `data_version` is that of the job's
    /// connection before the call. The sweep fails soon after `leave` is set.
    pub fn sweep(&self, data_version: i64, leave: &AtomicBool) -> Result<Option<Missing>> {
        let (mut baseline, notes) = (self.shared.baseline.lock(), self.notes.lock());
        let missing = baseline.advance(&self.shared.tables, &notes, leave)?;
        let logged =
            self.shared.tables.iter().enumerate().filter(|(_, table)| table.log_name().is_some());
        logged.map(|(number, _)| number).try_for_each(|number| notes.clear(number))?;
        let is_complete = missing.as_ref().is_some_and(|tables| tables.iter().all(Vec::is_empty));
        self.was_complete.store(is_complete, Relaxed);
        self.data_version.store(data_version, Relaxed);
        Ok(missing)
    }

    /// Returns the images that the logs have missed since the last sweep, or `None` if another sweep must come first.
    /// `conn` is the job's connection, which holds the write lock and has not written the tables.
    pub fn check(&self, conn: &Connection) -> Result<Option<Missing>> {
        if self.is_quiet(conn)? {
            return Ok(Some(Missing::new()));
        }
        self.compare_under_lock(conn)
    }

    fn compare_under_lock(&self, conn: &Connection) -> Result<Option<Missing>> {
        let Some(baseline) = self.shared.baseline.try_lock_for(LOOK_TIME) else { return Ok(None) };
        baseline.compare_under_lock(conn, &self.shared.tables, &self.notes.lock())
    }
}

impl Drop for UnloggedWrites {
    fn drop(&mut self) {
        self.shared.has_ended.store(true, Relaxed);
        if let Some((end, thread)) = self.thread.take() {
            drop(end);
            // Nothing depends on the thread's work any more.
            let _ = thread.join();
        }
    }
}

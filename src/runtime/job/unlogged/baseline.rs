//! Holds the tables as they were at one moment, and finds the rows that have changed since.
//!
//! That is an open snapshot: it keeps every later frame in the WAL, and has the former version of each page. A snapshot that
//! would make the WAL grow too much, or hold up the application's checkpoints, is replaced by [`Digests`] of its rows.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use rusqlite::{Connection, params_from_iter};

use super::digests::{Digests, write_digests};
use super::mapper::Mapper;
use super::notes::{ChangedRows, Notes};
use super::{Log, LoggedTable, Start, WHAT};
use crate::connection::Equipment;
use crate::db::keys::parameters;
use crate::db::locks::LockWatch;
use crate::db::{self, DbError, Doing, Sql, WalMark};
use crate::job::btree::schema::Object;
use crate::job::error::{Result, RunError};
use crate::job::session::OwnCommits;
use crate::job::thresholds::thresholds;
use crate::pages::{Format, PageSource, TreeMap, pages_of};

/// Beside an application a snapshot is kept for so long, and for about the time of one slow scan.
const SNAPSHOT_TIME: Duration = Duration::from_secs(2);
const SCANNED_BYTES_PER_MS: u64 = 200_000;
/// After a step it is kept so many times as long as that took, so that the caller can catch up with it.
const SWEEPS_KEPT: u32 = 4;
/// It is also kept this many times as long as mapping the tables took. That follows their size and the machine's speed,
/// and writing digests would keep the snapshot for about as long.
const MAPS_KEPT: u32 = 16;
/// The most frames that are looked up under the write lock.
const LOCKED_FRAMES_MAX: usize = 1 << 14;
/// The header of the WAL cannot be read while somebody commits.
const TRIES_MAX: usize = 1000;
const TRY_EVERY: Duration = Duration::from_micros(200);

/// Ends a step. It gets the notes, and connections that see the former baseline and the present rows.
pub(super) type Report<'r> = &'r mut dyn FnMut(&Connection, [&Connection; 2]) -> Result<()>;

pub(super) struct Baseline {
    equipment: Equipment,
    mapper: Mapper,
    own_commits: Arc<OwnCommits>,
    /// From this size on, the job may wait for the WAL to restart.
    large_wal_pages: u64,
    /// How many pages the WAL may gain before the first step.
    added_pages_max: u64,
    patience: Duration,
    /// From then on, a snapshot that is in the way is given up.
    pub ends: Instant,
    kept: Kept,
    /// One for each table, from the first step on.
    maps: Vec<TreeMap>,
    /// The maps of the first tables, if they were read before that step.
    early_maps: Vec<TreeMap>,
    /// The root pages of the tables, and the version of the schema for which they were read.
    roots: (Vec<u32>, i64),
    /// A connection without a snapshot.
    spare: Option<Connection>,
}

enum Kept {
    Snapshot(Snapshot),
    /// With a private database that has the tables of [`Log::Judged`] which are copied.
    Digests(Digests, Connection),
    /// The digests could not be written, or a step has failed.
    Nothing,
}

pub(super) struct Snapshot {
    conn: Connection,
    /// The end of the WAL before the snapshot, and the number of [`OwnCommits::mark`] then.
    mark: WalMark,
    pub other_commits: Option<u32>,
}

impl Snapshot {
    /// Whether nobody has committed since before it began.
    pub fn is_current(&self) -> bool {
        self.mark.is_current(&self.conn)
    }
}

impl Baseline {
    /// Takes the baseline of `tables` now, unless `start` has its digests. Also returns its [`Snapshot::other_commits`].
    pub fn take(
        conn: &Connection,
        start: &Start,
        tables: &[LoggedTable],
        notes: &Notes,
    ) -> Result<(Self, Option<u32>)> {
        let format = Format::of(conn)?;
        let patience =
            SNAPSHOT_TIME + Duration::from_millis(start.table_bytes / SCANNED_BYTES_PER_MS);
        let mut baseline = Self {
            equipment: start.equipment.clone(),
            mapper: Mapper { helpers: start.helpers.clone(), format },
            own_commits: Arc::clone(&start.own_commits),
            large_wal_pages: start.wal_bytes_max / 2 / format.page_bytes as u64,
            added_pages_max: start.scan_wal_bytes.unwrap_or(start.wal_bytes_max)
                / 4
                / format.page_bytes as u64,
            patience,
            ends: Instant::now() + patience,
            kept: Kept::Nothing,
            maps: Vec::new(),
            early_maps: Vec::new(),
            roots: (Vec::new(), 0),
            spare: start.reader.take(),
        };
        if let Some((file, other_commits)) = start.earlier.take() {
            let copies = db::open_private("").doing(WHAT)?;
            baseline.kept = Kept::Digests(Digests::open(file)?, copies);
            return Ok((baseline, other_commits));
        }
        let snapshot = baseline.begin_snapshot()?;
        // The caller has yet to deal with the images that a log has now, so only a log of values begins at its end.
        for (at, logged) in
            tables.iter().enumerate().filter(|(_, logged)| logged.log_name().is_none())
        {
            notes.pass_log(&snapshot.conn, (at, logged))?;
        }
        let other_commits = snapshot.other_commits;
        baseline.kept = Kept::Snapshot(snapshot);
        Ok((baseline, other_commits))
    }

    pub fn begin_snapshot(&mut self) -> Result<Snapshot, DbError> {
        let open = || open_reader(self.mapper.helpers.readers.db(), &self.equipment);
        let conn = self.spare.take().map_or_else(open, Ok)?;
        let (mark, other_commits) = retry(|| self.own_commits.mark(&conn)).unzip();
        db::begin_snapshot(&conn)?;
        Ok(Snapshot { conn, mark: mark.unwrap_or_default(), other_commits })
    }

    pub fn end_snapshot(&mut self, Snapshot { conn, .. }: Snapshot) -> Result<(), DbError> {
        conn.run(WHAT, "ROLLBACK", [])?;
        self.spare = Some(conn);
        Ok(())
    }

    pub fn lose(&mut self) {
        self.keep(Kept::Nothing);
    }

    fn keep(&mut self, kept: Kept) {
        (self.kept, self.maps, self.early_maps) = (kept, Vec::new(), Vec::new());
    }

    pub fn is_lost(&self) -> bool {
        matches!(self.kept, Kept::Nothing)
    }

    /// Whether the next step reads only the written pages.
    pub fn is_mapped(&self) -> bool {
        !self.maps.is_empty()
    }

    /// Whether the next step is short.
    pub fn is_recent(&self) -> bool {
        matches!(&self.kept, Kept::Snapshot(old) if self.list_few_written(old, &old.conn).is_some())
    }

    /// The pages that were written since the snapshot `old`, if they can be compared under the write lock.
    fn list_few_written(&self, old: &Snapshot, conn: &Connection) -> Option<Vec<u32>> {
        let written = self.is_mapped().then(|| old.mark.pages_after_snapshot(conn))?;
        written.filter(|pages| pages.len() <= LOCKED_FRAMES_MAX)
    }

    /// Reads the maps that the first step needs, which would otherwise leave all other cores idle. That ends soon after
    /// `leave` is set. The step meets any error again, and reports it.
    pub fn read_maps_early(&mut self, tables: &[LoggedTable], leave: &AtomicBool) {
        let Kept::Snapshot(snapshot) = &self.kept else { return };
        let read = |logged| self.mapper.map((&snapshot.conn, snapshot.mark), logged, leave).ok();
        if self.maps.is_empty() && thresholds().shares_snapshot {
            let began = Instant::now();
            self.early_maps = tables.iter().map_while(read).collect();
            self.patience = self.patience.max(began.elapsed() * MAPS_KEPT);
            self.ends = self.ends.max(began + self.patience);
        }
    }

    /// Replaces the snapshot by digests if it is in the way. That ends soon after `leave` is set.
    pub fn release_if_due(
        &mut self,
        tables: &[LoggedTable],
        locks: &LockWatch,
        leave: &AtomicBool,
    ) {
        let Kept::Snapshot(snapshot) = &self.kept else { return };
        let pages = WalMark::take(&snapshot.conn).pages().unwrap_or(0);
        let added = pages.saturating_sub(snapshot.mark.pages().unwrap_or(0));
        if !self.is_mapped() && (added > self.added_pages_max || !thresholds().shares_snapshot)
            || Instant::now() > self.ends
                && (pages > self.large_wal_pages || locks.neighbour().is_some())
        {
            let write = || -> Result<Kept> {
                let digests = Digests::open(write_digests(&snapshot.conn, tables, leave)?)?;
                Ok(Kept::Digests(digests, copy_tables(&snapshot.conn, tables, leave)?))
            };
            self.keep(write().unwrap_or(Kept::Nothing));
        }
    }

    /// Adds the rows that have changed to the notes, and makes `new` the baseline. Unless it returns true, the caller must
    /// [lose](Self::lose) the baseline.
    pub fn advance(
        &mut self,
        new: Snapshot,
        tables: &[LoggedTable],
        notes: &Notes,
        leave: &AtomicBool,
        report: Report<'_>,
    ) -> Result<bool> {
        let (began, changes) = (Instant::now(), notes.begin()?);
        // The job may just be emptying a log of images, whose numbers then begin again. Only others add to its end.
        let mut passes_logs = true;
        match std::mem::replace(&mut self.kept, Kept::Nothing) {
            Kept::Snapshot(old) => {
                let written = retry(|| old.mark.pages_after_snapshot(&new.conn));
                let Some(written) = written else { return Ok(false) };
                self.follow_pages([&old, &new], &written, tables, notes, leave)?;
                report(&changes, [&old.conn, &new.conn])?;
                passes_logs = old.other_commits != new.other_commits;
                self.end_snapshot(old)?;
            }
            Kept::Digests(mut digests, copies) => {
                for (at, logged) in tables.iter().enumerate() {
                    let mut changed = ChangedRows::begin(notes, &new.conn, (at, logged));
                    digests.compare_next(
                        (&new.conn, self.mapper.format),
                        logged,
                        leave,
                        &mut changed,
                    )?;
                    changed.finish()?;
                    self.maps.push(self.mapper.map((&new.conn, new.mark), logged, leave)?);
                }
                report(&changes, [&copies, &new.conn])?;
            }
            Kept::Nothing => return Ok(false),
        }
        for (at, logged) in tables.iter().enumerate() {
            if passes_logs || logged.log_name().is_none() {
                notes.pass_log(&new.conn, (at, logged))?;
            }
        }
        changes.commit().doing(WHAT)?;
        self.patience = self.patience.max(began.elapsed() * SWEEPS_KEPT);
        (self.kept, self.ends) = (Kept::Snapshot(new), Instant::now() + self.patience);
        Ok(true)
    }

    /// Adds the rows that differ in the `written` pages to the notes, and brings the maps up to date.
    fn follow_pages(
        &mut self,
        [old, new]: [&Snapshot; 2],
        written: &[u32],
        tables: &[LoggedTable],
        notes: &Notes,
        leave: &AtomicBool,
    ) -> Result<()> {
        self.maps.append(&mut self.early_maps);
        for logged in &tables[self.maps.len()..] {
            self.maps.push(self.mapper.map((&old.conn, old.mark), logged, leave)?);
        }
        let version = new.conn.setting("schema_version")?;
        if self.roots.0.is_empty() || self.roots.1 != version {
            let roots = tables.iter().map(|logged| read_root(&new.conn, logged));
            self.roots = (roots.collect::<Result<_>>()?, version);
        }
        let (mut former, mut pages) =
            (open_pages(&old.conn, leave)?, open_pages(&new.conn, leave)?);
        for ((at, logged), map) in tables.iter().enumerate().zip(&mut self.maps) {
            let change = map.compare([&mut former, &mut pages], self.roots.0[at], written)?;
            map.apply(&change);
            let mut changed = ChangedRows::begin(notes, &new.conn, (at, logged));
            changed.add_all(&change, &old.conn)?;
            changed.finish()?;
        }
        Ok(())
    }

    /// As a short step to the rows that `conn` sees, but it changes neither itself nor the notes. It does nothing if that
    /// would take long.
    pub fn compare_under_lock(
        &self,
        conn: &Connection,
        tables: &[LoggedTable],
        notes: &Notes,
        report: Report<'_>,
    ) -> Result<()> {
        let Kept::Snapshot(old) = &self.kept else { return Ok(()) };
        let Some(written) = self.list_few_written(old, conn) else { return Ok(()) };
        let (changes, never) = (notes.begin()?, &AtomicBool::new(false));
        let (mut former, mut pages) = (open_pages(&old.conn, never)?, open_pages(conn, never)?);
        for ((at, logged), map) in tables.iter().enumerate().zip(&self.maps) {
            let change =
                map.compare([&mut former, &mut pages], read_root(conn, logged)?, &written)?;
            let mut changed = ChangedRows::begin(notes, conn, (at, logged));
            changed.add_all(&change, &old.conn)?;
            changed.finish()?;
        }
        report(&changes, [&old.conn, conn])
    }
}

/// A private database with those of `tables` that [`Log::Judged`] wants to have copied, as `conn` sees them.
fn copy_tables(
    conn: &Connection,
    tables: &[LoggedTable],
    leave: &AtomicBool,
) -> Result<Connection> {
    let copies = db::open_private("").doing(WHAT)?;
    copies.execute_batch("PRAGMA journal_mode = OFF; BEGIN").doing(WHAT)?;
    for logged in tables.iter().filter(|logged| logged.log == Log::Judged { is_copied: true }) {
        let (table, mut copied) = (logged.table.sql(), Ok(()));
        let definition = db::definition(conn, "table", &logged.table.name)?;
        copies.execute_batch(&definition.ok_or(RunError::SchemaChanged)?).doing(WHAT)?;
        let insert =
            format!("INSERT INTO {table} VALUES ({})", parameters(logged.table.columns.len()));
        db::each_row(conn, (WHAT, &format!("SELECT * FROM main.{table}")), [], &mut |row| {
            let cells = params_from_iter(db::cells(row)?);
            copied =
                check_continues(leave).and_then(|()| copies.run(WHAT, &insert, cells).map(drop));
            Ok(copied.is_ok())
        })?;
        copied?;
    }
    copies.execute_batch("COMMIT").doing(WHAT)?;
    Ok(copies)
}

/// A connection that has read the schema, and so has opened the WAL.
pub(super) fn open_reader(db: &Path, equipment: &Equipment) -> Result<Connection, DbError> {
    let conn = db::crdt::reader(db)?;
    equipment.equip(&conn)?;
    conn.execute_batch("PRAGMA cache_size = -256").doing(WHAT)?;
    db::schema::Objects::of(&conn).exists()?;
    Ok(conn)
}

pub(super) fn retry<T>(read: impl Fn() -> Option<T>) -> Option<T> {
    (0..TRIES_MAX).find_map(|_| {
        read().or_else(|| {
            std::thread::sleep(TRY_EVERY);
            None
        })
    })
}

/// The pages that `conn` sees until `leave` is set, and the root of a table among them.
pub(super) fn open_tree<'c>(
    conn: &'c Connection,
    logged: &LoggedTable,
    leave: &'c AtomicBool,
) -> Result<(impl PageSource + use<'c>, u32)> {
    Ok((open_pages(conn, leave)?, read_root(conn, logged)?))
}

fn open_pages<'c>(
    conn: &'c Connection,
    leave: &'c AtomicBool,
) -> Result<impl PageSource + use<'c>> {
    Ok(Interruptible { pages: pages_of(conn)?, leave })
}

fn read_root(conn: &Connection, logged: &LoggedTable) -> Result<u32> {
    Ok(Object::named(conn, &logged.table.name)?.ok_or(RunError::SchemaChanged)?.root())
}

struct Interruptible<'l, P> {
    pages: P,
    leave: &'l AtomicBool,
}

impl<P: PageSource> PageSource for Interruptible<'_, P> {
    fn read(&mut self, page: u32, to: &mut [u8]) -> Result<(), DbError> {
        check_continues(self.leave)?;
        self.pages.read(page, to)
    }
}

/// Fails once `leave` is set.
pub(super) fn check_continues(leave: &AtomicBool) -> Result<(), DbError> {
    if leave.load(Relaxed) {
        let code = rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_INTERRUPT);
        let source = rusqlite::Error::SqliteFailure(code, None);
        return Err(DbError::Sql { doing: WHAT.to_owned(), source });
    }
    Ok(())
}

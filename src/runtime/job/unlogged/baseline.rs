//! Holds the tables as they were at one moment, and finds the rows that have changed since.
//!
//! That is an open snapshot: it keeps every later frame in the WAL, and has the former version of each page. A snapshot that
//! would make the WAL grow too much, or hold up the application's checkpoints, is replaced by [`Digests`] of its rows.

use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::digests::{Digests, write_digests};
use super::mapper::Mapper;
use super::notes::{ChangedRows, Notes};
use super::{LoggedTable, Missing, Start, WHAT, values};
use crate::connection::Equipment;
use crate::db::locks::LockWatch;
use crate::db::{self, DbError, Doing, WalMark};
use crate::job::btree::schema::Object;
use crate::job::error::{Result, RunError};
use crate::job::thresholds::thresholds;
use crate::pages::{Format, PageSource, TreeMap, pages_of};

/// Beside an application a snapshot is kept for so long, and for about the time of one slow scan.
const SNAPSHOT_TIME: Duration = Duration::from_secs(2);
const SCANNED_BYTES_PER_MS: u64 = 200_000;
/// After a sweep it is kept so many times as long as that took, so that the caller can catch up with it.
const SWEEPS_KEPT: u32 = 4;
/// It is also kept this many times as long as mapping the tables took. That follows their size and the machine's speed,
/// and writing digests would keep the snapshot for about as long.
const MAPS_KEPT: u32 = 16;
/// The most frames that are looked up under the write lock.
const LOCKED_FRAMES_MAX: usize = 1 << 14;
/// The header of the WAL cannot be read while somebody commits.
const TRIES_MAX: usize = 1000;
const TRY_EVERY: Duration = Duration::from_micros(200);

pub(super) struct Baseline {
    equipment: Equipment,
    mapper: Mapper,
    /// From this size on, the job may wait for the WAL to restart.
    large_wal_pages: u64,
    /// How many pages the WAL may gain before the first sweep.
    added_pages_max: u64,
    patience: Duration,
    kept: Kept,
    /// For each table with a log of values, the rowid of its last entry in the baseline.
    log_ends: Vec<i64>,
    /// A connection without a snapshot.
    spare: Option<Connection>,
}

enum Kept {
    Snapshot(Snapshot),
    Digests(Digests),
    /// The digests could not be written.
    Nothing,
}

struct Snapshot {
    conn: Connection,
    mark: WalMark,
    /// One for each table, from the first sweep on.
    maps: Vec<TreeMap>,
    /// The maps of the first tables, if they were read before that sweep.
    early_maps: Vec<TreeMap>,
    ends: Instant,
}

impl Baseline {
    /// Takes the baseline of `tables` now, unless these `digests` describe it.
    pub fn take(
        conn: &Connection,
        start: &Start,
        tables: &[LoggedTable],
        digests: Option<File>,
    ) -> Result<Self> {
        let format = Format::of(conn)?;
        let mut baseline = Self {
            equipment: start.equipment.clone(),
            mapper: Mapper { helpers: start.helpers.clone(), format },
            large_wal_pages: start.wal_bytes_max / 2 / format.page_bytes as u64,
            added_pages_max: start.scan_wal_bytes.unwrap_or(start.wal_bytes_max)
                / 4
                / format.page_bytes as u64,
            patience: SNAPSHOT_TIME
                + Duration::from_millis(start.table_bytes / SCANNED_BYTES_PER_MS),
            kept: Kept::Nothing,
            log_ends: vec![0; tables.len()],
            spare: start.reader.take(),
        };
        if let Some(file) = digests {
            baseline.kept = Kept::Digests(Digests::open(file)?);
        } else {
            let snapshot = baseline.begin_snapshot()?;
            baseline.log_ends = read_log_ends(&snapshot.conn, tables)?;
            baseline.kept = Kept::Snapshot(snapshot);
        }
        Ok(baseline)
    }

    fn begin_snapshot(&mut self) -> Result<Snapshot, DbError> {
        let open = || open_reader(self.mapper.helpers.readers.db(), &self.equipment);
        let conn = self.spare.take().map_or_else(open, Ok)?;
        let mark = retry(|| Some(WalMark::take(&conn)).filter(|mark| mark.pages().is_some()));
        db::begin_snapshot(&conn)?;
        let ends = Instant::now() + self.patience;
        let (maps, early_maps) = Default::default();
        Ok(Snapshot { conn, mark: mark.unwrap_or_default(), maps, early_maps, ends })
    }

    /// Reads the maps that the first sweep needs, which would otherwise leave all other cores idle. That ends soon after
    /// `leave` is set. The sweep meets any error again, and reports it.
    pub fn read_maps_early(&mut self, tables: &[LoggedTable], leave: &AtomicBool) {
        let Kept::Snapshot(snapshot) = &mut self.kept else { return };
        let read = |logged| self.mapper.map((&snapshot.conn, snapshot.mark), logged, leave).ok();
        if snapshot.maps.is_empty() && thresholds().shares_snapshot {
            let began = Instant::now();
            snapshot.early_maps = tables.iter().map_while(read).collect();
            self.patience = self.patience.max(began.elapsed() * MAPS_KEPT);
            snapshot.ends = snapshot.ends.max(began + self.patience);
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
        let is_first = snapshot.maps.is_empty();
        if is_first && (added > self.added_pages_max || !thresholds().shares_snapshot)
            || Instant::now() > snapshot.ends
                && (pages > self.large_wal_pages || locks.neighbour().is_some())
        {
            let digests = write_digests(&snapshot.conn, tables, leave).and_then(Digests::open);
            self.kept = digests.map_or(Kept::Nothing, Kept::Digests);
        }
    }

    /// Moves to the present moment. See [`super::UnloggedWrites::sweep`].
    pub fn advance(
        &mut self,
        tables: &[LoggedTable],
        notes: &Notes,
        leave: &AtomicBool,
    ) -> Result<Option<Missing>> {
        let (began, mut new, format) = (Instant::now(), self.begin_snapshot()?, self.mapper.format);
        let mut kept = std::mem::replace(&mut self.kept, Kept::Nothing);
        let written = match &kept {
            Kept::Snapshot(old) => retry(|| old.mark.pages_after_snapshot(&new.conn)),
            Kept::Digests(_) | Kept::Nothing => None,
        };
        if let Kept::Snapshot(old) = &mut kept {
            new.maps = std::mem::take(&mut old.maps);
            new.maps.append(&mut old.early_maps);
        }
        let mut missing = Missing::new();
        for (at, logged) in tables.iter().enumerate() {
            let (mut pages, root) = open_tree(&new.conn, logged, leave)?;
            let mut changed = ChangedRows::begin(notes, &new.conn, (at, logged))?;
            match (&mut kept, &written) {
                (Kept::Snapshot(old), Some(written)) => {
                    let (mut former, _) = open_tree(&old.conn, logged, leave)?;
                    if new.maps.len() == at {
                        new.maps.push(self.mapper.map((&old.conn, old.mark), logged, leave)?);
                    }
                    let change = new.maps[at].compare([&mut former, &mut pages], root, written)?;
                    new.maps[at].apply(&change);
                    changed.add_all(&change, &old.conn)?;
                }
                (Kept::Digests(digests), _) => {
                    digests.compare_next((&new.conn, format), logged, leave, &mut changed)?;
                    new.maps.push(self.mapper.map((&new.conn, new.mark), logged, leave)?);
                }
                _ => return Ok(None),
            }
            missing.push(changed.find_missing(self.log_ends[at])?);
            changed.keep_cells()?;
        }
        self.log_ends = read_log_ends(&new.conn, tables)?;
        if let Kept::Snapshot(old) = kept {
            old.conn.execute_batch("ROLLBACK").doing(WHAT)?;
            self.spare = Some(old.conn);
        }
        self.patience = self.patience.max(began.elapsed() * SWEEPS_KEPT);
        self.kept = Kept::Snapshot(Snapshot { ends: Instant::now() + self.patience, ..new });
        Ok(Some(missing))
    }

    /// See [`super::UnloggedWrites::check`].
    pub fn compare_under_lock(
        &self,
        conn: &Connection,
        tables: &[LoggedTable],
        notes: &Notes,
    ) -> Result<Option<Missing>> {
        let Kept::Snapshot(old) = &self.kept else { return Ok(None) };
        let written = old.mark.pages_after_snapshot(conn).filter(|_| !old.maps.is_empty());
        let Some(written) = written.filter(|pages| pages.len() <= LOCKED_FRAMES_MAX) else {
            return Ok(None);
        };
        let (mut missing, never) = (Missing::new(), &AtomicBool::new(false));
        for ((at, logged), map) in tables.iter().enumerate().zip(&old.maps) {
            let (mut former, _) = open_tree(&old.conn, logged, never)?;
            let (mut pages, root) = open_tree(conn, logged, never)?;
            let mut changed = ChangedRows::begin(notes, conn, (at, logged))?;
            let change = map.compare([&mut former, &mut pages], root, &written)?;
            changed.add_all(&change, &old.conn)?;
            missing.push(changed.find_missing(self.log_ends[at])?);
        }
        Ok(Some(missing))
    }
}

fn read_log_ends(conn: &Connection, tables: &[LoggedTable]) -> Result<Vec<i64>, DbError> {
    tables.iter().map(|logged| values::read_end(conn, logged)).collect()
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
    let table = Object::named(conn, &logged.table.name)?.ok_or(RunError::SchemaChanged)?;
    Ok((Interruptible { pages: pages_of(conn)?, leave }, table.root()))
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

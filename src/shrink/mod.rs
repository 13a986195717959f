//! Returns the free pages of a live database to the file system, without a second copy.
//!
//! ```text
//! census --> pack, if asked: survey --> merge --> audit --> commit, many times
//!        --> compact: walk --> edit --> audit --> commit, many times --> truncate
//! ```
//!
//! Pages in use move from the end of the file into free ones, in ordinary transactions of the WAL.
//! Each leaves a sound database, and no state is stored: after a kill, the next call starts from
//! the file as it is. A file with `auto_vacuum` uses `SQLite`'s own steps instead.

mod census;
mod compact;
mod edit;
mod pack;
pub(crate) mod survey;
mod walk;

use std::fs::{File, TryLockError};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rusqlite::Connection;
use serde::Serialize;

pub use self::survey::TableSpace;
use crate::db::raw_pages::RawPages;
use crate::db::{self, DbError, Sql};
use crate::job::application::litestream_warning;
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor::{Monitor, Progress, Stage};
use crate::job::options::RunOptions;
use crate::job::throttle::Limits;
use crate::job::upkeep::Upkeep;
use crate::pages::access::{Header, Pages, Purpose};

/// The stages that a [`Monitor`] hears of. Their rows are pages.
pub(crate) const CHECKING: Stage = Stage::Scanning;
pub(crate) const PACKING: Stage = Stage::Building;
const MOVING: Stage = Stage::Filling;

/// How long the last checkpoint waits for the application's readers.
const READER_WAIT_MAX: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(20);

/// What [`shrink`](crate::shrink()) has done.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct ShrinkReport {
    /// The size of the database at the start.
    pub bytes_before: u64,
    /// Its size at the end.
    pub bytes_after: u64,
    /// The part of `bytes_after` that is still free.
    pub bytes_free: u64,
    /// About how much of `bytes_after` packing would return; `None` if it cannot be packed.
    pub bytes_packable: Option<u64>,
    /// The tables that were packed or skipped, in that order. Empty unless packing was asked for.
    pub tables: Vec<TableSpace>,
    /// Whether the file keeps its length until the next complete checkpoint, because a reader
    /// still needs the former pages.
    pub awaits_checkpoint: bool,
    /// What was written to the database and its WAL.
    pub bytes_written: u64,
    /// The number of write transactions.
    pub batches: u64,
    /// How long it took.
    pub seconds: f64,
}

/// Refuses a build whose `SQLite` lacks the virtual table for pages.
pub(crate) fn check_available(db: &Path) -> Result<(), DbError> {
    if RawPages::are_available() { Ok(()) } else { Err(unavailable(db)) }
}

fn unavailable(db: &Path) -> DbError {
    DbError::unusable(
        db,
        "this build of dotfill cannot shrink files, because its SQLite lacks sqlite_dbpage",
        "build it with LIBSQLITE3_FLAGS=-DSQLITE_ENABLE_DBPAGE_VTAB, as `dotfill guide packages` \
         shows",
    )
}

/// The bytes of all pages, and of the free ones.
fn measure(conn: &Connection) -> Result<(u64, u64), DbError> {
    let bytes = |count| Ok(conn.setting::<u64>(count)? * conn.setting::<u64>("page_size")?);
    Ok((bytes("page_count")?, bytes("freelist_count")?))
}

/// Reports what [`run`] would find. Writes nothing.
pub(crate) fn preview(db: &Path) -> Result<ShrinkReport> {
    let started = Instant::now();
    check_available(db)?;
    let conn = db::open(db, db::Access::Read)?;
    let (bytes, bytes_free) = measure(&conn)?;
    let tables = survey_tables(db, &conn)?;
    Ok(ShrinkReport {
        bytes_before: bytes,
        bytes_after: bytes,
        bytes_free,
        bytes_packable: Some(survey::packable_bytes(&tables)),
        tables,
        seconds: started.elapsed().as_secs_f64(),
        ..ShrinkReport::default()
    })
}

/// Without a WAL, a long read would block writers.
fn survey_tables(db: &Path, conn: &Connection) -> Result<Vec<TableSpace>> {
    let may_take_long = db::is_in_wal_mode(db);
    survey::tables(conn, if may_take_long { survey::THOROUGH_LEAVES } else { survey::QUICK_LEAVES })
}

/// Shrinks `db`, within the limits that are `asked` for meanwhile. If it `packs`, it first merges
/// partly empty pages. A requested stop is [`RunError::Stopped`].
pub(crate) fn run(
    db: &Path,
    packs: bool,
    options: &RunOptions,
    asked: &Arc<Mutex<Limits>>,
    monitor: &dyn Monitor,
) -> Result<ShrinkReport> {
    let started = Instant::now();
    options.tuning.validate()?;
    check_available(db)?;
    let conn = db::open(db, db::Access::Write)?;
    let (bytes_before, bytes_free) = measure(&conn)?;
    let mut report = ShrinkReport { bytes_before, bytes_after: bytes_before, ..Default::default() };

    if packs {
        report.tables = survey_tables(db, &conn)?;
    }

    // An earlier call may have ended before its last checkpoint.
    let is_long = std::fs::metadata(db).is_ok_and(|meta| meta.len() > bytes_before);
    if bytes_free == 0 && !is_long && survey::packable_bytes(&report.tables) == 0 {
        report.bytes_packable = if packs { Some(0) } else { survey::estimate(&conn) };
    } else {
        // Without a WAL, a long read would block writers. Otherwise a refusal should write nothing.
        let checks_first =
            db::is_in_wal_mode(db) || bytes_before <= crate::job::journal::SMALL_BYTES_MAX;
        let checked = checks_first.then(|| check(&conn, options, monitor)).transpose()?;
        litestream_warning(&conn)?.inspect(|warning| monitor.warn(warning));

        Upkeep::run((db, conn), options, monitor, |job| {
            job.pace.relayed = Some(Arc::clone(asked));
            let header = checked.map_or_else(|| check(job.session.conn(), options, monitor), Ok)?;
            let _turn = wait_for_other_shrinks(db, job, monitor)?;
            pack::run(job, &report.tables)?;
            if header.has_auto_vacuum {
                vacuum_in_steps(job)
            } else {
                compact::run(db, job, header)
            }?;

            report.awaits_checkpoint = !wait_until_shortened(db, job)?;
            (report.bytes_after, report.bytes_free) = measure(job.session.conn())?;
            report.bytes_packable = survey::estimate(job.session.conn());
            (report.bytes_written, report.batches) = (job.pace.bytes_written(), job.pace.batches());
            Ok(())
        })?;
    }
    Ok(ShrinkReport { seconds: started.elapsed().as_secs_f64(), ..report })
}

fn in_snapshot<T>(conn: &Connection, work: impl FnOnce(&Pages<'_>) -> Result<T>) -> Result<T> {
    let _snapshot = crate::db::ensure_snapshot(conn)?;
    work(&Pages::open(conn, Purpose::Shrinking)?)
}

/// Refuses a file that is damaged, or that this module does not understand.
fn check(conn: &Connection, options: &RunOptions, monitor: &dyn Monitor) -> Result<Header> {
    in_snapshot(conn, |pages| {
        census::check(pages, &|checked| {
            if options.cancel.load(Ordering::Relaxed) {
                return Err(RunError::Stopped(Stop::Interrupted));
            }
            let (rows_done, rows_total) = (checked.into(), pages.header.page_count.into());
            monitor.progress(&Progress {
                phase: CHECKING,
                rows_done,
                rows_total,
                ..Progress::default()
            });
            Ok(())
        })?;
        Ok(pages.header)
    })
}

/// Returns a lock that excludes other processes which shrink `db`: they would not treat the
/// freelist as a stack. It is a lock on the WAL, because closing any other file of the database
/// would release `SQLite`'s own locks. A job that frees a b-tree by its pages shares that lock.
fn wait_for_other_shrinks(db: &Path, job: &mut Upkeep<'_>, monitor: &dyn Monitor) -> Result<File> {
    let path = db::beside(db, "-wal");
    let failed = DbError::io(&path, "lock it");
    let (wal, mut has_warned) = (File::open(&path).map_err(&failed)?, false);
    loop {
        match wal.try_lock() {
            Ok(()) => return Ok(wal),
            Err(TryLockError::Error(error)) => return Err(failed(error).into()),
            Err(TryLockError::WouldBlock) => job.pace.idle(&mut job.session, POLL)?,
        }
        if !std::mem::replace(&mut has_warned, true) {
            monitor.warn("waiting for another process that is shrinking this database");
        }
    }
}

/// Waits for the job's turn, and returns how many pages its next transaction should write.
fn next_batch_pages(job: &mut Upkeep<'_>) -> Result<u64> {
    let pages = job.pace.before_batch(&mut job.session)?;
    Ok(pages.min(job.pace.next_batch_bytes() / job.pace.wal.bytes(1)).max(1))
}

fn vacuum_in_steps(job: &mut Upkeep<'_>) -> Result<()> {
    let mut left: u64 = job.session.conn().setting("freelist_count")?;
    job.pace.stage(MOVING, 0, left);
    while left > 0 {
        let (pages, budget) = (next_batch_pages(job)?.min(left), job.pace.budget());
        let done = job.session.transact_again(|conn| {
            // Each row is one page. Its time varies, because SQLite searches the freelist for it.
            let (began, mut removed) = (Instant::now(), 0);
            db::each_row(conn, ("free pages", "PRAGMA incremental_vacuum"), [], &mut |_| {
                removed += 1;
                Ok(removed < pages && began.elapsed() < budget.time)
            })?;
            Ok(removed)
        })?;

        let removed = job.pace.after_batch(done, done.value, 0);
        job.pace.passed(removed);
        left = if removed == 0 { 0 } else { left - removed };
    }
    Ok(())
}

/// Returns false if a reader keeps the file at its length.
fn wait_until_shortened(db: &Path, job: &mut Upkeep<'_>) -> Result<bool> {
    let began = Instant::now();
    while !job.shorten_file(db)? {
        if began.elapsed() >= READER_WAIT_MAX {
            return Ok(false);
        }
        job.pace.idle(&mut job.session, POLL)?;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_without_the_virtual_table_says_how_to_get_it() {
        let db = Path::new("app.db");
        check_available(db).expect("this build has it");

        let error = unavailable(db);
        assert!(matches!(error, DbError::Unusable { .. }));
        assert!(
            error.to_string().contains("LIBSQLITE3_FLAGS=-DSQLITE_ENABLE_DBPAGE_VTAB"),
            "{error}"
        );
    }
}

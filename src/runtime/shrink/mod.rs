//! Returns the free pages of a live database to the file system, without a second copy.
//!
//! ```text
//! census --> search, if asked: merge the segments of FTS5 indexes
//!        --> pack, if asked: survey --> merge --> audit --> commit, many times
//!        --> compact: walk --> edit --> audit --> commit, many times --> truncate
//! ```
//!
//! Pages in use move from the end of the file into free ones, in ordinary transactions of the WAL.
//! Each leaves a sound database, and no state is stored: after a kill, the next call starts from
//! the file as it is. A file with `auto_vacuum` uses `SQLite`'s own steps instead.
//!
//! Memory grows by four bytes for each free page. The free pages that stay are filled with zeros at
//! the end.

mod census;
mod compact;
mod edit;
mod pack;
mod search;
pub mod survey;
mod wal;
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
use crate::db::free_space::NEGLIGIBLE_BYTES;
use crate::db::raw_pages::RawPages;
use crate::db::{self, DbError, Sql};
use crate::job::application::litestream_warning;
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor::{Monitor, Progress, Stage};
use crate::job::options::RunOptions;
use crate::job::pace::Batch;
use crate::job::throttle::Limits;
use crate::job::upkeep::Upkeep;
use crate::pages::access::{Pages, Purpose};
use crate::pages::vacuum_order::sort_next_places;

/// The stages that a [`Monitor`] hears of. Their rows are pages.
pub const CHECKING: Stage = Stage::Scanning;
pub const PACKING: Stage = Stage::Building;
pub const MERGING: Stage = Stage::Deriving;
const MOVING: Stage = Stage::Filling;

/// How long the last checkpoint waits for the application's readers.
const READER_WAIT_MAX: Duration = Duration::from_secs(5);
/// A step of `incremental_vacuum` ends with its sorted places, unless they are fewer than this.
const STEP_PAGES_MIN: usize = 32;
const POLL: Duration = Duration::from_millis(20);

const CHECKS_IN_STEPS: &str = "the WAL has no room for one long read beside the application, so the \
    file is checked in short reads, which cannot find a page that is used twice";

/// What a shrink does before it returns the free pages.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tasks {
    /// Merges partly empty pages.
    pub packs: bool,
    /// Merges the segments of FTS5 indexes.
    pub optimizes_fts: bool,
    /// It follows a repeated run that has changed no row, and so reads the whole file only for a
    /// gain that is not negligible.
    pub is_routine: bool,
}

/// What `dotfill::shrink` has done.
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
    /// The FTS5 tables whose segments were merged.
    pub fts_optimized: Vec<String>,
    /// What the truncation of a large WAL has returned.
    pub wal_bytes_released: u64,
    /// The size of a large WAL that could not be truncated, because others were using it.
    pub wal_bytes_held: u64,
    /// What was written to the database and its WAL.
    pub bytes_written: u64,
    /// The number of write transactions.
    pub batches: u64,
    /// How long it took.
    pub seconds: f64,
}

/// Refuses a build whose `SQLite` lacks the virtual table for pages.
pub fn check_available(db: &Path) -> Result<(), DbError> {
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
pub fn preview(db: &Path) -> Result<ShrinkReport> {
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

/// Shrinks `db`, within the limits that are `asked` for meanwhile. A requested stop is
/// [`RunError::Stopped`].
pub fn run(
    db: &Path,
    tasks: Tasks,
    options: &RunOptions,
    asked: &Arc<Mutex<Limits>>,
    monitor: &dyn Monitor,
) -> Result<ShrinkReport> {
    let started = Instant::now();
    options.tuning.validate()?;
    check_available(db)?;
    let conn = db::open(db, db::Access::Write)?;
    let wal_bytes = wal::excess_bytes(db);
    let (mut report, has_work) = find_work(db, &conn, tasks)?;

    let mut result = Ok(());
    if has_work {
        // Without a WAL, a long read would block writers. Otherwise a refusal should write nothing.
        let checks_first =
            db::is_in_wal_mode(db) || report.bytes_before <= crate::job::journal::SMALL_BYTES_MAX;
        let checked = checks_first.then(|| check(db, options, monitor)).transpose()?;
        litestream_warning(&conn)?.inspect(|warning| monitor.warn(warning));

        result = Upkeep::run((db, conn), options, monitor, |job| {
            job.pace.relayed = Some(Arc::clone(asked));
            if !checked.map_or_else(|| check(db, options, monitor), Ok)? {
                monitor.warn(CHECKS_IN_STEPS);
                census::check_in_steps(job)?;
            }
            let _turn = wait_for_other_shrinks(db, job, monitor)?;
            run_stages(db, job, tasks, options.sql.bytes_written_max, &mut report)
        });
    }
    if matches!(result, Ok(()) | Err(RunError::Stopped(Stop::Budget(_)))) {
        wal::truncate(db, wal_bytes, &mut report)?;
    }
    result.map(|()| ShrinkReport { seconds: started.elapsed().as_secs_f64(), ..report })
}

/// Returns the report of the database as it is, and whether there is anything to do.
fn find_work(db: &Path, conn: &Connection, tasks: Tasks) -> Result<(ShrinkReport, bool)> {
    let (bytes, bytes_free) = measure(conn)?;
    let mut report =
        ShrinkReport { bytes_before: bytes, bytes_after: bytes, bytes_free, ..Default::default() };
    if tasks.optimizes_fts {
        report.fts_optimized = search::find_indexes(conn)?;
    }
    if tasks.packs {
        report.tables = if tasks.is_routine {
            survey::tables(conn, survey::HURRIED_LEAVES)?
        } else {
            survey_tables(db, conn)?
        };
    }

    let packable = survey::packable_bytes(&report.tables);
    let negligible = if tasks.is_routine { negligible_bytes(bytes) } else { 0 };
    // An earlier call may have ended before its last checkpoint.
    let is_long = std::fs::metadata(db).is_ok_and(|meta| meta.len() > bytes);
    let has_work =
        bytes_free + packable > negligible || is_long || !report.fts_optimized.is_empty();
    if !has_work {
        report.bytes_packable = if tasks.packs {
            Some(packable)
        } else if tasks.is_routine {
            survey::tables(conn, survey::HURRIED_LEAVES).ok().as_deref().map(survey::packable_bytes)
        } else {
            survey::estimate(conn)
        };
        report.tables.retain(|table| table.skipped.is_some());
    }
    Ok((report, has_work))
}

/// A gain that is not worth another pass over a database of `bytes`. It is about twice what stays
/// free for an application.
fn negligible_bytes(bytes: u64) -> u64 {
    bytes / 50 + NEGLIGIBLE_BYTES
}

/// Does the work on a database that is checked, and completes the `report`.
fn run_stages(
    db: &Path,
    job: &mut Upkeep<'_>,
    tasks: Tasks,
    budget_bytes: Option<u64>,
    report: &mut ShrinkReport,
) -> Result<()> {
    let has_auto_vacuum = job.session.conn().setting::<u8>("auto_vacuum")? != 0;
    let release = |job: &mut Upkeep<'_>| {
        if has_auto_vacuum { vacuum_in_steps(job) } else { compact::run(db, job, budget_bytes) }
    };
    // A job that may be stopped takes the cheapest gain first, although some pages then move twice.
    let may_stop = budget_bytes.is_some() || job.pace.tuning().window.is_some();
    if may_stop && report.bytes_free > negligible_bytes(report.bytes_before) {
        release(job)?;
    }

    report.fts_optimized.iter().try_for_each(|table| search::optimize(job, table))?;
    if tasks.packs && !report.fts_optimized.is_empty() {
        report.tables = survey_tables(db, job.session.conn())?;
    }
    // Packing gets a third of what is left of a budget. Its checkpoint may then take as much again,
    // and the rest returns the pages that it has freed.
    let written = job.pace.bytes_written();
    let first = budget_bytes.map_or(u64::MAX, |all| written + all.saturating_sub(written) / 3);
    if !pack::run(job, &report.tables, first)? {
        release(job)?;
        pack::run(job, &report.tables, u64::MAX)?;
    }
    release(job)?;
    if !has_auto_vacuum {
        compact::clear_free_pages(db, job)?;
    }

    report.awaits_checkpoint = !wait_until_shortened(db, job)?;
    (report.bytes_after, report.bytes_free) = measure(job.session.conn())?;
    report.bytes_packable = survey::estimate(job.session.conn());
    (report.bytes_written, report.batches) = (job.pace.bytes_written(), job.pace.batches);
    Ok(())
}

fn in_snapshot<T>(conn: &Connection, work: impl FnOnce(&Pages<'_>) -> Result<T>) -> Result<T> {
    let _snapshot = crate::db::ensure_snapshot(conn)?;
    work(&Pages::open(conn, Purpose::Shrinking)?)
}

/// Refuses a file that is damaged, or that this module does not understand. Returns false if the
/// check has ended early, because the WAL grew too much.
fn check(db: &Path, options: &RunOptions, monitor: &dyn Monitor) -> Result<bool> {
    let checked = wal::WalGuard::new(db, options.tuning.wal_bytes_max).read(true, |pages| {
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
        })
    })?;
    Ok(checked.is_some())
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
            let (began, mut removed) = (Instant::now(), 0);
            let places = sort_next_places(&Pages::open(conn, Purpose::Shrinking)?)?;
            let pages = places.map_or(pages, |places| pages.min(places.max(STEP_PAGES_MIN) as u64));
            // Each row is one page. Its time varies, because SQLite searches the freelist for it.
            db::each_row(conn, ("free pages", "PRAGMA incremental_vacuum"), [], &mut |_| {
                removed += 1;
                Ok(removed < pages && began.elapsed() < budget.time)
            })?;
            Ok(removed)
        })?;

        let removed = job.pace.after_commit(done, Batch::rows(done.value).passing(done.value));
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

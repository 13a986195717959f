//! Keeps the WAL small. It limits the size of the writer's batches, and occasionally makes the writer wait so that the
//! WAL can restart from its beginning. The [`Checkpointer`] copies the WAL's pages into the database.
//!
//! To *restart* the WAL is to write it from its beginning again, which `SQLite` can do once all its pages have been
//! checkpointed and no reader uses it. The *writer* is the job's writing thread, and the *checkpointer* is a background
//! thread. Litestream is a backup tool that reads the WAL, and makes checkpoints of its own.
//!
//! A long read keeps the WAL from restarting, and the job pauses when the WAL reaches its limit. Unless the user has
//! set that limit, it depends on the free disk space: see [`limit_bytes`].

mod ending;
mod litestream;
pub(super) mod restart;
pub(super) mod schedule;
pub(super) mod writeback;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crossbeam::channel::{RecvTimeoutError, bounded};
use rusqlite::Connection;

use self::litestream::Litestream;
use self::restart::{Readiness, Urgency};
use self::schedule::CROWDED_PAGES;
use super::checkpointer::{Checkpointer, count_pages};
use super::gap::Gap;
use super::session::wal_pages;
use crate::db::free_space::{FreeSpace, NEGLIGIBLE_BYTES, in_mib};
use crate::db::locks::LockWatch;
use crate::db::{self, DbError, Doing, WalMark, beside, threads};
use crate::job::error::{Result, RunError};
use crate::job::readers::Readers;
use crate::job::throttle::{Pause, Signal};

/// A job does not wait for a reader while the WAL has fewer pages than this. Litestream keeps a read transaction open
/// until the WAL has this many pages, so the job and Litestream would wait for each other.
const LITESTREAM_PAGES: u64 = 1000;
/// Bytes of the header of each page in the WAL.
const FRAME_HEADER_BYTES: u64 = 24;
/// The job wakes the checkpointer each time it has written this many bytes. That is about 150 pages of 4 KiB, so little
/// is left to copy when the writer waits for a restart.
const CHECKPOINT_BYTES: u64 = 600 << 10;
/// How long a job that is short of disk space waits for a reader that keeps the WAL from restarting.
const READER_WAIT_MAX: Duration = Duration::from_secs(2);
/// The size to which transactions shrink before a restart of the WAL.
const LAST_BATCH_BYTES: u64 = 1 << 20;
/// The size from which a transaction counts as filling the WAL quickly; see [`Wal::fills_quickly`].
const QUICK_BYTES: u64 = 256 << 10;

/// The most pages that the WAL may have before the checkpointer must take `SQLite`'s checkpoint lock, which keeps other
/// processes from checkpointing. From 1000 pages on, the application would start a checkpoint of its own.
const UNGUARDED_PAGES_MAX: u64 = 970;

/// During a long read, the WAL may grow to the free disk space divided by this number, up to [`HELD_BYTES_MAX`]. That
/// cap exists because each read of the application searches the WAL's whole index.
const DISK_SHARE: u64 = 4;
const HELD_BYTES_MAX: u64 = 4 << 30;

/// Random writes are likely to hit a page twice within one WAL only if the database is at most this many times as large
/// as the WAL.
const REPEATING_FACTOR: u64 = 8;

/// The writer's view of the WAL: its size, its limits, and the checkpointer.
pub struct Wal {
    path: PathBuf,
    page_bytes: u64,
    max_bytes: u64,
    /// Whether `max_bytes` also applies during a long read.
    is_fixed: bool,
    /// The lowest limit on the WAL's size at which a job can work beside Litestream; 0 without Litestream.
    floor_bytes: u64,
    /// What is known about Litestream; `None` if the database does not have its tables.
    litestream: Option<Litestream>,
    /// Whether a reader has kept the last checkpoint from completing. When the WAL is near its limit, this is also set
    /// if a reader has prevented the WAL from restarting.
    is_held: bool,
    /// The free disk space if the disk is nearly full, and otherwise `None`.
    space: Option<FreeSpace>,
    peak_bytes: u64,
    /// All pages that the job has written. `added_pages` counts only those since the WAL's last restart.
    written_pages: u64,
    added_pages: u64,
    /// Whether transactions like the last one will fill the WAL within moments. Restarting the WAL before it is full
    /// would then only slow the job down.
    fills_quickly: bool,
    first_file_bytes: u64,
    checkpointer: Arc<Checkpointer>,
}

impl Wal {
    pub(crate) fn new(
        (db, conn): (&Path, &Connection),
        readers: &Arc<Readers>,
        max_bytes: u64,
    ) -> Result<Self, DbError> {
        let page_bytes: i64 =
            conn.query_row("PRAGMA page_size", [], |row| row.get(0)).doing("read the page size")?;
        let page_bytes = page_bytes.unsigned_abs();
        // Beside Litestream the WAL needs room for 1024 pages, which the smallest limit provides only for pages of 4
        // KiB.
        let floor_bytes = if db::has_litestream(conn)? { 1024 * page_bytes } else { 0 };
        Ok(Self {
            path: beside(db, "-wal"),
            page_bytes,
            max_bytes: max_bytes.max(floor_bytes),
            floor_bytes,
            litestream: (floor_bytes > 0).then(|| Litestream::new(Instant::now())),
            is_held: false,
            space: None,
            peak_bytes: 0,
            written_pages: 0,
            added_pages: 0,
            fills_quickly: false,
            is_fixed: false,
            first_file_bytes: db::file_bytes(&beside(db, "-wal")),
            checkpointer: Arc::new(Checkpointer::new(db, Arc::clone(readers), floor_bytes > 0)),
        })
    }

    pub(crate) fn retune(&mut self, max_bytes: u64, is_fixed: bool, has_spare_cores: bool) {
        self.checkpointer.has_spare_cores.store(has_spare_cores, Relaxed);
        self.max_bytes = max_bytes.max(self.floor_bytes);
        self.is_fixed = is_fixed;
        self.fit_into(self.space);
    }

    /// Records the free disk `space`, so that the WAL and the job's transactions stay small enough to fit into it.
    pub(crate) fn fit_into(&mut self, space: Option<FreeSpace>) {
        self.space = space;
        self.checkpointer
            .set_full_pages(self.restart_bytes() / (self.page_bytes + FRAME_HEADER_BYTES));
    }

    fn has_litestream(&self) -> bool {
        self.litestream.is_some()
    }

    /// The size that the WAL may reach while a snapshot is open.
    pub fn limit_bytes(&self) -> u64 {
        // Litestream ends its read by itself, and blocks writers if the WAL has become very large.
        let is_replicated =
            self.litestream.as_ref().is_some_and(|litestream| !litestream.seems_absent());
        let space = if self.is_fixed || is_replicated { None } else { FreeSpace::at(&self.path) };
        limit_bytes(self.max_bytes, space, db::file_bytes(&self.path))
    }

    /// Returns the size of the WAL if a reader keeps it above `max_bytes`, and otherwise `None`.
    pub(crate) fn held_bytes(&self) -> Option<u64> {
        Some(self.used_bytes()).filter(|used| self.is_held && *used > self.max_bytes)
    }

    /// If the limit on the WAL's size had to be raised above the `asked` value of `--wal-bytes-max`, returns a message
    /// that says why.
    pub(crate) fn raised_from(&self, asked: u64) -> Option<String> {
        (self.max_bytes > asked).then(|| {
            format!(
                "--wal-bytes-max is raised to {}: Litestream lets the WAL restart only once \
                 it has {LITESTREAM_PAGES} pages",
                in_mib(self.max_bytes)
            )
        })
    }

    /// The largest size of the WAL after any commit of this job, in bytes. The WAL's file has that size too, unless
    /// others had already made it larger.
    pub fn peak_bytes(&self) -> u64 {
        self.peak_bytes
    }

    /// The bytes of the WAL that were in use after this job's last commit.
    pub(crate) fn used_bytes(&self) -> u64 {
        wal_pages() * (self.page_bytes + FRAME_HEADER_BYTES)
    }

    /// Converts a number of `pages` into bytes.
    pub fn bytes(&self, pages: u64) -> u64 {
        pages * self.page_bytes
    }

    /// The most bytes that one transaction may write, so that the WAL stays within its limit between two checkpoints.
    pub(crate) fn batch_bytes(&self) -> u64 {
        let room = if self.is_held {
            self.limit_bytes().saturating_sub(self.used_bytes())
        } else {
            u64::MAX
        };
        (self.max_bytes / 8)
            .min((room / 4).max(self.page_bytes))
            .min(affordable_bytes(self.space) / 4)
    }

    /// The size at which the WAL is restarted.
    fn restart_bytes(&self) -> u64 {
        restart_bytes(self.max_bytes, self.space)
    }

    /// The bytes that the next transaction should write. The last transactions before a restart are small, because the
    /// writer waits while their pages are copied. Beside another process, a transaction also stops short of the size at
    /// which that process would checkpoint the WAL itself.
    pub(crate) fn next_batch_bytes(&self, has_neighbour: bool) -> u64 {
        let before_restart = self.restart_bytes().saturating_sub(self.used_bytes());
        let bytes = self.batch_bytes().min((before_restart / 2).max(LAST_BATCH_BYTES));
        if !has_neighbour || wal_pages() >= CROWDED_PAGES {
            return bytes;
        }
        bytes.min(self.bytes(UNGUARDED_PAGES_MAX - wal_pages()))
    }

    /// Whether so much of the WAL still awaits a checkpoint that the job should soon end its read snapshots.
    pub(crate) fn is_filling_up(&self, conn: &Connection) -> bool {
        let (pages, copied) = count_pages(conn);
        self.bytes(pages.saturating_sub(copied)) > (self.max_bytes / 8).max(LAST_BATCH_BYTES)
    }

    /// The limit of [`Self::batch_bytes`], in pages.
    pub(crate) fn batch_pages(&self) -> u64 {
        // The minimum leaves room for the pages of dotfill's own tables, which every transaction writes.
        (self.batch_bytes() / self.page_bytes.max(1)).max(16)
    }

    pub fn checkpointer(&self) -> Arc<Checkpointer> {
        Arc::clone(&self.checkpointer)
    }

    /// Tells the checkpointer that the job pauses for `time`, so that it can sleep too. During a pause for a full WAL,
    /// the checkpointer must keep working: otherwise the application's first commit after the long read would copy the
    /// whole WAL. That exception does not apply beside Litestream, which needs the checkpoint lock itself.
    pub(super) fn expect_pause(&self, signal: Signal, time: Duration) {
        if signal != Signal::WalBytesMax || self.has_litestream() {
            self.checkpointer.expect_wait(time);
        }
    }

    /// Announces a transaction that writes random pages of a database with this many `pages`. If the job `is_alone` and
    /// pages are likely to repeat, the checkpointer waits until the WAL is full. It then copies each page once, instead
    /// of after each transaction that wrote it.
    pub fn expect_random_pages(&self, pages: u64, is_alone: bool) {
        let repeats = self.bytes(pages) / REPEATING_FACTOR <= self.restart_bytes();
        self.checkpointer.defer_copies(is_alone && repeats);
    }

    /// Records the pages that a commit has written, and wakes the checkpointer if enough have accumulated.
    pub(crate) fn after_commit(&mut self, written_pages: u64) {
        let before = self.bytes(self.written_pages) / CHECKPOINT_BYTES;
        self.written_pages += written_pages;
        self.added_pages += written_pages;
        self.fills_quickly = self.bytes(written_pages) >= QUICK_BYTES
            && self.checkpointer.has_spare_cores.load(Relaxed);
        self.checkpointer.note_commit();
        self.peak_bytes = self.peak_bytes.max(self.used_bytes());
        let has_crowded = (CROWDED_PAGES..CROWDED_PAGES + written_pages).contains(&wal_pages());
        if has_crowded || self.bytes(self.written_pages) / CHECKPOINT_BYTES > before {
            self.checkpointer.wake();
        }
    }

    /// Starts a checkpoint while the job's other threads are still working, unless the WAL is too small to be worth the
    /// syncs.
    pub fn copy_now(&self) {
        if self.used_bytes() >= LAST_BATCH_BYTES {
            self.checkpointer.wake();
        }
    }

    /// Prepares a restart of the WAL before a batch, if one is due. Returns a pause if a reader prevents the restart
    /// and the WAL is near its limit. `max_lock` is the user's `--max-lock`.
    pub(super) fn relieve(
        &mut self,
        conn: &Connection,
        locks: &LockWatch,
        gap: &Gap,
        max_lock: Option<Duration>,
    ) -> Result<Option<Pause>, DbError> {
        let mark = WalMark::take(conn);
        let pages = mark.pages().unwrap_or_else(wal_pages);
        let used = pages * (self.page_bytes + FRAME_HEADER_BYTES);
        self.added_pages = self.added_pages.min(pages);
        if let Some(litestream) = &mut self.litestream {
            litestream.look(conn, (self.written_pages, pages), Instant::now());
        }
        let is_full = used >= self.restart_bytes();
        // The job must checkpoint before the application does, even if the job is slow, because the application's
        // checkpoint would not truncate the WAL.
        let is_crowded = pages >= CROWDED_PAGES
            && (self.checkpointer.serves_neighbour(locks)
                || self.has_litestream() && locks.neighbour().is_some());
        let is_unguarded = is_crowded && !self.checkpointer.start();
        let is_near_limit =
            is_full && used + (self.max_bytes / 4).min(8 << 20) >= self.limit_bytes();
        let is_cramped = used >= affordable_bytes(self.space);
        if !is_full && !is_crowded {
            self.is_held = false;
            if self.misleads_litestream(mark, locks) {
                gap.finish();
                self.checkpointer.prepare_restart(conn, locks)?;
            }
        } else if is_near_limit
            || is_cramped
            || is_unguarded
            || (is_full || self.is_held || !self.fills_quickly)
                && self.checkpointer.is_restart_due(mark)
        {
            // A restart may take the write lock.
            gap.finish();
            self.is_held = if is_near_limit {
                !self.restart_at_limit(conn, locks, max_lock)?
            } else {
                !self.checkpointer.prepare_restart(conn, locks)?
            };
        }
        if self.is_held {
            self.check_may_grow(locks)?;
        }

        let litestream_bytes = LITESTREAM_PAGES * (self.page_bytes + FRAME_HEADER_BYTES);
        let pauses = self.is_held
            && is_near_limit
            && !(used..self.max_bytes).contains(&(litestream_bytes - 1));
        if !pauses {
            return Ok(None);
        }
        let readers = locks.naming().readers();
        let who = match readers.as_slice() {
            [] => "a reader".to_owned(),
            [0] => format!("held by {}", crate::db::locks::name(0)),
            pids => format!(
                "held by process {}",
                pids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
            ),
        };
        Ok(Some(Pause {
            signal: Signal::WalBytesMax,
            seen: format!(
                "{} ({who}), near the limit of {}",
                in_mib(used),
                in_mib(self.limit_bytes())
            ),
            wait: Duration::from_millis(100),
        }))
    }

    /// Tries to prepare a restart, and returns whether the next transaction will restart the WAL. A checkpoint alone is
    /// not enough: if reads overlap, each further batch would add pages that those reads keep in the WAL. Once the job
    /// stops committing, new reads no longer use the WAL.
    fn restart_at_limit(
        &mut self,
        conn: &Connection,
        locks: &LockWatch,
        max_lock: Option<Duration>,
    ) -> Result<bool, DbError> {
        let began = Instant::now();
        let long_wait = self.litestream.as_ref().and_then(|litestream| litestream.long_wait(began));
        let long_wait = long_wait.map(|time| time.min(max_lock.unwrap_or(time)));
        let readiness =
            self.checkpointer.try_restart(conn, locks, Urgency::AtLimit { long_wait })?;
        let is_ready = readiness == Readiness::Ready;
        if let Some(litestream) = self.litestream.as_mut()
            && long_wait.is_some_and(|time| !is_ready && began.elapsed() >= time)
        {
            litestream.note_wait_in_vain(Instant::now());
        }
        Ok(is_ready)
    }

    /// Whether the WAL is in a state that Litestream could misread when it starts again: Litestream is not running, and
    /// another process has restarted the WAL without truncating it, so old pages remain at the end of the file.
    fn misleads_litestream(&self, mark: WalMark, locks: &LockWatch) -> bool {
        let has_old_frames = |pages| {
            db::file_bytes(&self.path) > (pages + 1) * (self.page_bytes + FRAME_HEADER_BYTES)
        };
        self.has_litestream()
            && mark.pages().is_some_and(has_old_frames)
            && locks.readers().is_empty()
    }

    /// Fails if a long read by another process makes the WAL grow into the disk space that is reserved for the
    /// application.
    fn check_may_grow(&self, locks: &LockWatch) -> Result<(), DbError> {
        let is_at_end = || {
            self.path
                .metadata()
                .is_ok_and(|meta| meta.len() <= self.used_bytes() + NEGLIGIBLE_BYTES)
        };
        let is_short = |space: &FreeSpace| {
            space.room() < NEGLIGIBLE_BYTES && self.used_bytes() > space.free / 4
        };
        let Some(space) = self.space.filter(|space| is_short(space) && is_at_end()) else {
            return Ok(());
        };

        // Wait a little before failing, because an application's reads are usually brief.
        let began = Instant::now();
        while !locks.readers().is_empty() {
            if began.elapsed() > READER_WAIT_MAX {
                let problem = format!("a long read keeps the WAL from being reused; {space}");
                return Err(DbError::low_disk(self.path.clone(), problem));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        // The error is ignored, because a job that has not called `end` has already failed for another reason.
        let _ = self.checkpointer.stop();
    }
}

/// The size at which a job pauses during a long read. It is a share of the free `space` plus the WAL's own
/// `file_bytes`, and at least `max_bytes`. It does not depend on who has written the WAL, so restarting the job gains
/// no extra room.
fn limit_bytes(max_bytes: u64, space: Option<FreeSpace>, file_bytes: u64) -> u64 {
    let share = space.map_or(0, |space| space.room().saturating_add(file_bytes) / DISK_SHARE);
    share.min(HELD_BYTES_MAX).max(max_bytes)
}

/// The largest WAL that the free disk space allows. Most of that space is left for the database itself. dotfill
/// normally leaves a reserve of free space to the application; if only that reserve is left, the WAL gets a small part
/// of it.
pub(crate) fn affordable_bytes(space: Option<FreeSpace>) -> u64 {
    space.map_or(u64::MAX, |space| {
        let share = if space.room() > 0 { space.room() / 8 } else { space.free / 16 };
        share.max(NEGLIGIBLE_BYTES)
    })
}

fn restart_bytes(max_bytes: u64, space: Option<FreeSpace>) -> u64 {
    (max_bytes / 8 * 5).min(affordable_bytes(space))
}

/// The size at which a job that began now would restart this database's WAL.
pub fn expected_restart_bytes(conn: &Connection, max_bytes: u64) -> u64 {
    restart_bytes(max_bytes, FreeSpace::at(Path::new(conn.path().unwrap_or_default())))
}

/// Runs `work`, which is one large transaction, while another thread keeps syncing the WAL. The checkpoint afterwards
/// then has little left to sync.
pub fn syncing<T>(db: &Path, work: impl FnOnce() -> Result<T>) -> Result<T> {
    const EVERY: Duration = Duration::from_millis(20);
    let (end, ended) = bounded::<()>(0);
    let sync = move || {
        let (wal, mut synced) = (beside(db, "-wal"), 0);
        while ended.recv_timeout(EVERY) == Err(RecvTimeoutError::Timeout) {
            let bytes = db::file_bytes(&wal);
            if bytes >= synced + LAST_BATCH_BYTES {
                db::sync_beside(db, "-wal")?;
                synced = bytes;
            }
        }
        Ok::<_, DbError>(())
    };
    std::thread::scope(|scope| {
        let (end, thread) = (end, threads::spawn(scope, sync));
        let done = work()?;
        drop(end);
        if let Ok(thread) = thread {
            thread.join().map_err(|_| RunError::Panicked { doing: "checkpointing" })??;
        }
        Ok(done)
    })
}

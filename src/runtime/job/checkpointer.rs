//! Copies the WAL into the database outside the write lock, so that the application does not have to.
//!
//! `SQLite` has whoever commits beyond 1000 pages copy the WAL, and wait for two syncs. So a thread
//! copies what the job and the application write. From before that size until the WAL restarts, it
//! keeps the checkpoint lock. Otherwise the application's first commit after a long read would copy
//! all that has piled up. A job that rests leaves checkpoints to the application.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, Sender, after, bounded};
use parking_lot::Mutex;
use rusqlite::Connection;

use crate::db::locks::LockWatch;
use crate::db::{self, Access, DbError, Doing, WalMark, keep_checkpoint_lock, threads};
use crate::job::error::{Result, RunError};
use crate::job::lock_wait::give_up_soon;
use crate::job::readers::Readers;
use crate::job::wal::restart::{Readiness, Restart, Urgency};
use crate::job::wal::schedule::{Attempt, CROWDED_PAGES, LARGE_PAGES};
use crate::job::wal::writeback::Writeback;

/// How often the thread looks at what others have written.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// After other processes have read for so long without a gap, they may need the lock to wait for their readers.
const READS_LONG: Duration = Duration::from_millis(250);
/// A job rests if it waits so long at a time, and until it has worked for [`WORKS_AGAIN`].
const REST_MIN: Duration = Duration::from_millis(20);
const WORKS_AGAIN: Duration = Duration::from_millis(500);
/// For so long after a commit, the job's writer prepares restarts itself.
const WRITER_ACTIVE: Duration = Duration::from_millis(50);
/// A checkpoint that a reader blocks still sorts the WAL. The thread then rests so many times as long.
const BLOCKED_REST_FACTOR: u32 = 20;
const BLOCKED_REST_MAX: Duration = Duration::from_secs(1);

struct Thread {
    /// Dropping it ends the thread.
    end: Sender<()>,
    handle: JoinHandle<Result<(), DbError>>,
}

/// Shared by the job's writer and the thread.
pub struct Checkpointer {
    db: PathBuf,
    readers: Arc<Readers>,
    kick: Sender<()>,
    kicked: Receiver<()>,
    /// The thread's connection, which the writer uses too: only that one can checkpoint while it keeps the lock.
    conn: Mutex<Option<Connection>>,
    thread: Mutex<Option<Thread>>,
    /// Whether a call of [`Self::beside`] is under way.
    is_wanted: AtomicBool,
    began: Instant,
    committed_at: Mutex<Option<Instant>>,
    rested_at: Mutex<Option<Instant>>,
    last_restart: Mutex<Attempt>,
    /// The pages at which the WAL has its full size.
    full_pages: AtomicU64,
    /// Litestream needs the checkpoint lock to end its read, however much is left to copy.
    has_litestream: bool,
    /// Whether the last look has left the lock to a process that reads.
    yields: AtomicBool,
    /// Whether that look has kept it.
    is_needed: AtomicBool,
    /// Whether the pages wait in the WAL until its restart, as long as no other process has the database open.
    defers_copies: AtomicBool,
    /// Whether the lock and the disk limit the job, and not its workers.
    pub(super) has_spare_cores: AtomicBool,
    writeback: Writeback,
}

impl Checkpointer {
    pub(super) fn new(db: &Path, readers: Arc<Readers>, has_litestream: bool) -> Self {
        let (kick, kicked) = bounded(1);
        Self {
            db: db.to_owned(),
            readers,
            kick,
            kicked,
            conn: Mutex::default(),
            thread: Mutex::default(),
            is_wanted: AtomicBool::new(false),
            began: Instant::now(),
            committed_at: Mutex::default(),
            rested_at: Mutex::default(),
            last_restart: Mutex::default(),
            full_pages: AtomicU64::new(u64::MAX),
            has_litestream,
            yields: AtomicBool::new(false),
            is_needed: AtomicBool::new(false),
            defers_copies: AtomicBool::new(false),
            has_spare_cores: AtomicBool::new(false),
            writeback: Writeback::new(),
        }
    }

    pub(super) fn set_full_pages(&self, pages: u64) {
        self.full_pages.store(pages, Relaxed);
    }

    /// Announces that the job waits for `time`. A rest begins with a last copy of its pages.
    pub(super) fn expect_wait(&self, time: Duration) {
        if time >= REST_MIN
            && !is_within(self.rested_at.lock().replace(Instant::now()), WORKS_AGAIN)
        {
            self.wake();
        }
    }

    fn is_resting(&self) -> bool {
        is_within(*self.rested_at.lock(), WORKS_AGAIN)
    }

    /// Whether the job checkpoints for another process.
    pub(super) fn serves_neighbour(&self, locks: &LockWatch) -> bool {
        !self.is_resting() && locks.neighbour().is_some()
    }

    /// Keeps the lock during work in which the thread cannot look, unless others need it.
    fn keep_lock(&self, conn: &Connection, locks: &LockWatch) {
        keep_checkpoint_lock(conn, self.serves_neighbour(locks) && !self.yields.load(Relaxed));
    }

    /// Sets [`Self::defers_copies`], at most until [`Self::beside`] returns.
    pub(super) fn defer_copies(&self, defers: bool) {
        self.defers_copies.store(defers, Relaxed);
    }

    /// Keeps [`Self::beside`] from starting the thread, for a job that commits only at its end.
    pub(crate) fn stay_idle(&self) {
        self.is_wanted.store(true, Relaxed);
    }

    /// Does `work` while the thread runs, if one is to be had.
    pub fn beside<T>(self: &Arc<Self>, work: impl FnOnce() -> Result<T>) -> Result<T> {
        if self.is_wanted.swap(true, Relaxed) {
            return work();
        }
        self.start();
        let done = work();
        self.defer_copies(false);
        self.is_wanted.store(false, Relaxed);
        let stopped = self.stop_unless_needed();
        done.and_then(|value| stopped.map(|()| value))
    }

    /// Starts the thread unless it runs. Returns false if there is none to copy the WAL.
    pub(super) fn start(self: &Arc<Self>) -> bool {
        let mut thread = self.thread.lock();
        if thread.is_none() {
            let (end, ended) = bounded(0);
            let shared = Arc::clone(self);
            let handle = threads::detached(move || {
                let result = shared.run(&ended);
                shared.close();
                result
            });
            *thread = handle.ok().map(|handle| Thread { end, handle });
        }
        thread.as_ref().is_some_and(|thread| !thread.handle.is_finished())
    }

    /// Ends the thread, unless the application would then have to copy the WAL.
    pub(super) fn stop_unless_needed(&self) -> Result<()> {
        if self.is_wanted.load(Relaxed) || self.is_needed.load(Relaxed) {
            return Ok(());
        }
        self.stop()
    }

    /// Ends the thread, so that other connections can checkpoint. Returns its error.
    pub fn stop(&self) -> Result<()> {
        let Some(Thread { end, handle }) = self.thread.lock().take() else { return Ok(()) };
        drop(end);
        let result = handle.join();
        self.close();
        Ok(result.map_err(|_| RunError::Panicked { doing: "checkpointing" })??)
    }

    fn close(&self) {
        self.conn.lock().take().inspect(|conn| keep_checkpoint_lock(conn, false));
        self.is_needed.store(false, Relaxed);
    }

    /// Has the thread copy what there is.
    pub(super) fn wake(&self) {
        // A full channel means that it has been woken already.
        let _ = self.kick.try_send(());
        self.writeback.ask();
    }

    pub(super) fn note_commit(&self) {
        *self.committed_at.lock() = Some(Instant::now());
    }

    fn is_writer_active(&self) -> bool {
        is_within(*self.committed_at.lock(), WRITER_ACTIVE)
    }

    /// Whether the schedule asks for a restart of the WAL that ends at `mark`.
    pub(super) fn is_restart_due(&self, mark: WalMark) -> bool {
        let pages = mark.pages().unwrap_or(0);
        self.last_restart.lock().is_next_due(
            self.began.elapsed(),
            pages,
            self.full_generation(mark),
        )
    }

    fn full_generation(&self, mark: WalMark) -> Option<u32> {
        mark.generation().filter(|_| mark.pages() >= Some(self.full_pages.load(Relaxed)))
    }

    /// For the writer: copies all of the WAL, so that the next transaction restarts it. Returns false if a reader
    /// prevents that.
    pub(crate) fn prepare_restart(
        &self,
        conn: &Connection,
        locks: &LockWatch,
    ) -> Result<bool, DbError> {
        Ok(self.try_restart(conn, locks, Urgency::Usual)? != Readiness::Held)
    }

    /// As [`Self::prepare_restart`], for a caller that must know whether the WAL will restart.
    pub(super) fn try_restart(
        &self,
        conn: &Connection,
        locks: &LockWatch,
        urgency: Urgency,
    ) -> Result<Readiness, DbError> {
        let asked = Instant::now();
        let shared = self.conn.lock();
        shared.iter().for_each(|conn| self.keep_lock(conn, locks));
        self.restart(shared.as_ref().unwrap_or(conn), locks, asked, urgency)
    }

    fn restart(
        &self,
        conn: &Connection,
        locks: &LockWatch,
        asked: Instant,
        urgency: Urgency,
    ) -> Result<Readiness, DbError> {
        let is_large = count_pages(conn).0 >= LARGE_PAGES;
        let mark = WalMark::take(conn);
        let full_generation = self.full_generation(mark);
        let is_due = self.is_restart_due(mark);
        let insists =
            (is_large || full_generation.is_some()) && (is_due || locks.long_reader().is_none());
        let restart = Restart { conn, locks, readers: &self.readers, insists, urgency };
        let truncates = self.has_litestream || db::are_restarts_guarded(conn);
        let readiness = if truncates { restart.truncate() } else { restart.prepare() }?;
        if is_due {
            let ended = self.began.elapsed();
            *self.last_restart.lock() = Attempt { ended, cost: asked.elapsed(), full_generation };
        }
        Ok(readiness)
    }

    /// Whether the thread is to keep the checkpoint lock while the WAL has so many pages, and so many are copied.
    fn is_ours(&self, seen: &mut Seen, (pages, copied): (u64, u64), locks: &LockWatch) -> bool {
        let is_read = seen
            .read_since
            .map_or_else(|| locks.long_reader().is_some(), |_| !locks.readers().is_empty());
        seen.read_since = is_read.then(|| seen.read_since.unwrap_or_else(Instant::now));
        let yields = seen.read_since.is_some_and(|since| since.elapsed() >= READS_LONG)
            && (self.has_litestream || pages < copied + LARGE_PAGES);
        let is_needed = pages >= CROWDED_PAGES
            && (pages > copied || self.is_writer_active())
            && self.serves_neighbour(locks);
        self.yields.store(yields, Relaxed);
        self.is_needed.store(is_needed, Relaxed);
        is_needed && !yields
    }

    fn run(&self, ended: &Receiver<()>) -> Result<(), DbError> {
        // `None` at the end, and else whether the writer has asked.
        let wait = || {
            crossbeam::select! {
                recv(self.kicked) -> _ => Some(true),
                recv(ended) -> _ => None,
                recv(after(LOOK_EVERY)) -> _ => Some(false),
            }
        };
        let Some(mut is_asked) = wait() else { return Ok(()) };
        let locks = LockWatch::new(&self.db);
        while !is_asked && locks.neighbour().is_none() {
            let Some(next) = wait() else { return Ok(()) };
            is_asked = next;
        }
        let mut conn = db::open(&self.db, Access::Write)?;
        give_up_soon(&mut conn)?;
        *self.conn.lock() = Some(conn);
        let serve = |has_writeback| self.serve(&locks, has_writeback, is_asked, &wait);
        if cfg!(target_os = "linux") && self.has_spare_cores.load(Relaxed) {
            self.writeback.during(&|| db::start_writeback(&self.db), serve)
        } else {
            serve(false)
        }
    }

    /// Looks at the WAL at once, and after each `wait`.
    fn serve(
        &self,
        locks: &LockWatch,
        has_writeback: bool,
        mut is_asked: bool,
        wait: &dyn Fn() -> Option<bool>,
    ) -> Result<(), DbError> {
        let mut seen = Seen::default();
        loop {
            if self.defers_copies.load(Relaxed) && !self.is_resting() && locks.neighbour().is_none()
            {
                // A process that connects meanwhile would otherwise copy all of them at its first commit.
                self.conn.lock().iter().for_each(|conn| keep_checkpoint_lock(conn, true));
                if is_asked {
                    db::sync_beside(&self.db, "-wal")?;
                }
            } else {
                let looked = self
                    .conn
                    .lock()
                    .as_ref()
                    .map(|conn| self.look(conn, locks, &mut seen, is_asked));
                match looked.transpose()?.flatten() {
                    Some(_) if has_writeback => self.writeback.ask(),
                    Some(sync) => self.syncing(locks, &mut seen, || sync(&self.db))?,
                    None => {}
                }
            }
            let Some(next) = wait() else { return Ok(()) };
            is_asked = next;
        }
    }

    /// The thread cannot look during a sync, so it keeps the lock: on a busy disk, the WAL may reach the size at which
    /// the application would checkpoint, and wait for that disk too.
    fn syncing(
        &self,
        locks: &LockWatch,
        seen: &mut Seen,
        sync: impl FnOnce() -> Result<(), DbError>,
    ) -> Result<(), DbError> {
        self.conn.lock().iter().for_each(|conn| self.keep_lock(conn, locks));
        let synced = sync();
        self.conn.lock().iter().for_each(|conn| {
            keep_checkpoint_lock(
                conn,
                synced.is_ok() && self.is_ours(seen, count_pages(conn), locks),
            );
        });
        synced
    }

    /// Does what the WAL needs now. Returns the sync that should follow.
    fn look(
        &self,
        conn: &Connection,
        locks: &LockWatch,
        seen: &mut Seen,
        is_asked: bool,
    ) -> Result<Option<FileSync>, DbError> {
        let began = Instant::now();
        let (pages, copied) = count_pages(conn);
        let is_ours = self.is_ours(seen, (pages, copied), locks);
        keep_checkpoint_lock(conn, is_ours);
        if seen.rests_until.is_some_and(|until| began < until) {
            return Ok(None);
        }
        let is_due =
            is_ours && !self.is_writer_active() && self.is_restart_due(WalMark::take(conn));
        // Our short reads are not stopped again and again while a long one lasts.
        if is_due && seen.rests_until.is_none() {
            let readiness = self.restart(conn, locks, began, Urgency::Usual)?;
            seen.rests_until = (readiness == Readiness::Held).then_some(began);
            return Ok(None);
        }
        let new_pages = pages.abs_diff(copied).min(pages.abs_diff(seen.tried));
        let is_left_to_others = self.is_resting() || self.yields.load(Relaxed);
        let has_news = is_asked || new_pages >= CROWDED_PAGES / 5 && !is_left_to_others;
        if !has_news && !is_due {
            return Ok(None);
        }

        seen.tried = pages;
        let is_blocked = !checkpoint(conn, "PASSIVE")? && count_pages(conn).1 == copied;
        let rest = (began.elapsed() * BLOCKED_REST_FACTOR).min(BLOCKED_REST_MAX);
        seen.rests_until = is_blocked.then(|| began + rest);
        // SQLite syncs the database only after a complete checkpoint, for which the writer waits.
        let sync: FileSync =
            if is_blocked { |db| db::sync_beside(db, "-wal") } else { db::sync_database };
        Ok((has_news || !is_blocked).then_some(sync))
    }
}

type FileSync = fn(&Path) -> Result<(), DbError>;

/// What the thread remembers between two looks.
#[derive(Default)]
struct Seen {
    /// The pages of the WAL at its last checkpoint.
    tried: u64,
    /// Since when every look has found a reader that may need the checkpoint lock.
    read_since: Option<Instant>,
    /// Set if a reader has blocked the last checkpoint.
    rests_until: Option<Instant>,
}

fn is_within(moment: Option<Instant>, time: Duration) -> bool {
    moment.is_some_and(|moment| moment.elapsed() < time)
}

/// Whether the whole WAL is in the database now.
pub(crate) fn checkpoint(conn: &Connection, mode: &str) -> Result<bool, DbError> {
    Ok(try_checkpoint(conn, mode)?.is_some_and(|(pages, copied)| pages == copied))
}

/// As [`checkpoint`], with the result of [`count_pages`]; `None` if another connection holds a lock that the checkpoint needs.
pub(super) fn try_checkpoint(conn: &Connection, mode: &str) -> Result<Option<(u64, u64)>, DbError> {
    let result = conn.query_row(&format!("PRAGMA wal_checkpoint({mode})"), [], |row| {
        let (busy, log, done): (i64, i64, i64) = (row.get(0)?, row.get(1)?, row.get(2)?);
        // Such a connection does not count the last frame that it has copied.
        let done = if done + 1 == log && db::are_restarts_guarded(conn) { log } else { done };
        Ok((busy == 0).then_some((log.unsigned_abs(), done.unsigned_abs())))
    });
    match result {
        Err(error) if db::is_busy(&error) => Ok(None),
        other => other.doing("checkpoint the WAL"),
    }
}

/// The pages of the WAL, and those that are in the database too; zeros if that cannot be told now.
pub fn count_pages(conn: &Connection) -> (u64, u64) {
    let sql = "PRAGMA wal_checkpoint(NOOP)";
    conn.query_row(sql, [], |row| Ok((row.get(1)?, row.get(2)?))).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_lock_is_kept_during_a_sync_and_until_a_read_has_lasted_or_the_job_rests() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("t.db");
        let made = Connection::open(&path).expect("a database");
        made.execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE t (x)").expect("a table");
        let mut shell = Command::new("sqlite3");
        shell.arg(&path).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut application = shell.spawn().expect("sqlite3");
        let mut input = application.stdin.take().expect("its input");
        let mut output = BufReader::new(application.stdout.take().expect("its output")).lines();
        let mut ask = |sql: &str| {
            writeln!(input, "{sql};").expect("a command");
            output.next().expect("a row").expect("a row")
        };
        let mut is_busy = || ask("PRAGMA wal_checkpoint").starts_with('1');
        assert!(!is_busy());

        let ours = db::open(&path, Access::Write).expect("ours");
        checkpoint(&ours, "PASSIVE").expect("a checkpoint");
        let checkpointer = Checkpointer::new(&path, Arc::new(Readers::new(&path)), false);
        *checkpointer.conn.lock() = Some(ours);
        let locks = LockWatch::new(&path);
        let mut seen = Seen::default();
        let sync = || {
            assert!(is_busy());
            Ok(())
        };
        checkpointer.syncing(&locks, &mut seen, sync).expect("a sync");
        assert!(!is_busy());

        // However long ago the last look was, and however long a write lasts.
        let crowded = (CROWDED_PAGES, 0);
        for (sql, stays_ours) in [("BEGIN IMMEDIATE", true), ("COMMIT; BEGIN", false)] {
            ask(&format!("{sql}; SELECT count(*) FROM t"));
            std::thread::sleep(READS_LONG);
            assert!(checkpointer.is_ours(&mut seen, crowded, &locks), "{sql}");
            std::thread::sleep(READS_LONG);
            assert_eq!(checkpointer.is_ours(&mut seen, crowded, &locks), stays_ours, "{sql}");
        }
        let piled_up = (LARGE_PAGES, 0);
        assert!(checkpointer.is_ours(&mut seen, piled_up, &locks));
        checkpointer.expect_wait(REST_MIN);
        assert!(!checkpointer.is_ours(&mut seen, piled_up, &locks));
        drop(input);
        application.wait().expect("its end");
    }
}

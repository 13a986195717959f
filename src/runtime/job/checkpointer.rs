//! Copies the WAL into the database outside the write lock, so that the application does not have to.
//!
//! `SQLite` has whoever commits beyond 1000 pages copy the WAL, and wait for two syncs. So a thread copies what the job and
//! the application write, and lets the WAL start again before that size: it does when all of it has been copied and no
//! reader needs it. Until then the thread keeps the checkpoint lock. Otherwise the application's first commit after a
//! long read of the job would copy all that has piled up.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, Sender, after, bounded};
use parking_lot::Mutex;
use rusqlite::Connection;

use crate::db::locks::LockWatch;
use crate::db::{self, Access, DbError, Doing, keep_checkpoint_lock, threads};
use crate::job::error::{Result, RunError};
use crate::job::readers::Readers;
use crate::job::session::{give_up_soon, without_waiting};

/// Pages of WAL at which it is to start again while others have the database open: usually the first, and up to the
/// second before small batches.
pub(super) const NEIGHBOUR_PAGES: (u64, u64) = (700, 970);
/// How often the thread looks at what others have written.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// For how long other processes must read before they count as holding the WAL back.
const READS_LONG: Duration = Duration::from_millis(50);

/// For how long [`Checkpointer::postpone`] has an effect, and how long a reader suspends it.
const POSTPONES: Duration = Duration::from_millis(100);
const READER_SUSPENDS: Duration = Duration::from_secs(1);

/// A restart that may come later than usual, because the thread keeps the checkpoint lock until then.
#[derive(Default)]
struct Postponement {
    /// The pages beyond [`NEIGHBOUR_PAGES`], and until when they are allowed.
    extra: Option<(u64, Instant)>,
    /// The thread gives the lock up to a long reader, and the application would then checkpoint.
    suspended_until: Option<Instant>,
}

/// Shared by the job's writer and the thread.
pub struct Checkpointer {
    db: PathBuf,
    readers: Arc<Readers>,
    kick: Sender<()>,
    kicked: Receiver<()>,
    /// The thread's connection, which the writer uses too: only that one can checkpoint while it keeps the lock.
    conn: Mutex<Option<Connection>>,
    is_running: AtomicBool,
    /// Whether the writer has committed since the thread last looked. It then prepares restarts itself.
    has_committed: AtomicBool,
    /// The pages from which the WAL is so near `--wal-bytes-max` that a restart may hold the write lock.
    urgent_pages: AtomicU64,
    postponement: Mutex<Postponement>,
    /// Whether the pages wait in the WAL until its restart, as long as no other process has the database open.
    defers_copies: AtomicBool,
}

impl Checkpointer {
    pub fn new(db: &Path, readers: Arc<Readers>) -> Self {
        let (kick, kicked) = bounded(1);
        let (conn, is_running, has_committed, defers_copies) = Default::default();
        Self {
            db: db.to_owned(),
            readers,
            kick,
            kicked,
            conn,
            is_running,
            has_committed,
            defers_copies,
            urgent_pages: AtomicU64::new(u64::MAX),
            postponement: Mutex::default(),
        }
    }

    pub fn set_urgent_pages(&self, pages: u64) {
        self.urgent_pages.store(pages, Relaxed);
    }

    /// Lets the WAL grow to so many `pages` beside others, for as long as the writer repeats this call.
    pub fn postpone(&self, pages: u64) {
        let extra = pages.saturating_sub(NEIGHBOUR_PAGES.1);
        self.postponement.lock().extra = Some((extra, Instant::now() + POSTPONES));
    }

    /// Sets [`Self::defers_copies`], at most until the thread ends.
    pub fn defer_copies(&self, defers: bool) {
        self.defers_copies.store(defers, Relaxed);
    }

    /// [`NEIGHBOUR_PAGES`], or more while the restart is postponed.
    pub fn neighbour_pages(&self) -> (u64, u64) {
        let (own, now) = (self.postponement.lock(), Instant::now());
        let is_allowed = self.is_running.load(Relaxed) && own.suspended_until < Some(now);
        let extra = own.extra.filter(|(_, until)| is_allowed && now < *until);
        let extra = extra.map_or(0, |(pages, _)| pages);
        (NEIGHBOUR_PAGES.0 + extra, NEIGHBOUR_PAGES.1 + extra)
    }

    /// As [`Seen::is_ours`]. A WAL whose restart is postponed stays ours also when all of it is copied.
    fn is_ours(&self, seen: &mut Seen, (pages, copied): (u64, u64), locks: &LockWatch) -> bool {
        let is_postponed = self.neighbour_pages() != NEIGHBOUR_PAGES;
        let is_ours = seen.is_ours((pages, if is_postponed { 0 } else { copied }), locks);
        if seen.is_read_long() {
            self.postponement.lock().suspended_until = Some(Instant::now() + READER_SUSPENDS);
        }
        is_ours
    }

    /// Does `work` while the thread runs, if one is to be had.
    pub fn beside<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        if self.is_running.swap(true, Acquire) {
            return work();
        }
        let done = with_helper(|ended| self.run(ended), work);
        self.conn.lock().take().inspect(|conn| keep_checkpoint_lock(conn, false));
        self.defer_copies(false);
        self.is_running.store(false, Release);
        done
    }

    /// Has the thread copy what there is.
    pub fn wake(&self) {
        // A full channel means that it has been woken already.
        let _ = self.kick.try_send(());
    }

    pub fn note_commit(&self) {
        self.has_committed.store(true, Relaxed);
    }

    /// For the writer: copies all of the WAL, so that the next transaction restarts it. Returns false if a reader
    /// prevents that.
    pub fn prepare_restart(&self, conn: &Connection, locks: &LockWatch) -> Result<bool, DbError> {
        let shared = self.conn.lock();
        // The thread cannot look meanwhile. It releases the lock afterwards.
        shared.iter().for_each(|conn| {
            keep_checkpoint_lock(conn, locks.neighbour().is_some() && !is_read(locks));
        });
        self.copy_all(shared.as_ref().unwrap_or(conn), locks)
    }

    /// A snapshot that begins after the last commit does not hold a checkpoint back, and one that begins after the
    /// checkpoint does not use the WAL. So our readers are stopped only if the application commits meanwhile.
    fn copy_all(&self, conn: &Connection, locks: &LockWatch) -> Result<bool, DbError> {
        const TRIES: u32 = 400;
        /// A commit of the application during a checkpoint prevents the restart. Each further round is shorter.
        const ROUNDS: u32 = 8;
        const URGENT_ROUNDS: u32 = 2;
        /// Below this size, a restart that is not urgent is left for later.
        const LARGE_PAGES: i64 = 4000;
        let is_urgent = |pages: i64| pages.unsigned_abs() >= self.urgent_pages.load(Relaxed);
        self.readers.wait();
        let (mut copied, mut rounds, mut stopped) = (None, 0, None);
        for _ in 0..TRIES {
            match try_checkpoint(conn, "PASSIVE")? {
                Some((pages, true)) if copied == Some(pages) => return Ok(true),
                Some((pages, true))
                    if rounds >= URGENT_ROUNDS && is_urgent(pages)
                        || rounds == ROUNDS && pages >= LARGE_PAGES =>
                {
                    return outrun_writers(conn);
                }
                Some((_, true)) if rounds == ROUNDS => return Ok(true),
                Some((pages, true)) => {
                    stopped = stopped.or_else(|| copied.map(|_| self.readers.stop()));
                    (copied, rounds) = (Some(pages), rounds + 1);
                }
                Some((_, false))
                    if stopped.is_none()
                        && locks.neighbour().is_some()
                        && locks.readers().is_empty() =>
                {
                    stopped = Some(self.readers.stop());
                }
                Some((_, false)) => break,
                // Another process is doing this work.
                None => {
                    std::thread::sleep(Duration::from_micros(250));
                    continue;
                }
            }
            self.readers.wait();
        }
        Ok(copied.is_some())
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
        let mut seen = Seen { tried: 0, read_since: None, is_held: false };
        loop {
            if self.defers_copies.load(Relaxed) && locks.neighbour().is_none() {
                // A process that connects meanwhile would otherwise copy all of them at its first commit.
                self.conn.lock().iter().for_each(|conn| keep_checkpoint_lock(conn, true));
                if is_asked {
                    db::sync_beside(&self.db, "-wal")?;
                }
            } else {
                let looked = self.conn.lock().as_ref().map(|conn| {
                    self.look(conn, &locks, &mut seen, is_asked)
                        .inspect_err(|_| keep_checkpoint_lock(conn, false))
                });
                if looked.transpose()? == Some(true) {
                    // SQLite syncs the database only after a complete checkpoint, for which the writer waits.
                    self.syncing(&locks, &mut seen, || db::sync_database(&self.db))?;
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
        let keeps = locks.neighbour().is_some() && !seen.is_read_long();
        self.conn.lock().iter().for_each(|conn| keep_checkpoint_lock(conn, keeps));
        let synced = sync();
        self.conn.lock().iter().for_each(|conn| {
            keep_checkpoint_lock(
                conn,
                synced.is_ok() && self.is_ours(seen, count_pages(conn), locks),
            );
        });
        synced
    }

    /// Does what the WAL needs now. Returns whether it has copied pages that may not be synced.
    fn look(
        &self,
        conn: &Connection,
        locks: &LockWatch,
        seen: &mut Seen,
        is_asked: bool,
    ) -> Result<bool, DbError> {
        let (pages, copied) = count_pages(conn);
        let (early, late) = (NEIGHBOUR_PAGES.0, self.neighbour_pages().1);
        let is_ours = self.is_ours(seen, (pages, copied), locks);
        keep_checkpoint_lock(conn, is_ours);
        let is_due = !self.has_committed.swap(false, Relaxed) || pages >= late;
        if is_ours && is_due {
            // Our short reads are not stopped again and again while a long one lasts.
            if seen.is_held {
                self.readers.wait();
                seen.is_held = !checkpoint(conn, "PASSIVE")? && count_pages(conn).1 == copied;
            }
            seen.is_held = seen.is_held || !self.copy_all(conn, locks)?;
            return Ok(false);
        }
        // While a reader holds the WAL back, another try without new pages would only sync.
        if !is_asked && pages.abs_diff(copied).min(pages.abs_diff(seen.tried)) < early / 5 {
            return Ok(false);
        }
        seen.tried = pages;
        checkpoint(conn, "PASSIVE").map(|_| true)
    }
}

/// What the thread remembers between two looks.
struct Seen {
    /// The pages of the WAL at its last checkpoint.
    tried: u64,
    /// Since when every look has found that another process holds the WAL back.
    read_since: Option<Instant>,
    /// Whether a long read has prevented the last restart.
    is_held: bool,
}

impl Seen {
    /// Whether the thread is to keep the checkpoint lock while the WAL has so many pages, and so many are copied.
    fn is_ours(&mut self, (pages, copied): (u64, u64), locks: &LockWatch) -> bool {
        let is_crowded =
            pages >= NEIGHBOUR_PAGES.0 && pages > copied && locks.neighbour().is_some();
        self.read_since =
            (is_crowded && is_read(locks)).then(|| self.read_since.unwrap_or_else(Instant::now));
        is_crowded && !self.is_read_long()
    }

    /// Whoever holds the WAL back for long, such as Litestream, may want to copy it afterwards.
    fn is_read_long(&self) -> bool {
        self.read_since.is_some_and(|since| since.elapsed() >= READS_LONG)
    }
}

/// Whether another process reads, other than for a write transaction.
fn is_read(locks: &LockWatch) -> bool {
    let writer = locks.writer();
    locks.readers().into_iter().any(|reader| Some(reader) != writer)
}

/// Ends the rounds of a restart that the application's commits have all overtaken. One more round
/// holds the write lock, for two small syncs.
fn outrun_writers(conn: &Connection) -> Result<bool, DbError> {
    const TRIES: u32 = 3;
    for _ in 0..TRIES {
        if without_waiting(|| checkpoint(conn, "FULL"))? {
            break;
        }
    }
    Ok(true)
}

/// Whether the whole WAL is in the database now.
pub(crate) fn checkpoint(conn: &Connection, mode: &str) -> Result<bool, DbError> {
    Ok(matches!(try_checkpoint(conn, mode)?, Some((_, true))))
}

/// As [`checkpoint`], with the pages of the WAL; `None` if another connection holds a lock that the checkpoint needs.
fn try_checkpoint(conn: &Connection, mode: &str) -> Result<Option<(i64, bool)>, DbError> {
    let result = conn.query_row(&format!("PRAGMA wal_checkpoint({mode})"), [], |row| {
        let (busy, log, done): (i64, i64, i64) = (row.get(0)?, row.get(1)?, row.get(2)?);
        Ok((busy == 0).then_some((log, log == done)))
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

/// Does `work` beside `helper`, whose channel is disconnected when it is to end.
pub(super) fn with_helper<T>(
    helper: impl FnOnce(&Receiver<()>) -> Result<(), DbError> + Send,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    std::thread::scope(|scope| {
        let (end, ended) = bounded::<()>(0);
        let thread = threads::spawn(scope, move || helper(&ended));
        let done = work()?;
        drop(end);
        if let Ok(thread) = thread {
            thread.join().map_err(|_| RunError::Panicked { doing: "checkpointing" })??;
        }
        Ok(done)
    })
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_lock_is_kept_during_a_sync_and_until_a_read_has_lasted() {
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
        let checkpointer = Checkpointer::new(&path, Arc::new(Readers::new(&path)));
        *checkpointer.conn.lock() = Some(ours);
        let locks = LockWatch::new(&path);
        let mut seen = Seen { tried: 0, read_since: None, is_held: false };
        let sync = || {
            assert!(is_busy());
            Ok(())
        };
        checkpointer.syncing(&locks, &mut seen, sync).expect("a sync");
        assert!(!is_busy());

        // However long ago the last look was, and however long a write lasts.
        let crowded = (NEIGHBOUR_PAGES.0, 0);
        for (sql, stays_ours) in [("BEGIN IMMEDIATE", true), ("COMMIT; BEGIN", false)] {
            ask(&format!("{sql}; SELECT count(*) FROM t"));
            std::thread::sleep(READS_LONG);
            assert!(seen.is_ours(crowded, &locks), "{sql}");
            std::thread::sleep(READS_LONG);
            assert_eq!(seen.is_ours(crowded, &locks), stays_ours, "{sql}");
        }
        drop(input);
        application.wait().expect("its end");
    }
}

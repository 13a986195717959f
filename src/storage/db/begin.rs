//! Waiting for the locks of others, in any journal mode.
//!
//! Each connection waits by itself for whoever has the database locked, as long as [`PATIENCE`] says. A
//! runner's connection gives up sooner, and its transactions try again: so it can do other things too.

use std::cell::Cell;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rusqlite::{Connection, Transaction, TransactionBehavior};

use super::locks::{self, LockWatch};
use super::{DbError, Doing, is_busy};

/// How long we wait for a lock before we give up.
const PATIENCE: Duration = Duration::from_secs(30);
/// Between two tries.
const PAUSE: Duration = Duration::from_millis(10);

thread_local! {
    /// Whether [`until_free`] will try again, after a look at its caller's flag.
    static TRIES_AGAIN: Cell<bool> = const { Cell::new(false) };
    static MAY_WAIT: Cell<bool> = const { Cell::new(true) };
}

static ENDING: OnceLock<Arc<AtomicBool>> = OnceLock::new();

/// Has every wait for a lock in this process end soon after `cancel` is set. To be called once, by a
/// program that sets it when it is told to end.
pub fn end_waits_with(cancel: &Arc<AtomicBool>) {
    // A second call changes nothing.
    let _ = ENDING.set(Arc::clone(cancel));
}

/// Whether this process was told to end.
pub(super) fn is_ending() -> bool {
    ENDING.get().is_some_and(|cancel| cancel.load(Ordering::Relaxed))
}

/// Runs `work` so that our connections fail at once where they would wait for a lock.
pub fn without_waiting<T>(work: impl FnOnce() -> T) -> T {
    let before = MAY_WAIT.replace(false);
    let done = work();
    MAY_WAIT.set(before);
    done
}

/// For a busy handler: false within [`without_waiting`].
pub fn may_wait() -> bool {
    MAY_WAIT.get()
}

/// The busy handler of our connections: true while a lock is worth another try.
pub(super) fn wait_for_lock(tries: i32) -> bool {
    if !may_wait() {
        return false;
    }
    let most = if is_ending() || TRIES_AGAIN.get() { Duration::from_millis(250) } else { PATIENCE };
    // A pause of readers asks for a new snapshot this way, and lasts until the next try.
    if tries > 0 {
        std::thread::sleep(PAUSE);
    }
    PAUSE * tries.unsigned_abs() < most
}

/// Begins a transaction, waiting at most 30 s for whoever holds the lock.
pub fn begin<'a>(
    conn: &'a mut Connection,
    behavior: TransactionBehavior,
    what: &str,
) -> Result<Transaction<'a>, DbError> {
    begin_unless(conn, behavior, what, &AtomicBool::new(false))
}

/// As [`begin`], and gives up soon after `cancel` is set.
pub fn begin_unless<'a>(
    conn: &'a mut Connection,
    behavior: TransactionBehavior,
    what: &str,
    cancel: &AtomicBool,
) -> Result<Transaction<'a>, DbError> {
    let conn: &'a Connection = conn;
    until_free(conn, what, cancel, || Transaction::new_unchecked(conn, behavior))
}

/// Repairs what `find` reports, for a caller without a lease. Another process may be creating or dropping the same
/// objects, so `find` reads one snapshot, and runs again under the write lock. Takes no lock if it finds nothing.
pub fn repair_found<T>(
    conn: &Connection,
    what: &str,
    find: impl Fn(&Connection) -> Result<Option<T>, DbError>,
    repair: impl FnOnce(&Connection, T) -> Result<(), DbError>,
) -> Result<(), DbError> {
    let find_and_repair = || find(conn)?.map_or(Ok(()), |found| repair(conn, found));
    if !conn.is_autocommit() {
        return find_and_repair();
    }
    let snapshot = conn.unchecked_transaction().doing(what)?;
    if find(&snapshot)?.is_none() {
        return Ok(());
    }
    drop(snapshot);
    let begin = || Transaction::new_unchecked(conn, TransactionBehavior::Immediate);
    let tx = until_free(conn, what, &AtomicBool::new(false), begin)?;
    find_and_repair()?;
    tx.commit().doing(what)
}

/// Does something that needs a lock, again and again while somebody else has that.
pub fn until_free<T>(
    conn: &Connection,
    what: &str,
    cancel: &AtomicBool,
    mut attempt: impl FnMut() -> rusqlite::Result<T>,
) -> Result<T, DbError> {
    let began = Instant::now();
    loop {
        TRIES_AGAIN.set(true);
        let tried = attempt();
        TRIES_AGAIN.set(false);
        match tried {
            Err(error) if !is_busy(&error) => return Err(error).doing(what),
            Err(_) if cancel.load(Ordering::Relaxed) || is_ending() => {
                return Err(DbError::Interrupted { doing: what.to_owned() });
            }
            Err(_) if began.elapsed() >= PATIENCE => {
                return Err(busy(conn.path().map(Path::new), what, began));
            }
            Err(_) => std::thread::sleep(PAUSE),
            Ok(done) => return Ok(done),
        }
    }
}

/// Says who kept us waiting since `began`.
pub(super) fn busy(db: Option<&Path>, what: &str, began: Instant) -> DbError {
    let holder = match db.and_then(|db| LockWatch::new(db).naming().blocker()) {
        _ if db.is_some_and(super::lacks_read_mark) => super::error::LONG_READS.to_owned(),
        Some(pid) => locks::name(pid),
        None => "another connection".to_owned(),
    };
    DbError::Busy { doing: what.to_owned(), holder, waited_ms: began.elapsed().as_millis() }
}

/// Begins a read transaction that lasts as long as the result, unless `conn` is in one already.
pub fn ensure_snapshot(conn: &Connection) -> Result<Option<Transaction<'_>>, DbError> {
    conn.is_autocommit().then(|| conn.unchecked_transaction()).transpose().doing("begin a snapshot")
}

/// Begins a transaction, and fixes at once what it sees.
pub fn begin_snapshot(conn: &Connection) -> Result<(), DbError> {
    conn.execute_batch("BEGIN").doing("begin a snapshot")?;
    super::Sql::setting::<i64>(conn, "schema_version").map(drop)
}

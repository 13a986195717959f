//! Finds out whether an application uses the database. One that connects for each request holds no
//! lock in between, so that takes some time.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rusqlite::Connection;

use crate::db::locks::LockWatch;
use crate::db::{self, DbError};
use crate::job::WriteWatch;

/// Batches stay small for a second after each write, so rarer requests cost less and less.
const WATCH_MIN: Duration = Duration::from_millis(1200);
/// The watch lasts a second longer for each such amount that a copy would save.
const BYTES_PER_SECOND: u64 = 1 << 30;
const WATCH_MAX: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(1);

pub(super) struct Company {
    locks: LockWatch,
    conn: Connection,
    writes: WriteWatch,
    began: Instant,
    was_in_use: bool,
}

impl Company {
    pub fn watch(db: &Path) -> Result<Self, DbError> {
        let (conn, locks) = (db::crdt::reader(db)?, LockWatch::new(db));
        let mut writes = WriteWatch::default();
        let was_in_use = writes.has_seen_write(&conn)? || locks.is_in_use();
        Ok(Self { locks, conn, writes, began: Instant::now(), was_in_use })
    }

    /// Whether others have had the database open, or have written it, since the watch began.
    /// With `saved_bytes` at stake, it waits for them.
    pub fn appears(
        mut self,
        saved_bytes: Option<u64>,
        cancel: &AtomicBool,
    ) -> Result<bool, DbError> {
        let time = saved_bytes.map_or(Duration::ZERO, |bytes| {
            (WATCH_MIN + Duration::from_secs(bytes / BYTES_PER_SECOND)).min(WATCH_MAX)
        });
        while !self.was_in_use
            && !self.locks.is_in_use()
            && !self.writes.has_seen_write(&self.conn)?
        {
            if self.began.elapsed() >= time || cancel.load(Ordering::Relaxed) {
                return Ok(false);
            }
            std::thread::sleep(POLL);
        }
        Ok(true)
    }
}

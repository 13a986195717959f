//! Tells a database that Litestream replicates from one that only has its tables, such as a restored copy.
//!
//! Litestream's locks look like any reader's. But it checkpoints a WAL of [`LITESTREAM_PAGES`] within a second or two, and
//! counts each checkpoint in its table. A wrong answer costs only time or disk: the WAL restarts by truncation either way.

use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::LITESTREAM_PAGES;
use crate::db::Sql;
use crate::job::WriteWatch;

/// For so long at first, a large WAL must go without a checkpoint of Litestream. It grows by [`BACKOFF`] after a mistake.
const PATIENCE_FIRST: Duration = Duration::from_secs(4);
const BACKOFF: u32 = 4;
/// If nobody else has written for so long, a truncation may wait for overlapping reads, under the write lock.
const UNWRITTEN_MIN: Duration = Duration::from_secs(4);
/// For so long after its last batch, the job looks for such writes.
const WATCH_MIN: Duration = Duration::from_millis(500);
const LONG_WAIT: Duration = Duration::from_secs(2);
/// The time after such a wait in vain.
const LONG_WAIT_REST: Duration = Duration::from_secs(20);

pub(super) struct Litestream {
    /// Its count of checkpoints, and since when the WAL has been large without another.
    checkpoints: Option<f64>,
    overdue_since: Instant,
    patience: Duration,
    seems_absent: bool,
    writes: WriteWatch,
    written_pages: u64,
    long_wait_from: Instant,
}

impl Litestream {
    pub fn new(now: Instant) -> Self {
        Self {
            checkpoints: None,
            overdue_since: now,
            patience: PATIENCE_FIRST,
            seems_absent: false,
            writes: WriteWatch::default(),
            written_pages: 0,
            long_wait_from: now + UNWRITTEN_MIN,
        }
    }

    pub fn seems_absent(&self) -> bool {
        self.seems_absent
    }

    /// Looks at the database of the job's writer, which has `written_pages` in all, and whose WAL has so many `pages`.
    /// A query that fails shows no change.
    pub fn look(&mut self, conn: &Connection, (written_pages, pages): (u64, u64), now: Instant) {
        let count = "SELECT total(seq) FROM _litestream_seq";
        let checkpoints = conn.value("look for Litestream", count, []).ok().or(self.checkpoints);
        let has_checkpointed = std::mem::replace(&mut self.checkpoints, checkpoints) != checkpoints;
        if has_checkpointed && std::mem::take(&mut self.seems_absent) {
            self.patience = self.patience.saturating_mul(BACKOFF);
        }
        if has_checkpointed || pages < LITESTREAM_PAGES {
            self.overdue_since = now;
        }
        self.seems_absent |= now - self.overdue_since >= self.patience;

        let is_written = self.writes.has_seen_write(conn).unwrap_or(false);
        // The job's own pages and truncations look like such a write, and hide those of others.
        let quiet = if std::mem::replace(&mut self.written_pages, written_pages) != written_pages {
            WATCH_MIN
        } else if is_written {
            UNWRITTEN_MIN
        } else {
            Duration::ZERO
        };
        self.long_wait_from = self.long_wait_from.max(now + quiet);
    }

    /// How long a truncation may wait for readers now, if that is longer than usual. Litestream's own read would never
    /// end meanwhile, and a writer would have to wait too.
    pub fn long_wait(&self, now: Instant) -> Option<Duration> {
        (self.seems_absent && now >= self.long_wait_from).then_some(LONG_WAIT)
    }

    pub fn note_wait_in_vain(&mut self, now: Instant) {
        self.long_wait_from = now + LONG_WAIT_REST;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_seems_absent_only_while_a_large_wal_goes_without_its_checkpoints() {
        let conn = Connection::open_in_memory().expect("a database");
        conn.execute_batch("CREATE TABLE _litestream_seq AS SELECT 1 AS seq").expect("a table");
        let began = Instant::now();
        let mut litestream = Litestream::new(began);
        for (seconds, pages, checkpoints, seems_absent) in [
            (0, 10, false, false),
            (60, 10, false, false),
            (63, 2000, true, false),
            (66, 2000, false, false),
            (67, 2000, false, true),
            (68, 10, false, true),
            (69, 2000, true, false),
            (84, 2000, false, false),
            (85, 2000, false, true),
        ] {
            conn.execute("UPDATE _litestream_seq SET seq = seq + ?1", [checkpoints]).expect("one");
            let now = began + Duration::from_secs(seconds);
            litestream.look(&conn, (0, pages), now);
            assert_eq!(litestream.seems_absent(), seems_absent, "after {seconds} s");
            assert_eq!(litestream.long_wait(now).is_some(), seems_absent, "after {seconds} s");
        }
    }
}

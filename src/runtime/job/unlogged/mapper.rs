//! Maps the pages of a table in a snapshot, with other threads reading its leaves.
//!
//! Each of those has a later snapshot of its own. What it finds in a leaf counts only if the WAL shows no write to that page
//! since the mapped snapshot.

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use rusqlite::Connection;

use super::LoggedTable;
use super::baseline::{check_continues, open_tree, retry};
use crate::db::{self, WalMark, threads};
use crate::job::error::{Result, RunError};
use crate::job::pool::share;
use crate::pages::{Format, TreeMap, find_plain};

/// The leaves that a thread reads in one snapshot.
const TASK_LEAVES: usize = 512;
/// The most threads. Each needs a connection, and further ones would wait for the memory or the disk.
const THREADS_MAX: usize = 8;

pub(super) struct Mapper {
    pub db: PathBuf,
    pub format: Format,
    pub threads: usize,
}

impl Mapper {
    /// Maps a table as the open snapshot of `conn` has it, which began after `mark`. It fails soon after `leave` is set.
    pub fn map(
        &self,
        (conn, mark): (&Connection, WalMark),
        logged: &LoggedTable,
        leave: &AtomicBool,
    ) -> Result<TreeMap> {
        let (mut pages, root) = open_tree(conn, logged, leave)?;
        let find_plain = &|leaves: &[u32]| {
            // After an error this thread reads every leaf itself, and reports what it meets.
            let mut plain = self.find_plain(leaves, leave).unwrap_or_default();
            let written = retry(|| mark.pages_after_snapshot(conn));
            let Some(mut written) = written else { return Vec::new() };
            written.sort_unstable();
            plain.retain(|leaf| written.binary_search(leaf).is_err());
            plain
        };
        Ok(TreeMap::read(&mut pages, self.format, root, find_plain)?)
    }

    /// Returns those `leaves` that have no overflow pages now, or none if they are too few to share.
    fn find_plain(&self, leaves: &[u32], leave: &AtomicBool) -> Result<Vec<u32>> {
        let tasks: Vec<_> = leaves.chunks(TASK_LEAVES).collect();
        let count = self.threads.min(THREADS_MAX).min(tasks.len());
        if count < 2 {
            return Ok(Vec::new());
        }
        let readers = (0..count).map(|_| db::crdt::reader(&self.db));
        let plain = Mutex::new(Vec::with_capacity(leaves.len()));
        share::<_, _, RunError>(readers.collect::<Result<_, _>>()?, &tasks, &|conn, leaves| {
            check_continues(leave)?;
            threads::leave_headroom();
            let found = find_plain(conn, leaves)?;
            plain.lock().extend(found);
            Ok(())
        })?;
        Ok(plain.into_inner())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::Table;

    #[test]
    fn threads_map_the_snapshot_although_they_see_leaves_that_have_lost_their_overflow_pages() {
        let folder = tempfile::tempdir().expect("a folder");
        let db = folder.path().join("t.db");
        let other = Connection::open(&db).expect("a database");
        let run = |sql: &str| other.execute_batch(sql).expect(sql);
        run("PRAGMA page_size = 512; PRAGMA journal_mode = WAL; CREATE TABLE t (x);
             WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 4000)
             INSERT INTO t SELECT zeroblob(iif(i % 100, 200, 2000)) FROM n");
        let conn = db::crdt::reader(&db).expect("a reader");
        let logged =
            LoggedTable::of_cells(&Table::read_to_index(&conn, "t").expect("a table"), &[]);
        let mark = WalMark::take(&conn);
        db::begin_snapshot(&conn).expect("a snapshot");
        run("UPDATE t SET x = zeroblob(200) WHERE rowid % 200 = 0");

        let (format, leave) = (Format::of(&conn).expect("a format"), AtomicBool::new(false));
        let mapper = Mapper { db, format, threads: 3 };
        let pages: Vec<u32> = (2..2000).collect();
        assert!(mapper.find_plain(&pages, &leave).expect("leaves").len() > 1000);
        let (mut pages, root) = open_tree(&conn, &logged, &leave).expect("pages");
        let alone = TreeMap::read(&mut pages, format, root, &|_| Vec::new()).expect("a map");
        assert!(mapper.map((&conn, mark), &logged, &leave).expect("a map") == alone);
    }
}

//! Maps the pages of a table in a snapshot, with other threads reading its leaves.
//!
//! Each of those has a later snapshot of its own. What it finds in a leaf counts only if the WAL shows no write to that page
//! since the mapped snapshot.

use std::sync::atomic::AtomicBool;

use rusqlite::Connection;

use super::LoggedTable;
use super::baseline::{open_tree, retry};
use crate::db::WalMark;
use crate::job::error::Result;
use crate::job::plain_leaves::LeafReaders;
use crate::pages::{Format, TreeMap};

/// Up to this many leaves are not worth other threads.
const UNSHARED_LEAVES_MAX: usize = 512;
/// The most threads. Each needs a connection, and further ones would wait for the memory or the disk.
pub(super) const THREADS_MAX: usize = 8;

pub(super) struct Mapper {
    pub helpers: LeafReaders,
    pub format: Format,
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
            if self.helpers.threads < 2 || leaves.len() <= UNSHARED_LEAVES_MAX {
                return Vec::new();
            }
            // After an error this thread reads every leaf itself, and reports what it meets.
            let mut plain = self.helpers.find_plain(leaves, leave).unwrap_or_default();
            let written = retry(|| mark.pages_after_snapshot(conn));
            let Some(mut written) = written else { return Vec::new() };
            written.sort_unstable();
            plain.retain(|leaf| written.binary_search(leaf).is_err());
            plain
        };
        Ok(TreeMap::read(&mut pages, self.format, root, find_plain)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::{self, Table};
    use crate::job::readers::Readers;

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
        let helpers = LeafReaders { readers: Readers::new(&db).into(), threads: 3 };
        let mapper = Mapper { helpers, format };
        let pages: Vec<u32> = (2..2000).collect();
        assert!(mapper.helpers.find_plain(&pages, &leave).expect("leaves").len() > 1000);
        let (mut pages, root) = open_tree(&conn, &logged, &leave).expect("pages");
        let alone = TreeMap::read(&mut pages, format, root, &|_| Vec::new()).expect("a map");
        assert!(mapper.map((&conn, mark), &logged, &leave).expect("a map") == alone);
    }
}

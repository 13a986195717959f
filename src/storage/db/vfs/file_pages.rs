//! Reads the pages of a snapshot directly from the database file. That avoids running a statement on `sqlite_dbpage`,
//! which also copies each page twice.
//!
//! # Invariants
//! - A page is read here only if no frame of the WAL has it. Every open snapshot then sees the page as the file has it, and no
//!   checkpoint can replace it before that snapshot has ended.
//! - A snapshot that uses the WAL prevents the WAL's restart, so the WAL's index keeps all frames of that snapshot. A
//!   snapshot that does not use the WAL prevents every checkpoint, so it reads the right page whatever the index says.
//! - A write transaction may have newer pages in its cache, so it reads no page through this module.

use rusqlite::ffi::{self, sqlite3_file};
use rusqlite::{Connection, TransactionState};

use super::wal::{may_have_frame, read_file};
use super::{main_file, methods};

/// The database file of one connection.
pub(crate) struct FilePages<'c> {
    conn: &'c Connection,
    file: *mut sqlite3_file,
}

impl<'c> FilePages<'c> {
    /// Opens the main database file of `conn`. Returns `None` if the connection uses a VFS other than dotfill's,
    /// because that VFS may encode the pages, and for a temporary database.
    pub fn of(conn: &'c Connection) -> Option<Self> {
        main_file(conn).map(|file| Self { conn, file })
    }

    /// Reads `page` into `to`, which has the size of a page. Returns false if `SQLite` must read the page instead. That
    /// includes any error, whose cause `SQLite`'s own read will then report.
    pub fn read(&self, page: u32, to: &mut [u8]) -> bool {
        let Some(before) = page.checked_sub(1) else { return false };
        let offset = u64::from(before) * to.len() as u64;
        // SAFETY: our VFS has opened that file, which stays open as long as the connection.
        let has_shared_index = unsafe { methods(self.file).buffers.has_shared_index.get() };
        has_shared_index
            && self.conn.transaction_state(Some(c"main")) == Ok(TransactionState::Read)
            && may_have_frame(self.conn, page) == Ok(false)
            && read_file(self.conn, ffi::SQLITE_FCNTL_FILE_POINTER, to, offset).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_sqlite_reads_the_file_of_a_temporary_database() {
        let conn = crate::db::open_private("").expect("a database");
        let spill = "PRAGMA cache_size = 10; CREATE TABLE t AS SELECT zeroblob(1000000)";
        conn.execute_batch(spill).expect("a table");
        assert!(super::super::wal::find_file(&conn, ffi::SQLITE_FCNTL_FILE_POINTER).is_ok());
        assert!(FilePages::of(&conn).is_none());
    }
    use crate::db::raw_pages::RawPages;
    use crate::db::{self, Access, Sql};

    /// Reads each page that the file can supply, and compares it with the page that `SQLite` reads. Returns the number
    /// of those pages.
    fn count_equal_pages(conn: &Connection) -> u32 {
        let (file, sql) = (FilePages::of(conn).expect("ours"), RawPages::grant(conn).expect("SQL"));
        let (mut page, mut count) = (vec![0; 512], 0);
        for number in 1..=conn.setting("page_count").expect("a count") {
            if file.read(number, &mut page) {
                let expected: Vec<u8> = conn.value("read", &sql.read, [number]).expect("a page");
                assert!(page == expected, "page {number}");
                count += 1;
            }
        }
        count
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(12))]

        /// The larger updates fill several regions of the WAL's index.
        #[test]
        fn a_page_from_the_file_is_that_of_the_snapshot(
            steps in prop::collection::vec((0..6, 0..5000, prop::sample::select(vec![1, 40, 4500])), 1..16),
        ) {
            let folder = tempfile::tempdir().expect("a folder");
            let path = folder.path().join("t.db");
            let other = Connection::open(&path).expect("a database");
            other.busy_timeout(std::time::Duration::ZERO).expect("no timeout");
            let run = |conn: &Connection, sql: &str| conn.execute_batch(sql).expect(sql);
            run(&other,
                "PRAGMA page_size = 512; PRAGMA journal_mode = WAL; PRAGMA wal_autocheckpoint = 0; PRAGMA synchronous = OFF;
                 CREATE TABLE t (x); WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000)
                 INSERT INTO t SELECT randomblob(400) FROM n; PRAGMA wal_checkpoint(TRUNCATE)");
            let ours = db::open(&path, Access::Write).expect("ours");
            run(&ours, "BEGIN IMMEDIATE");
            prop_assert_eq!(count_equal_pages(&ours), 0);
            run(&ours, "COMMIT; BEGIN; SELECT 1 FROM t LIMIT 1");
            prop_assert!(count_equal_pages(&ours) > 5000);
            for (kind, first, rows) in steps {
                match kind {
                    0 => run(&ours, "COMMIT; BEGIN; SELECT 1 FROM t LIMIT 1"),
                    1 => run(&other, "PRAGMA wal_checkpoint(PASSIVE)"),
                    2 => run(&other, "PRAGMA wal_checkpoint(TRUNCATE)"),
                    _ => run(&other, &format!(
                        "UPDATE t SET x = randomblob(400) WHERE rowid BETWEEN {first} AND {first} + {rows}"
                    )),
                }
                count_equal_pages(&ours);
            }
        }
    }
}

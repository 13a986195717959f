//! Spares a connection the reads of pages that it replaces whole. `sqlite_dbpage` reads each page before it writes it, and
//! the cache is empty after any commit of another connection.
//!
//! The VFS answers such a read with a *placeholder*: a random number, and zeros.
//!
//! # Invariants
//! - Only the statement that replaces a page runs meanwhile, and only its first read gets a placeholder.
//! - The pages are read as usual if `SQLite` needs their content: for a rollback journal, or to rewrite a whole sector.
//! - No placeholder reaches the WAL. Rolling back to a savepoint would restore one, and the transaction then fails.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use rusqlite::ffi::{self, sqlite3_file};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, TransactionState};

use super::{main_file, methods};
use crate::db::raw_pages::RawPages;
use crate::db::{DbError, Doing, Lending, forget_pages};

const WHAT: &str = "write a page";

/// The beginning of a placeholder. No b-tree page has its first byte.
static PLACEHOLDER: LazyLock<[u8; 16]> = LazyLock::new(|| {
    let random = RandomState::new();
    let number = u128::from(random.hash_one(0)) << 64 | u128::from(random.hash_one(1));
    (number | 0xff).to_le_bytes()
});

pub(super) fn fill_placeholder(page: &mut [u8]) {
    page.fill(0);
    page.iter_mut().zip(*PLACEHOLDER).for_each(|(to, byte)| *to = byte);
}

pub(super) fn is_placeholder(page: &[u8]) -> bool {
    page.starts_with(&*PLACEHOLDER)
}

/// Replaces each of these pages, if possible without reading it. The caller must not roll back to an earlier savepoint.
pub(crate) fn overwrite_pages(conn: &Connection, pages: &[(u32, &[u8])]) -> Result<(), DbError> {
    let mut statement = Lending::new(conn, &RawPages::grant(conn)?.write, true).doing(WHAT)?;
    let is_writing = conn.transaction_state(Some("main")) == Ok(TransactionState::Write);
    // SAFETY: our VFS has opened that file.
    let file = main_file(conn).filter(|file| is_writing && unsafe { needs_no_content(*file) });
    let skip_read = |skips| {
        // SAFETY: the file stays open as long as the connection.
        file.inspect(|file| unsafe { methods(*file).buffers.skips_read.set(skips) });
    };
    let written = pages.iter().try_for_each(|(number, bytes)| {
        skip_read(true);
        let values = [ValueRef::Integer((*number).into()), ValueRef::Blob(bytes)];
        let written = statement.run(values.into_iter());
        skip_read(false);
        written
    });
    // SQLite has rolled back by itself, and may have got a placeholder for the first page.
    if written.is_err() && conn.is_autocommit() {
        forget_pages(conn);
    }
    written.doing(WHAT)
}

/// Whether `SQLite` uses the former content neither of a page that it writes, nor of its neighbours.
///
/// # Safety
/// See [`methods`].
unsafe fn needs_no_content(db: *mut sqlite3_file) -> bool {
    // SAFETY: see above.
    unsafe {
        let abilities = methods(db).real.xDeviceCharacteristics.map_or(0, |ask| ask(db));
        methods(db).buffers.wal.get().is_some()
            && abilities & ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE != 0
    }
}

#[cfg(test)]
mod tests {
    use rusqlite::OpenFlags;

    use super::*;
    use crate::db::{Sql, file_uri, open_with_our_vfs};

    /// The database has at least 40 pages. `pragmas` begins with its journal mode.
    fn create(file: &tempfile::NamedTempFile, options: &str, pragmas: &str) -> Connection {
        let uri = file_uri(file.path(), options);
        let conn = open_with_our_vfs(uri.as_ref(), OpenFlags::default()).expect("a database");
        let (mode, rest) = pragmas.split_once(';').unwrap_or((pragmas, ""));
        conn.execute_batch(&format!(
            "PRAGMA page_size = 512; PRAGMA journal_mode = {mode}; CREATE TABLE t (x);
             INSERT INTO t VALUES (randomblob(21000)); {rest}"
        ))
        .expect("a table");
        conn
    }

    fn read_all(conn: &Connection) -> Vec<Vec<u8>> {
        let sql = &RawPages::grant(conn).expect("pages").read;
        let pages = (2..=40).map(|page| conn.value("read", sql, [page]).expect("a page")).collect();
        forget_pages(conn);
        pages
    }

    #[test]
    fn only_the_given_page_changes_and_a_rollback_restores_it() {
        for options in ["psow=1", "psow=0"] {
            for pragmas in ["WAL", "WAL; PRAGMA wal_checkpoint(TRUNCATE)", "DELETE"] {
                let file = tempfile::NamedTempFile::new().expect("a file");
                let conn = create(&file, options, pragmas);
                let mut expected = read_all(&conn);
                for end in ["ROLLBACK", "COMMIT"] {
                    conn.execute_batch("BEGIN IMMEDIATE").expect("a transaction");
                    overwrite_pages(&conn, &[(20, &[1; 512])]).expect("a write");
                    conn.execute_batch(end).expect(end);
                    if end == "COMMIT" {
                        expected[18] = vec![1; 512];
                    }
                    assert!(read_all(&conn) == expected, "{options}, {pragmas}, {end}");
                }
            }
        }
    }

    /// The failure also shows that the page was not read.
    #[test]
    fn what_a_savepoint_restores_is_never_committed() {
        for (options, commits) in [("psow=1", false), ("psow=0", true)] {
            let file = tempfile::NamedTempFile::new().expect("a file");
            let conn = create(&file, options, "WAL");
            let expected = read_all(&conn);
            conn.execute_batch("BEGIN IMMEDIATE; SAVEPOINT before").expect("a transaction");
            overwrite_pages(&conn, &[(20, &[1; 512])]).expect("a write");
            assert_eq!(conn.execute_batch("ROLLBACK TO before; COMMIT").is_ok(), commits);
            assert!(conn.is_autocommit() && read_all(&conn) == expected, "{options}");
        }
    }
}

//! Spares a connection the reads of pages that it replaces whole. `sqlite_dbpage` reads each page before it writes it, and
//! the cache is empty after any commit of another connection.
//!
//! The VFS answers such a read with a *placeholder*: a random number, followed by whatever the buffer held.
//!
//! # Invariants
//! - Only the statement that replaces a page runs meanwhile, and only its first read gets a placeholder.
//! - The pages are read as usual if `SQLite` needs their content: for a rollback journal, or to rewrite a whole sector.
//! - No placeholder reaches the WAL. Rolling back to a savepoint would restore one, and the transaction then fails.

use std::ffi::c_int;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use rusqlite::ffi::{self, sqlite3_file};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, TransactionState};

use super::{main_file, methods};
use crate::db::raw_pages::{RawPages, forget_pages};
use crate::db::{DbError, Doing, Lending};

const WHAT: &str = "write a page";
/// Binding fewer pages with a copy is faster than searching for the handle of their statement.
const MANY_PAGES: usize = 32;

/// The beginning of a placeholder. No b-tree page has its first byte.
static PLACEHOLDER: LazyLock<[u8; 16]> = LazyLock::new(|| {
    let random = RandomState::new();
    let number = u128::from(random.hash_one(0)) << 64 | u128::from(random.hash_one(1));
    (number | 0xff).to_le_bytes()
});

pub(super) fn fill_placeholder(page: &mut [u8]) {
    page.iter_mut().zip(*PLACEHOLDER).for_each(|(to, byte)| *to = byte);
}

pub(super) fn is_placeholder(page: &[u8]) -> bool {
    page.starts_with(&*PLACEHOLDER)
}

/// Replaces each of these pages, if possible without reading it. Returns those that the connection had in its cache.
/// The caller must not roll back to an earlier savepoint.
pub(crate) fn overwrite_pages(
    conn: &Connection,
    pages: &[(u32, &[u8])],
) -> Result<Vec<u32>, DbError> {
    let mut statement = prepare(conn, pages.len())?;
    let (mut cached, mut hits) = (Vec::new(), count_cache_hits(conn));
    let is_writing = conn.transaction_state(Some("main")) == Ok(TransactionState::Write);
    // SAFETY: our VFS has opened that file.
    let file = main_file(conn).filter(|file| is_writing && unsafe { needs_no_content(*file) });
    let skip_read = |skips| {
        // SAFETY: the file stays open as long as the connection.
        file.inspect(|file| unsafe { methods(*file).buffers.skips_read.set(skips) });
    };
    let written = pages.iter().try_for_each(|(number, bytes)| {
        skip_read(true);
        let written = write_page(&mut statement, *number, bytes);
        skip_read(false);
        if std::mem::replace(&mut hits, count_cache_hits(conn)) != hits {
            cached.push(*number);
        }
        written
    });
    // SQLite has rolled back by itself, and may have got a placeholder for the first page.
    if written.is_err() && conn.is_autocommit() {
        forget_pages(conn);
    }
    written.map(|()| cached).doing(WHAT)
}

/// Replaces each of these pages so that a savepoint can restore it.
pub(crate) fn rewrite_pages(conn: &Connection, pages: &[(u32, &[u8])]) -> Result<(), DbError> {
    let mut statement = prepare(conn, pages.len())?;
    pages
        .iter()
        .try_for_each(|(number, bytes)| write_page(&mut statement, *number, bytes))
        .doing(WHAT)
}

fn prepare(conn: &Connection, pages: usize) -> Result<Lending<'_>, DbError> {
    Lending::new(conn, &RawPages::grant(conn)?.write, pages >= MANY_PAGES).doing(WHAT)
}

fn write_page(statement: &mut Lending<'_>, number: u32, bytes: &[u8]) -> rusqlite::Result<()> {
    statement.run([ValueRef::Integer(number.into()), ValueRef::Blob(bytes)].into_iter())
}

/// How often the connection has found a page in its cache. The count wraps around.
fn count_cache_hits(conn: &Connection) -> c_int {
    let (mut hits, mut most) = (0, 0);
    // SAFETY: the connection is open, and the call writes two numbers.
    unsafe {
        let counter = ffi::SQLITE_DBSTATUS_CACHE_HIT;
        ffi::sqlite3_db_status(conn.handle(), counter, &raw mut hits, &raw mut most, 0);
    }
    hits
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

//! Spares a connection the reads of pages that it replaces whole. `sqlite_dbpage` reads each page before it writes it, and
//! the cache is empty after any commit of another connection.

use rusqlite::Connection;

use super::{main_file, methods};

/// While it exists, each read of the connection's database and WAL returns zeros.
///
/// The connection must then do nothing but replace whole pages. It must have no savepoint open, because rolling back to that
/// would restore the zeros. After an error its cache must be emptied, because `SQLite` may have rolled back by itself, and
/// have read zeros for the first page.
pub(crate) struct Overwriting<'c>(&'c Connection);

impl<'c> Overwriting<'c> {
    /// Without effect under another VFS.
    pub fn begin(conn: &'c Connection) -> Self {
        set(conn, true);
        Self(conn)
    }
}

impl Drop for Overwriting<'_> {
    fn drop(&mut self) {
        set(self.0, false);
    }
}

fn set(conn: &Connection, is_overwriting: bool) {
    // SAFETY: our VFS has opened that file, which stays open as long as the connection.
    main_file(conn)
        .inspect(|file| unsafe { methods(*file).buffers.is_overwriting.set(is_overwriting) });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::raw_pages::RawPages;
    use crate::db::{Access, Sql, forget_pages, open};

    #[test]
    fn a_page_is_replaced_without_a_read_and_a_rollback_restores_it() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let conn = open(file.path(), Access::Write).expect("a database");
        conn.execute_batch(
            "PRAGMA journal_mode = WAL; CREATE TABLE t (x); INSERT INTO t VALUES (7)",
        )
        .expect("a table");
        let pages = RawPages::grant(&conn).expect("pages");
        let read = || conn.value::<Vec<u8>>("read", &pages.read, [2]).expect("a page");
        let original = read();

        for is_checkpointed in [false, true] {
            if is_checkpointed {
                conn.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").expect("a checkpoint");
            }
            forget_pages(&conn);
            conn.execute_batch("BEGIN IMMEDIATE").expect("a transaction");
            let overwriting = Overwriting::begin(&conn);
            assert_eq!(read(), vec![0; original.len()]);
            conn.execute(&pages.write, (2, vec![1_u8; original.len()])).expect("a write");
            drop(overwriting);
            conn.execute_batch("ROLLBACK").expect("a rollback");
            assert_eq!(read(), original);
        }
    }
}

//! Makes sure that the table of a fill still has the rows that the workspace has copied from it.
//!
//! The exchange replaces those rows by their copies, and no trigger records a write through a BLOB handle or on a
//! connection without triggers. So a snapshot compares the records, and the WAL shows under the lock whether one of their
//! pages was written since.

use rusqlite::Connection;
use xxhash_rust::xxh3::Xxh3;

use crate::db::schema::Object;
use crate::db::{DbError, Table, WalMark};
use crate::pages::{self, Format, PageSource};

/// The rows of a table in one snapshot.
pub(super) struct EarlierRows {
    /// Covers their rowids and their records.
    pub digest: u128,
    /// All pages of the table, in ascending order.
    pages: Vec<u32>,
    read_at: WalMark,
}

/// Keeps the numbers of the pages that are read.
struct Recording<S> {
    source: S,
    pages: Vec<u32>,
}

impl<S: PageSource> PageSource for Recording<S> {
    fn read(&mut self, page: u32, to: &mut [u8]) -> Result<(), DbError> {
        self.pages.push(page);
        self.source.read(page, to)
    }
}

impl EarlierRows {
    /// [`Self::are_unwritten`] can hold only if this is the first read of the snapshot.
    pub fn read(conn: &Connection, table: &Table) -> Result<Self, DbError> {
        let read_at = WalMark::before_snapshot(conn);
        let (root, format) = (Object::existing(conn, &table.name)?.root(), Format::of(conn)?);
        let mut source = Recording { source: pages::pages_of(conn)?, pages: Vec::new() };
        let mut digest = Xxh3::new();
        pages::walk(&mut source, format, root, i64::MIN..=i64::MAX, &mut |rowid, record| {
            digest.update(&rowid.to_le_bytes());
            digest.update(record);
            Ok(())
        })?;
        source.pages.sort_unstable();
        Ok(Self { digest: digest.digest128(), pages: source.pages, read_at })
    }

    /// Whether it is known that nobody has written them since. `conn` holds the write lock.
    pub fn are_unwritten(&self, conn: &Connection) -> bool {
        let written = self.read_at.pages_written(conn);
        written.is_some_and(|all| all.iter().all(|page| self.pages.binary_search(page).is_err()))
    }
}

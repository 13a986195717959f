//! The only module that writes raw pages to the database.
//!
//! A *patch* has finished pages with their numbers, and the hashes of the pages that it assumes to be unchanged.
//! [`Pages`] collects a patch in memory, and the audits read it there, so neither step needs the write lock. Under the
//! lock, dotfill only checks the hashes, and appends the pages to the WAL as part of `SQLite`'s transaction.

use std::collections::BTreeMap;

use rusqlite::Connection;

use super::access::{Pages, Purpose};
use crate::db::{self, DbError, Sql};

#[derive(Default)]
#[must_use]
pub struct Patch {
    /// Where each page begins in `bytes`.
    starts: BTreeMap<u32, usize>,
    bytes: Vec<u8>,
    page_bytes: usize,
    /// The pages that were read to make the patch, each with its hash. The patch is valid only while they are
    /// unchanged.
    pub(super) assumed: BTreeMap<u32, u128>,
    /// The number of pages in the database after the patch, if the patch makes it grow.
    pub(super) grows_to: Option<u32>,
}

impl Patch {
    pub(super) fn new(page_bytes: usize) -> Self {
        Self { page_bytes, ..Self::default() }
    }

    pub(super) fn reserve(&mut self, pages: usize) {
        self.bytes.reserve(pages * self.page_bytes);
    }

    /// Sets a page to `content`, padded with zeros.
    pub(super) fn set(&mut self, page: u32, content: &[u8]) {
        assert!(content.len() <= self.page_bytes, "the content fits its page");
        let end = self.bytes.len();
        let start = *self.starts.entry(page).or_insert(end);
        if start == end {
            self.bytes.extend_from_slice(content);
            self.bytes.resize(end + self.page_bytes, 0);
        } else {
            let (used, rest) = self.bytes[start..][..self.page_bytes].split_at_mut(content.len());
            used.copy_from_slice(content);
            rest.fill(0);
        }
    }

    pub(super) fn get(&self, page: u32) -> Option<&[u8]> {
        self.starts.get(&page).map(|start| &self.bytes[*start..][..self.page_bytes])
    }

    /// The total size of the patch's pages.
    pub fn bytes(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Writes the patch within the caller's write transaction. If an assumed page has changed, this writes the result
    /// of `make_again` instead.
    pub(super) fn write_or(
        &self,
        conn: &Connection,
        make_again: impl FnOnce() -> Result<Self, DbError>,
    ) -> Result<(), DbError> {
        let pages = Pages::open(conn, Purpose::Migrating)?;
        if pages.have_hashes(self.assumed.iter().map(|(page, hash)| (*page, *hash)))? {
            self.write(&pages)
        } else {
            make_again()?.write(&pages)
        }
    }

    /// Adds the pages to the open transaction. Any SQL may follow, but no rollback to an earlier savepoint. After an error,
    /// the caller must roll back.
    pub(super) fn write(&self, pages: &Pages<'_>) -> Result<(), DbError> {
        let with_content = |page: u32| (page, self.get(page).expect("a page of the patch"));
        // Later statements are likely to write the header, the freelist and the pointer maps too. If those were frames
        // already, SQLite would replace them, and sum all following frames again.
        let is_shared = |(page, _): &(u32, &[u8])| *page == 1 || self.assumed.contains_key(page);
        let (mut rest, own): (Vec<_>, Vec<_>) =
            self.starts.keys().copied().map(with_content).partition(is_shared);
        if !db::append_frames(pages.conn, &own)? {
            rest.extend(own);
        }
        let cached = db::overwrite_pages(pages.conn, &rest)?;
        reload(pages.conn, &cached.into_iter().map(with_content).collect::<Vec<_>>())?;

        if let Some(count) = self.grows_to
            && pages.conn.setting::<u32>("page_count")? != count
        {
            return Err(pages.failed_audit("SQLite does not count the new pages"));
        }
        Ok(())
    }
}

/// Makes `SQLite` parse the `cached` pages again, and read the size of the database from the first page.
///
/// The connection keeps what it has parsed from each cached page, and a write through `sqlite_dbpage` does not update
/// that. A rollback does, so the pages are written once more inside a savepoint, which is then rolled back. In a
/// transaction that has changed the schema, that rollback also closes the connection's imposter tables (temporary
/// definitions through which `SQLite` accesses another object's b-tree as a table).
fn reload(conn: &Connection, cached: &[(u32, &[u8])]) -> Result<(), DbError> {
    const WHAT: &str = "reload written pages";
    if cached.is_empty() {
        return Ok(());
    }
    conn.run(WHAT, "SAVEPOINT _dotfill_reload", [])?;
    db::rewrite_pages(conn, cached)?;
    conn.run(WHAT, "ROLLBACK TO _dotfill_reload", [])?;
    conn.run(WHAT, "RELEASE _dotfill_reload", []).map(drop)
}

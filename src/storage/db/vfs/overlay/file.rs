//! The database file of an overlay. Page 1 is its own, the next ones are the snapshot's until they are written, and its
//! new pages follow those.

use std::ffi::c_int;
use std::ops::Range;

use rusqlite::{Connection, ffi};

use super::snapshot::Snapshot;
use super::store::PageStore;
use super::{Overlay, ReadShared, WHAT, error};
use crate::db::vfs::nameless::Content;
use crate::db::{self, DbError, Doing, Sql, reserved};

/// Fields of the header of a database.
const PAGE_SIZE: Range<usize> = 16..18;
const RESERVED_BYTES: Range<usize> = 20..21;
const CHANGE_COUNTER: usize = 24;
const PAGE_COUNT: Range<usize> = 28..32;
const SCHEMA_FORMAT: Range<usize> = 44..48;
const ENCODING: Range<usize> = 56..60;
/// Fields of the b-tree page that follows it.
const PAGE_TYPE: usize = 100;
const CONTENT_START: Range<usize> = 105..107;
pub(super) const TABLE_LEAF: u8 = 13;

/// The database may grow by half and by so many pages before the snapshot begins. Unused numbers cost nothing.
const GROWTH_PAGES: u64 = 1 << 22;

pub(super) struct OverlayFile {
    pub page_bytes: usize,
    /// Without the reserved bytes.
    pub usable_bytes: usize,
    /// A fork reads the pages that it has not written from this overlay.
    parent: Option<Overlay>,
    /// If set, it reads the pages of the other database by this, and not from the snapshot.
    pub read_shared: Option<ReadShared>,
    /// The last page that the snapshot may have, and the last page of all.
    shared_pages: u64,
    pages: u64,
    pub store: PageStore,
    /// The snapshot, and the names of its b-trees that are in use.
    base: Option<(Snapshot, Vec<String>)>,
    /// Set once nothing will be read any more.
    pub ignores_writes: bool,
}

impl OverlayFile {
    /// An empty database whose pages have the format of those of `live`.
    pub fn like(live: &Connection) -> Result<Self, DbError> {
        let page_bytes: usize = live.setting("page_size")?;
        let reserved = u8::try_from(reserved::of_connection(live)).unwrap_or(0);
        let encoding: u32 = match live.setting::<String>("encoding")?.as_str() {
            "UTF-16le" => 2,
            "UTF-16be" => 3,
            _ => 1,
        };
        let short =
            |bytes: usize, for_65536| u16::try_from(bytes).unwrap_or(for_65536).to_be_bytes();
        let mut first = b"SQLite format 3\0..\x01\x01.\x40\x20\x20".to_vec();
        first.resize(page_bytes, 0);
        first[PAGE_SIZE].copy_from_slice(&short(page_bytes, 1));
        first[RESERVED_BYTES].fill(reserved);
        first[SCHEMA_FORMAT].copy_from_slice(&4_u32.to_be_bytes());
        first[ENCODING].copy_from_slice(&encoding.to_be_bytes());
        first[PAGE_TYPE] = TABLE_LEAF;
        first[CONTENT_START].copy_from_slice(&short(page_bytes - usize::from(reserved), 0));
        let mut store = PageStore::default();
        store.write(1, &first).map_err(error).doing(WHAT)?;
        let pages = live.setting::<u64>("page_count")? * 3 / 2 + GROWTH_PAGES;
        Ok(Self {
            page_bytes,
            usable_bytes: page_bytes - usize::from(reserved),
            parent: None,
            read_shared: None,
            shared_pages: pages,
            pages,
            store,
            base: None,
            ignores_writes: false,
        })
    }

    /// The file of a fork of `parent`, whose file this is.
    pub fn fork(&self, parent: Overlay, store: PageStore) -> Self {
        Self { parent: Some(parent), store, base: None, read_shared: None, ..*self }
    }

    /// Whether a database of so many pages has none whose number this one uses for its own.
    pub fn can_share(&self, pages: u64) -> bool {
        pages <= self.shared_pages
    }

    /// Adds a page to a file that has no connection yet, and returns its number.
    pub fn add_page(&mut self) -> Result<u64, c_int> {
        if !self.store.has(1) {
            // `SQLite` then takes the number of pages from the size of the file.
            let mut first = self.page(1)?;
            first[PAGE_COUNT].fill(0);
            self.store.write(1, &first)?;
        }
        self.pages += 1;
        Ok(self.pages)
    }

    pub fn page(&mut self, page: u64) -> Result<Vec<u8>, c_int> {
        let mut bytes = vec![0; self.page_bytes];
        self.read_page(page, &mut bytes).map(|()| bytes)
    }

    /// Begins to read from `snapshot`. Returns false if its pages do not fit. No transaction may be open.
    pub fn attach(&mut self, mut snapshot: Snapshot, trees: Vec<String>) -> Result<bool, c_int> {
        let [mut own, mut theirs] = [(); 2].map(|()| vec![0; self.page_bytes]);
        snapshot.read_frames()?;
        snapshot.read(1, &mut theirs)?;
        self.store.read(1, &mut own)?;
        let differs = |field: Range<usize>| own[field.clone()] != theirs[field];
        if snapshot.pages > self.shared_pages
            || [PAGE_SIZE, RESERVED_BYTES, ENCODING].into_iter().any(differs)
        {
            return Ok(false);
        }
        // An old format ignores DESC in an index. Another counter makes SQLite read the header again.
        own[SCHEMA_FORMAT].copy_from_slice(&theirs[SCHEMA_FORMAT]);
        own[CHANGE_COUNTER] ^= 1;
        self.base = Some((snapshot, trees));
        self.store.write(1, &own).map(|()| true)
    }

    /// Copies the pages that only the snapshot has, and ends it. After an error, reading a missing page fails.
    pub fn detach(&mut self) -> Result<(), DbError> {
        let Some((snapshot, trees)) = self.base.take() else { return Ok(()) };
        let (sql, mut bytes) =
            ("SELECT pageno FROM dbstat WHERE name = ?1", vec![0; self.page_bytes]);
        trees.iter().try_for_each(|tree| {
            db::each_row(&snapshot.conn, (WHAT, sql), [tree], &mut |row| {
                let page = row.get(0)?;
                if !self.store.has(page) {
                    snapshot.read(page, &mut bytes).map_err(error)?;
                    self.store.write(page, &bytes).map_err(error)?;
                }
                Ok(true)
            })
        })
    }

    pub fn leave_out(&mut self, unused: &[&str]) {
        if let Some((_, trees)) = &mut self.base {
            trees.retain(|tree| !unused.contains(&tree.as_str()));
        }
    }

    /// Ends the snapshot without copying it.
    pub fn abandon(&mut self) {
        self.base = None;
    }

    /// Whether [`Self::read_page`] would take `page` from the file of the other database.
    pub fn reads_from_file(&self, page: u64) -> bool {
        !self.store.has(page)
            && self.read_shared.is_none()
            && self.base.as_ref().is_some_and(|(snapshot, _)| snapshot.is_in_file(page))
    }

    pub fn read_page(&mut self, page: u64, to: &mut [u8]) -> Result<(), c_int> {
        if self.store.read(page, to)? {
            return Ok(());
        }
        if let Some(read) = &mut self.read_shared
            && (2..=self.shared_pages).contains(&page)
        {
            let is_read = u32::try_from(page).is_ok_and(|page| read(page, to));
            return if is_read { Ok(()) } else { Err(ffi::SQLITE_IOERR_READ) };
        }
        if let Some(parent) = &self.parent {
            return parent.0.lock().read_page(page, to);
        }
        if page > self.shared_pages {
            to.fill(0);
            return Ok(());
        }
        self.base.as_ref().ok_or(ffi::SQLITE_IOERR_READ)?.0.read(page, to)
    }

    /// The number of the page that has `offset`, and the place there.
    fn locate(&self, offset: u64) -> (u64, usize) {
        let bytes = self.page_bytes as u64;
        (offset / bytes + 1, usize::try_from(offset % bytes).unwrap_or(0))
    }
}

impl Content for OverlayFile {
    fn read(&mut self, to: &mut [u8], offset: u64) -> Result<(), c_int> {
        let (page, at) = self.locate(offset);
        if (at, to.len()) == (0, self.page_bytes) {
            return self.read_page(page, to);
        }
        let whole = self.page(page)?;
        to.copy_from_slice(whole.get(at..at + to.len()).ok_or(ffi::SQLITE_IOERR_READ)?);
        Ok(())
    }

    fn write(&mut self, data: &[u8], offset: u64) -> Result<(), c_int> {
        let (page, at) = self.locate(offset);
        if (at, data.len()) != (0, self.page_bytes) {
            return Err(ffi::SQLITE_IOERR_WRITE);
        }
        self.pages = self.pages.max(page);
        if self.ignores_writes { Ok(()) } else { self.store.write(page, data) }
    }

    fn truncate(&mut self, bytes: u64) -> Result<(), c_int> {
        self.pages = bytes / self.page_bytes as u64;
        Ok(())
    }

    fn size(&self) -> u64 {
        self.pages * self.page_bytes as u64
    }
}

//! Reads and writes the pages of a database within one transaction. Written pages stay in a [`Patch`] in memory, where
//! later reads find them.

use std::cell::RefCell;
use std::rc::Rc;

use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_128;

use super::Format;
use super::format::{self, Node};
use super::patch::Patch;
use crate::db::raw_pages::RawPages;
use crate::db::schema::{Object, Objects};
use crate::db::{DbError, Doing, Sql};

/// Offsets in the file's header.
pub const PAGE_COUNT: usize = 28;
pub const FIRST_TRUNK: usize = 32;
pub const FREE_COUNT: usize = 36;
const RESERVED_BYTES: usize = 20;
const CHANGE_COUNTER: usize = 24;
const SCHEMA_VERSION: usize = 40;
const COUNT_VALID_FOR: usize = 92;
pub(super) const SCHEMA_FORMAT: usize = 44;
const LARGEST_ROOT: usize = 52;
const EXPANSION: std::ops::Range<usize> = 72..92;

/// `SQLite` takes its file locks on the bytes at this offset of the database file, and never uses the page that
/// contains them.
const LOCK_BYTE: u32 = 1 << 30;
/// The greatest depth of a b-tree that `SQLite` can read.
pub const DEPTH_MAX: usize = 20;

/// The fields of the database file's header that this module uses.
#[derive(Clone, Copy, Debug)]
pub struct Header {
    pub page_bytes: u32,
    pub usable_bytes: u32,
    pub page_count: u32,
    pub schema_version: u32,
    pub(crate) free_count: u32,
    pub(crate) first_trunk: u32,
    pub has_auto_vacuum: bool,
    pub(crate) is_in_wal_mode: bool,
}

impl Header {
    pub(crate) fn format(&self) -> Format {
        Format { page_bytes: self.page_bytes as usize, usable_bytes: self.usable_bytes as usize }
    }

    pub fn lock_page(&self) -> u32 {
        LOCK_BYTE / self.page_bytes + 1
    }

    /// How many pages the file has after `page`, not counting the page that `SQLite` reserves for its locks.
    pub fn pages_after(&self, page: u32) -> u32 {
        let has_lock_page = page < self.lock_page() && self.lock_page() <= self.page_count;
        self.page_count.saturating_sub(page) - u32::from(has_lock_page)
    }

    pub fn used_count(&self) -> u32 {
        self.pages_after(0).saturating_sub(self.free_count)
    }

    /// The number of the last page if the file had only its used pages, and `spare` free pages.
    pub fn last_page_with(&self, spare: u32) -> u32 {
        let pages = self.used_count().saturating_add(spare);
        pages.saturating_add(u32::from(pages >= self.lock_page()))
    }
}

/// Whether the file header in the `first` page has only format versions and fields that this module knows.
pub(super) fn has_known_header(first: &[u8]) -> bool {
    matches!(first[18..20], [1 | 2, 1 | 2])
        && format::read_u32(first, SCHEMA_FORMAT) <= Some(4)
        && first[EXPANSION].iter().all(|byte| *byte == 0)
}

/// The reason for opening the pages. An error message names it.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    Shrinking,
    Migrating,
}

pub struct Pages<'c> {
    pub conn: &'c Connection,
    /// The file's header at the time when the pages were opened.
    pub header: Header,
    sql: &'static RawPages,
    purpose: Purpose,
    /// The written pages. Each `Pages` that [`Self::reopen`] returns shares this patch.
    patch: Rc<RefCell<Patch>>,
    /// Whether the patch records the hash of each page that is read. A later transaction may then write the patch only
    /// if those pages are unchanged.
    assumes_reads: bool,
}

impl<'c> Pages<'c> {
    /// Reads the header, and refuses a format that this module does not know.
    pub fn open(conn: &'c Connection, purpose: Purpose) -> Result<Self, DbError> {
        assert!(!conn.is_autocommit(), "pages are consistent only within a transaction");
        let sql = RawPages::grant(conn)?;
        let first: Vec<u8> = conn.value("read the file's header", &sql.read, [1])?;
        let word =
            |offset| format::read_u32(&first, offset).expect("a page is longer than the header");
        let page_bytes = u32::try_from(first.len()).expect("a page has at most 64 KiB");
        // A migration takes the page count from the header, if it is valid there. `shrink` asks `SQLite` instead,
        // because it writes that header field itself, and its check must compare the field with an independent count.
        let has_count = matches!(purpose, Purpose::Migrating)
            && word(PAGE_COUNT) > 0
            && word(CHANGE_COUNTER) == word(COUNT_VALID_FOR);
        let header = Header {
            page_bytes,
            usable_bytes: page_bytes - u32::from(first[RESERVED_BYTES]),
            // Prefer the header's count, because `SQLite` compiles a pragma anew for each call.
            page_count: if has_count { word(PAGE_COUNT) } else { conn.setting("page_count")? },
            schema_version: word(SCHEMA_VERSION),
            free_count: word(FREE_COUNT),
            first_trunk: word(FIRST_TRUNK),
            has_auto_vacuum: word(LARGEST_ROOT) != 0,
            is_in_wal_mode: first[18] == 2,
        };

        let patch = Rc::new(RefCell::new(Patch::new(first.len())));
        let pages = Self { conn, header, sql, purpose, patch, assumes_reads: false };
        if !has_known_header(&first) {
            return Err(pages.unsupported("its header has fields that dotfill does not know"));
        }
        Ok(pages)
    }

    /// Like [`Self::open`], for a patch that a later transaction writes. The patch will be valid only while each page
    /// that is read is unchanged. That includes the first page, which has the schema's version.
    pub(super) fn open_for_patch(conn: &'c Connection) -> Result<Self, DbError> {
        let pages = Self { assumes_reads: true, ..Self::open(conn, Purpose::Migrating)? };
        pages.inspect(1, |_| ())?;
        Ok(pages)
    }

    /// Returns a new view of the same pages and patch, whose header has the current state of the freelist.
    pub(super) fn reopen(&self) -> Result<Self, DbError> {
        let [free_count, first_trunk] = self.inspect(1, |first| {
            [FREE_COUNT, FIRST_TRUNK].map(|offset| format::read_u32(first, offset).unwrap_or(0))
        })?;
        let header = Header { free_count, first_trunk, ..self.header };
        Ok(Self { header, patch: Rc::clone(&self.patch), ..*self })
    }

    /// As [`Self::reopen`], for a file that ends at the `last` page.
    pub(super) fn grow_to(&self, last: u32) -> Result<Self, DbError> {
        let mut pages = self.reopen()?;
        pages.header.page_count = last;
        if last > self.header.page_count {
            self.patch.borrow_mut().grows_to = Some(last);
        }
        Ok(pages)
    }

    /// Whether `page` is part of the file, and is not the page with `SQLite`'s locks.
    pub fn exists(&self, page: u32) -> bool {
        (1..=self.header.page_count).contains(&page) && page != self.header.lock_page()
    }

    /// Returns the content of a page, without the bytes that the file format reserves for extensions at its end. Fails
    /// unless those are zero.
    pub fn read(&self, page: u32) -> Result<Vec<u8>, DbError> {
        self.inspect(page, <[u8]>::to_vec)
    }

    /// Like [`Self::read`], but passes the page's bytes to `look` instead of copying them.
    pub fn inspect<T>(&self, page: u32, look: impl FnOnce(&[u8]) -> T) -> Result<T, DbError> {
        if !self.exists(page) {
            return Err(self.damaged(page, "is referred to, but does not exist"));
        }
        let usable = self.header.usable_bytes as usize;
        if let Some(written) = self.patch.borrow().get(page) {
            return Ok(look(&written[..usable]));
        }
        let mut select = self.conn.prepare_cached(&self.sql.read).doing("read a page")?;
        let seen = select.query_row([page], |row| {
            let (bytes, reserved) = row.get_ref(0)?.as_blob()?.split_at(usable);
            if self.assumes_reads {
                self.patch.borrow_mut().assumed.insert(page, xxh3_128(bytes));
            }
            Ok(reserved.iter().all(|byte| *byte == 0).then(|| look(bytes)))
        });
        seen.doing("read a page")?
            .ok_or_else(|| self.unsupported("an extension uses the reserved bytes of its pages"))
    }

    /// Whether each of these pages exists, and has the hash that an earlier transaction has seen.
    pub(super) fn have_hashes(
        &self,
        hashes: impl IntoIterator<Item = (u32, u128)>,
    ) -> Result<bool, DbError> {
        for (page, hash) in hashes {
            if !self.exists(page) || self.inspect(page, xxh3_128)? != hash {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub fn read_node(&self, page: u32) -> Result<(Node, Vec<u8>), DbError> {
        let bytes = self.read(page)?;
        let node = Node::parse(page, &bytes);
        Ok((node.ok_or_else(|| self.damaged(page, "is not a valid b-tree page"))?, bytes))
    }

    /// Reads an overflow page. Returns the number of the next page in its chain, and the page's content.
    pub fn read_overflow(&self, page: u32, pages_after: u32) -> Result<(u32, Vec<u8>), DbError> {
        let bytes = self.read(page)?;
        let next = format::parse_overflow(&bytes, pages_after);
        Ok((next.ok_or_else(|| self.damaged(page, "does not fit its overflow chain"))?, bytes))
    }

    /// Replaces a page by `bytes`, padded with zeros. The change reaches `SQLite` only when the patch is written.
    pub fn write(&self, page: u32, bytes: &[u8]) {
        assert!(self.exists(page), "page {page} is part of the file");
        self.patch.borrow_mut().set(page, bytes);
    }

    /// Reserves memory in the patch for this number of `pages`, and for a few more that record their allocation.
    pub(super) fn expect_writes(&self, pages: usize) {
        self.patch.borrow_mut().reserve(pages + 8);
    }

    /// Returns the patch with all pages written so far, and begins an empty one.
    pub(super) fn take_patch(&self) -> Patch {
        self.patch.replace(Patch::new(self.header.page_bytes as usize))
    }

    /// Writes the patch within this transaction, which holds the write lock. Any SQL may follow, but no rollback to an earlier
    /// savepoint. After an error, the caller must roll back.
    pub fn flush(&self) -> Result<(), DbError> {
        self.take_patch().write(self)
    }

    /// Returns the root page of the table or index `name`, which must be one that dotfill has created for itself. A
    /// migration may append raw pages only to those.
    pub(super) fn own_root(&self, name: &str) -> Result<u32, DbError> {
        if !self.header.is_in_wal_mode {
            return Err(self.unsupported("it is not in WAL mode"));
        }
        let tree = Object::existing(self.conn, name)?;
        assert!(tree.table.starts_with("_dotfill_"), "{name} does not belong to dotfill");
        let root = u32::try_from(tree.root_page).ok().filter(|root| *root > 1);
        root.ok_or_else(|| self.damaged(1, "names a b-tree without a root"))
    }

    /// As [`Self::flush`], for a patch whose header ends the file at the `last` page. The commit removes the later pages,
    /// unless the transaction writes another patch or uses a savepoint.
    pub fn flush_and_truncate(&self, last: u32) -> Result<(), DbError> {
        // Write the patch with the old page count first. `SQLite` truncates only to less than the size that it knows,
        // and writing a patch makes it read that size from the header.
        let mut first = self.read(1)?;
        first.resize(self.header.page_bytes as usize, 0);
        write_u32(&mut first, PAGE_COUNT, self.header.page_count);
        self.write(1, &first);
        self.flush()?;

        write_u32(&mut first, PAGE_COUNT, last);
        crate::db::rewrite_pages(self.conn, &[(1, &first)])?;
        self.conn
            .execute(&self.sql.write, (last + 1, rusqlite::types::Null))
            .map(drop)
            .doing("truncate the file")
    }

    /// Up to `limit` b-trees whose root lies after `page`, from row `first_rowid` of the schema on.
    /// Returns the rowid and the root of each.
    pub fn roots_after(
        &self,
        page: u32,
        first_rowid: i64,
        limit: u32,
    ) -> Result<Vec<(i64, u32)>, DbError> {
        let trees = Objects::of(self.conn).subquery();
        let sql = format!(
            "SELECT rowid, rootpage FROM {trees} \
             WHERE rootpage > ?1 AND rowid >= ?2 ORDER BY rowid LIMIT ?3"
        );
        self.conn.all("list the b-trees", &sql, (page, first_rowid, limit), |row| row.try_into())
    }

    pub fn damaged(&self, page: u32, problem: &str) -> DbError {
        self.refusal(
            &format!("the file is damaged: page {page} {problem}"),
            "check it with `PRAGMA integrity_check`, and restore it from a backup",
        )
    }

    pub fn failed_audit(&self, problem: &str) -> DbError {
        self.refusal(
            &format!("a transaction has failed its audit, and was rolled back: {problem}"),
            "if `PRAGMA integrity_check` finds nothing, this is a defect of dotfill; please report it",
        )
    }

    fn unsupported(&self, problem: &str) -> DbError {
        let remedy = match self.purpose {
            Purpose::Shrinking => "run VACUUM in the application instead",
            Purpose::Migrating => "repeat the command with --no-pages",
        };
        self.refusal(problem, remedy)
    }

    pub fn refusal(&self, problem: &str, remedy: &str) -> DbError {
        let action = match self.purpose {
            Purpose::Shrinking => "shrink it",
            Purpose::Migrating => "write its pages",
        };
        let problem = format!("cannot {action}, because {problem}");
        DbError::unusable(self.conn.path().unwrap_or_default(), problem, remedy)
    }
}

pub fn write_u32(page: &mut [u8], at: usize, value: u32) {
    page[at..at + 4].copy_from_slice(&value.to_be_bytes());
}

//! The pages of a database within one transaction. The only code that writes `sqlite_dbpage`.

use rusqlite::types::ValueRef;
use rusqlite::{CachedStatement, Connection, Statement};
use xxhash_rust::xxh3::xxh3_128;

use super::Format;
use super::format::{self, Node};
use crate::db::raw_pages::RawPages;
use crate::db::schema::{Object, Objects};
use crate::db::{DbError, Doing, Lending, Sql};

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
const INCREMENTAL: usize = 64;
const EXPANSION: std::ops::Range<usize> = 72..92;

/// `SQLite` locks bytes at this offset, and never uses the page that has them.
const LOCK_BYTE: u32 = 1 << 30;
/// `SQLite` reads no deeper b-tree.
pub const DEPTH_MAX: usize = 20;

/// What the file's header says.
#[derive(Clone, Copy, Debug)]
pub struct Header {
    pub page_bytes: u32,
    pub usable_bytes: u32,
    pub page_count: u32,
    pub schema_version: u32,
    pub(crate) free_count: u32,
    pub(crate) first_trunk: u32,
    pub has_auto_vacuum: bool,
    /// Whether that is `FULL`.
    pub(crate) vacuums_at_commit: bool,
    pub(crate) is_in_wal_mode: bool,
}

impl Header {
    pub(crate) fn format(&self) -> Format {
        Format { page_bytes: self.page_bytes as usize, usable_bytes: self.usable_bytes as usize }
    }

    pub fn lock_page(&self) -> u32 {
        LOCK_BYTE / self.page_bytes + 1
    }

    /// How many of the pages after `page` are in use or free.
    pub fn pages_after(&self, page: u32) -> u32 {
        let has_lock_page = page < self.lock_page() && self.lock_page() <= self.page_count;
        self.page_count.saturating_sub(page) - u32::from(has_lock_page)
    }

    pub fn used_count(&self) -> u32 {
        self.pages_after(0).saturating_sub(self.free_count)
    }

    /// The last page of a file that has the pages in use, and `spare` free ones.
    pub fn last_page_with(&self, spare: u32) -> u32 {
        let pages = self.used_count().saturating_add(spare);
        pages.saturating_add(u32::from(pages >= self.lock_page()))
    }
}

/// Whether the first page has only versions and fields that this module knows.
pub(super) fn has_known_header(first: &[u8]) -> bool {
    matches!(first[18..20], [1 | 2, 1 | 2])
        && format::read_u32(first, SCHEMA_FORMAT) <= Some(4)
        && first[EXPANSION].iter().all(|byte| *byte == 0)
}

/// What the pages are opened for, which a refusal names.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    Shrinking,
    Migrating,
}

pub struct Pages<'c> {
    pub conn: &'c Connection,
    /// As it was when the pages were opened.
    pub header: Header,
    sql: &'static RawPages,
    purpose: Purpose,
}

impl<'c> Pages<'c> {
    /// Reads the header, and refuses a format that this module does not know.
    pub fn open(conn: &'c Connection, purpose: Purpose) -> Result<Self, DbError> {
        assert!(!conn.is_autocommit(), "pages are consistent only within a transaction");
        let sql = RawPages::grant(conn)?;
        let first: Vec<u8> = conn.value("read the file's header", &sql.read, [1])?;
        let word = |at| format::read_u32(&first, at).expect("a page is longer than the header");
        let page_bytes = u32::try_from(first.len()).expect("a page has at most 64 KiB");
        // `shrink` writes that field itself, and its audit compares the two.
        let has_count = matches!(purpose, Purpose::Migrating)
            && word(PAGE_COUNT) > 0
            && word(CHANGE_COUNTER) == word(COUNT_VALID_FOR);
        let header = Header {
            page_bytes,
            usable_bytes: page_bytes - u32::from(first[RESERVED_BYTES]),
            // SQLite compiles a pragma anew each time.
            page_count: if has_count { word(PAGE_COUNT) } else { conn.setting("page_count")? },
            schema_version: word(SCHEMA_VERSION),
            free_count: word(FREE_COUNT),
            first_trunk: word(FIRST_TRUNK),
            has_auto_vacuum: word(LARGEST_ROOT) != 0,
            vacuums_at_commit: word(LARGEST_ROOT) != 0 && word(INCREMENTAL) == 0,
            is_in_wal_mode: first[18] == 2,
        };

        let pages = Self { conn, header, sql, purpose };
        if !has_known_header(&first) {
            return Err(pages.unsupported("its header has fields that dotfill does not know"));
        }
        Ok(pages)
    }

    /// Whether a pointer may name that page.
    pub fn exists(&self, page: u32) -> bool {
        (1..=self.header.page_count).contains(&page) && page != self.header.lock_page()
    }

    /// Returns a page without its reserved bytes, which must be zero.
    pub fn read(&self, page: u32) -> Result<Vec<u8>, DbError> {
        self.inspect(page, <[u8]>::to_vec)
    }

    /// As [`Self::read`], without a copy.
    pub fn inspect<T>(&self, page: u32, look: impl FnOnce(&[u8]) -> T) -> Result<T, DbError> {
        self.inspect_by(&mut *self.reading()?, page, look)
    }

    fn reading(&self) -> Result<CachedStatement<'c>, DbError> {
        self.conn.prepare_cached(&self.sql.read).doing("read a page")
    }

    fn inspect_by<T>(
        &self,
        select: &mut Statement<'_>,
        page: u32,
        look: impl FnOnce(&[u8]) -> T,
    ) -> Result<T, DbError> {
        if !self.exists(page) {
            return Err(self.damaged(page, "is referred to, but does not exist"));
        }
        let seen = select.query_row([page], |row| {
            let whole = row.get_ref(0)?.as_blob()?;
            let (bytes, reserved) = whole.split_at(self.header.usable_bytes as usize);
            Ok(reserved.iter().all(|byte| *byte == 0).then(|| look(bytes)))
        });
        seen.doing("read a page")?
            .ok_or_else(|| self.unsupported("an extension uses the reserved bytes of its pages"))
    }

    /// Whether each of these pages exists, and has the hash that an earlier transaction has seen.
    pub(super) fn have_hashes(&self, hashes: &[(u32, u128)]) -> Result<bool, DbError> {
        let mut select = self.reading()?;
        for (page, hash) in hashes {
            if !self.exists(*page) || self.inspect_by(&mut select, *page, xxh3_128)? != *hash {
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

    /// Returns the successor of an overflow page, and the page.
    pub fn read_overflow(&self, page: u32, pages_after: u32) -> Result<(u32, Vec<u8>), DbError> {
        let bytes = self.read(page)?;
        let next = format::parse_overflow(&bytes, pages_after);
        Ok((next.ok_or_else(|| self.damaged(page, "does not fit its overflow chain"))?, bytes))
    }

    /// Replaces a page by `bytes`, padded with zeros.
    pub fn write(&self, page: u32, mut bytes: Vec<u8>) -> Result<(), DbError> {
        assert!(bytes.len() <= self.header.usable_bytes as usize);
        bytes.resize(self.header.page_bytes as usize, 0);
        self.write_whole(page, &bytes)
    }

    /// Replaces a page, with its reserved bytes.
    pub(crate) fn write_whole(&self, page: u32, bytes: &[u8]) -> Result<(), DbError> {
        self.write_by(&mut self.writing(false)?, page, bytes)
    }

    /// The statement for [`Self::write_by`], which is to write `many` pages or few.
    pub(super) fn writing(&self, many: bool) -> Result<Lending<'c>, DbError> {
        Lending::new(self.conn, &self.sql.write, many).doing("write a page")
    }

    pub(super) fn write_by(
        &self,
        statement: &mut Lending<'_>,
        page: u32,
        bytes: &[u8],
    ) -> Result<(), DbError> {
        assert!(self.exists(page), "page {page} is part of the file");
        assert_eq!(bytes.len(), self.header.page_bytes as usize, "a page is written whole");
        let values = [ValueRef::Integer(page.into()), ValueRef::Blob(bytes)];
        statement.run(values.into_iter()).doing("write a page")
    }

    /// As [`Self::write_whole`] for each of these `pages`, but need not read them. The caller must have no savepoint open.
    pub(super) fn overwrite(&self, pages: &[(u32, &[u8])]) -> Result<(), DbError> {
        assert!(pages.iter().all(|(page, _)| self.exists(*page)), "the pages are part of the file");
        crate::db::overwrite_pages(self.conn, pages)
    }

    /// Has `SQLite` parse the `replaced` b-tree pages again, so that SQL may use them.
    ///
    /// The connection keeps the parsed header of each cached page, and `sqlite_dbpage` does not
    /// update it. A rollback does, so the pages are written once more and rolled back. In a
    /// transaction that has changed the schema, that also closes the connection's imposters.
    pub(crate) fn reparse(&self, replaced: impl IntoIterator<Item = u32>) -> Result<(), DbError> {
        let what = "reload written pages";
        self.conn.run(what, "SAVEPOINT _dotfill_reparse", [])?;
        replaced.into_iter().try_for_each(|page| self.write(page, self.read(page)?))?;
        self.conn.run(what, "ROLLBACK TO _dotfill_reparse", [])?;
        self.conn.run(what, "RELEASE _dotfill_reparse", []).map(drop)
    }

    /// The root of a b-tree that a migration may write raw: one of dotfill's own.
    pub(super) fn own_root(&self, name: &str) -> Result<u32, DbError> {
        if !self.header.is_in_wal_mode {
            return Err(self.unsupported("it is not in WAL mode"));
        }
        let tree = Object::existing(self.conn, name)?;
        assert!(tree.table.starts_with("_dotfill_"), "{name} does not belong to dotfill");
        let root = u32::try_from(tree.root_page).ok().filter(|root| *root > 1);
        root.ok_or_else(|| self.damaged(1, "names a b-tree without a root"))
    }

    /// Has the commit remove all pages after `last`. A later [`Self::write`] would cancel that.
    pub fn truncate(&self, last: u32) -> Result<(), DbError> {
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

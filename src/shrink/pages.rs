//! The pages of a database within one transaction. The only code that uses `sqlite_dbpage`.

use std::path::Path;

use rusqlite::Connection;

use super::format::{self, Node};
use crate::db::schema::Objects;
use crate::db::{DbError, Doing, Sql};

const READ: &str = "SELECT data FROM sqlite_dbpage WHERE pgno = ?1";
const WRITE: &str = "INSERT INTO sqlite_dbpage (pgno, data) VALUES (?1, ?2)";

/// Offsets in the file's header.
pub(super) const PAGE_COUNT: usize = 28;
pub(super) const FIRST_TRUNK: usize = 32;
pub(super) const FREE_COUNT: usize = 36;
const RESERVED_BYTES: usize = 20;
const SCHEMA_FORMAT: usize = 44;
const LARGEST_ROOT: usize = 52;
const EXPANSION: std::ops::Range<usize> = 72..92;

/// `SQLite` locks bytes at this offset, and never uses the page that has them.
const LOCK_BYTE: u32 = 1 << 30;
/// `SQLite` reads no deeper b-tree.
pub(super) const DEPTH_MAX: usize = 20;

/// What the file's header says.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub page_bytes: u32,
    pub usable_bytes: u32,
    pub page_count: u32,
    pub free_count: u32,
    pub first_trunk: u32,
    pub has_auto_vacuum: bool,
}

impl Header {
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

/// Refuses a build whose `SQLite` lacks the virtual table.
pub(crate) fn check_available(db: &Path) -> Result<(), DbError> {
    check_has_table(&Connection::open_in_memory().doing("open a database in memory")?, db)
}

fn check_has_table(conn: &Connection, db: &Path) -> Result<(), DbError> {
    if conn.prepare(READ).is_ok() {
        return Ok(());
    }
    Err(DbError::unusable(
        db,
        "this build of dotfill cannot shrink files, because its SQLite lacks sqlite_dbpage",
        "build it with LIBSQLITE3_FLAGS=-DSQLITE_ENABLE_DBPAGE_VTAB, as `dotfill guide install` \
         shows",
    ))
}

pub(super) struct Pages<'c> {
    pub conn: &'c Connection,
    /// As it was when the transaction began.
    pub header: Header,
}

impl<'c> Pages<'c> {
    /// Reads the header, and refuses a format that this module does not know.
    pub fn open(conn: &'c Connection) -> Result<Self, DbError> {
        assert!(!conn.is_autocommit(), "pages are consistent only within a transaction");
        let first: Vec<u8> = conn.value("read the file's header", READ, [1])?;
        let word = |at| format::read_u32(&first, at).expect("a page is longer than the header");
        let page_bytes = u32::try_from(first.len()).expect("a page has at most 64 KiB");
        let header = Header {
            page_bytes,
            usable_bytes: page_bytes - u32::from(first[RESERVED_BYTES]),
            page_count: conn.setting("page_count")?,
            free_count: word(FREE_COUNT),
            first_trunk: word(FIRST_TRUNK),
            has_auto_vacuum: word(LARGEST_ROOT) != 0,
        };

        let pages = Self { conn, header };
        let has_known_versions =
            matches!(first[18..20], [1 | 2, 1 | 2]) && word(SCHEMA_FORMAT) <= 4;
        if !has_known_versions || first[EXPANSION].iter().any(|byte| *byte != 0) {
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
        if !self.exists(page) {
            return Err(self.damaged(page, "is referred to, but does not exist"));
        }
        let mut bytes: Vec<u8> = self.conn.value("read a page", READ, [page])?;
        if bytes.drain(self.header.usable_bytes as usize..).any(|byte| byte != 0) {
            return Err(self.unsupported("an extension uses the reserved bytes of its pages"));
        }
        Ok(bytes)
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
        assert!(self.exists(page) && bytes.len() <= self.header.usable_bytes as usize);
        bytes.resize(self.header.page_bytes as usize, 0);
        self.conn.run("write a page", WRITE, (page, bytes)).map(drop)
    }

    /// Has the commit remove all pages after `last`. A later [`Self::write`] would cancel that.
    pub fn truncate(&self, last: u32) -> Result<(), DbError> {
        self.conn
            .execute(WRITE, (last + 1, rusqlite::types::Null))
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

    fn unsupported(&self, problem: &str) -> DbError {
        self.refusal(problem, "run VACUUM in the application instead")
    }

    pub fn refusal(&self, problem: &str, remedy: &str) -> DbError {
        let problem = format!("cannot shrink it, because {problem}");
        DbError::unusable(self.conn.path().unwrap_or_default(), problem, remedy)
    }
}

pub(super) fn write_u32(page: &mut [u8], at: usize, value: u32) {
    page[at..at + 4].copy_from_slice(&value.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_without_the_virtual_table_says_how_to_get_it() {
        let db = Path::new("app.db");
        check_available(db).expect("this build has it");

        let without = crate::db::open_in_memory().expect("a database");
        let error = check_has_table(&without, db).expect_err("the module is dropped");
        assert!(matches!(error, DbError::Unusable { .. }));
        assert!(
            error.to_string().contains("LIBSQLITE3_FLAGS=-DSQLITE_ENABLE_DBPAGE_VTAB"),
            "{error}"
        );
    }
}

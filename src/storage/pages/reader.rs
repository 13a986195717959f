//! Connections from which threads read raw pages.

use std::path::Path;

use rusqlite::{CachedStatement, Connection, OptionalExtension};

use super::access::{Pages, Purpose};
use super::custody::chain_offsets;
use super::format::Shape;
use super::{Format, PageSource, damaged};
use crate::db::quote::text;
use crate::db::raw_pages::RawPages;
use crate::db::{self, DbError, Doing, FilePages, Sql, reserved};

const WHAT: &str = "read a page";

/// A connection for reading pages. It runs no SQL of users.
pub struct PageReader(Connection);

impl PageReader {
    /// Opens the application's database, read-only.
    pub fn open(db: &Path) -> Result<Self, DbError> {
        let conn = db::crdt::reader(db)?;
        // Each page is read once. Few buffers stay in the processor's cache.
        conn.execute_batch("PRAGMA cache_size = 16").doing(WHAT)?;
        Ok(Self(conn))
    }

    /// Creates an empty database in memory.
    pub fn private(format: Format, encoding: &str) -> Result<Self, DbError> {
        let what = "create a database in memory";
        let conn = db::open_private(":memory:").doing(what)?;
        let Format { page_bytes, usable_bytes } = format;
        let encoding = text(encoding);
        conn.execute_batch(&format!(
            "PRAGMA page_size = {page_bytes}; PRAGMA encoding = {encoding}"
        ))
        .doing(what)?;
        reserved::reserve(&conn, i32::try_from(page_bytes - usable_bytes).unwrap_or(0));
        // The first table fixes the format.
        conn.execute_batch("CREATE TABLE first (a); DROP TABLE first").doing(what)?;
        assert_eq!(Format::of(&conn)?, format, "an empty database takes any format");
        Ok(Self(conn))
    }

    pub fn conn(&self) -> &Connection {
        &self.0
    }

    /// See [`pages_of`].
    pub fn pages(&self) -> Result<impl PageSource + '_, DbError> {
        pages_of(&self.0)
    }
}

impl PageSource for PageReader {
    fn read(&mut self, page: u32, to: &mut [u8]) -> Result<(), DbError> {
        self.pages()?.read(page, to)
    }
}

/// The pages of the main database of any connection, as its open transaction sees them.
pub fn pages_of(conn: &Connection) -> Result<impl PageSource + '_, DbError> {
    let select = conn.prepare_cached(&RawPages::grant(conn)?.read).map(Select).doing(WHAT)?;
    Ok(MainPages { select, file: FilePages::of(conn), page_bytes: None })
}

/// Returns the pages among `numbers` that are leaves without overflow pages.
pub fn find_plain(conn: &Connection, numbers: &[u32]) -> Result<Vec<u32>, DbError> {
    let _snapshot = db::ensure_snapshot(conn)?;
    let (pages, mut source) = (Pages::open(conn, Purpose::Migrating)?, pages_of(conn)?);
    let Format { page_bytes, usable_bytes } = pages.header.format();
    let (mut page, mut plain) = (vec![0; page_bytes], Vec::with_capacity(numbers.len()));
    for number in numbers.iter().copied().filter(|number| pages.exists(*number)) {
        source.read(number, &mut page)?;
        let is_plain = Shape::of(page[0]).is_some_and(|shape| shape.is_leaf)
            && chain_offsets(number, &page[..usable_bytes]).is_some_and(|all| all.is_empty());
        plain.extend(is_plain.then_some(number));
    }
    Ok(plain)
}

/// The pages of the temporary tables of `conn`. These have a format of their own.
pub fn temporary_pages_of(conn: &Connection) -> Result<(impl PageSource + '_, Format), DbError> {
    let page_bytes = conn.setting("temp.page_size")?;
    let select = conn.prepare_cached(&RawPages::grant(conn)?.read_temporary).doing(WHAT)?;
    Ok((Select(select), Format { page_bytes, usable_bytes: page_bytes }))
}

/// Takes each page from the database file if it can, and otherwise from `SQLite`.
struct MainPages<'c> {
    select: Select<'c>,
    file: Option<FilePages<'c>>,
    /// The size of a page, once `SQLite` has read one.
    page_bytes: Option<usize>,
}

impl PageSource for MainPages<'_> {
    fn read(&mut self, page: u32, to: &mut [u8]) -> Result<(), DbError> {
        let file = self.file.as_ref().filter(|_| self.page_bytes == Some(to.len()));
        if !file.is_some_and(|file| file.read(page, to)) {
            self.select.read(page, to)?;
            self.page_bytes = Some(to.len());
        }
        Ok(())
    }
}

struct Select<'c>(CachedStatement<'c>);

impl PageSource for Select<'_> {
    fn read(&mut self, page: u32, to: &mut [u8]) -> Result<(), DbError> {
        let copied = self.0.query_row([page], |row| {
            let bytes = row.get_ref(0)?.as_blob()?;
            Ok((bytes.len() == to.len()).then(|| to.copy_from_slice(bytes)))
        });
        let copied = copied.optional().doing(WHAT)?.flatten();
        copied.ok_or_else(|| damaged(page, "is referred to, but does not exist"))
    }
}

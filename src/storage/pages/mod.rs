//! The only code that reads and writes raw pages. It arranges records in b-trees. `SQLite` encodes
//! the records of a copy; [`Edits`] replace single fields of records in the application's b-trees.
//!
//! ```text
//! a worker:    records --> Packer --> Leaves           edits --> Drafter --> drafts
//! in the gap:  Placing, Splice or Pruning: allocate --> link --> audit (custody) --> Patch
//! under lock:  Patch: confirm what it assumes --> write --> commit
//! ```
//!
//! Apart from edits, a migration writes only unused pages, the right edge of dotfill's own b-trees, the
//! freelist, the file's header, and the entries of those pages in the pointer maps of `auto_vacuum`. Each
//! commit leaves a sound database. `shrink` uses [`access`], [`freelist`] and [`audit`] to move pages,
//! and [`Merge`] to pack the application's b-trees in place. It makes its patches under the lock.
//!
//! Any bytes are valid input: a damaged page is an error.

pub mod access;
mod allocate;
mod append;
pub mod audit;
mod builder;
mod cells;
mod custody;
mod divide;
mod fill;
pub mod format;
pub mod freelist;
mod leftovers;
mod merge;
mod opened;
mod pack;
mod patch;
mod place;
mod pointer_map;
mod prune;
mod reader;
#[cfg(test)]
mod tests;
mod tree_map;
pub mod vacuum_order;
mod walk;

use rusqlite::{Connection, ffi};

pub use self::append::append;
pub use self::cells::{CellScan, RowHash, hash_cell};
pub use self::fill::Fill;
pub use self::leftovers::keeps_deleted_content;
pub use self::merge::{
    Editable, Edited, Edits, LeafPath, LeafSplitter, Merge, Obstacle, Selection, Splice, Tree,
    find_obstacle_to_update,
};
pub use self::pack::{Leaves, Packer};
pub use self::place::Placing;
pub use self::place::place;
pub use self::prune::Pruning;
pub use self::reader::{PageReader, find_plain, pages_of, temporary_pages_of};
pub use self::tree_map::{TreeChange, TreeMap};
pub use self::walk::{walk, walk_around, walk_some, walk_stripe, weigh};
use crate::db::raw_pages::RawPages;
use crate::db::{DbError, Sql, reserved};

/// The size of a database's pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Format {
    /// A whole page.
    pub page_bytes: usize,
    /// A page without the bytes that are reserved at its end.
    pub usable_bytes: usize,
}

impl Format {
    /// That of the main database of `conn`.
    pub fn of(conn: &Connection) -> Result<Self, DbError> {
        // The connection learns the size of its pages when it first reads the file.
        conn.setting::<i64>("schema_version")?;
        let page_bytes: usize = conn.setting("page_size")?;
        let reserved_bytes = usize::try_from(reserved::of_connection(conn)).unwrap_or(0);
        Ok(Self { page_bytes, usable_bytes: page_bytes - reserved_bytes })
    }

    /// The bytes of a record in one overflow page.
    fn overflow_bytes(self) -> usize {
        self.usable_bytes - 4
    }
}

/// What orders a b-tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// A table with rowids.
    Rowids,
    /// An index, or a table `WITHOUT ROWID`.
    Records,
}

pub trait PageSource {
    /// Fills `to`, which has the size of a whole page.
    fn read(&mut self, page: u32, to: &mut [u8]) -> Result<(), DbError>;
}

pub trait PageStore: PageSource {
    fn write(&mut self, page: u32, bytes: &[u8]) -> Result<(), DbError>;

    /// As [`Self::write`], for a page of an overflow chain. `next` is 0 for the last one.
    fn write_overflow(&mut self, page: u32, _next: u32, bytes: &[u8]) -> Result<(), DbError> {
        self.write(page, bytes)
    }

    /// Returns an unused page, which the caller must write.
    fn allocate(&mut self) -> Result<u32, DbError>;
}

/// Why pages cannot be placed in the database of `conn`, as a clause that follows "because".
/// The journal mode is no obstacle, since a job switches to WAL first.
pub fn obstacle(conn: &Connection) -> Result<Option<&'static str>, DbError> {
    if !RawPages::are_available() {
        return Ok(Some("this build's SQLite lacks sqlite_dbpage"));
    }
    let read = &RawPages::grant(conn)?.read;
    let first = conn.first("read the file's header", read, [1], |row| row.get::<_, Vec<u8>>(0))?;
    let Some(first) = first else { return Ok(None) };

    Ok(if !access::has_known_header(&first) {
        Some("the database's header has fields that dotfill does not know")
    } else if matches!(format::read_u32(&first, access::SCHEMA_FORMAT), Some(1..=3)) {
        Some("the database has a schema format from before SQLite 3.3")
    } else if reserved::may_be_used(conn)? {
        Some("an extension uses the reserved bytes of the database's pages")
    } else {
        None
    })
}

/// The error for a page that cannot be part of its b-tree. `SQLite` reports its own findings with
/// the same code.
#[cold]
pub fn damaged(page: u32, problem: &str) -> DbError {
    let message = Some(format!("page {page} {problem}"));
    let source = rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_CORRUPT), message);
    DbError::Sql { doing: "read a b-tree".to_owned(), source }
}

/// Whether this module or `SQLite` has found a damaged page.
pub fn is_damage(error: &DbError) -> bool {
    let code = Some(rusqlite::ErrorCode::DatabaseCorrupt);
    matches!(error, DbError::Sql { source, .. } if source.sqlite_error_code() == code)
}

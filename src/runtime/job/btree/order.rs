//! Reads a range of a table from its pages, whether the table has rowids or not.

use std::cmp::Ordering;

use rusqlite::Connection;

use super::entry::{Encoding, Form};
use super::layout::{Field, Layout};
use crate::db::{self, Datum, DbError, KeyKind, Position, Range, Table, record};
use crate::pages::{self, Format, Keys, Packer, PageSource};

/// How the b-tree of a table stores and orders its rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowOrder {
    format: Format,
    /// Empty if the key is a rowid.
    pub(super) key: Vec<Field>,
}

/// A position in a form that sorts as the b-tree does.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SortKey {
    Start,
    Rowid(i64),
    Bytes(Vec<u8>),
    End,
}

/// One row of a b-tree.
pub struct StoredRow<'r> {
    /// 0 in a table without rowids.
    pub rowid: i64,
    pub record: &'r [u8],
    /// Empty in a table with rowids.
    key: &'r [u8],
}

impl StoredRow<'_> {
    #[inline]
    pub fn follows(&self, bound: &SortKey) -> bool {
        match bound {
            SortKey::Start => true,
            SortKey::Rowid(rowid) => self.rowid > *rowid,
            SortKey::Bytes(bytes) => *self.key > bytes[..],
            SortKey::End => false,
        }
    }

    /// About the size of its key, unless that is a rowid.
    pub fn key_bytes(&self) -> usize {
        self.key.len()
    }
}

impl RowOrder {
    /// Returns `None` if only `SQLite` can compare a row of `table` with a [`Position`]. That is so
    /// for an unknown collation, and in UTF-16, since the text of a position has been converted.
    pub fn of(conn: &Connection, table: &Table) -> Result<Option<Self>, DbError> {
        let format = Format::of(conn)?;
        if table.key_kind != KeyKind::WithoutRowid {
            return Ok(Some(Self { format, key: Vec::new() }));
        }
        let is_utf8 = Encoding::of(conn)? == Encoding::Utf8;
        let key = Layout::read(conn, &table.name)?.map(|layout| layout.key);
        let key = key.filter(|key| is_utf8 && key.len() == table.scan.terms.len());
        Ok(key.map(|key| Self { format, key }))
    }

    pub fn has_rowids(&self) -> bool {
        self.key.is_empty()
    }

    /// Whether both have the same key, whatever the formats of their pages are.
    pub fn has_key_of(&self, other: &Self) -> bool {
        self.key == other.key
    }

    pub fn new_packer(&self) -> Packer {
        Packer::new(self.format, if self.has_rowids() { Keys::Rowids } else { Keys::Records })
    }

    pub fn position(&self, row: &StoredRow<'_>) -> Position {
        if self.has_rowids() {
            return Position(vec![Datum::Integer(row.rowid)]);
        }
        let mut values = Vec::with_capacity(self.key.len());
        values.extend(record::values(row.record).take(self.key.len()).map(Datum::from));
        Position(values)
    }

    /// The key after which `range` begins.
    pub fn start_of(&self, range: &Range) -> SortKey {
        range.after.as_ref().map_or(SortKey::Start, |after| self.sort_key(after))
    }

    pub fn sort_key(&self, position: &Position) -> SortKey {
        match position.0[..] {
            [] => SortKey::End,
            [Datum::Integer(rowid)] if self.has_rowids() => SortKey::Rowid(rowid),
            _ => {
                let mut key = Vec::new();
                self.write_key(Form::Values, &db::encoded(&position.0), &mut key);
                SortKey::Bytes(key)
            }
        }
    }

    fn write_key(&self, form: Form, entry: &[u8], key: &mut Vec<u8>) {
        key.clear();
        Encoding::Utf8.push_key(&self.key, 0, form, entry, key);
    }

    /// Shows `visit` the rows in `range` of the b-tree at `root`.
    ///
    /// # Errors
    /// If a page is damaged, or a key is out of order.
    pub fn walk(
        &self,
        source: &mut dyn PageSource,
        root: u32,
        range: &Range,
        mut visit: impl FnMut(&StoredRow<'_>) -> Result<(), DbError>,
    ) -> Result<(), DbError> {
        if !self.has_rowids() {
            return self.walk_records(source, root, range, &mut visit);
        }
        // No row follows the highest rowid.
        let Some(rowids) = range.rowids() else { return Ok(()) };
        pages::walk(source, self.format, root, rowids, &mut |rowid, record| {
            visit(&StoredRow { rowid, record, key: &[] })
        })
    }

    /// The size of the records in `range` of the b-tree at `root`; `None` in a table without rowids.
    pub fn weigh(
        &self,
        source: &mut dyn PageSource,
        root: u32,
        range: &Range,
    ) -> Result<Option<u64>, DbError> {
        let rowids = range.rowids().filter(|_| self.has_rowids());
        rowids.map(|rowids| pages::weigh(source, self.format, root, rowids)).transpose()
    }

    fn walk_records(
        &self,
        source: &mut dyn PageSource,
        root: u32,
        range: &Range,
        visit: &mut dyn FnMut(&StoredRow<'_>) -> Result<(), DbError>,
    ) -> Result<(), DbError> {
        let after = self.start_of(range);
        let through = self.sort_key(&range.through);
        let locate = |row: &StoredRow<'_>| match (row.follows(&after), row.follows(&through)) {
            (false, _) => Ordering::Less,
            (true, false) => Ordering::Equal,
            (true, true) => Ordering::Greater,
        };
        let mut divider = Vec::new();
        let locate_divider = &mut |record: &[u8]| {
            self.write_key(Form::Record, record, &mut divider);
            locate(&StoredRow { rowid: 0, record, key: &divider })
        };

        let mut key = Vec::new();
        let mut previous = Vec::new();
        pages::walk_around(source, self.format, root, locate_divider, &mut |rowid, record| {
            std::mem::swap(&mut key, &mut previous);
            self.write_key(Form::Record, record, &mut key);
            if key <= previous {
                return Err(pages::damaged(root, "is the root of keys that are out of order"));
            }
            let row = StoredRow { rowid, record, key: &key };
            if locate(&row).is_eq() { visit(&row) } else { Ok(()) }
        })
    }
}

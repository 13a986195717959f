//! Turns the rows that the file has computed for one range of source rows into batches of finished leaf pages, for a
//! cut-over's copy of a table. This can run on any thread.
//!
//! `SQLite` has already encoded every record of the copy. It did so either in the private database in which it ran the
//! file, or when the computed rows were inserted into a private table with the same definition. This module only packs
//! those records into leaves.

use rusqlite::Connection;

use crate::cutover::analyse::plan::CopyPlan;
use crate::cutover::slice::{Slice, SliceRunner};
use crate::cutover::special::counters::{Counts, Passed};
use crate::cutover::tables::copy_table::{CopyTable, WHAT};
use crate::cutover::tables::rows::RowBuffer;
use crate::cutover::tables::storage::Twin;
use crate::db::{Datum, DbError, Doing, KeyKind, Position, Range, Sql};
use crate::job::btree::schema::Object;
use crate::job::thresholds::thresholds;
use crate::pages::{self, Format, Keys, Leaves, Packer, PageReader};

/// The approximate size of one batch. While an application is writing, one transaction stores a few such batches.
const BATCH_BYTES: usize = 60 << 10;

/// Consecutive rows of a copy, as leaf pages. One transaction appends them to the copy, and stores their checkpoint.
pub(super) struct Batch {
    pub rows: Leaves,
    pub through: Position,
    /// `passed` is the number of source rows that the batch covers. `counts` says how many rows each of the file's
    /// statements has written for them.
    pub passed: u64,
    pub counts: Counts,
}

impl Batch {
    pub fn bytes(&self) -> u64 {
        self.rows.bytes() as u64
    }
}

/// Describes the range of source rows from which some packed rows were computed: its last key, its number of rows, and
/// how many rows each of the file's statements has written for it.
pub(super) struct Covered<'c> {
    pub through: &'c Position,
    pub passed: u64,
    pub counts: &'c Counts,
}

/// Packs the records of one range, and ends each batch with a full leaf.
pub(super) struct Batcher<'b> {
    copy_table: &'b CopyTable<'b>,
    format: Format,
    keys: Keys,
    packer: Packer,
    last_rowid: i64,
    /// The leaves of each earlier batch, with that batch's last rowid.
    packed: Vec<(Leaves, i64)>,
}

impl<'b> Batcher<'b> {
    pub fn new(copy_table: &'b CopyTable<'b>, format: Format) -> Self {
        let has_rowids = copy_table.copy.shape.table.key_kind != KeyKind::WithoutRowid;
        let keys = if has_rowids { Keys::Rowids } else { Keys::Records };
        let packer = Packer::new(format, keys).expecting(BATCH_BYTES);
        Self { copy_table, format, keys, packer, last_rowid: 0, packed: Vec::new() }
    }

    #[inline]
    pub fn push(&mut self, rowid: i64, record: &[u8]) {
        if self.packer.bytes() >= BATCH_BYTES && !self.packer.fits(rowid, record) {
            self.end_batch();
        }
        self.packer.push(rowid, record);
        self.last_rowid = rowid;
    }

    fn end_batch(&mut self) {
        let next = Packer::new(self.format, self.keys).expecting(BATCH_BYTES);
        let full = std::mem::replace(&mut self.packer, next);
        self.packed.push((full.finish(), self.last_rowid));
    }

    /// Lets `SQLite` encode `rows`, which are in the order of their keys, and packs the records.
    pub fn encode(&mut self, slices: &SliceRunner<'_>, rows: &RowBuffer) -> Result<(), DbError> {
        let copy_table = self.copy_table;
        let storage = copy_table.copy.storage().expect("only a table is written as pages");
        let fill = |conn: &Connection| {
            storage.create(conn, &copy_table.name, Twin::TableOnly)?;
            copy_table.append_alone(conn, rows.iter())
        };
        encode(slices, self.format, &copy_table.name, &fill, &mut |rowid, record| {
            self.push(rowid, record);
        })
    }

    /// Returns the batches, of which there is at least one. For a `WITHOUT ROWID` table, `rows` must have one row for
    /// each record, and each row must begin with its record's key.
    pub fn finish(mut self, rows: &RowBuffer, covered: &Covered<'_>) -> Vec<Batch> {
        let last = std::mem::replace(&mut self.packer, Packer::new(self.format, self.keys));
        self.packed.push((last.finish(), self.last_rowid));
        let total: u64 = self.packed.iter().map(|(leaves, _)| leaves.rows()).sum();
        let share =
            |end: u64| if end == total { covered.passed } else { covered.passed * end / total };
        let mut batches = Vec::new();
        let mut first = 0;
        for (leaves, last_rowid) in self.packed {
            let end = first + leaves.rows();
            let through = match self.keys {
                _ if end == total => covered.through.clone(),
                Keys::Rowids => Position(vec![Datum::Integer(last_rowid)]),
                Keys::Records => {
                    let last = rows.get(usize::try_from(end - 1).expect("the rows are in memory"));
                    self.copy_table.position_of(last)
                }
            };
            batches.push(Batch {
                rows: leaves,
                through,
                passed: share(end) - if first == 0 { 0 } else { share(first) },
                counts: covered.counts.share(first..end, total),
            });
            first = end;
        }
        batches
    }
}

/// Packs the records that the file has left in `slice` for `range`. Returns `None` if the rows must be read and encoded
/// again: if they have no rowids, are more than one piece, or still have a column that the slice has not dropped.
pub(super) fn pack_slice(
    slices: &SliceRunner<'_>,
    (copy_table, format): (&CopyTable<'_>, Format),
    Slice { conn, written, .. }: &Slice,
    range: &Range,
) -> Result<Option<Vec<Batch>>, DbError> {
    let (copy, mut batcher) = (copy_table.copy, Batcher::new(copy_table, format));
    let Some(rowids) = range.rowids().filter(|_| batcher.keys == Keys::Rowids) else {
        return Ok(None);
    };
    if !has_columns_of_copy(conn, copy)? {
        return Ok(None);
    }
    let (mut source, own_format) = (pages::pages_of(conn)?, Format::of(conn)?);
    let root = Object::existing(conn, &copy.name)?.root();
    let bytes = pages::weigh(&mut source, own_format, root, rowids.clone())?;
    if bytes > thresholds().piece_bytes as u64 {
        return Ok(None);
    }

    let (mut passed, mut counts) = (Passed { source: range.rows, kept: 0 }, Counts::default());
    pages::walk(&mut source, own_format, root, rowids, &mut |rowid, record| {
        batcher.push(rowid, record);
        passed.kept += 1;
        Ok(())
    })?;
    counts.add_range(slices.file(), copy, conn, &written.raw, passed)?;
    let covered = Covered { through: &range.through, passed: range.rows, counts: &counts };
    Ok(Some(batcher.finish(&RowBuffer::default(), &covered)))
}

/// Whether the records of the result in `slice` have the fields of `copy`. A slice may keep a column that the file drops.
pub(super) fn has_columns_of_copy(slice: &Connection, copy: &CopyPlan) -> Result<bool, DbError> {
    let sql = "SELECT name FROM pragma_table_xinfo(?1, 'main')";
    let names: Vec<String> = slice.all(WHAT, sql, [&copy.name], |row| row.get(0))?;
    Ok(copy.shape.table.columns.iter().map(|column| &column.name).eq(&names))
}

/// Lets `fill` create and fill `table` in a private database, and calls `visit` for each of the table's records.
fn encode(
    slices: &SliceRunner<'_>,
    format: Format,
    table: &str,
    fill: &dyn Fn(&Connection) -> Result<(), DbError>,
    visit: &mut dyn FnMut(i64, &[u8]),
) -> Result<(), DbError> {
    let private = PageReader::private(format, &slices.encoding)?;
    let conn = private.conn();
    slices.equipment.equip(conn)?;
    conn.execute_batch("BEGIN").doing(WHAT)?;
    fill(conn)?;
    let root = Object::existing(conn, table)?.root();
    pages::walk(&mut private.pages()?, format, root, i64::MIN..=i64::MAX, &mut |rowid, record| {
        visit(rowid, record);
        Ok(())
    })
}

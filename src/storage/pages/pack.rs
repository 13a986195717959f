//! Packs records into full leaves that have no page numbers yet. It touches no database.

use std::ops::Range;

use super::builder::{Builder, varint_bytes, write_varint};
use super::format::Shape;
use super::{Format, Keys};

/// Consecutive records of a b-tree as finished leaves, with the content of their overflow pages.
///
/// In place of its first overflow page, a cell has an index into `spills`.
pub struct Leaves {
    pub(super) format: Format,
    pub(super) shape: Shape,
    pages: Vec<u8>,
    notes: Vec<Leaf>,
    /// Dividers, and the parts of records that their cells have no room for.
    loose: Vec<u8>,
    spills: Vec<Range<usize>>,
    overflow_pages: usize,
    rows: u64,
}

#[derive(Default)]
struct Leaf {
    /// What the parent stores before the leaf, if that is known: the last rowid of the previous
    /// leaf, or without rowids the record between the two.
    divider: Option<Range<usize>>,
    has_overflow: bool,
}

/// One leaf, as [`Leaves::iter`] shows it.
pub(super) struct PackedLeaf<'l> {
    pub page: &'l [u8],
    pub divider: Option<&'l [u8]>,
    pub has_overflow: bool,
    /// Whether a divider follows it, so that it neither gains nor loses a cell.
    pub is_final: bool,
}

impl Leaves {
    /// The number of records.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// The size of the leaves and their overflow pages in the database.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.pages.len() + self.overflow_pages * self.format.page_bytes
    }

    /// Whether there is no record.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.rows == 0
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = PackedLeaf<'_>> {
        let pages = self.pages.chunks(self.format.page_bytes);
        pages.zip(&self.notes).zip(1..).map(|((page, leaf), next)| PackedLeaf {
            page,
            divider: leaf.divider.clone().map(|divider| &self.loose[divider]),
            has_overflow: leaf.has_overflow,
            is_final: self.notes.get(next).is_some_and(|next| next.divider.is_some()),
        })
    }

    pub(super) fn spill(&self, index: u32) -> &[u8] {
        &self.loose[self.spills[index as usize].clone()]
    }
}

/// Makes [`Leaves`] from records that arrive in the order of their keys.
pub struct Packer {
    done: Leaves,
    page: Builder,
    leaf: Leaf,
    last_rowid: Option<i64>,
}

impl Packer {
    /// Begins with an empty leaf.
    pub fn new(format: Format, keys: Keys) -> Self {
        let shape = Shape { is_leaf: true, has_rowids: keys == Keys::Rowids };
        let done = Leaves {
            format,
            shape,
            pages: Vec::new(),
            notes: Vec::new(),
            loose: Vec::new(),
            spills: Vec::new(),
            overflow_pages: 0,
            rows: 0,
        };
        Self { done, page: Builder::new(format, shape), leaf: Leaf::default(), last_rowid: None }
    }

    /// Makes room for about so many `bytes` of leaves at once.
    #[doc(hidden, alias = "internal")]
    pub fn expecting(mut self, bytes: usize) -> Self {
        self.done.pages.reserve(bytes + 2 * self.done.format.page_bytes);
        self
    }

    /// Whether the record would still go into the current leaf.
    #[inline]
    pub fn fits(&self, rowid: i64, record: &[u8]) -> bool {
        self.page.fits(self.measure(rowid, record).cell_bytes)
    }

    /// As [`Leaves::bytes`], so far.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.done.bytes() + if self.done.is_empty() { 0 } else { self.done.format.page_bytes }
    }

    /// Adds a record. A tree of [`Keys::Records`] ignores `rowid`.
    ///
    /// # Panics
    /// If the rowid is not above the previous one.
    #[inline]
    pub fn push(&mut self, rowid: i64, record: &[u8]) {
        let Size { local_bytes, cell_bytes } = self.measure(rowid, record);
        let rowid = self.done.shape.has_rowids.then_some(rowid);
        assert!(rowid.is_none() || self.last_rowid < rowid, "rowids are packed in ascending order");
        self.done.rows += 1;
        if local_bytes == record.len() && self.page.fits(cell_bytes) {
            write_head(record, rowid, self.page.add(cell_bytes)).copy_from_slice(record);
        } else {
            self.push_beyond_leaf(rowid, record, &Size { local_bytes, cell_bytes });
        }
        self.last_rowid = rowid;
    }

    /// Adds a record that needs the next leaf, or overflow pages.
    fn push_beyond_leaf(&mut self, rowid: Option<i64>, record: &[u8], size: &Size) {
        let Size { local_bytes, cell_bytes } = *size;
        let (local, spilled) = record.split_at(local_bytes);
        let spill = (!spilled.is_empty()).then(|| self.keep_spilled(spilled));
        let is_full = !self.page.fits(cell_bytes);
        if is_full {
            self.end_leaf();
            if let Some(last) = self.last_rowid.map(i64::cast_unsigned) {
                write_varint(last, self.add_divider(varint_bytes(last)));
            }
        }
        let cell = if is_full && rowid.is_none() {
            self.add_divider(cell_bytes)
        } else {
            self.leaf.has_overflow |= spill.is_some();
            self.page.add(cell_bytes)
        };

        let (payload, pointer) = write_head(record, rowid, cell).split_at_mut(local_bytes);
        payload.copy_from_slice(local);
        if let Some(spill) = spill {
            pointer.copy_from_slice(&spill.to_be_bytes());
        }
    }

    /// Ends the last leaf, however full it is.
    pub fn finish(mut self) -> Leaves {
        // A divider needs a leaf after it.
        if self.page.count() == 0
            && let Some(divider) = self.leaf.divider.take()
        {
            self.page.push(&self.done.loose[divider]);
            self.leaf.has_overflow = true;
        }
        if self.page.count() > 0 {
            self.end_leaf();
        }
        // Many of them may wait for the writer.
        self.done.pages.shrink_to_fit();
        self.done
    }

    #[inline]
    fn measure(&self, rowid: i64, record: &[u8]) -> Size {
        let Leaves { format, shape, .. } = self.done;
        let local_bytes = shape.local_bytes(record.len(), format.usable_bytes);
        let rowid_bytes = if shape.has_rowids { varint_bytes(rowid.cast_unsigned()) } else { 0 };
        let pointer_bytes = if local_bytes < record.len() { 4 } else { 0 };
        let head_bytes = varint_bytes(record.len() as u64) + rowid_bytes;
        Size { local_bytes, cell_bytes: head_bytes + local_bytes + pointer_bytes }
    }

    /// Gives the current leaf a divider of so many `bytes`, which the caller fills.
    fn add_divider(&mut self, bytes: usize) -> &mut [u8] {
        let start = self.done.loose.len();
        self.leaf.divider = Some(start..start + bytes);
        self.done.loose.resize(start + bytes, 0);
        &mut self.done.loose[start..]
    }

    fn keep_spilled(&mut self, spilled: &[u8]) -> u32 {
        let Leaves { format, loose, spills, overflow_pages, .. } = &mut self.done;
        *overflow_pages += spilled.len().div_ceil(format.overflow_bytes());
        spills.push(loose.len()..loose.len() + spilled.len());
        loose.extend_from_slice(spilled);
        u32::try_from(spills.len() - 1).expect("a database has fewer pages")
    }

    fn end_leaf(&mut self) {
        self.done.pages.extend_from_slice(self.page.bytes());
        self.done.notes.push(std::mem::take(&mut self.leaf));
        self.page.clear();
    }
}

/// Writes the numbers with which the `cell` of a record begins. Returns the rest of that cell.
#[expect(clippy::inline_always, reason = "it runs for each row")]
#[inline(always)]
fn write_head<'c>(record: &[u8], rowid: Option<i64>, cell: &'c mut [u8]) -> &'c mut [u8] {
    let rest = write_varint(record.len() as u64, cell);
    match rowid {
        Some(rowid) => write_varint(rowid.cast_unsigned(), rest),
        None => rest,
    }
}

struct Size {
    /// The part of a record that stays in its cell.
    local_bytes: usize,
    cell_bytes: usize,
}

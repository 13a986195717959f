//! Drafts the leaves that replace neighbouring ones once some edits are merged into them.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_128;

use super::cursor::Cursor;
use super::read_back::{RowKind, Sample};
use super::record::{Record, StoredKey, compare};
use super::tree::Tree;
use super::{Edit, audit};
use crate::db::{self, DbError};
use crate::pages::Format;
use crate::pages::access::Pages;
use crate::pages::builder::{Builder, rowid_divider};
use crate::pages::format::{CELL_BYTES_MIN, Shape};
use crate::pages::merge::Packed;
use crate::pages::opened::Opened;

/// The most former leaves of a draft. A write of the application wastes one draft, and a
/// transaction ends between two. Shorter drafts would leave more of their pages empty.
const LEAVES_MAX: usize = 16;
/// Where a tree without rowids grows, one part in so many of its leaves stays free. Its inserts
/// are scattered, and each would otherwise split a leaf.
const RESERVE_SHARE: usize = 16;

/// A branch as it was read.
pub(super) struct Former {
    pub page: u32,
    pub hash: u128,
    pub divider: Vec<u8>,
}

pub(super) struct Draft {
    /// The numbers of its edits in the list from which it was made.
    pub edits: Range<usize>,
    /// Those that it has declined, in ascending order.
    pub declined: Vec<usize>,
    /// The key of the first one.
    pub key: Vec<u8>,
    pub former: Vec<Former>,
    /// The divider after the last former leaf.
    pub fence: Vec<u8>,
    /// Empty if the edits store what the former leaves have.
    pub leaves: Vec<Packed>,
    /// Whether it ends only because the next leaf changes and its own do not, or the other way round.
    pub is_continued: bool,
    pub samples: Vec<Sample>,
    /// Whether any of its records has overflow pages.
    pub has_chains: bool,
}

impl Draft {
    /// The leaves that its rows have afterwards.
    pub fn count_leaves(&self) -> usize {
        self.leaves.len().max(self.former.len())
    }

    pub fn size(&self) -> usize {
        self.leaves.iter().map(|leaf| leaf.page.bytes().len()).sum()
    }

    /// The new leaves that take the place of one former leaf. The first gets its number.
    pub fn successors(&self, former: usize) -> &[Packed] {
        let first = |former: usize| former * self.leaves.len() / self.former.len();
        &self.leaves[first(former)..first(former + 1)]
    }
}

/// The cells of a draft in their order, one after another. Without rowids, the dividers are
/// among them.
struct Cells {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Cells {
    #[inline]
    fn get(&self, at: usize) -> &[u8] {
        &self.bytes[at.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[at]]
    }

    /// What a cell takes of a page.
    #[inline]
    fn weight(&self, at: usize) -> usize {
        self.get(at).len().max(CELL_BYTES_MIN) + 2
    }
}

/// Makes the drafts for a sorted list of edits, one after another.
pub(super) struct Drafter<'d> {
    cursor: Cursor<'d>,
    tree: &'d Tree,
    format: Format,
    edits: &'d [Edit<'d>],
    /// The first edit that is in no draft.
    next: usize,
    declined: Vec<usize>,
    has_chains: bool,
    /// Whether an edit of the last branch has changed its row, or was declined.
    has_changed: bool,
    /// The last changed row of each kind, by the number of its edit.
    sampled: Vec<(RowKind, usize)>,
    cells: Cells,
    record: Record,
}

impl<'d> Drafter<'d> {
    /// Returns `None` if the tree has only one page.
    pub fn new(
        pages: &'d Pages<'d>,
        tree: &'d Tree,
        edits: &'d [Edit<'d>],
    ) -> Result<Option<Self>, DbError> {
        // A whole draft fits, even if its rows double.
        let bytes = Vec::with_capacity(2 * LEAVES_MAX * pages.header.page_bytes as usize);
        Ok(Cursor::new(pages, tree)?.map(|cursor| Self {
            cursor,
            tree,
            format: pages.header.format(),
            edits,
            next: 0,
            declined: Vec::new(),
            has_chains: false,
            has_changed: false,
            sampled: Vec::new(),
            cells: Cells { bytes, ends: Vec::new() },
            record: Record::default(),
        }))
    }

    /// As [`Self::new`], without the edits of the first and of the last leaf if other edits may share that.
    pub fn between_ends(
        pages: &'d Pages<'d>,
        tree: &'d Tree,
        edits: &'d [Edit<'d>],
    ) -> Result<Option<Self>, DbError> {
        let Some(mut drafter) = Self::new(pages, tree, edits)? else { return Ok(None) };
        let cursor = &mut drafter.cursor;
        if !cursor.seek(edits[0].key)? {
            return Ok(None);
        }
        let Some(in_first) = count_before(cursor, edits, cursor.fence()) else { return Ok(None) };
        let has_every_row = |cursor: &Cursor<'_>, count: usize| {
            Ok::<_, DbError>(!tree.adds && cursor.count_rows()? == count)
        };
        let next = if has_every_row(cursor, in_first)? { 0 } else { in_first };

        if !cursor.seek(edits[edits.len() - 1].key)? {
            return Ok(None);
        }
        let before_last = match cursor.divider() {
            [] => Some(0),
            divider => count_before(cursor, edits, divider),
        };
        let Some(mut end) = before_last else { return Ok(None) };
        if has_every_row(cursor, edits.len() - end)? {
            end = edits.len();
        }
        Ok(Some(Self { edits: &edits[..end], next, ..drafter }))
    }

    pub fn is_done(&self) -> bool {
        self.next >= self.edits.len()
    }

    /// Drafts and audits the next leaves. Returns `None` if the order of some keys is not known.
    pub fn next(&mut self) -> Result<Option<Draft>, DbError> {
        let (first, mut former, mut opened) = (self.next, Vec::new(), Vec::new());
        self.cells.bytes.clear();
        self.cells.ends.clear();
        if !self.cursor.seek(self.edits[first].key)? {
            return Ok(None);
        }
        self.sampled.clear();
        let (mut fence, mut changes, mut is_continued) = (Vec::new(), false, false);
        while former.len() < LEAVES_MAX && (former.is_empty() || self.cursor.advance()?) {
            let Some(count) =
                count_before(&self.cursor, &self.edits[self.next..], self.cursor.fence())
            else {
                return Ok(None);
            };
            if count == 0 {
                break;
            }
            let (leaf, divider) = (self.cursor.open_leaf()?, self.cursor.divider().to_vec());
            let before = (self.next, self.cells.ends.len(), self.declined.len(), self.has_chains);
            if self.merge_branch(&divider, &leaf, self.next + count).is_none() {
                return Ok(None);
            }
            if self.has_changed != changes && !former.is_empty() {
                (self.next, self.has_chains, is_continued) = (before.0, before.3, true);
                self.cells.ends.truncate(before.1);
                self.declined.truncate(before.2);
                break;
            }
            changes = self.has_changed;
            fence = self.cursor.fence().to_vec();
            former.push(Former { page: self.cursor.leaf(), hash: xxh3_128(leaf.bytes()), divider });
            opened.push(leaf);
        }

        let packed = if changes { self.pack(&former) } else { Some(Default::default()) };
        let Some((leaves, samples)) = packed else { return Ok(None) };
        let draft = Draft {
            edits: first..self.next,
            declined: std::mem::take(&mut self.declined),
            key: self.edits[first].key.to_vec(),
            former,
            fence,
            leaves,
            is_continued,
            samples,
            has_chains: std::mem::take(&mut self.has_chains),
        };
        let originals: Vec<&[u8]> = opened.iter().map(Opened::bytes).collect();
        match audit::check_draft(self.tree, self.edits, &originals, &draft) {
            Ok(()) => Ok(Some(draft)),
            Err(problem) => Err(self.cursor.pages.failed_audit(problem)),
        }
    }

    /// Merges the edits before number `end` with the cells of one branch.
    fn merge_branch(&mut self, divider: &[u8], leaf: &Opened, end: usize) -> Option<()> {
        self.has_changed = false;
        if !self.tree.has_rowids() && !divider.is_empty() {
            self.merge_cell(leaf.shape, divider, end)?;
        }
        for index in 0..leaf.count() {
            self.merge_cell(leaf.shape, leaf.onward_from(index), end)?;
        }
        while self.next < end {
            self.add_record();
        }
        Some(())
    }

    /// Takes the cell at the start of `bytes`, with the edits up to its key.
    #[inline]
    fn merge_cell(&mut self, shape: Shape, bytes: &[u8], end: usize) -> Option<()> {
        let usable = self.format.usable_bytes;
        let cell = shape.cell(bytes, 0, usable)?;
        let (record, rowid) = (&bytes[cell.local], shape.has_rowids.then_some(cell.rowid));
        let key = rowid.map_or(StoredKey::Record(record), StoredKey::Rowid);
        let mut is_replaced = false;
        while self.next < end {
            match compare(self.edits[self.next].key, key)? {
                std::cmp::Ordering::Less => self.add_record(),
                std::cmp::Ordering::Greater => break,
                std::cmp::Ordering::Equal => {
                    let start = self.cells.bytes.len();
                    let fields = self.edit_record((rowid, record), cell.spilled_bytes == 0);
                    is_replaced = fields.is_some();
                    if !is_replaced || self.cells.bytes[start..] != bytes[..cell.end] {
                        self.note_change(fields);
                    }
                    self.finish_edit(is_replaced);
                    break;
                }
            }
        }
        if !is_replaced {
            self.has_chains |= cell.spilled_bytes > 0;
            self.cells.bytes.extend_from_slice(&bytes[..cell.end]);
            self.cells.ends.push(self.cells.bytes.len());
        }
        Some(())
    }

    /// Appends the cell that the next edit makes of a `former` row. Returns the number of fields that the row had, or
    /// `None` if the edit is declined.
    #[inline]
    fn edit_record(&mut self, former: (Option<i64>, &[u8]), is_whole: bool) -> Option<usize> {
        let edit = self.edits.get(self.next).filter(|_| is_whole && !self.tree.adds)?;
        let fields = self.record.set_fields(&self.tree.fields, former.1, edit)?;
        self.record.write_cell(former, self.format.usable_bytes, &mut self.cells.bytes)?;
        Some(fields)
    }

    /// Takes the next edit, whose key no record has.
    fn add_record(&mut self) {
        let usable = self.format.usable_bytes;
        let is_added = self.tree.adds
            && self.record.set_all(&self.tree.fields, &self.edits[self.next]).is_some()
            && self.record.write_cell((None, &[]), usable, &mut self.cells.bytes).is_some();
        self.note_change(is_added.then_some(0));
        self.finish_edit(is_added);
    }

    /// Notes that the next edit changes a record of so many `fields`; `None` if it is declined.
    #[inline]
    fn note_change(&mut self, fields: Option<usize>) {
        self.has_changed = true;
        let Some(fields) = fields else { return };
        let value = db::decode(self.edits[self.next].new).map(|(value, _)| value.data_type());
        let row = (RowKind { fields, value }, self.next);
        match self.sampled.iter_mut().find(|earlier| earlier.0 == row.0) {
            Some(earlier) => *earlier = row,
            None => self.sampled.push(row),
        }
    }

    #[inline]
    fn finish_edit(&mut self, has_cell: bool) {
        if has_cell {
            self.cells.ends.push(self.cells.bytes.len());
        } else {
            self.declined.push(self.next);
        }
        self.next += 1;
    }

    /// Spreads the cells evenly over as few leaves as hold them, but no fewer than there were.
    fn pack(&self, former: &[Former]) -> Option<(Vec<Packed>, Vec<Sample>)> {
        let (has_rowids, cells) = (self.tree.has_rowids(), &self.cells);
        let is_divider_a_cell = !has_rowids && !former.first()?.divider.is_empty();
        let first = usize::from(is_divider_a_cell);
        let room = self.format.usable_bytes - 8;
        let weight: usize = (first..cells.ends.len()).map(|at| cells.weight(at)).sum();
        let mut least = weight.div_ceil(room);
        if !has_rowids {
            // One cell for each leaf becomes a divider.
            let in_leaves = weight - weight * (former.len() - 1) / (cells.ends.len() - first);
            let grows = in_leaves > former.len() * room;
            least = in_leaves.div_ceil(if grows { room - room / RESERVE_SHARE } else { room });
        }
        let mut counts = least.max(former.len())..=cells.ends.len();
        let spans = counts.find_map(|leaves| self.spread(first, weight, leaves))?;

        let samples = self.sampled.iter().map(|(kind, edit)| Sample {
            kind: *kind,
            key: self.edits[*edit].key.to_vec(),
            new: self.edits[*edit].new.to_vec(),
        });
        let samples = samples.collect();

        let shape = Shape { is_leaf: true, has_rowids };
        let mut leaves: Vec<Packed> = Vec::with_capacity(spans.len());
        for span in spans {
            let divider = match leaves.last() {
                _ if !has_rowids && span.start > 0 => cells.get(span.start - 1).to_vec(),
                Some(Packed { page, .. }) => rowid_divider(page.cell(page.count() - 1).rowid),
                None => former[0].divider.clone(),
            };
            let mut page = Builder::new(self.format, shape);
            page.extend(span.map(|at| cells.get(at)));
            leaves.push(Packed { divider, page });
        }
        Some((leaves, samples))
    }

    /// The cells of each of so many `leaves`, if those from `start` on fit, which have that `weight`.
    fn spread(
        &self,
        mut start: usize,
        mut weight: usize,
        leaves: usize,
    ) -> Option<Vec<Range<usize>>> {
        let (cells, room) = (&self.cells, self.format.usable_bytes - 8);
        let dividers = usize::from(!self.tree.has_rowids());
        let mut spans = Vec::with_capacity(leaves);
        for later in (0..leaves).rev() {
            let limit = cells.ends.len().checked_sub(later * (1 + dividers))?;
            let (mut end, mut used, share) = (start, 0, weight / (later + 1));
            while end < limit && used < share.max(1) && used + cells.weight(end) <= room {
                used += cells.weight(end);
                end += 1;
            }
            if end == start || later == 0 && end < limit {
                return None;
            }
            spans.push(start..end);
            start = end + dividers;
            weight -= used + if later > 0 { dividers * cells.weight(end) } else { 0 };
        }
        Some(spans)
    }
}

/// How many of the sorted `edits` belong to branches before `divider`, if that can be decided.
fn count_before(cursor: &Cursor<'_>, edits: &[Edit<'_>], divider: &[u8]) -> Option<usize> {
    let (mut low, mut high) = (0, edits.len());
    while low < high {
        let middle = low.midpoint(high);
        if cursor.precedes(edits[middle].key, divider)? {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    Some(low)
}

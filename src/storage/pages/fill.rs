//! Estimates how full a b-tree is, and how many pages [merging](super::merge) would free.
//!
//! It reads runs of neighbouring leaves, evenly spread over the tree, and packs the sizes of their
//! cells as a merge would. A tree that fits the sample is read whole.

use xxhash_rust::xxh3::xxh3_64;

use super::access::{DEPTH_MAX, Pages};
use super::format::CELL_BYTES_MIN;
use super::merge::RUN_LEAVES;
use super::opened::Opened;
use crate::db::DbError;

/// The leaves of a parent count as full unless one in so many of them would become free.
const LEAVES_PER_FREED: f64 = 32.0;

/// Estimates for a b-tree or a subtree, in pages.
#[derive(Clone, Copy, Debug, Default)]
pub struct Fill {
    /// Including overflow pages.
    pub pages: f64,
    pub leaves: f64,
    /// The room between the cells. Large cells leave some that no merge can use.
    pub unused: f64,
    /// What merging would free, and how many of those pages are leaves.
    pub freed: f64,
    freed_leaves: f64,
    /// The leaves that merging would replace.
    pub merged_leaves: f64,
}

impl Fill {
    /// Samples the b-tree at `root`. All trees of the file together get about `sample_leaves`.
    pub fn of(pages: &Pages<'_>, root: u32, sample_leaves: usize) -> Result<Self, DbError> {
        let mut size = 1_usize;
        let mut leaf_depth = 0;
        let mut page = Opened::read(pages, root)?;
        while !page.shape.is_leaf && leaf_depth < DEPTH_MAX {
            let children = page.children();
            size = size.saturating_mul(children.len());
            leaf_depth += 1;
            page = Opened::read(pages, children[children.len() / 2])?;
        }

        let used = pages.header.used_count().max(1) as usize;
        let share = size.saturating_mul(sample_leaves) / used;
        // A small tree gets more than its share, since it is reported by itself.
        let leaves = share.clamp(sample_leaves / 128, sample_leaves);
        Sampler { pages, leaf_depth, room: leaf_room(pages) }.visit(root, 0, leaves)
    }

    fn add(&mut self, other: &Self, weight: f64) {
        self.pages += other.pages * weight;
        self.leaves += other.leaves * weight;
        self.unused += other.unused * weight;
        self.freed += other.freed * weight;
        self.freed_leaves += other.freed_leaves * weight;
        self.merged_leaves += other.merged_leaves * weight;
    }
}

/// The bytes that an empty leaf has for cells and their offsets.
fn leaf_room(pages: &Pages<'_>) -> usize {
    pages.header.usable_bytes as usize - 8
}

/// The bytes that each cell of `page` needs, with its offset.
fn cell_sizes(page: &Opened) -> impl Iterator<Item = usize> {
    page.cells().map(|cell| cell.len().max(CELL_BYTES_MIN) + 2)
}

struct Sampler<'p> {
    pages: &'p Pages<'p>,
    leaf_depth: usize,
    /// The bytes that are left in the packed leaf.
    room: usize,
}

#[expect(clippy::cast_precision_loss, reason = "an estimate")]
impl Sampler<'_> {
    /// Reads about so many `leaves` of the subtree at `number`.
    fn visit(&mut self, number: u32, depth: usize, leaves: usize) -> Result<Fill, DbError> {
        let page = Opened::read(self.pages, number)?;
        if page.shape.is_leaf != (depth == self.leaf_depth) {
            return Err(self.pages.damaged(number, "does not fit its b-tree"));
        }
        let sizes = || cell_sizes(&page);
        let room = self.pages.header.usable_bytes as usize - page.shape.header_bytes();
        let used = sizes().sum::<usize>() as f64 / room as f64;

        let mut fill = if page.shape.is_leaf {
            let packed: f64 = sizes().map(|bytes| self.pack(bytes, page.shape.has_rowids)).sum();
            let freed = if depth == 0 { 0.0 } else { 1.0 - packed };
            Fill { leaves: 1.0, freed, freed_leaves: freed, ..Fill::default() }
        } else {
            self.visit_children(number, &page, depth, leaves)?
        };
        if !page.shape.is_leaf && depth > 0 && fill.freed_leaves > 0.0 {
            fill.freed += 1.0 - used * (1.0 - fill.freed_leaves / fill.leaves);
        }
        let chains = page.node.pointers.iter().filter_map(|pointer| pointer.chain_pages);
        fill.pages += 1.0 + chains.map(f64::from).sum::<f64>();
        fill.unused += 1.0 - used;
        Ok(fill)
    }

    fn visit_children(
        &mut self,
        number: u32,
        page: &Opened,
        depth: usize,
        leaves: usize,
    ) -> Result<Fill, DbError> {
        let children = page.children();
        let count = children.len();
        let has_leaves = depth + 1 == self.leaf_depth;
        let wanted = if has_leaves { leaves.max(RUN_LEAVES) } else { leaves.div_ceil(RUN_LEAVES) };
        let taken = wanted.clamp(1, count);
        let weight = count as f64 / taken as f64;
        let hash = usize::from(xxh3_64(&number.to_le_bytes()).to_le_bytes()[0]);
        // A run begins an empty leaf, since the room that another place has left would seem to be
        // a gain. The leaf after the run has the same parent.
        let is_run = has_leaves && taken < count;
        let first = hash * if is_run || taken == count { count - taken } else { count } / 256;
        if is_run {
            self.room = leaf_room(self.pages);
        }

        let mut fill = Fill::default();
        for step in 0..taken {
            let index = (first + if has_leaves { step } else { step * count / taken }) % count;
            let mut child = self.visit(children[index], depth + 1, leaves / taken)?;
            if has_leaves && !page.shape.has_rowids {
                // The record between two leaves of an index needs room too, without its child.
                let packed = self.pack(page.cell(index.min(count - 2)).len() - 2, false);
                child.freed -= packed;
                child.freed_leaves -= packed;
            }
            fill.add(&child, weight);
        }
        if is_run && page.shape.has_rowids {
            let unused = self.end_run(children[first + taken])? * weight;
            fill.freed -= unused;
            fill.freed_leaves -= unused;
        }
        if has_leaves && fill.freed * LEAVES_PER_FREED < fill.leaves {
            fill = Fill { freed: 0.0, freed_leaves: 0.0, ..fill };
        } else if has_leaves {
            fill.merged_leaves = fill.leaves;
        }
        Ok(fill)
    }

    /// The share of the packed leaf that stays unused, because the first row of `next` is too large.
    fn end_run(&mut self, next: u32) -> Result<f64, DbError> {
        let whole = leaf_room(self.pages);
        let room = std::mem::replace(&mut self.room, whole);
        let next = Opened::read(self.pages, next)?;
        let is_full = cell_sizes(&next).next().is_some_and(|bytes| bytes > room);
        Ok(if is_full { room as f64 / whole as f64 } else { 0.0 })
    }

    /// The share of a packed leaf that a cell takes, with the room that it leaves unused.
    fn pack(&mut self, bytes: usize, has_rowids: bool) -> f64 {
        let whole = leaf_room(self.pages);
        let taken = if bytes <= self.room {
            self.room -= bytes;
            bytes
        } else {
            // In an index, the record that does not fit becomes a divider.
            let kept = if has_rowids { bytes } else { 0 };
            std::mem::replace(&mut self.room, whole - kept) + kept
        };
        taken as f64 / whole as f64
    }
}

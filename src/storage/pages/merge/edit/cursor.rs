//! Finds leaves by their keys, and keeps the interior pages that lead to them.

use std::collections::BTreeMap;

use super::record::{StoredKey, compare};
use super::tree::Tree;
use crate::db::DbError;
use crate::pages::access::{DEPTH_MAX, Pages};
use crate::pages::format::{Shape, read_u16};
use crate::pages::opened::Opened;

pub(super) struct Interior {
    pub number: u32,
    pub page: Opened,
    /// The children that matter, by their place in the page.
    pub below: BTreeMap<usize, Below>,
}

#[derive(Clone, Copy)]
pub(super) enum Below {
    /// An element of [`Cursor::interiors`].
    Interior(usize),
    /// A leaf that a draft replaces: the draft's number, and the leaf's among its former ones.
    Leaf(usize, usize),
    /// A leaf whose edits change nothing.
    Kept,
}

/// It is at one branch. Without rowids, the divider of that is a record.
pub(super) struct Cursor<'c> {
    pub pages: &'c Pages<'c>,
    tree: &'c Tree,
    /// The root comes first.
    pub interiors: Vec<Interior>,
    /// The way to the current branch: for each level an interior page, and the place of a child.
    path: Vec<(usize, usize)>,
    /// The length of a whole path; 0 until a leaf was seen.
    height: usize,
}

impl<'c> Cursor<'c> {
    /// Returns `None` if the tree has only one page.
    pub fn new(pages: &'c Pages<'c>, tree: &'c Tree) -> Result<Option<Self>, DbError> {
        if is_leaf(pages, tree.root)? {
            return Ok(None);
        }
        let mut cursor = Self { pages, tree, interiors: Vec::new(), path: Vec::new(), height: 0 };
        cursor.open_interior(tree.root)?;
        Ok(Some(cursor))
    }

    /// Moves to the branch that has the encoded `key`. Returns false if that cannot be decided.
    pub fn seek(&mut self, key: &[u8]) -> Result<bool, DbError> {
        self.path.clear();
        let mut next = Some(0);
        while let Some(interior) = next {
            let page = &self.interiors[interior].page;
            let (mut low, mut high) = (0, page.count());
            while low < high {
                let middle = low.midpoint(high);
                match self.precedes(key, page.divider(middle)) {
                    Some(true) => high = middle,
                    Some(false) => low = middle + 1,
                    None => return Ok(false),
                }
            }
            self.path.push((interior, low));
            next = self.descend()?;
        }
        Ok(true)
    }

    /// Moves to the next branch. Returns false at the end of the tree.
    pub fn advance(&mut self) -> Result<bool, DbError> {
        let Some(level) = self.level_of_fence() else { return Ok(false) };
        self.path.truncate(level + 1);
        self.path[level].1 += 1;
        while let Some(interior) = self.descend()? {
            self.path.push((interior, 0));
        }
        Ok(true)
    }

    pub fn leaf(&self) -> u32 {
        let (interior, place) = self.path[self.path.len() - 1];
        self.interiors[interior].page.child(place)
    }

    /// The divider before the leaf; empty at the left edge of the tree.
    pub fn divider(&self) -> &[u8] {
        let above = self.path.iter().rfind(|(_, place)| *place > 0);
        above.map_or(&[], |(interior, place)| self.interiors[*interior].page.divider(place - 1))
    }

    /// The divider after the leaf; empty at the right edge of the tree.
    pub fn fence(&self) -> &[u8] {
        let above = self.level_of_fence().map(|level| self.path[level]);
        above.map_or(&[], |(interior, place)| self.interiors[interior].page.divider(place))
    }

    /// Whether the encoded `key` belongs to a branch before `divider`, if that can be decided.
    pub fn precedes(&self, key: &[u8], divider: &[u8]) -> Option<bool> {
        if divider.is_empty() {
            return Some(true);
        }
        let usable = self.pages.header.usable_bytes as usize;
        let order = compare(key, StoredKey::of_divider(self.tree, divider, usable)?)?;
        Some(order.is_lt() || order.is_eq() && self.tree.has_rowids())
    }

    /// Where the current leaf is: an element of [`Self::interiors`], and the place in it.
    pub fn place(&self) -> (usize, usize) {
        self.path[self.path.len() - 1]
    }

    pub fn open_leaf(&self) -> Result<Opened, DbError> {
        self.open(self.leaf(), true)
    }

    /// The rows of the current branch, as the header of its leaf states them.
    pub fn count_rows(&self) -> Result<usize, DbError> {
        let cells = self.pages.inspect(self.leaf(), |bytes| read_u16(bytes, 3).unwrap_or(0))?;
        Ok(cells + usize::from(!self.tree.has_rowids() && !self.divider().is_empty()))
    }

    fn level_of_fence(&self) -> Option<usize> {
        self.path
            .iter()
            .rposition(|(interior, place)| *place < self.interiors[*interior].page.count())
    }

    /// Opens the child at the end of the path, unless it is a leaf.
    fn descend(&mut self) -> Result<Option<usize>, DbError> {
        let (child, (interior, place)) = (self.leaf(), self.place());
        if self.height == 0 && is_leaf(self.pages, child)? {
            self.height = self.path.len();
        }
        if self.path.len() == self.height {
            return Ok(None);
        }
        if let Some(Below::Interior(known)) = self.interiors[interior].below.get(&place) {
            return Ok(Some(*known));
        }
        if self.path.len() >= DEPTH_MAX {
            return Err(self.pages.damaged(child, "does not fit its b-tree"));
        }
        let opened = self.open_interior(child)?;
        self.interiors[interior].below.insert(place, Below::Interior(opened));
        Ok(Some(opened))
    }

    fn open_interior(&mut self, number: u32) -> Result<usize, DbError> {
        let page = self.open(number, false)?;
        self.interiors.push(Interior { number, page, below: BTreeMap::new() });
        Ok(self.interiors.len() - 1)
    }

    fn open(&self, number: u32, is_leaf: bool) -> Result<Opened, DbError> {
        let page = Opened::read(self.pages, number)?;
        let shape = Shape { is_leaf, has_rowids: self.tree.has_rowids() };
        if page.shape != shape || page.count() == 0 {
            return Err(self.pages.damaged(number, "does not fit its b-tree"));
        }
        Ok(page)
    }
}

fn is_leaf(pages: &Pages<'_>, number: u32) -> Result<bool, DbError> {
    pages.inspect(number, |bytes| Shape::of(bytes[0]).is_some_and(|shape| shape.is_leaf))
}

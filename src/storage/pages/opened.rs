//! A copy of a b-tree page that is known to be well-formed, with access to its cells.

use super::access::Pages;
use super::format::{Node, Shape, read_u16, read_u32};
use crate::db::DbError;

pub(super) struct Opened {
    pub shape: Shape,
    pub node: Node,
    bytes: Vec<u8>,
    count: usize,
}

impl Opened {
    /// Reads any page but the first. An interior page has two children at least.
    pub fn read(pages: &Pages<'_>, number: u32) -> Result<Self, DbError> {
        let (node, bytes) = pages.read_node(number)?;
        let shape = Shape { is_leaf: node.is_leaf, has_rowids: node.has_rowids };
        let count = read_u16(&bytes, 3).filter(|count| number > 1 && (*count > 0 || shape.is_leaf));
        let count = count.ok_or_else(|| pages.damaged(number, "does not fit its b-tree"))?;
        Ok(Self { shape, node, bytes, count })
    }

    pub fn cell(&self, index: usize) -> &[u8] {
        let bytes = self.onward_from(index);
        &bytes[..self.shape.cell(bytes, 0, self.bytes.len()).expect("the page is well-formed").end]
    }

    /// The page without its reserved bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn count(&self) -> usize {
        self.count
    }

    /// The bytes from the start of a cell to the end of the page.
    #[inline]
    pub fn onward_from(&self, index: usize) -> &[u8] {
        let start = read_u16(&self.bytes, self.shape.header_bytes() + 2 * index);
        &self.bytes[start.expect("the page has that cell")..]
    }

    /// A cell of an interior page, without its child.
    pub fn divider(&self, index: usize) -> &[u8] {
        &self.cell(index)[4..]
    }

    /// The child before that cell of an interior page; the last child if there is no such cell.
    pub fn child(&self, index: usize) -> u32 {
        let bytes = if index < self.count { self.onward_from(index) } else { &self.bytes[8..] };
        read_u32(bytes, 0).expect("the page is well-formed")
    }

    pub fn cells(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        (0..self.count).map(|index| self.cell(index))
    }

    pub fn children(&self) -> Vec<u32> {
        let children = self.node.pointers.iter().filter(|pointer| pointer.chain_pages.is_none());
        children.map(|pointer| pointer.page).collect()
    }
}

//! A copy of a b-tree page that is known to be well-formed, with access to its cells.

use super::access::Pages;
use super::format::{Node, Shape, read_u16};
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
        let start = read_u16(&self.bytes, self.shape.header_bytes() + 2 * index);
        let start = start.expect("the page has that cell");
        let cell = self.shape.cell(&self.bytes, start, self.bytes.len());
        &self.bytes[start..cell.expect("the page is well-formed").end]
    }

    pub fn cells(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        (0..self.count).map(|index| self.cell(index))
    }

    pub fn children(&self) -> Vec<u32> {
        let children = self.node.pointers.iter().filter(|pointer| pointer.chain_pages.is_none());
        children.map(|pointer| pointer.page).collect()
    }
}

//! Checks a *merge*, which repacks the leaves of a b-tree into fewer pages. It reads the content of the affected pages
//! in a form that does not depend on how the cells are spread over pages, so the result must be equal before and after.
//!
//! A *divider* is the key in an interior page that separates two of its children. An *unread subtree* is a child that
//! the merge does not touch, and that is represented only by its page number.
//!
//! The check reads the pages both as the database has them and as the patch has them, with the decoder of
//! [`crate::pages::audit`]. So it shares no mistake with the code that has written them.

use crate::db::DbError;
use crate::pages::access::{DEPTH_MAX, Pages};
use crate::pages::audit::{bytes_before_overflow, is_same_set, split_varint};
use crate::pages::format::{read_u16, read_u32};

/// The content of a b-tree: the records of the pages that were read, and the unread subtrees between them.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Content {
    /// The bytes of all cells in key order, including the dividers that are next to an unread subtree. A cell of an
    /// interior page is stored without its child pointer.
    cells: Vec<u8>,
    subtrees: Vec<Subtree>,
    has_rowids: bool,
}

#[derive(PartialEq, Eq)]
struct Subtree {
    page: u32,
    /// The offset in `cells` at which the subtree belongs.
    place: usize,
    /// The number of levels below the subtree's root. While the pages are being read, this is its depth instead.
    height: usize,
}

impl Content {
    /// Reads the content of the pages `opened`, whose numbers are in ascending order. Fails unless they are `root` and
    /// pages connected to it, and have their rowids in order.
    pub fn read(pages: &Pages<'_>, root: u32, opened: &[u32]) -> Result<Self, DbError> {
        let has_rowids = pages.inspect(root, |bytes| bytes[0] & 1 != 0)?;
        let mut reader = Reader {
            pages,
            opened,
            content: Self { has_rowids, ..Self::default() },
            visited: Vec::new(),
            leaf_depth: None,
            last_key: None,
            follows_row: false,
            divider: Vec::new(),
        };
        reader.visit(root, 0)?;

        let Reader { mut content, visited, leaf_depth, .. } = reader;
        let misshapen = || pages.failed_audit("merged pages do not form a b-tree");
        for subtree in &mut content.subtrees {
            let height = leaf_depth.and_then(|depth| depth.checked_sub(subtree.height));
            subtree.height = height.ok_or_else(misshapen)?;
        }
        if is_same_set(&[&visited], &[opened]) { Ok(content) } else { Err(misshapen()) }
    }
}

struct Reader<'r> {
    pages: &'r Pages<'r>,
    opened: &'r [u32],
    content: Content,
    visited: Vec<u32>,
    leaf_depth: Option<usize>,
    /// The last key that was read: a row's rowid, or a divider. The next one must not be lower.
    last_key: Option<i64>,
    follows_row: bool,
    /// The last divider that directly followed a row. It is not part of the content yet, because a merge may change
    /// such a divider. It is added only if an unread subtree follows it.
    divider: Vec<u8>,
}

impl Reader<'_> {
    fn visit(&mut self, number: u32, depth: usize) -> Result<(), DbError> {
        if self.opened.binary_search(&number).is_err() {
            self.content.cells.append(&mut self.divider);
            let place = self.content.cells.len();
            self.content.subtrees.push(Subtree { page: number, place, height: depth });
            self.follows_row = false;
            return Ok(());
        }

        let pages = self.pages;
        let invalid = || pages.failed_audit("a merged page does not fit its b-tree");
        let (node, page) = pages.read_node(number)?;
        let count = read_u16(&page, 3).ok_or_else(invalid)?;
        self.visited.push(number);
        if node.has_rowids != self.content.has_rowids
            || node.is_leaf && *self.leaf_depth.get_or_insert(depth) != depth
            || count == 0 && (depth > 0 || !node.is_leaf)
            || depth >= DEPTH_MAX
            || self.visited.len() > self.opened.len()
        {
            return Err(invalid());
        }

        let offsets = if node.is_leaf { 8 } else { 12 };
        for index in 0..count {
            let mut at = read_u16(&page, offsets + 2 * index).ok_or_else(invalid)?;
            if !node.is_leaf {
                self.visit(read_u32(&page, at).ok_or_else(invalid)?, depth + 1)?;
                at += 4;
            }
            let added = if node.has_rowids && !node.is_leaf {
                self.add_divider(&page, at)
            } else {
                self.add_record(&page, at)
            };
            added.ok_or_else(invalid)?;
        }
        if node.is_leaf {
            return Ok(());
        }
        self.visit(read_u32(&page, 8).ok_or_else(invalid)?, depth + 1)
    }

    /// Adds the divider in the cell at offset `at`. Returns `None` if the cell is malformed or out of order.
    fn add_divider(&mut self, page: &[u8], at: usize) -> Option<()> {
        let (key, rest) = split_key(page.get(at..)?)?;
        let to = if self.follows_row { &mut self.divider } else { &mut self.content.cells };
        to.extend_from_slice(&page[at..page.len() - rest.len()]);
        (self.last_key.replace(key) <= Some(key)).then_some(())
    }

    /// Adds the record in the cell at offset `at`. Returns `None` if the cell is malformed or out of order.
    fn add_record(&mut self, page: &[u8], at: usize) -> Option<()> {
        let has_rowids = self.content.has_rowids;
        let (payload, mut rest) = split_varint(page.get(at..)?)?;
        if has_rowids {
            let (rowid, after) = split_key(rest)?;
            if self.last_key.replace(rowid) >= Some(rowid) {
                return None;
            }
            rest = after;
            self.follows_row = true;
            self.divider.clear();
        }
        let local = bytes_before_overflow(payload, page.len(), has_rowids);
        let end = page.len() - rest.len() + local.map_or(payload, |local| local + 4);
        self.content.cells.extend_from_slice(page.get(at..end)?);
        Some(())
    }
}

fn split_key(bytes: &[u8]) -> Option<(i64, &[u8])> {
    split_varint(bytes).map(|(key, rest)| ((key as u64).cast_signed(), rest))
}

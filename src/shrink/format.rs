//! Finds the page numbers that a page holds, as <https://sqlite.org/fileformat2.html> specifies.
//!
//! Any bytes are valid input. This file depends on nothing else, so that fuzzers can include it.

/// The bytes of the file's header, which precedes the b-tree on page 1.
pub const FILE_HEADER_BYTES: usize = 100;

const INDEX_INTERIOR: u8 = 2;
const TABLE_INTERIOR: u8 = 5;
const INDEX_LEAF: u8 = 10;
const TABLE_LEAF: u8 = 13;
/// `SQLite` requires this many usable bytes in a page.
const USABLE_BYTES_MIN: usize = 480;
/// A shorter cell is padded, so that it can become a free block.
const CELL_BYTES_MIN: usize = 4;

/// A page number within a b-tree page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pointer {
    pub offset: usize,
    pub page: u32,
    /// The length of the overflow chain that starts there; `None` for a child in the b-tree.
    pub chain_pages: Option<u32>,
}

/// A b-tree page.
#[derive(Debug)]
pub struct Node {
    pub is_leaf: bool,
    pub has_rowids: bool,
    /// In the order of their keys.
    pub pointers: Vec<Pointer>,
}

impl Node {
    /// Parses page `number`, without its reserved bytes. Returns `None` unless its cells and its
    /// free space add up to the whole page.
    pub fn parse(number: u32, page: &[u8]) -> Option<Self> {
        let start = if number == 1 { FILE_HEADER_BYTES } else { 0 };
        let (is_leaf, has_rowids) = match page.get(..USABLE_BYTES_MIN)?[start] {
            INDEX_INTERIOR => (false, false),
            TABLE_INTERIOR => (false, true),
            INDEX_LEAF => (true, false),
            TABLE_LEAF => (true, true),
            _ => return None,
        };
        let mut node = Self { is_leaf, has_rowids, pointers: Vec::new() };

        let content = Some(read_u16(page, start + 5)?).filter(|at| *at > 0).unwrap_or(1 << 16);
        let offsets = page.get(start + if is_leaf { 8 } else { 12 }..content)?;
        let fragments = usize::from(page[start + 7]);
        let mut covered = content + fragments + free_block_bytes(page, start, content)?;
        for cell in 0..read_u16(page, start + 3)? {
            let offset = read_u16(offsets, 2 * cell).filter(|offset| *offset >= content)?;
            let end = node.parse_cell(page, offset).filter(|end| *end <= page.len())?;
            covered += (end - offset).max(CELL_BYTES_MIN);
        }

        if !is_leaf {
            node.add_pointer(page, start + 8, None)?;
        }
        (covered == page.len()).then_some(node)
    }

    /// Collects the pointers of the cell at `at`, and returns where the cell ends.
    fn parse_cell(&mut self, page: &[u8], mut at: usize) -> Option<usize> {
        if !self.is_leaf {
            at = self.add_pointer(page, at, None)?;
        }
        let has_payload = self.is_leaf || !self.has_rowids;
        let payload = if has_payload { read_varint(page, &mut at)? } else { 0 };
        if self.has_rowids {
            read_varint(page, &mut at)?;
        }

        let (payload, usable) = (usize::try_from(payload).ok()?, page.len());
        let local_max = if self.has_rowids { usable - 35 } else { (usable - 12) * 64 / 255 - 23 };
        if payload <= local_max {
            return Some(at + payload);
        }

        let local_min = (usable - 12) * 32 / 255 - 23;
        let remainder = local_min + (payload - local_min) % (usable - 4);
        let local = if remainder <= local_max { remainder } else { local_min };
        let chain_pages = u32::try_from((payload - local).div_ceil(usable - 4)).ok()?;
        self.add_pointer(page, at + local, Some(chain_pages))
    }

    /// Returns the offset after the pointer.
    fn add_pointer(
        &mut self,
        page: &[u8],
        offset: usize,
        chain_pages: Option<u32>,
    ) -> Option<usize> {
        let page = read_u32(page, offset).filter(|page| *page > 1)?;
        self.pointers.push(Pointer { offset, page, chain_pages });
        Some(offset + 4)
    }
}

fn free_block_bytes(page: &[u8], header: usize, content: usize) -> Option<usize> {
    let (mut block, mut earliest, mut total) = (read_u16(page, header + 1)?, content, 0);
    while block != 0 {
        let size = read_u16(page, block + 2)?;
        if block < earliest || size < CELL_BYTES_MIN || block + size > page.len() {
            return None;
        }
        (earliest, total) = (block + size, total + size);
        block = read_u16(page, block)?;
    }
    Some(total)
}

/// The successor of an overflow page, which must be 0 exactly if no pages are to follow.
pub fn parse_overflow(page: &[u8], pages_after: u32) -> Option<u32> {
    read_u32(page, 0).filter(|next| (*next == 0) == (pages_after == 0) && *next != 1)
}

/// The successor of a trunk page of the freelist, and the free pages that the trunk lists.
pub fn parse_trunk(page: &[u8]) -> Option<(u32, Vec<u32>)> {
    let count = usize::try_from(read_u32(page, 4)?).ok()?;
    let leaves = page[8..].as_chunks().0.get(..count)?;
    Some((read_u32(page, 0)?, leaves.iter().copied().map(u32::from_be_bytes).collect()))
}

pub fn read_u32(page: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*page.get(at..)?.first_chunk()?))
}

fn read_u16(page: &[u8], at: usize) -> Option<usize> {
    Some(usize::from(*page.get(at)?) << 8 | usize::from(*page.get(at + 1)?))
}

fn read_varint(page: &[u8], at: &mut usize) -> Option<u64> {
    let (mut value, ninth) = (0, *at + 8);
    loop {
        let byte = u64::from(*page.get(*at)?);
        *at += 1;
        if *at > ninth {
            return Some(value << 8 | byte);
        }
        value = value << 7 | byte & 0x7f;
        if byte < 0x80 {
            return Some(value);
        }
    }
}

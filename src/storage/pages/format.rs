//! Decodes the cells and the page numbers of a page, as
//! <https://sqlite.org/fileformat2.html> specifies.
//!
//! Any bytes are valid input. This file depends on nothing else, so that fuzzers can include it.

/// The bytes of the file's header, which precedes the b-tree on page 1.
pub(crate) const FILE_HEADER_BYTES: usize = 100;

const INDEX_INTERIOR: u8 = 2;
const TABLE_INTERIOR: u8 = 5;
const INDEX_LEAF: u8 = 10;
const TABLE_LEAF: u8 = 13;
/// `SQLite` requires this many usable bytes in a page.
const USABLE_BYTES_MIN: usize = 480;
/// A shorter cell is padded, so that it can become a free block.
pub(crate) const CELL_BYTES_MIN: usize = 4;

/// `SQLite` stores no larger record.
const PAYLOAD_BYTES_MAX: u64 = 1 << 31;

/// One of the four kinds of b-tree pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    pub is_leaf: bool,
    pub has_rowids: bool,
}

/// A decoded cell. Offsets count from the start of the bytes that it was read from.
#[derive(Clone, Debug)]
pub struct Cell {
    /// 0 in a leaf.
    pub(crate) child: u32,
    /// 0 in a tree without rowids.
    pub(crate) rowid: i64,
    /// The part of the record that is in the cell.
    pub local: std::ops::Range<usize>,
    /// The bytes of the record in overflow pages. The number of the first one follows `local`.
    pub(crate) spilled_bytes: usize,
    pub(crate) end: usize,
}

impl Shape {
    /// The leaf of a table with rowids. Nearly all cells are in such pages, so some loops are compiled for this one shape.
    pub(crate) const OF_ROWS: Self = Self { is_leaf: true, has_rowids: true };

    /// Decodes the first byte of a page's header.
    pub fn of(byte: u8) -> Option<Self> {
        let is_known = [INDEX_INTERIOR, TABLE_INTERIOR, INDEX_LEAF, TABLE_LEAF].contains(&byte);
        is_known.then_some(Self { is_leaf: byte & 8 != 0, has_rowids: byte & 1 != 0 })
    }

    #[inline]
    pub(crate) fn byte(self) -> u8 {
        match (self.is_leaf, self.has_rowids) {
            (false, false) => INDEX_INTERIOR,
            (false, true) => TABLE_INTERIOR,
            (true, false) => INDEX_LEAF,
            (true, true) => TABLE_LEAF,
        }
    }

    #[inline]
    pub fn header_bytes(self) -> usize {
        if self.is_leaf { 8 } else { 12 }
    }

    /// How many bytes of a record stay in its cell.
    #[inline]
    pub(crate) fn local_bytes(self, payload: usize, usable: usize) -> usize {
        let local_max = if self.has_rowids { usable - 35 } else { (usable - 12) * 64 / 255 - 23 };
        if payload <= local_max { payload } else { bytes_before_chain(payload, usable, local_max) }
    }

    /// Decodes the cell at `at`. Returns `None` unless all of it lies within `bytes`.
    #[expect(clippy::inline_always, reason = "a caller with a constant shape loses most branches")]
    #[inline(always)]
    pub fn cell(self, bytes: &[u8], mut at: usize, usable: usize) -> Option<Cell> {
        let mut child = 0;
        if !self.is_leaf {
            child = read_u32(bytes, at)?;
            at += 4;
        }
        let has_payload = self.is_leaf || !self.has_rowids;
        let payload = if has_payload { read_varint(bytes, &mut at)? } else { 0 };
        let rowid = if self.has_rowids { read_varint(bytes, &mut at)?.cast_signed() } else { 0 };
        if payload >= PAYLOAD_BYTES_MAX {
            return None;
        }

        let payload = usize::try_from(payload).ok()?;
        let local = at..at + self.local_bytes(payload, usable);
        let spilled_bytes = payload - local.len();
        let end = local.end + if spilled_bytes > 0 { 4 } else { 0 };
        (end <= bytes.len()).then_some(Cell { child, rowid, local, spilled_bytes, end })
    }
}

/// How many bytes stay in the cell of a record that has more than `local_max`.
#[inline(never)]
fn bytes_before_chain(payload: usize, usable: usize, local_max: usize) -> usize {
    let local_min = (usable - 12) * 32 / 255 - 23;
    let remainder = local_min + (payload - local_min) % (usable - 4);
    if remainder <= local_max { remainder } else { local_min }
}

impl Cell {
    /// The pointer to its overflow chain, if it has one.
    pub(crate) fn chain(&self, bytes: &[u8], usable: usize) -> Option<Pointer> {
        let pages = u32::try_from(self.spilled_bytes.div_ceil(usable - 4)).ok()?;
        let offset = self.local.end;
        let page = read_u32(bytes, offset).filter(|_| pages > 0)?;
        Some(Pointer { offset, page, chain_pages: Some(pages) })
    }
}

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
    pub(crate) is_leaf: bool,
    pub has_rowids: bool,
    /// In the order of their keys.
    pub pointers: Vec<Pointer>,
}

impl Node {
    /// Parses page `number`, without its reserved bytes. Returns `None` unless its cells and its
    /// free space add up to the whole page.
    pub(crate) fn parse(number: u32, page: &[u8]) -> Option<Self> {
        let start = if number == 1 { FILE_HEADER_BYTES } else { 0 };
        match Shape::of(page.get(..USABLE_BYTES_MIN)?[start])? {
            Shape::OF_ROWS => Self::parse_as(Shape::OF_ROWS, page, start),
            shape => Self::parse_as(shape, page, start),
        }
    }

    /// Parses a page of that `shape`, whose header begins at `start`.
    #[expect(clippy::inline_always, reason = "a caller with a constant shape loses most branches")]
    #[inline(always)]
    fn parse_as(shape: Shape, page: &[u8], start: usize) -> Option<Self> {
        let Shape { is_leaf, has_rowids } = shape;
        let mut node = Self { is_leaf, has_rowids, pointers: Vec::new() };

        let content = Some(read_u16(page, start + 5)?).filter(|at| *at > 0).unwrap_or(1 << 16);
        let offsets = page.get(start + shape.header_bytes()..content)?;
        let fragments = usize::from(page[start + 7]);
        let mut covered = content + fragments + free_block_bytes(page, start, content)?;
        let count = read_u16(page, start + 3)?;
        node.pointers.reserve(if is_leaf { 0 } else { count.min(offsets.len()) + 1 });
        for cell in 0..count {
            let offset = read_u16(offsets, 2 * cell).filter(|offset| *offset >= content)?;
            let cell = shape.cell(page, offset, page.len())?;
            if !is_leaf {
                node.pointers.push(Pointer { offset, page: cell.child, chain_pages: None });
            }
            if cell.spilled_bytes > 0 {
                node.pointers.push(cell.chain(page, page.len())?);
            }
            covered += (cell.end - offset).max(CELL_BYTES_MIN);
        }

        if !is_leaf {
            let offset = start + 8;
            node.pointers.push(Pointer {
                offset,
                page: read_u32(page, offset)?,
                chain_pages: None,
            });
        }
        let has_valid_pointers = node.pointers.iter().all(|pointer| pointer.page > 1);
        (covered == page.len() && has_valid_pointers).then_some(node)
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
pub(crate) fn parse_overflow(page: &[u8], pages_after: u32) -> Option<u32> {
    read_u32(page, 0).filter(|next| (*next == 0) == (pages_after == 0) && *next != 1)
}

/// The successor of a trunk page of the freelist, and the free pages that the trunk lists.
pub(crate) fn parse_trunk(page: &[u8]) -> Option<(u32, Vec<u32>)> {
    let count = usize::try_from(read_u32(page, 4)?).ok()?;
    let leaves = page[8..].as_chunks().0.get(..count)?;
    Some((read_u32(page, 0)?, leaves.iter().copied().map(u32::from_be_bytes).collect()))
}

#[inline]
pub(crate) fn read_u32(page: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*page.get(at..)?.first_chunk()?))
}

#[inline]
pub fn read_u16(page: &[u8], at: usize) -> Option<usize> {
    Some(usize::from(*page.get(at)?) << 8 | usize::from(*page.get(at + 1)?))
}

#[inline]
pub fn read_varint(page: &[u8], at: &mut usize) -> Option<u64> {
    // Nearly all sizes, and the rowids up to 268 million, have one of these lengths.
    if let Some(bytes) = page.get(*at..)?.first_chunk::<4>() {
        // Without LTO, `array::map` is not inlined.
        let first = u64::from(bytes[0]);
        let second = u64::from(bytes[1]);
        let third = u64::from(bytes[2]);
        let (value, length) = match bytes {
            [..0x80, ..] => (first, 1),
            [_, ..0x80, ..] => ((first & 0x7f) << 7 | second, 2),
            [_, _, ..0x80, _] => ((first & 0x7f) << 14 | (second & 0x7f) << 7 | third, 3),
            [.., last @ ..0x80] => {
                let high = (first & 0x7f) << 14 | (second & 0x7f) << 7 | third & 0x7f;
                (high << 7 | u64::from(*last), 4)
            }
            _ => return read_any_varint(page, at),
        };
        *at += length;
        return Some(value);
    }
    read_any_varint(page, at)
}

fn read_any_varint(page: &[u8], at: &mut usize) -> Option<u64> {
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

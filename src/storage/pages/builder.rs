//! A b-tree page in memory whose cells are added and removed at its end. It has no free blocks:
//! the last cell lies at the start of the content.

use super::Format;
use super::access::write_u32;
use super::format::{CELL_BYTES_MIN, Cell, Node, Shape, read_u16, read_u32};

const RIGHT_CHILD: usize = 8;

pub(super) struct Builder {
    pub shape: Shape,
    usable_bytes: usize,
    /// The whole page, which is valid at all times.
    bytes: Vec<u8>,
    count: usize,
    content: usize,
}

impl Builder {
    pub fn new(format: Format, shape: Shape) -> Self {
        let Format { page_bytes, usable_bytes } = format;
        let bytes = vec![0; page_bytes];
        let mut page = Self { shape, usable_bytes, bytes, count: 0, content: usable_bytes };
        page.bytes[0] = shape.byte();
        page.write_header();
        page
    }

    /// Continues a page with cells that another builder has made.
    pub fn resume(format: Format, shape: Shape, bytes: &[u8]) -> Self {
        let field = |at| read_u16(bytes, at).expect("a page has a header");
        let usable_bytes = format.usable_bytes;
        Self { shape, usable_bytes, bytes: bytes.to_vec(), count: field(3), content: field(5) }
    }

    /// Copies the cells of any page but the first. Returns `None` if it is damaged.
    pub fn rebuild(format: Format, number: u32, bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.get(..format.usable_bytes).filter(|_| number > 1)?;
        let Node { is_leaf, has_rowids, .. } = Node::parse(number, bytes)?;
        let shape = Shape { is_leaf, has_rowids };
        let mut page = Self::new(format, shape);
        for index in 0..read_u16(bytes, 3)? {
            let start = read_u16(bytes, shape.header_bytes() + 2 * index)?;
            let cell = &bytes[start..shape.cell(bytes, start, bytes.len())?.end];
            page.fits(cell.len()).then(|| page.push(cell))?;
        }
        if !is_leaf {
            page.set_right_child(read_u32(bytes, RIGHT_CHILD)?);
        }
        Some(page)
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn count(&self) -> usize {
        self.count
    }

    pub fn clear(&mut self) {
        self.bytes[1..].fill(0);
        self.count = 0;
        self.content = self.usable_bytes;
        self.write_header();
    }

    #[inline]
    fn free_bytes(&self) -> usize {
        self.content - self.shape.header_bytes() - 2 * self.count
    }

    #[inline]
    pub fn fits(&self, cell_bytes: usize) -> bool {
        cell_bytes.max(CELL_BYTES_MIN) + 2 <= self.free_bytes()
    }

    pub fn fits_cells_of(&self, other: &Self) -> bool {
        other.usable_bytes - other.content + 2 * other.count <= self.free_bytes()
    }

    /// Adds a cell, which the caller fills.
    #[inline]
    pub fn add(&mut self, cell_bytes: usize) -> &mut [u8] {
        self.make_room(cell_bytes);
        self.write_header();
        &mut self.bytes[self.content..self.content + cell_bytes]
    }

    /// The caller must write the header afterwards.
    #[expect(clippy::inline_always, reason = "a loop then keeps the page's state in registers")]
    #[inline(always)]
    fn make_room(&mut self, cell_bytes: usize) {
        assert!(self.fits(cell_bytes), "a cell fits its page");
        self.content -= cell_bytes.max(CELL_BYTES_MIN);
        self.write_u16(self.shape.header_bytes() + 2 * self.count, self.content);
        self.count += 1;
    }

    pub fn extend<'c>(&mut self, cells: impl Iterator<Item = &'c [u8]>) {
        for cell in cells {
            self.make_room(cell.len());
            self.bytes[self.content..][..cell.len()].copy_from_slice(cell);
        }
        self.write_header();
    }

    pub fn push(&mut self, cell: &[u8]) {
        self.add(cell.len()).copy_from_slice(cell);
    }

    /// Removes the last cell, and returns it.
    pub fn pop(&mut self) -> Vec<u8> {
        assert!(self.count > 1, "a page keeps a cell");
        let cell = self.cell_bytes(self.count - 1).to_vec();
        self.bytes[self.content..self.content + cell.len()].fill(0);
        self.content += cell.len().max(CELL_BYTES_MIN);
        self.count -= 1;
        self.write_u16(self.shape.header_bytes() + 2 * self.count, 0);
        self.write_header();
        cell
    }

    /// Removes the last child of an interior page. Returns the divider that was before it.
    pub fn pop_child(&mut self) -> Vec<u8> {
        self.set_right_child(self.cell(self.count - 1).child);
        self.pop().split_off(4)
    }

    /// Adds a last child to an interior page, after `divider`.
    pub fn push_child(&mut self, divider: &[u8], child: u32) {
        let left = self.right_child().to_be_bytes();
        let (pointer, body) = self.add(4 + divider.len()).split_at_mut(4);
        pointer.copy_from_slice(&left);
        body.copy_from_slice(divider);
        self.set_right_child(child);
    }

    fn start_of(&self, index: usize) -> usize {
        assert!(index < self.count, "the page has that cell");
        read_u16(&self.bytes, self.shape.header_bytes() + 2 * index).expect("within the page")
    }

    pub fn cell(&self, index: usize) -> Cell {
        let cell = self.shape.cell(&self.bytes, self.start_of(index), self.usable_bytes);
        cell.expect("only valid cells are added")
    }

    pub fn cell_bytes(&self, index: usize) -> &[u8] {
        &self.bytes[self.start_of(index)..self.cell(index).end]
    }

    pub fn right_child(&self) -> u32 {
        read_u32(&self.bytes, RIGHT_CHILD).expect("a page has a header")
    }

    pub fn set_right_child(&mut self, child: u32) {
        assert!(!self.shape.is_leaf, "a leaf has no child");
        self.set_pointer(RIGHT_CHILD, child);
    }

    pub fn set_pointer(&mut self, offset: usize, page: u32) {
        write_u32(&mut self.bytes, offset, page);
    }

    #[inline]
    fn write_header(&mut self) {
        self.write_u16(3, self.count);
        self.write_u16(5, self.content);
    }

    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "the format stores 65,536 as 0")]
    fn write_u16(&mut self, at: usize, value: usize) {
        self.bytes[at..at + 2].copy_from_slice(&(value as u16).to_be_bytes());
    }
}

/// The divider after a leaf whose last row has that `rowid`.
pub(super) fn rowid_divider(rowid: i64) -> Vec<u8> {
    let mut divider = vec![0; varint_bytes(rowid.cast_unsigned())];
    write_varint(rowid.cast_unsigned(), &mut divider);
    divider
}

/// The length of `value` as a varint.
#[inline]
pub(super) fn varint_bytes(value: u64) -> usize {
    // Neighbouring rows mostly take the same branch, which costs less than counting the bits.
    match value {
        ..0x80 => 1,
        0x80..0x4000 => 2,
        0x4000..0x20_0000 => 3,
        0x20_0000..0x1000_0000 => 4,
        _ => (value.ilog2() as usize / 7 + 1).min(9),
    }
}

/// Writes a varint at the start of `to`, and returns the bytes after it.
#[expect(clippy::inline_always, reason = "a call costs more than a short varint")]
#[inline(always)]
pub(super) fn write_varint(value: u64, to: &mut [u8]) -> &mut [u8] {
    let more = |shift: u32| (value >> shift).to_le_bytes()[0] | 0x80;
    let last = value.to_le_bytes()[0] & 0x7f;
    match value {
        ..0x80 => write_bytes([last], to),
        0x80..0x4000 => write_bytes([more(7), last], to),
        0x4000..0x20_0000 => write_bytes([more(14), more(7), last], to),
        0x20_0000..0x1000_0000 => write_bytes([more(21), more(14), more(7), last], to),
        _ => write_long_varint(value, to),
    }
}

#[inline]
fn write_bytes<const N: usize>(bytes: [u8; N], to: &mut [u8]) -> &mut [u8] {
    let (first, rest) = to.split_first_chunk_mut().expect("a varint has room");
    *first = bytes;
    rest
}

fn write_long_varint(mut value: u64, to: &mut [u8]) -> &mut [u8] {
    let (varint, rest) = to.split_at_mut(varint_bytes(value));
    let last_bits = if varint.len() == 9 { 8 } else { 7 };
    let (last, leading) = varint.split_last_mut().expect("a varint has a byte");
    *last = (value & ((1 << last_bits) - 1)).to_le_bytes()[0];
    value >>= last_bits;
    for byte in leading.iter_mut().rev() {
        *byte = value.to_le_bytes()[0] | 0x80;
        value >>= 7;
    }
    rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::format::read_varint;

    #[test]
    fn varints_of_every_length_are_read_back() {
        for value in (0..64).flat_map(|bits| [(1 << bits) - 1, 1 << bits, u64::MAX >> bits]) {
            let (mut bytes, mut end) = ([0; 12], 0);
            let length = 12 - write_varint(value, &mut bytes).len();
            assert_eq!(read_varint(&bytes, &mut end), Some(value));
            assert_eq!([length, varint_bytes(value)], [end; 2], "{value}");
        }
    }
}

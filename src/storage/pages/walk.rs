//! Reads the records of a b-tree from its pages, in the order of their keys.

use std::cmp::Ordering;
use std::collections::HashSet;
use std::ops::RangeInclusive;

use super::access::DEPTH_MAX;
use super::format::{Cell, FILE_HEADER_BYTES, Shape, parse_overflow, read_u16, read_u32};
use super::{Format, PageSource, damaged};
use crate::db::DbError;

const INVALID: &str = "is not a valid b-tree page";

type Visit<'v> = &'v mut dyn FnMut(i64, &[u8]) -> Result<(), DbError>;
/// Tells whether a record comes before the wanted ones, among them, or after them.
type Locate<'l> = &'l mut dyn FnMut(&[u8]) -> Ordering;
/// Tells by the start of the divider after a leaf whether that leaf is left out.
type Skip<'s> = &'s mut dyn FnMut(&[u8]) -> bool;

/// Shows `visit` the rowid and the whole record of each row in `rowids`, and reads only the pages
/// that these need. A tree without rowids is read whole, and each rowid is 0.
///
/// # Errors
/// If leaves differ in depth, or a rowid is out of order or outside the dividers above it.
pub fn walk(
    source: &mut dyn PageSource,
    format: Format,
    root: u32,
    rowids: RangeInclusive<i64>,
    visit: Visit<'_>,
) -> Result<(), DbError> {
    Walk { rowids, ..Walk::new(source, format, visit) }.visit_root(root)
}

/// The total size of the records that [`walk`] would show. It reads no overflow page.
pub fn weigh(
    source: &mut dyn PageSource,
    format: Format,
    root: u32,
    rowids: RangeInclusive<i64>,
) -> Result<u64, DbError> {
    let (mut bytes, ignore) = (0, &mut |_, _: &[u8]| Ok(()));
    Walk { rowids, weight: Some(&mut bytes), ..Walk::new(source, format, ignore) }
        .visit_root(root)?;
    Ok(bytes)
}

/// The same as [`walk`] for a tree without rowids. It skips the subtrees that have no wanted record, so `visit`
/// also sees some records on both sides of the wanted ones.
pub fn walk_around(
    source: &mut dyn PageSource,
    format: Format,
    root: u32,
    locate: Locate<'_>,
    visit: Visit<'_>,
) -> Result<(), DbError> {
    let walk = Walk::new(source, format, visit);
    Walk { locate: Some(locate), has_rowids: Some(false), ..walk }.visit_root(root)
}

/// Walks a tree without rowids, except for the leaves that `skip` names. The first leaf is always read, as is the last
/// child of each page.
pub fn walk_some(
    source: &mut dyn PageSource,
    format: Format,
    root: u32,
    skip: Skip<'_>,
    visit: Visit<'_>,
) -> Result<(), DbError> {
    let walk = Walk::new(source, format, visit);
    Walk { skip: Some(skip), has_rowids: Some(false), ..walk }.visit_root(root)
}

/// Walks stripe number `own` of a tree without rowids. All `stripes` together show each record once. Each reads all
/// interior pages, and only its share of the leaves.
pub fn walk_stripe(
    source: &mut dyn PageSource,
    format: Format,
    root: u32,
    (own, stripes): (u64, u64),
    visit: Visit<'_>,
) -> Result<(), DbError> {
    /// So many neighbouring leaves belong to one stripe, so that they can be read ahead.
    const RUN_LEAVES: u64 = 128;
    let passed = std::cell::Cell::new(0);
    let is_own = || passed.get() / RUN_LEAVES % stripes == own;
    let skip = &mut |_: &[u8]| {
        passed.set(passed.get() + 1);
        !is_own()
    };
    walk_some(source, format, root, skip, &mut |rowid, record| {
        if is_own() { visit(rowid, record) } else { Ok(()) }
    })
}

/// The rowids that the dividers above a page allow.
#[derive(Clone, Copy)]
struct Bounds {
    after: Option<i64>,
    through: i64,
}

impl Bounds {
    /// Takes the next rowid of page `number`.
    #[inline]
    fn pass(&mut self, number: u32, rowid: i64) -> Result<(), DbError> {
        if self.after.replace(rowid) >= Some(rowid) || rowid > self.through {
            return Err(damaged(number, "has a rowid that is out of order"));
        }
        Ok(())
    }
}

struct Walk<'w> {
    source: &'w mut dyn PageSource,
    format: Format,
    rowids: RangeInclusive<i64>,
    locate: Option<Locate<'w>>,
    skip: Option<Skip<'w>>,
    visit: Visit<'w>,
    /// If set, the records are not shown, and their sizes are added here.
    weight: Option<&'w mut u64>,
    /// Buffers for a page that are not in use.
    buffers: Vec<Vec<u8>>,
    /// A record with overflow pages.
    record: Vec<u8>,
    has_rowids: Option<bool>,
    leaf_depth: Option<usize>,
    /// Those that were visited in a tree without rowids, where no order of keys ends a cycle.
    interior_pages: HashSet<u32>,
}

impl<'w> Walk<'w> {
    fn new(source: &'w mut dyn PageSource, format: Format, visit: Visit<'w>) -> Self {
        Self {
            source,
            format,
            rowids: i64::MIN..=i64::MAX,
            locate: None,
            skip: None,
            visit,
            weight: None,
            buffers: Vec::new(),
            record: Vec::new(),
            has_rowids: None,
            leaf_depth: None,
            interior_pages: HashSet::new(),
        }
    }

    fn visit_root(mut self, root: u32) -> Result<(), DbError> {
        self.visit_page(root, 0, Bounds { after: None, through: i64::MAX })
    }

    fn take_buffer(&mut self) -> Vec<u8> {
        self.buffers.pop().unwrap_or_else(|| vec![0; self.format.page_bytes])
    }

    fn visit_page(&mut self, number: u32, depth: usize, bounds: Bounds) -> Result<(), DbError> {
        let mut page = self.take_buffer();
        self.source.read(number, &mut page)?;
        self.visit_cells(number, &page[..self.format.usable_bytes], depth, bounds)?;
        self.buffers.push(page);
        Ok(())
    }

    fn visit_cells(
        &mut self,
        number: u32,
        page: &[u8],
        depth: usize,
        mut bounds: Bounds,
    ) -> Result<(), DbError> {
        let invalid = || damaged(number, INVALID);
        let header = &page[if number == 1 { FILE_HEADER_BYTES } else { 0 }..];
        let shape = Shape::of(header[0]).ok_or_else(invalid)?;
        let count = read_u16(header, 3).ok_or_else(invalid)?;
        let offsets = header[shape.header_bytes()..].as_chunks().0.get(..count);
        if !self.admits(number, shape, depth) || count == 0 && depth > 0 {
            return Err(damaged(number, "does not fit its b-tree"));
        }

        let offsets = offsets.ok_or_else(invalid)?;
        if shape == Shape::OF_ROWS {
            return self.visit_rows(number, page, offsets, bounds);
        }
        for offset in offsets {
            let offset = usize::from(u16::from_be_bytes(*offset));
            let cell = shape.cell(page, offset, page.len()).ok_or_else(invalid)?;
            if !shape.has_rowids {
                let divider = (!shape.is_leaf).then(|| self.locate(page, &cell)).transpose()?;
                if divider.is_some_and(Ordering::is_ge) && !self.skips_child(page, &cell, depth) {
                    self.visit_page(cell.child, depth + 1, bounds)?;
                }
                self.visit_record(page, &cell)?;
                if divider == Some(Ordering::Greater) {
                    return Ok(());
                }
                continue;
            }

            let below = Bounds { through: cell.rowid, ..bounds };
            bounds.pass(number, cell.rowid)?;
            self.visit_child(cell.child, depth, below)?;
        }
        if shape.is_leaf {
            return Ok(());
        }
        let right = read_u32(header, 8).ok_or_else(invalid)?;
        if shape.has_rowids {
            self.visit_child(right, depth, bounds)
        } else {
            self.visit_page(right, depth + 1, bounds)
        }
    }

    fn visit_rows(
        &mut self,
        number: u32,
        page: &[u8],
        offsets: &[[u8; 2]],
        mut bounds: Bounds,
    ) -> Result<(), DbError> {
        let (first, last) = self.rowids.clone().into_inner();
        for offset in offsets {
            let cell = Shape::OF_ROWS.cell(page, u16::from_be_bytes(*offset).into(), page.len());
            let cell = cell.ok_or_else(|| damaged(number, INVALID))?;
            bounds.pass(number, cell.rowid)?;
            if (first..=last).contains(&cell.rowid) {
                self.visit_record(page, &cell)?;
            }
        }
        Ok(())
    }

    /// Skips a child that has none of the wanted rowids.
    fn visit_child(&mut self, child: u32, depth: usize, bounds: Bounds) -> Result<(), DbError> {
        let is_wanted =
            bounds.through >= *self.rowids.start() && bounds.after < Some(*self.rowids.end());
        if is_wanted { self.visit_page(child, depth + 1, bounds) } else { Ok(()) }
    }

    fn skips_child(&mut self, page: &[u8], cell: &Cell, depth: usize) -> bool {
        let has_leaves = self.leaf_depth == Some(depth + 1);
        has_leaves && self.skip.as_mut().is_some_and(|skip| skip(&page[cell.local.clone()]))
    }

    fn locate(&mut self, page: &[u8], cell: &Cell) -> Result<Ordering, DbError> {
        let mut record = &page[cell.local.clone()];
        if self.locate.is_some() && cell.spilled_bytes > 0 {
            self.join_record(page, cell)?;
            record = &self.record;
        }
        Ok(self.locate.as_mut().map_or(Ordering::Equal, |locate| locate(record)))
    }

    /// Whether a page of that shape may come next.
    fn admits(&mut self, number: u32, shape: Shape, depth: usize) -> bool {
        let fits_level = if shape.is_leaf {
            *self.leaf_depth.get_or_insert(depth) == depth
        } else {
            depth + 1 < DEPTH_MAX && (shape.has_rowids || self.interior_pages.insert(number))
        };
        fits_level && *self.has_rowids.get_or_insert(shape.has_rowids) == shape.has_rowids
    }

    #[inline]
    fn visit_record(&mut self, page: &[u8], cell: &Cell) -> Result<(), DbError> {
        if let Some(weight) = &mut self.weight {
            **weight += (cell.local.len() + cell.spilled_bytes) as u64;
            return Ok(());
        } else if cell.spilled_bytes == 0 {
            return (self.visit)(cell.rowid, &page[cell.local.clone()]);
        }
        self.join_record(page, cell)?;
        (self.visit)(cell.rowid, &self.record)
    }

    fn join_record(&mut self, page: &[u8], cell: &Cell) -> Result<(), DbError> {
        let chain = cell.chain(page, page.len()).expect("the cell has overflow pages");
        self.record.clear();
        self.record.extend_from_slice(&page[cell.local.clone()]);
        let mut buffer = self.take_buffer();
        let mut number = chain.page;
        // A cycle returns to the page that was marked last, once the marks are far enough apart.
        let mut marked = 0;
        for (read, pages_after) in (1_u32..).zip((0..chain.chain_pages.unwrap_or(0)).rev()) {
            self.source.read(number, &mut buffer)?;
            self.record.extend_from_slice(&buffer[4..self.format.usable_bytes]);
            if read.is_power_of_two() {
                marked = number;
            }
            number = parse_overflow(&buffer, pages_after)
                .filter(|next| *next != marked)
                .ok_or_else(|| damaged(number, "does not fit its overflow chain"))?;
        }
        self.record.truncate(cell.local.len() + cell.spilled_bytes);
        self.buffers.push(buffer);
        Ok(())
    }
}

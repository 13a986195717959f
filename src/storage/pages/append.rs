//! Extends a b-tree at its right edge with finished leaves. The root keeps its number.
//!
//! It reads only the edge, before its first write, and writes each page once. So a store that
//! discards the writes learns how many pages the same call will allocate.

use super::access::{DEPTH_MAX, write_u32};
use super::builder::{Builder, rowid_divider};
use super::format::Shape;
use super::pack::{Leaves, PackedLeaf};
use super::{Format, PageStore, damaged};
use crate::db::DbError;

/// Appends `leaves` to the b-tree at `root`. All their keys must follow its last one, which is
/// checked for rowids.
pub fn append(store: &mut dyn PageStore, root: u32, leaves: &[&Leaves]) -> Result<(), DbError> {
    let Some(first) = leaves.iter().find(|leaves| !leaves.is_empty()) else { return Ok(()) };
    let mut edge = Edge::read(store, first.format, first.shape.has_rowids, root)?;
    for packed in leaves {
        assert!(packed.format == first.format && packed.shape == first.shape, "one kind of leaves");
        packed.iter().try_for_each(|leaf| edge.add_leaf(packed, &leaf))?;
    }
    (0..edge.levels.len()).try_for_each(|level| edge.flush(level))
}

/// The last page of one level of the tree.
struct Level {
    number: u32,
    page: Builder,
    is_written: bool,
}

struct Edge<'s> {
    store: &'s mut dyn PageStore,
    format: Format,
    /// From the leaf to the root.
    levels: Vec<Level>,
}

impl<'s> Edge<'s> {
    fn read(
        store: &'s mut dyn PageStore,
        format: Format,
        has_rowids: bool,
        root: u32,
    ) -> Result<Self, DbError> {
        let mut levels = Vec::new();
        let mut bytes = vec![0; format.page_bytes];
        let mut next = Some(root);
        while let Some(number) = next {
            store.read(number, &mut bytes)?;
            let page = Builder::rebuild(format, number, &bytes)
                .filter(|page| page.shape.has_rowids == has_rowids && levels.len() < DEPTH_MAX)
                .filter(|page| page.count() > 0 || page.shape.is_leaf && levels.is_empty())
                .ok_or_else(|| damaged(number, "does not fit its b-tree"))?;
            next = (!page.shape.is_leaf).then(|| page.right_child());
            levels.insert(0, Level { number, page, is_written: true });
        }
        Ok(Self { store, format, levels })
    }

    fn add_leaf(&mut self, packed: &Leaves, leaf: &PackedLeaf<'_>) -> Result<(), DbError> {
        let divider = leaf.divider.map(|own| self.finish_divider(packed, own)).transpose()?;
        // Most leaves are written as they are, without a copy. The edge then has an outdated leaf,
        // which only `join` would read, and the next leaf has a divider.
        if let Some(divider) = divider.as_ref().filter(|_| leaf.is_final && !leaf.has_overflow) {
            let number = self.link_sibling(0, divider)?;
            return self.store.write(number, leaf.page);
        }

        let mut page = Builder::resume(self.format, packed.shape, leaf.page);
        if leaf.has_overflow {
            for index in 0..page.count() {
                if let Some(chain) = page.cell(index).chain(page.bytes(), self.format.usable_bytes)
                {
                    page.set_pointer(chain.offset, self.write_chain(packed.spill(chain.page))?);
                }
            }
        }
        match divider {
            Some(divider) => self.add_sibling(0, &divider, page),
            None => self.join(page),
        }
    }

    /// Writes the overflow pages of a divider that has some, and returns it with their number.
    fn finish_divider(&mut self, packed: &Leaves, divider: &[u8]) -> Result<Vec<u8>, DbError> {
        let usable = self.format.usable_bytes;
        let mut divider = divider.to_vec();
        if !packed.shape.has_rowids {
            let cell = packed.shape.cell(&divider, 0, usable).expect("a packed cell is valid");
            if let Some(chain) = cell.chain(&divider, usable) {
                write_u32(&mut divider, chain.offset, self.write_chain(packed.spill(chain.page))?);
            }
        }
        Ok(divider)
    }

    /// Adds a leaf that has no divider yet.
    fn join(&mut self, next: Builder) -> Result<(), DbError> {
        let Level { number, page: last, is_written } = &mut self.levels[0];
        let has_rowids = last.shape.has_rowids;
        let last_rowid = last.count().checked_sub(1).map(|index| last.cell(index).rowid);
        if has_rowids && last_rowid >= Some(next.cell(0).rowid) {
            return Err(damaged(*number, "has a rowid that is not below those to be appended"));
        }
        if last.fits_cells_of(&next) {
            (0..next.count()).for_each(|index| last.push(next.cell_bytes(index)));
            *is_written = false;
            return Ok(());
        }

        if let Some(rowid) = last_rowid.filter(|_| has_rowids) {
            self.add_sibling(0, &rowid_divider(rowid), next)
        } else if last.count() > 1 {
            *is_written = false;
            let divider = last.pop();
            self.add_sibling(0, &divider, next)
        } else {
            // A page holds at least four such cells, so `next` has several.
            let mut rest = Builder::new(self.format, next.shape);
            (1..next.count()).for_each(|index| rest.push(next.cell_bytes(index)));
            self.add_sibling(0, next.cell_bytes(0), rest)
        }
    }

    /// Makes `page` the last one of its level, with `divider` between it and its neighbour.
    fn add_sibling(&mut self, level: usize, divider: &[u8], page: Builder) -> Result<(), DbError> {
        assert!(page.count() > 0, "only a root may be empty");
        let number = self.link_sibling(level, divider)?;
        self.levels[level] = Level { number, page, is_written: false };
        Ok(())
    }

    /// Writes the last page of `level`, and gives its parent another child after `divider`.
    /// Returns the number of that child, which the caller must write.
    fn link_sibling(&mut self, level: usize, divider: &[u8]) -> Result<u32, DbError> {
        if level + 1 == self.levels.len() {
            self.deepen()?;
        }
        self.flush(level)?;
        let number = self.store.allocate()?;

        let parent = &mut self.levels[level + 1];
        parent.is_written = false;
        if parent.page.fits(4 + divider.len()) {
            parent.page.push_child(divider, number);
            return Ok(number);
        }
        // An interior page needs two children, so the new one takes the last of the full one.
        let mut sibling = Builder::new(self.format, parent.page.shape);
        sibling.set_right_child(parent.page.right_child());
        sibling.push_child(divider, number);
        let promoted = parent.page.pop_child();
        self.add_sibling(level + 1, &promoted, sibling).map(|()| number)
    }

    /// Moves the content of the root to a new page, which becomes its only child.
    fn deepen(&mut self) -> Result<(), DbError> {
        let depth = self.levels.len();
        let top = &mut self.levels[depth - 1];
        if depth == DEPTH_MAX {
            return Err(damaged(top.number, "is the root of a b-tree that is too deep"));
        }
        let number = std::mem::replace(&mut top.number, self.store.allocate()?);
        top.is_written = false;
        let mut page = Builder::new(self.format, Shape { is_leaf: false, ..top.page.shape });
        page.set_right_child(top.number);
        self.levels.push(Level { number, page, is_written: false });
        Ok(())
    }

    fn flush(&mut self, level: usize) -> Result<(), DbError> {
        let Level { number, page, is_written } = &mut self.levels[level];
        if std::mem::replace(is_written, true) {
            return Ok(());
        }
        self.store.write(*number, page.bytes())
    }

    /// Writes the overflow pages of one record, and returns the first.
    fn write_chain(&mut self, spilled: &[u8]) -> Result<u32, DbError> {
        let first = self.store.allocate()?;
        let mut number = first;
        let mut page = vec![0; self.format.page_bytes];
        let mut parts = spilled.chunks(self.format.overflow_bytes()).peekable();
        while let Some(part) = parts.next() {
            let next = if parts.peek().is_some() { self.store.allocate()? } else { 0 };
            write_u32(&mut page, 0, next);
            page[4..4 + part.len()].copy_from_slice(part);
            page[4 + part.len()..].fill(0);
            self.store.write_overflow(number, next, &page)?;
            number = next;
        }
        Ok(first)
    }
}

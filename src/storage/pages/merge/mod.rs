//! Repacks a *run* of neighbouring leaves of any b-tree into fewer, full leaves, within one transaction.
//!
//! A *divider* is the key in an interior page that separates two of its children, and a *branch* is a child with the
//! divider before it. A *trunk* is a page of the freelist that lists other free pages.
//!
//! The cells keep their bytes and their order, so no key is compared, and overflow pages stay
//! where they are. The interior pages above the run are merged in the same way, up to the root,
//! which keeps its number. The new pages take the numbers of the former ones, and the rest become
//! free. So the schema does not change, and the file does not grow.
//!
//! Each run begins with the last leaf of the previous run, because that leaf is usually not full yet.
//!
//! [`Edits`] are merged into leaves in a similar way, but their leaves are prepared outside the transaction.

mod check;
mod edit;
mod pointer_map;
mod run;
#[cfg(test)]
mod tests;

use super::access::Pages;
use super::builder::{Builder, rowid_divider};
use super::format::{Shape, parse_trunk};
use super::freelist::Trunk;
use super::opened::Opened;
use super::{Format, custody, prune};
use crate::db::DbError;
use check::Content;
pub use edit::{
    Editable, Edited, Edits, LeafSplitter, Obstacle, Selection, Splice, Tree,
    find_obstacle_to_update,
};
use run::{Branch, Run};

/// The minimum number of leaves in a run. Shorter runs would seldom free a page.
pub(super) const RUN_LEAVES: usize = 16;
/// A run is rewritten only if that frees at least one page for every this many leaves. The separate estimate of whether
/// a tree is worth repacking is stricter, so that a long run is still rewritten if only some of its parts are loosely
/// filled.
const LEAVES_PER_FREED: usize = 128;

/// The path from the root to a leaf: the index of a child for each level. It is only a hint, since the application may
/// change the tree between transactions. The empty path leads to the first leaf.
pub type LeafPath = Vec<usize>;

/// The planned repacking of one run of leaves: which pages it replaces, and by what. It is valid only in the
/// transaction that has made it.
pub struct Merge {
    /// The number of leaves in the run.
    pub leaves: usize,
    /// Where the next run begins once this one is applied; `None` at the end of the tree.
    pub next: Option<LeafPath>,
    root: u32,
    /// The pages that are replaced, in ascending order.
    former: Vec<u32>,
    /// The new pages with their numbers. The list is empty if the run's leaves are already full enough.
    built: Vec<(u32, Builder)>,
}

/// A newly packed page that has no page number yet, and the divider before it.
struct Packed {
    divider: Vec<u8>,
    page: Builder,
}

impl Merge {
    /// Plans to merge about `leaves_max` leaves of the b-tree at `root`, beginning at `path`.
    pub fn plan(
        pages: &Pages<'_>,
        root: u32,
        path: &[usize],
        leaves_max: usize,
    ) -> Result<Self, DbError> {
        let (mut run, first, leaf) = Run::descend(pages, root, path)?;
        let mut leaves = LeafLevel::new(pages.header.format(), leaf.shape, first.divider);
        let mut numbers = vec![first.child];
        leaves.add_cells(&leaf);
        while numbers.len() < leaves_max.max(RUN_LEAVES)
            && let Some((branch, leaf)) = run.next_leaf()?
        {
            numbers.push(branch.child);
            if !leaf.shape.has_rowids {
                leaves.add(&branch.divider);
            }
            leaves.add_cells(&leaf);
        }

        let packed = leaves.finish();
        let freed = numbers.len().saturating_sub(packed.len());
        let mut merge = Self {
            leaves: numbers.len(),
            next: run.has_more().then(|| run.path()),
            root,
            former: Vec::new(),
            built: Vec::new(),
        };
        if freed * LEAVES_PER_FREED >= numbers.len() {
            merge.build(pages, run, packed, numbers)?;
        }
        Ok(merge)
    }

    pub fn frees_pages(&self) -> bool {
        !self.built.is_empty()
    }

    /// Gives the `packed` leaves page numbers from `former`, and builds the interior pages above them. Changes nothing
    /// unless that frees a page: longer dividers may need more interior pages.
    fn build(
        &mut self,
        pages: &Pages<'_>,
        mut run: Run<'_>,
        mut packed: Vec<Packed>,
        mut former: Vec<u32>,
    ) -> Result<(), DbError> {
        // Low page numbers are reused first, so that `shrink` later has fewer pages to move away from the end of the
        // file.
        former.sort_unstable();
        let mut spare: Vec<u32> = former.iter().rev().copied().collect();
        let mut built = Vec::new();
        let mut path = LeafPath::new();
        // `marked` is the index of the new page that leads to the last leaf.
        let mut marked = packed.len() - 1;
        while packed.len() > 1 || !run.is_whole_level() {
            let mut branches = Vec::new();
            let shape = Shape { is_leaf: false, ..packed[0].page.shape };
            for Packed { divider, page } in packed {
                let Some(child) = spare.pop() else { return Ok(()) };
                built.push((child, page));
                branches.push(Branch { divider, child });
            }

            let level = run.rise(branches)?;
            // An interior page keeps its number if it can, so that fewer pointer maps change.
            spare.extend(level.former.iter().rev().filter(|page| **page != self.root));
            former.extend(level.former);
            packed = pack_interior(pages.header.format(), shape, level.branches);
            let mut index = level.first_new + marked;
            marked = 0;
            while index > packed[marked].page.count() {
                index -= packed[marked].page.count() + 1;
                marked += 1;
            }
            path.insert(0, index);
        }
        built.extend(packed.pop().map(|top| (self.root, top.page)));
        former.extend(run.into_upper_pages());

        former.sort_unstable();
        if let Some(pair) = former.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(pages.damaged(pair[0], "is referred to twice"));
        }
        if built.len() < former.len() {
            self.next = self.next.take().map(|_| path);
            self.former = former;
            self.built = built;
        }
        Ok(())
    }

    /// Writes the planned pages, after checking that they hold the same cells as those that they replace. After an
    /// error, the caller must roll back.
    pub fn apply(&self, pages: &Pages<'_>) -> Result<(), DbError> {
        if !self.frees_pages() {
            return Ok(());
        }
        let before = Content::read(pages, self.root, &self.former)?;
        pages.expect_writes(self.former.len());
        self.built.iter().for_each(|(number, page)| pages.write(*number, page.bytes()));

        let mut written: Vec<u32> = self.built.iter().map(|(number, _)| *number).collect();
        written.sort_unstable();
        let mut freed = self.former.clone();
        freed.retain(|page| written.binary_search(page).is_err());
        if pages.header.has_auto_vacuum {
            pointer_map::update(pages, &self.former, &written, &freed)?;
            // Freed pages may stay in the file with copies of rows, which `secure_delete` would never reach. Without
            // `auto_vacuum`, `shrink` clears them when it ends.
            for page in &freed {
                pages.write(*page, &[]);
            }
        }
        release(pages, freed)?;

        if Content::read(pages, self.root, &written)? != before {
            return Err(pages.failed_audit("merged pages differ from their originals"));
        }
        pages.flush()
    }
}

/// Adds `freed` to the freelist. The freelist's first trunk is filled up first, because many short trunks make the
/// freelist slow to use.
fn release(pages: &Pages<'_>, mut freed: Vec<u32>) -> Result<(), DbError> {
    let mut below = pages.header;
    if below.first_trunk != 0
        && let Some((next, mut members)) = pages.inspect(below.first_trunk, parse_trunk)?
        && members.len() + freed.len() < Trunk::capacity(&below)
    {
        members.push(below.first_trunk);
        let count = u32::try_from(members.len()).ok();
        let rest = count.and_then(|count| below.free_count.checked_sub(count));
        below.free_count =
            rest.ok_or_else(|| pages.damaged(1, "has a wrong number of free pages"))?;
        below.first_trunk = next;
        freed.extend(members);
        freed.sort_unstable();
    }
    prune::push_trunks(pages, &below, &freed)?;
    custody::check_freelist(&pages.reopen()?, &below, &freed)
}

/// Packs cells, in the order in which they are added, into full leaves.
struct LeafLevel {
    format: Format,
    full: Vec<Packed>,
    last: Packed,
}

impl LeafLevel {
    fn new(format: Format, shape: Shape, divider: Vec<u8>) -> Self {
        Self {
            format,
            full: Vec::new(),
            last: Packed { divider, page: Builder::new(format, shape) },
        }
    }

    fn add_cells(&mut self, leaf: &Opened) {
        leaf.cells().for_each(|cell| self.add(cell));
    }

    fn add(&mut self, cell: &[u8]) {
        let last = &mut self.last.page;
        if last.fits(cell.len()) {
            return last.push(cell);
        }
        let mut page = Builder::new(self.format, last.shape);
        let divider = if last.shape.has_rowids {
            page.push(cell);
            rowid_divider(last.cell(last.count() - 1).rowid)
        } else {
            cell.to_vec()
        };
        self.full.push(std::mem::replace(&mut self.last, Packed { divider, page }));
    }

    fn finish(self) -> Vec<Packed> {
        let Self { mut full, mut last, .. } = self;
        // If the last leaf is empty, its divider becomes its only cell, and the previous leaf's last cell becomes the
        // divider. The previous leaf can spare it, because a full page of an index has several cells.
        if let Some(previous) = full.last_mut().filter(|_| last.page.count() == 0) {
            last.page.push(&last.divider);
            last.divider = previous.page.pop();
        }
        full.push(last);
        full
    }
}

/// Packs two or more `branches` into interior pages.
fn pack_interior(format: Format, shape: Shape, branches: Vec<Branch>) -> Vec<Packed> {
    let mut packed: Vec<Packed> = Vec::new();
    for Branch { divider, child } in branches {
        match packed.last_mut() {
            Some(last) if last.page.fits(4 + divider.len()) => {
                last.page.push_child(&divider, child);
            }
            _ => {
                let mut page = Builder::new(format, shape);
                page.set_right_child(child);
                packed.push(Packed { divider, page });
            }
        }
    }
    // An interior page needs two children. If the last page has only one, it takes the last child of the previous page.
    if let [.., previous, last] = &mut packed[..]
        && last.page.count() == 0
    {
        let child = last.page.right_child();
        last.page.set_right_child(previous.page.right_child());
        last.page.push_child(&last.divider, child);
        last.divider = previous.page.pop_child();
    }
    packed
}

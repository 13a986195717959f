//! Reads a run of neighbouring leaves, and keeps what else the pages above them contain.

use std::collections::VecDeque;

use super::LeafPath;
use crate::db::DbError;
use crate::pages::access::{DEPTH_MAX, Pages};
use crate::pages::format::Shape;
use crate::pages::opened::Opened;

/// A child of an interior page, and the divider before it. The first child of a page has the
/// divider before that page, which is empty at the left edge of the tree.
pub(super) struct Branch {
    pub divider: Vec<u8>,
    pub child: u32,
}

/// The opened interior pages of one depth. The run lies between `left` and `right`.
#[derive(Default)]
struct Level {
    pages: Vec<u32>,
    left: Vec<Branch>,
    right: VecDeque<Branch>,
    /// The place of the run's last branch in its page.
    index: usize,
}

/// The content of a level whose run has been replaced.
pub(super) struct Replaced {
    pub former: Vec<u32>,
    /// At least two.
    pub branches: Vec<Branch>,
    /// The place of the first branch that is new.
    pub first_new: usize,
}

pub(super) struct Run<'r> {
    pages: &'r Pages<'r>,
    has_rowids: bool,
    /// The root's comes first.
    levels: Vec<Level>,
}

impl<'r> Run<'r> {
    /// Begins a run with the leaf at `path`, and returns that too.
    pub fn descend(
        pages: &'r Pages<'r>,
        root: u32,
        path: &[usize],
    ) -> Result<(Self, Branch, Opened), DbError> {
        let mut page = Opened::read(pages, root)?;
        let mut run = Self { pages, has_rowids: page.shape.has_rowids, levels: Vec::new() };
        let mut branch = Branch { divider: Vec::new(), child: root };
        while !page.shape.is_leaf {
            let number = branch.child;
            let mut left = branches(branch, &page);
            let index = path.get(run.levels.len()).map_or(0, |index| (*index).min(left.len() - 1));
            let right = left.split_off(index + 1).into();
            branch = left.pop().expect("the index is within the page");
            run.levels.push(Level { pages: vec![number], left, right, index });

            page = Opened::read(pages, branch.child)?;
            if page.shape.has_rowids != run.has_rowids || run.levels.len() >= DEPTH_MAX {
                return Err(pages.damaged(branch.child, "does not fit its b-tree"));
            }
        }
        Ok((run, branch, page))
    }

    /// Extends the run by a leaf, unless the tree ends.
    pub fn next_leaf(&mut self) -> Result<Option<(Branch, Opened)>, DbError> {
        let Some(branch) = self.take_next(self.levels.len())? else { return Ok(None) };
        let leaf = self.open(branch.child, true)?;
        Ok(Some((branch, leaf)))
    }

    pub fn has_more(&self) -> bool {
        self.levels.iter().any(|level| !level.right.is_empty())
    }

    /// The path to the last leaf of the run, in the unchanged tree.
    pub fn path(&self) -> LeafPath {
        self.levels.iter().map(|level| level.index).collect()
    }

    /// Whether the run has all pages of its depth.
    pub fn is_whole_level(&self) -> bool {
        self.levels.iter().all(|level| level.left.is_empty() && level.right.is_empty())
    }

    /// Replaces the run by `new`, after which the pages above it are the run. Above the root, that
    /// adds a level. One branch must not be [the whole level](Self::is_whole_level).
    pub fn rise(&mut self, new: Vec<Branch>) -> Result<Replaced, DbError> {
        let Level { pages: mut former, left, right, .. } = self.levels.pop().unwrap_or_default();
        let mut first_new = left.len();
        let mut all: Vec<Branch> = left.into_iter().chain(new).chain(right).collect();
        // An interior page needs two children, so a single one joins those of a neighbour.
        if all.len() == 1 {
            let depth = self.levels.len();
            if let Some(next) = self.take_next(depth)? {
                former.push(next.child);
                all.extend(self.open_interior(next)?);
            } else if let Some(previous) = self.take_previous(depth)? {
                former.insert(0, previous.child);
                all.splice(..0, self.open_interior(previous)?);
                first_new = all.len() - 1;
            }
        }
        assert!(all.len() > 1, "a level of one page is the root");
        Ok(Replaced { former, branches: all, first_new })
    }

    /// The opened pages above the run.
    pub fn into_upper_pages(self) -> impl Iterator<Item = u32> {
        self.levels.into_iter().flat_map(|level| level.pages)
    }

    /// Takes the branch to the page after the run at `depth`.
    fn take_next(&mut self, depth: usize) -> Result<Option<Branch>, DbError> {
        let Some(above) = depth.checked_sub(1) else { return Ok(None) };
        if self.levels[above].right.is_empty() {
            let Some(parent) = self.take_next(above)? else { return Ok(None) };
            self.levels[above].pages.push(parent.child);
            self.levels[above].right = self.open_interior(parent)?.into();
            self.levels[above].index = 0;
        } else {
            self.levels[above].index += 1;
        }
        Ok(self.levels[above].right.pop_front())
    }

    /// Takes the branch to the page before the run at `depth`.
    fn take_previous(&mut self, depth: usize) -> Result<Option<Branch>, DbError> {
        let Some(above) = depth.checked_sub(1) else { return Ok(None) };
        if self.levels[above].left.is_empty() {
            let Some(parent) = self.take_previous(above)? else { return Ok(None) };
            self.levels[above].pages.insert(0, parent.child);
            self.levels[above].left = self.open_interior(parent)?;
        }
        Ok(self.levels[above].left.pop())
    }

    fn open_interior(&self, branch: Branch) -> Result<Vec<Branch>, DbError> {
        let page = self.open(branch.child, false)?;
        Ok(branches(branch, &page))
    }

    fn open(&self, number: u32, is_leaf: bool) -> Result<Opened, DbError> {
        let page = Opened::read(self.pages, number)?;
        if page.shape != (Shape { is_leaf, has_rowids: self.has_rowids }) {
            return Err(self.pages.damaged(number, "does not fit its b-tree"));
        }
        Ok(page)
    }
}

/// The branches of the interior `page`, to which `own` leads.
fn branches(own: Branch, page: &Opened) -> Vec<Branch> {
    let dividers = std::iter::once(own.divider).chain(page.cells().map(|cell| cell[4..].to_vec()));
    dividers.zip(page.children()).map(|(divider, child)| Branch { divider, child }).collect()
}

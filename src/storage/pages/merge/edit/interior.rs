//! Numbers the leaves of drafts, and builds the interior pages that then differ.
//!
//! A page that overflows keeps its number, and as many of the edited children as fit, because those grow no further. With
//! `auto_vacuum`, each child that moves may cost a page of a pointer map. The other children are split into even parts.

use std::sync::Arc;

use super::cursor::{Below, Interior};
use super::draft::Draft;
use crate::pages::Format;
use crate::pages::builder::Builder;
use crate::pages::format::Shape;

/// A child of an interior page, and the divider before it.
#[derive(Clone, Copy)]
struct Branch<'b> {
    divider: &'b [u8],
    child: u32,
}

/// The pages of one tree that a transaction writes.
pub(super) struct Layout {
    /// For each draft, the number of each leaf.
    pub leaves: Vec<Vec<u32>>,
    pub interiors: Vec<(u32, Builder)>,
}

impl Layout {
    /// `interiors` lead to the former leaves of `drafts`. `allocate` gives an unused page.
    pub fn new(
        format: Format,
        interiors: &[Interior],
        drafts: &[Arc<Draft>],
        allocate: &mut dyn FnMut() -> u32,
    ) -> Self {
        let layout = Self { leaves: vec![Vec::new(); drafts.len()], interiors: Vec::new() };
        let shape = interiors[0].page.shape;
        let mut builder = LayoutBuilder { format, shape, interiors, drafts, allocate, layout };
        let Some((mut branches, _)) = builder.replace_children(&interiors[0], &[]) else {
            return builder.layout;
        };
        while builder.cut(&branches).len() > 1 {
            branches = builder.build(None, &branches, 0);
        }
        builder.build(Some(interiors[0].number), &branches, 0);
        builder.layout
    }
}

struct LayoutBuilder<'b, 'a> {
    format: Format,
    shape: Shape,
    interiors: &'b [Interior],
    drafts: &'b [Arc<Draft>],
    allocate: &'a mut dyn FnMut() -> u32,
    layout: Layout,
}

impl<'b> LayoutBuilder<'b, '_> {
    /// The new branches of a page that has `divider` before it, and the end of the changed ones; `None` if they are the
    /// former ones.
    fn replace_children(
        &mut self,
        interior: &'b Interior,
        divider: &'b [u8],
    ) -> Option<(Vec<Branch<'b>>, usize)> {
        let former = |place: usize| Branch {
            divider: place.checked_sub(1).map_or(divider, |before| interior.page.divider(before)),
            child: interior.page.child(place),
        };
        let (mut branches, mut next) = (Vec::new(), 0);
        for (place, below) in &interior.below {
            let own = former(*place);
            let new = match *below {
                Below::Leaf(draft, leaf) => self.number_leaves(draft, leaf),
                Below::Kept => continue,
                Below::Interior(at) => self.replace_interior(&self.interiors[at], own),
            };
            if !matches!(new[..], [only] if only.divider == own.divider) {
                branches.extend((next..*place).map(former).chain(new));
                next = place + 1;
            }
        }
        (next > 0).then(|| {
            let edited = branches.len();
            branches.extend((next..=interior.page.count()).map(former));
            (branches, edited)
        })
    }

    fn replace_interior(&mut self, interior: &'b Interior, own: Branch<'b>) -> Vec<Branch<'b>> {
        match self.replace_children(interior, own.divider) {
            Some((branches, edited)) => self.build(Some(interior.number), &branches, edited),
            None => vec![own],
        }
    }

    fn number_leaves(&mut self, number: usize, former: usize) -> Vec<Branch<'b>> {
        let draft = &self.drafts[number];
        let mut kept = Some(draft.former[former].page);
        let branches = draft.successors(former).iter().map(|leaf| {
            let child = kept.take().unwrap_or_else(&mut *self.allocate);
            self.layout.leaves[number].push(child);
            Branch { divider: &leaf.divider, child }
        });
        branches.collect()
    }

    /// Makes the pages for `branches`, the first with the number `kept`. Returns their own branches.
    fn build(
        &mut self,
        mut kept: Option<u32>,
        branches: &[Branch<'b>],
        edited: usize,
    ) -> Vec<Branch<'b>> {
        let parts = self.cut_after(branches, edited).into_iter().map(|part| {
            let mut page = Builder::new(self.format, self.shape);
            page.set_right_child(part[0].child);
            part[1..].iter().for_each(|branch| page.push_child(branch.divider, branch.child));
            let child = kept.take().unwrap_or_else(&mut *self.allocate);
            self.layout.interiors.push((child, page));
            Branch { divider: part[0].divider, child }
        });
        parts.collect()
    }

    /// As [`Self::cut`], but the first part also has those of the first `edited` branches that fit.
    fn cut_after<'p>(&self, branches: &'p [Branch<'b>], edited: usize) -> Vec<&'p [Branch<'b>]> {
        let even = self.cut(branches);
        let kept = self.count_fitting(&branches[..edited.min(branches.len() - 2)]);
        if kept <= even[0].len() {
            return even;
        }
        let (first, rest) = branches.split_at(kept);
        [vec![first], self.cut(rest)].concat()
    }

    /// How many of `branches` fit a page. The first one needs no cell.
    fn count_fitting(&self, branches: &[Branch<'_>]) -> usize {
        let room = self.format.usable_bytes - self.shape.header_bytes();
        let left = branches.iter().skip(1).scan(room, |room, branch| {
            *room = room.checked_sub(branch.divider.len() + 6)?;
            Some(())
        });
        branches.len().min(1 + left.count())
    }

    /// Cuts two or more `branches` into the fewest parts of equal length that fit a page each. Any
    /// three do, so no part has a single branch.
    fn cut<'p>(&self, branches: &'p [Branch<'b>]) -> Vec<&'p [Branch<'b>]> {
        let parts = |count: usize| {
            let start = |part: usize| part * branches.len() / count;
            (0..count).map(|part| &branches[start(part)..start(part + 1)]).collect::<Vec<_>>()
        };
        let fits = |parts: &Vec<&[Branch<'_>]>| {
            parts.iter().all(|part| self.count_fitting(part) == part.len())
        };
        (1..=branches.len() / 2).map(parts).find(fits).expect("three branches fit a page")
    }
}

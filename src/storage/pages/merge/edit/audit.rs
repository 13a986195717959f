//! Audits every page that edits produce, before it is written.
//!
//! An *edit* sets values in one row, or adds a row, directly in a leaf of a b-tree. A *draft* holds the new leaves that
//! replace some neighbouring *former* leaves after their edits. A *layout* gives those leaves their page numbers, and
//! has the new interior pages above them. A *divider* is the key in an interior page that separates two of its
//! children.
//!
//! The audit has its own decoder of pages and records. It compares the new pages with the former pages, and with the
//! values that the caller has given. It shares only the description of the table with the code that has built the
//! pages, and [`super::read_back`] checks that description.

mod records;

use std::sync::Arc;

use self::records::Row;
use super::Edit;
use super::cursor::Interior;
use super::draft::Draft;
use super::interior::Layout;
use super::tree::Tree;
use crate::pages::access::DEPTH_MAX;
use crate::pages::audit::{is_same_set, split_varint};

const MALFORMED: &str = "an edited page is malformed";

/// Checks that the leaves of `draft` have the same rows as the leaves `originals`, in the same order, except for the
/// `edits`. Every edit must be applied unless the draft lists it as declined, and nothing else may differ.
pub(super) fn check_draft(
    tree: &Tree,
    edits: &[Edit<'_>],
    originals: &[&[u8]],
    draft: &Draft,
) -> Result<(), &'static str> {
    let usable = originals.first().ok_or(MALFORMED)?.len();
    let rows: usize = draft.leaves.iter().map(|leaf| leaf.page.count() + 1).sum();
    let mut before = Rows::new(tree, usable, rows);
    for (former, page) in draft.former.iter().zip(originals) {
        before.read_branch(&former.divider, page, false).ok_or("a leaf is malformed")?;
    }
    let applied =
        draft.edits.clone().filter(|number| draft.declined.binary_search(number).is_err());
    let applied = applied.map(|number| &edits[number]);
    if draft.leaves.is_empty() {
        let is_right = !tree.adds && has_set(tree, &before.all, &before.all, applied);
        return if is_right { Ok(()) } else { Err("leaves that stay lack their edits") };
    }
    let mut after = Rows::new(tree, usable, rows);
    for leaf in &draft.leaves {
        after.read_branch(&leaf.divider, leaf.page.bytes(), true).ok_or(MALFORMED)?;
    }

    let (first, former_first) = (&draft.leaves[0].divider, &draft.former[0].divider);
    let may_differ =
        !tree.has_rowids() && !tree.adds && !first.is_empty() && !former_first.is_empty();
    if first != former_first && !may_differ || draft.leaves.len() < draft.former.len() {
        return Err("edited leaves do not fit between their neighbours");
    }
    if after.all.iter().any(|row| row.has_chain) != draft.has_chains {
        return Err("the overflow pages of edited leaves are not known");
    }
    let is_right = if tree.adds {
        let fence = Row::read(&draft.fence, false, usable);
        has_added(tree, (&before.all, &after.all), fence.as_ref(), applied)
    } else {
        has_set(tree, &before.all, &after.all, applied)
    };
    if is_right { Ok(()) } else { Err("edited leaves differ from their originals and their edits") }
}

fn has_set<'e>(
    tree: &Tree,
    before: &[Row<'_>],
    after: &[Row<'_>],
    edits: impl Iterator<Item = &'e Edit<'e>>,
) -> bool {
    let mut edits = edits.peekable();
    let is_right = |(old_row, new_row): (&Row<'_>, &Row<'_>)| match edits
        .next_if(|edit| old_row.has_key(edit.key))
    {
        Some(edit) => new_row.is_edited(old_row, &tree.fields, edit),
        None => new_row.cell == old_row.cell,
    };
    before.len() == after.len() && before.iter().zip(after).all(is_right) && edits.next().is_none()
}

fn has_added<'e>(
    tree: &Tree,
    (before, after): (&[Row<'_>], &[Row<'_>]),
    fence: Option<&Row<'_>>,
    mut edits: impl Iterator<Item = &'e Edit<'e>>,
) -> bool {
    let (mut before, mut follows_added) = (before.iter().peekable(), false);
    let mut previous: Option<&Row<'_>> = None;
    for row in after {
        let is_added = before.next_if(|old_row| old_row.cell == row.cell).is_none();
        let is_in_order = || previous.is_none_or(|last| last.precedes(row, tree.key_fields));
        if is_added && !edits.next().is_some_and(|edit| row.is_added(&tree.fields, edit))
            || (is_added || follows_added) && !is_in_order()
        {
            return false;
        }
        (previous, follows_added) = (Some(row), is_added);
    }
    let last = previous.filter(|_| follows_added).zip(fence);
    before.next().is_none()
        && edits.next().is_none()
        && last.is_none_or(|(last, fence)| last.precedes(fence, tree.key_fields))
}

/// The rows of consecutive *branches*. A branch is a leaf together with the divider before it.
struct Rows<'r> {
    has_rowids: bool,
    usable: usize,
    all: Vec<Row<'r>>,
}

impl<'r> Rows<'r> {
    fn new(tree: &Tree, usable: usize, capacity: usize) -> Self {
        Self { has_rowids: tree.has_rowids(), usable, all: Vec::with_capacity(capacity) }
    }

    /// Adds the rows of a leaf and of the divider before it. Returns `None` if they are malformed.
    fn read_branch(&mut self, divider: &'r [u8], whole: &'r [u8], is_new: bool) -> Option<()> {
        let (has_rowids, usable, first) = (self.has_rowids, self.usable, self.all.len());
        if !has_rowids && (first > 0 || !divider.is_empty()) {
            let row = Row::read(divider, false, usable).filter(|row| row.cell == divider)?;
            self.all.push(row);
        }
        let kind = if has_rowids { 13 } else { 10 };
        for_each_cell(whole, usable, (kind, is_new), |bytes| {
            let row = Row::read(bytes, has_rowids, usable)?;
            let length = row.cell.len();
            self.all.push(row);
            Some(length)
        })?;
        if has_rowids && first > 0 {
            let (bound, rest) = split_varint(divider)?;
            let between = self.all[first - 1].rowid..self.all[first].rowid;
            (rest.is_empty() && between.contains(&Some((bound as u64).cast_signed())))
                .then_some(())?;
        }
        Some(())
    }
}

/// Calls `visit` for each cell of a page, with the bytes from the start of that cell; `visit` returns the cell's
/// length. If the page `is_new`, its cells must be contiguous at its end, and its unused bytes must be zero. Returns
/// `None` if the page is malformed.
fn for_each_cell<'p>(
    whole: &'p [u8],
    usable: usize,
    (kind, is_new): (u8, bool),
    mut visit: impl FnMut(&'p [u8]) -> Option<usize>,
) -> Option<()> {
    let (page, reserved) = whole.split_at_checked(usable)?;
    let word = |offset: usize| usize::from(u16::from_be_bytes([page[offset], page[offset + 1]]));
    let header = if kind & 8 == 0 { 12 } else { 8 };
    let offsets = page[header..].as_chunks().0.get(..word(3))?;
    let (mut lowest, mut is_tight) = (usable, true);
    for offset in offsets {
        let start = usize::from(u16::from_be_bytes(*offset));
        is_tight &= start + visit(page.get(start..)?)?.max(4) == lowest;
        lowest = start;
    }
    let is_tidy = || {
        let gap = page.get(header + 2 * offsets.len()..lowest);
        is_tight
            && (word(1), word(5), page[7]) == (0, lowest, 0)
            && gap.is_some_and(|gap| {
                gap.iter().chain(reserved).fold(0, |bits, byte| bits | byte) == 0
            })
    };
    (page[0] == kind && !offsets.is_empty() && (!is_new || is_tidy())).then_some(())
}

/// A child page that the audit does not read, although it has read its parent. It comes with the divider before it.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Subtree<'s> {
    divider: &'s [u8],
    page: u32,
    depth: usize,
}

/// The upper part of a b-tree: the interior pages that the audit reads, from the root down, and the unread children
/// below them.
struct Top<'t> {
    /// The interior pages that are read, by their numbers, and whether each is new.
    pages: Vec<(u32, &'t [u8], bool)>,
    kind: u8,
    usable: usize,
    visited: Vec<u32>,
    subtrees: Vec<Subtree<'t>>,
}

impl<'t> Top<'t> {
    /// Walks the interior pages in `former`, whose first is the root. With a `layout`, that layout's new interior pages
    /// are read instead of the former pages with the same numbers.
    fn read(former: &'t [Interior], layout: Option<&'t Layout>) -> Option<Self> {
        let new = layout.iter().flat_map(|layout| &layout.interiors);
        let new = new.map(|(number, page)| (*number, page.bytes(), true));
        let mut pages: Vec<_> = new
            .chain(former.iter().map(|former| (former.number, former.page.bytes(), false)))
            .collect();
        pages.sort_by_key(|page| page.0);
        pages.dedup_by_key(|page| page.0);
        let root = former[0].page.bytes();
        let (visited, subtrees) = (Vec::new(), Vec::with_capacity(1024));
        let mut top = Self { pages, kind: root[0], usable: root.len(), visited, subtrees };
        top.visit(Subtree { divider: &[], page: former[0].number, depth: 0 })?;
        Some(top)
    }

    fn visit(&mut self, own: Subtree<'t>) -> Option<()> {
        let Ok(at) = self.pages.binary_search_by_key(&own.page, |page| page.0) else {
            self.subtrees.push(own);
            return Some(());
        };
        self.visited.push(own.page);
        let ((_, page, is_new), depth) = (self.pages[at], own.depth + 1);
        if depth >= DEPTH_MAX || self.visited.len() > self.pages.len() {
            return None;
        }
        let (kind, usable, mut divider) = (self.kind, self.usable, own.divider);
        for_each_cell(page, usable, (kind, is_new), |bytes| {
            let (child, rest) = bytes.split_first_chunk()?;
            self.visit(Subtree { divider, page: u32::from_be_bytes(*child), depth })?;
            divider = if kind & 1 == 0 {
                Row::read(rest, false, usable)?.cell
            } else {
                &rest[..rest.len() - split_varint(rest)?.1.len()]
            };
            Some(4 + divider.len())
        })?;
        self.visit(Subtree { divider, page: u32::from_be_bytes(*page[8..].first_chunk()?), depth })
    }
}

/// Checks that the tree leads to the same pages as before, except that each draft's new leaves replace its former
/// leaves. Also checks that the tree uses each of its former pages, and each newly allocated page in `lent`, exactly
/// once.
pub(super) fn check_layout(
    former: &[Interior],
    drafts: &[Arc<Draft>],
    layout: &Layout,
    lent: &[u32],
) -> Result<(), &'static str> {
    let before = Top::read(former, None).ok_or("an interior page is malformed")?;
    let after = Top::read(former, Some(layout)).ok_or(MALFORMED)?;
    let growth = after.subtrees[0].depth.checked_sub(before.subtrees[0].depth).ok_or(MALFORMED)?;
    let first_leaf = |(number, draft): (usize, &Arc<Draft>)| (draft.former[0].page, number);
    let mut first_leaves: Vec<_> = drafts.iter().enumerate().map(first_leaf).collect();
    first_leaves.sort_unstable();

    let (mut expected, mut rest) = (Vec::with_capacity(after.subtrees.len()), &before.subtrees[..]);
    let mut replaced = Vec::new();
    while let [first, others @ ..] = rest {
        let depth = first.depth + growth;
        let Ok(at) = first_leaves.binary_search_by_key(&first.page, |leaf| leaf.0) else {
            expected.push(Subtree { depth, ..*first });
            rest = others;
            continue;
        };
        let (draft, numbers) = (&drafts[first_leaves[at].1], &layout.leaves[first_leaves[at].1]);
        let read = draft.former.iter().map(|leaf| Subtree {
            divider: &leaf.divider,
            page: leaf.page,
            ..*first
        });
        let present = rest.split_off(..draft.former.len()).unwrap_or_default();
        let fence = rest.first().map_or(&[][..], |next| next.divider);
        if !present.iter().copied().eq(read)
            || fence != draft.fence
            || numbers.len() != draft.leaves.len()
        {
            return Err("edited leaves do not replace the ones that were read");
        }
        replaced.extend(present.iter().map(|leaf| leaf.page));
        let leaves = draft.leaves.iter().zip(numbers);
        expected.extend(leaves.map(|(leaf, page)| Subtree {
            divider: &leaf.divider,
            page: *page,
            depth,
        }));
    }

    let written: Vec<u32> = layout.interiors.iter().map(|page| page.0).collect();
    let unwritten: Vec<u32> =
        before.visited.iter().copied().filter(|page| !written.contains(page)).collect();
    let former_leaves: usize = drafts.iter().map(|draft| draft.former.len()).sum();
    if expected != after.subtrees || replaced.len() != former_leaves {
        Err("the interior pages do not lead to the edited leaves")
    } else if !is_same_set(&[&after.visited], &[&written, &unwritten])
        || !is_same_set(
            &[&after.visited, &layout.leaves.concat()],
            &[&before.visited, &replaced, lent],
        )
    {
        Err("a page is not referred to exactly once")
    } else {
        Ok(())
    }
}

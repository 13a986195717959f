//! Audits a patch that allocates pages, appends finished leaves to a b-tree (*places* them) or frees pages, before it
//! is written. It confirms three things:
//!
//! - The patch writes only pages that dotfill may write.
//! - Each page is still either referred to once or free.
//! - The pointer maps agree with that.
//!
//! The audit reads the pages both as the database has them and as the patch has them, with the decoder of
//! [`super::audit`]. So it shares no mistake with the code that has written them.
//!
//! A *trunk* is a page of the freelist that lists other free pages. A *pointer map* (or just *map*) is a page of an
//! `auto_vacuum` database that records the parent of each of the following pages. A *link* is one such entry. A *plan*
//! is the list of pages that `prune` has chosen to free.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::access::{Header, PAGE_COUNT, Pages};
use super::audit::{self, Kind, is_same_set};
use super::format::{parse_trunk, read_u32};
use crate::db::DbError;

/// The pages to which `page` refers, each with its kind.
fn references(pages: &Pages<'_>, page: u32, kind: Kind) -> Result<Vec<(u32, Kind)>, DbError> {
    let found = pages.inspect(page, |bytes| match kind {
        Kind::Node => node_references(page, bytes),
        Kind::Overflow => {
            read_u32(bytes, 0).map(|next| (next != 0).then_some((next, kind)).into_iter().collect())
        }
    })?;
    found.ok_or_else(|| pages.failed_audit("a page cannot be decoded"))
}

fn node_references(page: u32, bytes: &[u8]) -> Option<Vec<(u32, Kind)>> {
    let pointers = audit::pointers(page, bytes)?.into_iter();
    pointers.map(|(offset, kind)| Some((read_u32(bytes, offset)?, kind))).collect()
}

/// The audit of an allocation. It remembers the freelist and the header as they were before.
pub(super) struct Allocation {
    header: Header,
    /// The first trunks of the freelist, and the free pages that they list. Enough trunks are read to cover the
    /// allocation, or all of them if the freelist is shorter.
    free: Vec<u32>,
    next_trunk: u32,
}

impl Allocation {
    pub fn begin(pages: &Pages<'_>, count: usize) -> Result<Self, DbError> {
        let (free, next_trunk) = list_free_pages(pages, count)?;
        if !is_same_set(&[&free], &[&free]) {
            return Err(
                pages.damaged(pages.header.first_trunk, "begins a freelist that has a page twice")
            );
        }
        Ok(Self { header: pages.header, free, next_trunk })
    }

    /// Fails unless the `taken` pages are exactly those that have left the freelist or are new in the file.
    pub fn finish(self, pages: &Pages<'_>, taken: &[u32]) -> Result<(), DbError> {
        let (before, after) = (&self.header, &pages.header);
        let is_usable = |page: &u32| {
            *page != after.lock_page() && !(after.has_auto_vacuum && map_at(after, *page) == *page)
        };
        let added: Vec<u32> =
            (before.page_count + 1..=after.page_count).filter(is_usable).collect();
        let kept = (self.free.len() + added.len()).saturating_sub(taken.len());
        let (free, next_trunk) = list_free_pages(pages, kept)?;
        let is_sound = is_same_set(&[&self.free, &added], &[&free, taken])
            && next_trunk == self.next_trunk
            && after.free_count as usize + self.free.len()
                == before.free_count as usize + free.len()
            && pages.inspect(1, |first| read_u32(first, PAGE_COUNT))? == Some(after.page_count)
            && (after.page_count == before.page_count || added.last() == Some(&after.page_count));
        if is_sound {
            Ok(())
        } else {
            Err(pages.failed_audit("a new page is still free, or one is lost"))
        }
    }
}

/// Reads trunks until it has found `count` free pages, or the freelist ends. Returns those pages, and the next trunk.
fn list_free_pages(pages: &Pages<'_>, count: usize) -> Result<(Vec<u32>, u32), DbError> {
    let (mut listed, mut trunk) = (Vec::new(), pages.header.first_trunk);
    while listed.len() < count && trunk != 0 {
        let parsed = pages.inspect(trunk, parse_trunk)?;
        let (next, leaves) =
            parsed.ok_or_else(|| pages.damaged(trunk, "is not a valid page of the freelist"))?;
        listed.push(trunk);
        listed.extend(leaves);
        trunk = next;
    }
    Ok((listed, trunk))
}

fn targets(references: &[(u32, Kind)]) -> impl Iterator<Item = u32> {
    references.iter().map(|(page, _)| *page)
}

/// A page, and the five bytes that a pointer map must have for it.
type Link = (u32, [u8; 5]);

const FREE_ENTRY: [u8; 5] = [2, 0, 0, 0, 0];

/// The entries that the pointer maps need for the `references` of page `parent`, which is of this `kind`.
fn links(parent: u32, kind: Kind, references: &[(u32, Kind)]) -> impl Iterator<Item = Link> {
    let [a, b, c, d] = parent.to_be_bytes();
    references.iter().map(move |(page, child_kind)| {
        let role = match (kind, child_kind) {
            (Kind::Node, Kind::Overflow) => 3,
            (Kind::Overflow, _) => 4,
            (Kind::Node, Kind::Node) => 5,
        };
        (*page, [role, a, b, c, d])
    })
}

/// The number of the last pointer map at or before `page`.
fn map_at(header: &Header, page: u32) -> u32 {
    let span = header.usable_bytes / 5 + 1;
    let map = page.saturating_sub(2) / span * span + 2;
    if map == header.lock_page() { map + 1 } else { map }
}

/// The content that each changed pointer map must have after the transaction, by the number of its page.
#[derive(Debug)]
#[must_use]
pub(super) struct ExpectedMaps(BTreeMap<u32, Vec<u8>>);

impl ExpectedMaps {
    /// Reads the pointer maps before any of them is written, and applies the `changed` links to those copies.
    fn read(pages: &Pages<'_>, changed: impl Iterator<Item = Link>) -> Result<Self, DbError> {
        let mut maps = BTreeMap::new();
        for (page, entry) in changed.take_while(|_| pages.header.has_auto_vacuum) {
            let map = map_at(&pages.header, page);
            if page <= map {
                return Err(pages.failed_audit("a pointer map is used as another page"));
            }
            let bytes = match maps.entry(map) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(pages.read(map)?),
            };
            bytes.as_chunks_mut().0[(page - map - 1) as usize] = entry;
        }
        Ok(Self(maps))
    }

    /// Computes the expected pointer maps for a patch in which the b-tree pages `new` replace the pages `former`. Call
    /// it before any map is written.
    pub fn after_replacing(
        pages: &Pages<'_>,
        former: &[(u32, &[u8])],
        new: &[(u32, &[u8])],
    ) -> Result<Self, DbError> {
        let links_of = |nodes: &[(u32, &[u8])]| {
            let mut all = Vec::new();
            for (page, bytes) in nodes {
                let found = node_references(*page, bytes);
                let found = found.ok_or_else(|| pages.failed_audit("a page cannot be decoded"))?;
                all.extend(links(*page, Kind::Node, &found));
            }
            Ok::<_, DbError>(all)
        };
        let mut former = links_of(former)?;
        former.sort_unstable();
        Self::read(
            pages,
            links_of(new)?.into_iter().filter(|link| former.binary_search(link).is_err()),
        )
    }

    /// Fails unless the `written` maps are the expected ones, with the expected content.
    pub fn confirm(self, pages: &Pages<'_>, written: &[u32]) -> Result<(), DbError> {
        let mut is_sound = written.iter().all(|map| self.0.contains_key(map));
        for (map, expected) in &self.0 {
            is_sound &= pages.inspect(*map, |bytes| bytes == expected)?;
        }
        if is_sound { Ok(()) } else { Err(pages.failed_audit("a pointer map is wrong")) }
    }
}

/// The audit of appending leaves to b-trees. It remembers each tree's right edge (the path from its root to its last
/// leaf) as it was before.
pub(super) struct Placement {
    roots: Vec<u32>,
    /// The pages on the right edge of each tree: the path from its root to its last leaf.
    edges: Vec<u32>,
    /// The pages to which the pages in `edges` refer, in ascending order, each with its pointer-map entry.
    referred: Vec<Link>,
}

impl Placement {
    pub fn begin(pages: &Pages<'_>, roots: &[u32]) -> Result<Self, DbError> {
        let mut edges = Vec::new();
        let mut referred = Vec::new();
        let mut unread = roots.to_vec();
        while let Some(page) = unread.pop() {
            if edges.contains(&page) {
                return Err(pages.damaged(page, "is referred to twice"));
            }
            edges.push(page);
            let found = references(pages, page, Kind::Node)?;
            unread.extend(found.last().filter(|last| last.1 == Kind::Node).map(|last| last.0));
            referred.extend(links(page, Kind::Node, &found));
        }
        referred.sort_unstable();
        Ok(Self { roots: roots.to_vec(), edges, referred })
    }

    /// Checks the written pages, and returns the content that the pointer maps must have once the caller has updated
    /// them. `new` are the allocated pages, in ascending order.
    pub fn finish(
        self,
        pages: &Pages<'_>,
        new: &[u32],
        written: &[u32],
    ) -> Result<ExpectedMaps, DbError> {
        let changed: Vec<u32> =
            self.edges.iter().copied().filter(|page| written.contains(page)).collect();
        if !is_same_set(&[written], &[new, &changed]) {
            return Err(pages.failed_audit("a page is written twice, or without a reason"));
        }

        let is_ours = |page: &u32| new.binary_search(page).is_ok() || self.edges.contains(page);
        let mut unread: Vec<_> = self.roots.iter().map(|root| (*root, Kind::Node)).collect();
        let mut referred = Vec::new();
        while referred.len() <= self.referred.len() + new.len()
            && let Some((page, kind)) = unread.pop()
        {
            let found = references(pages, page, kind)?;
            referred.extend(links(page, kind, &found));
            unread.extend(found.into_iter().filter(|(page, _)| is_ours(page)));
        }
        let numbers = |links: &[Link]| links.iter().map(|link| link.0).collect::<Vec<_>>();
        if !is_same_set(&[&numbers(&referred)], &[&numbers(&self.referred), new]) {
            return Err(pages.failed_audit("a page is not referred to exactly once"));
        }
        let is_new = |link: &Link| self.referred.binary_search(link).is_err();
        ExpectedMaps::read(pages, referred.into_iter().filter(is_new))
    }
}

/// The byte offsets at which a leaf points to overflow pages, according to the audit's own decoder. The code that plans
/// to free the leaf must have found the same offsets with its decoder.
pub(super) fn chain_offsets(page: u32, leaf: &[u8]) -> Option<Vec<usize>> {
    Some(audit::pointers(page, leaf)?.into_iter().map(|(offset, _)| offset).collect())
}

/// The audit of freeing some pages of a b-tree. It remembers their parents as they were before.
pub(super) struct Release {
    header: Header,
    root: u32,
    /// For each page that was read, the pages to which it refers.
    parents: BTreeMap<u32, Vec<(u32, Kind)>>,
}

impl Release {
    /// Reads the `parents`, which must include each interior page that is freed, and each ancestor of a freed page.
    pub fn begin(
        pages: &Pages<'_>,
        root: u32,
        parents: impl Iterator<Item = u32>,
    ) -> Result<Self, DbError> {
        let parents = parents.map(|page| Ok((page, references(pages, page, Kind::Node)?)));
        Ok(Self { header: pages.header, root, parents: parents.collect::<Result<_, DbError>>()? })
    }

    /// Checks that exactly the `freed` pages have left the tree, and returns the content that the pointer maps must
    /// have once the caller has updated them. `freed` is in ascending order, and `chained` are the overflow pages that
    /// the plan has found. The audit does not read leaves or overflow pages again, which would take as long as the plan
    /// did; [`chain_offsets`] has checked the leaves.
    pub fn finish(
        self,
        pages: &Pages<'_>,
        freed: &[u32],
        chained: &[u32],
        written: &[u32],
    ) -> Result<ExpectedMaps, DbError> {
        let is_freed = |page: u32| freed.binary_search(&page).is_ok();
        let mut reached = vec![self.root];
        reached.extend(chained);
        for (page, before) in &self.parents {
            reached.extend(targets(before));
            let kept = targets(before).filter(|page| !is_freed(*page));
            let after =
                if is_freed(*page) { Vec::new() } else { references(pages, *page, Kind::Node)? };
            if !kept.eq(targets(&after)) {
                return Err(pages.failed_audit("a page is lost, or is both in use and free"));
            }
        }

        reached.sort_unstable();
        let is_reached = |page: &u32| reached.binary_search(page).is_ok();
        let mut later = reached.iter();
        if is_freed(self.root)
            || !self.parents.keys().all(is_reached)
            || !written.iter().all(|page| self.parents.contains_key(page))
            || !freed.iter().all(|page| later.any(|later_page| later_page == page))
        {
            return Err(pages.failed_audit("a page does not belong to the b-tree"));
        }
        check_freelist(pages, &self.header, freed)?;
        ExpectedMaps::read(pages, freed.iter().map(|page| (*page, FREE_ENTRY)))
    }
}

/// Confirms that the freelist consists of exactly the `freed` pages, on top of the former freelist that the header
/// `below` describes.
pub(super) fn check_freelist(
    pages: &Pages<'_>,
    below: &Header,
    freed: &[u32],
) -> Result<(), DbError> {
    let (listed, trunk) = list_free_pages(pages, freed.len())?;
    let is_sound = trunk == below.first_trunk
        && is_same_set(&[&listed], &[freed])
        && pages.header.page_count == below.page_count
        && pages.header.free_count as usize == below.free_count as usize + freed.len();
    if is_sound { Ok(()) } else { Err(pages.failed_audit("the freelist is broken")) }
}

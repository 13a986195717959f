//! Moves the pages of a b-tree that is no longer needed to the freelist. It does not overwrite the freed pages, except
//! to clear them under `secure_delete`.
//!
//! The work is divided into *steps* of one transaction each, and a step's *plan* lists the pages that it frees. A
//! subtree is *thin* if none of its interior pages can lose a further child. A *trunk* is a page of the freelist that
//! lists other free pages. A *pointer map* is a page of an `auto_vacuum` database that records the parents of other
//! pages.
//!
//! Each step cuts subtrees off the right side of the tree, which stays valid. A step writes the interior pages that
//! lose children, and new trunks of the freelist. In the end, each interior page has only two children, and
//! `DROP TABLE` frees that small rest.
//!
//! Only a leaf tells where its overflow pages are, so a step must read many leaves. It is therefore planned in a
//! snapshot, outside the write lock. Meanwhile the application's `REINDEX` could rewrite the tree without changing the
//! schema, and might even leave its interior pages as they were. So a plan is valid only if the WAL shows that none of
//! its pages has been written since. That also covers a page that `auto_vacuum` has moved, because `SQLite` then writes
//! the page's parent.

use std::collections::BTreeSet;

use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_128;

use super::access::{DEPTH_MAX, FIRST_TRUNK, FREE_COUNT, Header, Pages, Purpose, write_u32};
use super::builder::Builder;
use super::custody::{Release, chain_offsets};
use super::format::{Node, Pointer, Shape, parse_overflow};
use super::freelist::Trunk;
use super::patch::Patch;
use super::pointer_map::{self, CHILD, Entry};
use crate::db::{DbError, Sql};

/// The most pointer maps that one step writes, roughly. In a scattered tree, each freed page can be in a different map.
const MAPS_MAX: usize = 256;

/// One step of freeing a b-tree.
pub struct Pruning {
    tree: String,
    root: u32,
    /// The pages that the step frees. They are in ascending order once the plan is complete.
    freed: Vec<u32>,
    /// The interior pages that lose children but stay in the tree, each with its new content.
    rewritten: Vec<(u32, Builder)>,
    /// The hash of each interior page that was read, in ascending order of the pages.
    witnesses: Vec<(u32, u128)>,
    /// The overflow pages of the freed cells.
    chained: Vec<u32>,
    /// The number of pointer maps that have entries for the freed pages.
    map_count: usize,
    is_last: bool,
    /// The pages to write, once [`Self::prepare`] has made them.
    patch: Option<Patch>,
}

/// What is left of a subtree after the step has cut children off it.
#[derive(Default)]
struct Remains {
    /// All pages of the subtree, if it is thin.
    pages: Vec<u32>,
    rewritten: Vec<(u32, Builder)>,
    /// Whether the subtree is *thin*: none of its interior pages can lose a further child.
    is_thin: bool,
}

impl Pruning {
    /// Plans to free about `pages_max` pages of the b-tree named `tree`, which must belong to dotfill. `conn` must have
    /// an open transaction. Returns `None` if the tree cannot become smaller.
    pub fn plan(conn: &Connection, tree: &str, pages_max: usize) -> Result<Option<Self>, DbError> {
        Self::plan_without(conn, tree, pages_max, &mut |_| false)
    }

    /// Like [`Self::plan`], but other threads read the leaves. The callback `find_plain` gets page numbers in ascending
    /// order, and returns those that are leaves without overflow pages, as [`find_plain`](super::find_plain) does. The
    /// caller must treat every write since the earliest of those threads' snapshots as a write since the plan.
    pub fn plan_with_helpers<E: From<DbError>>(
        conn: &Connection,
        tree: &str,
        pages_max: usize,
        find_plain: impl FnOnce(&[u32]) -> Result<Vec<u32>, E>,
    ) -> Result<Option<Self>, E> {
        let mut unread = Vec::new();
        let hopeful = Self::plan_without(conn, tree, pages_max, &mut |leaf| {
            unread.push(leaf);
            true
        })?;
        unread.sort_unstable();
        let mut plain = find_plain(&unread)?;
        plain.sort_unstable();
        if plain == unread {
            return Ok(hopeful);
        }
        Ok(Self::plan_without(conn, tree, pages_max, &mut |leaf| {
            plain.binary_search(&leaf).is_ok()
        })?)
    }

    /// Plans the step. It does not read a leaf if `is_plain` says that the leaf has no overflow pages.
    fn plan_without(
        conn: &Connection,
        tree: &str,
        pages_max: usize,
        is_plain: &mut dyn FnMut(u32) -> bool,
    ) -> Result<Option<Self>, DbError> {
        let pages = Pages::open(conn, Purpose::Migrating)?;
        let root = pages.own_root(tree)?;
        let mut planner = Planner {
            pages: &pages,
            pages_max,
            is_plain,
            leaf_depth: None,
            freed: Vec::new(),
            witnesses: Vec::new(),
            chained: Vec::new(),
            maps: BTreeSet::new(),
        };
        let Remains { rewritten, is_thin: is_last, .. } = planner.thin(root, 1)?;

        let Planner { mut freed, mut witnesses, chained, maps, .. } = planner;
        freed.sort_unstable();
        witnesses.sort_unstable();
        if let Some(pair) = freed.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(pages.damaged(pair[0], "is referred to twice"));
        }
        let tree = tree.to_owned();
        Ok((!freed.is_empty()).then_some(Self {
            tree,
            root,
            freed,
            rewritten,
            witnesses,
            chained,
            map_count: maps.len(),
            is_last,
            patch: None,
        }))
    }

    /// Whether the step leaves only the few pages that no step can free.
    pub fn is_last(&self) -> bool {
        self.is_last
    }

    /// How many pages [`Self::apply`] reads.
    pub fn pages_read(&self) -> usize {
        self.witnesses.len() + self.map_count
    }

    /// Whether the step frees `page`, or a page below it.
    fn has_read(&self, page: u32) -> bool {
        self.freed.binary_search(&page).is_ok()
            || self.witnesses.binary_search_by_key(&page, |(number, _)| *number).is_ok()
    }

    /// Whether any of the `written` pages outdates the plan, because the step frees that page or a page below it.
    pub fn is_outdated_by(&self, written: &[u32]) -> bool {
        written.iter().any(|page| self.has_read(*page))
    }

    /// Frees the pages within a write transaction. `written` has every page that a commit has written
    /// since the plan's snapshot. Returns false, and writes nothing, if the tree has changed since
    /// the plan. After an error, the caller must roll back.
    pub fn apply(&self, conn: &Connection, written: &[u32]) -> Result<bool, DbError> {
        let pages = Pages::open(conn, Purpose::Migrating)?;
        if self.is_outdated_by(written)
            || pages.own_root(&self.tree)? != self.root
            || !pages.have_hashes(self.witnesses.iter().copied())?
        {
            return Ok(false);
        }

        match &self.patch {
            Some(patch) => patch.write_or(conn, || self.make_patch(conn)),
            None => self.make_patch(conn)?.write(&pages),
        }?;
        Ok(true)
    }

    /// Makes the pages that [`Self::apply`] writes, in the snapshot of the plan. Returns their total size in bytes.
    pub fn prepare(&mut self, conn: &Connection) -> Result<u64, DbError> {
        Ok(self.patch.insert(self.make_patch(conn)?).bytes())
    }

    fn make_patch(&self, conn: &Connection) -> Result<Patch, DbError> {
        let pages = Pages::open_for_patch(conn)?;
        let parents = self.witnesses.iter().map(|(page, _)| *page);
        let release = Release::begin(&pages, self.root, parents)?;
        // Clear the freed pages only under `secure_delete = ON`. `FAST`, which has the value 2, clears no free page.
        if conn.setting::<i64>("secure_delete")? == 1 {
            pages.expect_writes(self.freed.len() + self.rewritten.len());
            self.freed.iter().for_each(|page| pages.write(*page, &[]));
        }
        self.rewritten.iter().for_each(|(number, page)| pages.write(*number, page.bytes()));
        push_trunks(&pages, &pages.header, &self.freed)?;
        let rewritten: Vec<u32> = self.rewritten.iter().map(|(number, _)| *number).collect();
        let after = pages.reopen()?;
        let maps = release.finish(&after, &self.freed, &self.chained, &rewritten)?;
        if after.header.has_auto_vacuum {
            let entries = self.freed.iter().copied().map(Entry::free);
            let was_in_tree = |_, entry: Entry| {
                (entry.role == CHILD || entry.is_overflow()) && self.has_read(entry.parent)
            };
            maps.confirm(&after, &pointer_map::store(&after, entries, &was_in_tree)?)?;
        }
        Ok(pages.take_patch())
    }
}

/// Adds the `freed` pages to the start of the freelist, so that the lowest ones are reused first. `below` is the file's
/// header with the freelist as it was before.
pub(super) fn push_trunks(pages: &Pages<'_>, below: &Header, freed: &[u32]) -> Result<(), DbError> {
    let mut next = below.first_trunk;
    for members in freed.rchunks(Trunk::capacity(below)) {
        let mut trunk = Trunk::new(members);
        pages.write(trunk.page, &trunk.link(next, below));
        next = trunk.page;
    }

    let count = u32::try_from(freed.len()).expect("the pages are distinct");
    let mut first = pages.read(1)?;
    write_u32(&mut first, FIRST_TRUNK, next);
    write_u32(&mut first, FREE_COUNT, below.free_count.saturating_add(count));
    pages.write(1, &first);
    Ok(())
}

/// Adds the pages of the overflow chain that begins at `page` to `found`.
fn collect_chain(
    pages: &Pages<'_>,
    mut page: u32,
    length: u32,
    found: &mut Vec<u32>,
) -> Result<(), DbError> {
    for pages_after in (0..length).rev() {
        found.push(page);
        let next = pages.inspect(page, |bytes| parse_overflow(bytes, pages_after))?;
        page = next.ok_or_else(|| pages.damaged(page, "does not fit its overflow chain"))?;
    }
    Ok(())
}

struct Planner<'p> {
    pages: &'p Pages<'p>,
    pages_max: usize,
    is_plain: &'p mut dyn FnMut(u32) -> bool,
    /// The depth of the leaves, once a leaf without overflow pages has been read. Until then, the planner reads each
    /// leaf itself: if all leaves have overflow pages, other threads could save it no reads.
    leaf_depth: Option<usize>,
    freed: Vec<u32>,
    witnesses: Vec<(u32, u128)>,
    chained: Vec<u32>,
    /// The pointer maps of the freed pages.
    maps: BTreeSet<u32>,
}

/// What the planner needs from a page: a leaf's pointers to overflow pages, or all cells of an interior page.
enum Content {
    Chains(Vec<Pointer>),
    Interior(Builder),
}

impl Planner<'_> {
    /// Cuts children off the subtree at `number` until it is thin, or the step is large enough.
    fn thin(&mut self, number: u32, depth: usize) -> Result<Remains, DbError> {
        let pages = self.pages;
        let invalid = || pages.damaged(number, "does not fit its b-tree");
        // A damaged tree could name the same pages again and again.
        if depth > DEPTH_MAX || self.witnesses.len() > pages.header.page_count as usize {
            return Err(invalid());
        }
        let content =
            if self.leaf_depth == Some(depth) && pages.exists(number) && (self.is_plain)(number) {
                Content::Chains(Vec::new())
            } else {
                pages.inspect(number, |bytes| self.decode(number, bytes))?.ok_or_else(invalid)?
            };
        match content {
            Content::Interior(page) => self.thin_interior(number, page, depth),
            Content::Chains(chains) => {
                self.leaf_depth = self.leaf_depth.or(chains.is_empty().then_some(depth));
                let mut remains =
                    Remains { pages: vec![number], is_thin: true, ..Remains::default() };
                self.collect_chains(chains, &mut remains.pages)?;
                Ok(remains)
            }
        }
    }

    /// Decodes page `number` for the plan, and records the hash of an interior page. Returns `None` if the page is
    /// damaged.
    fn decode(&mut self, number: u32, bytes: &[u8]) -> Option<Content> {
        if !Shape::of(bytes[0])?.is_leaf {
            self.witnesses.push((number, xxh3_128(bytes)));
            let page = Builder::rebuild(self.pages.header.format(), number, bytes)?;
            return (page.count() > 0).then_some(Content::Interior(page));
        }
        let offsets = chain_offsets(number, bytes)?;
        let chains =
            if offsets.is_empty() { Vec::new() } else { Node::parse(number, bytes)?.pointers };
        chains.iter().map(|chain| chain.offset).eq(offsets).then_some(Content::Chains(chains))
    }

    fn thin_interior(
        &mut self,
        number: u32,
        mut page: Builder,
        depth: usize,
    ) -> Result<Remains, DbError> {
        let usable = self.pages.header.usable_bytes as usize;
        let count = page.count();
        let mut remains = Remains::default();
        while self.freed.len() < self.pages_max && self.maps.len() < MAPS_MAX {
            remains = self.thin(page.right_child(), depth + 1)?;
            if !remains.is_thin {
                break;
            }
            let divider = page.cell(page.count() - 1);
            self.collect_chains(divider.chain(page.bytes(), usable), &mut remains.pages)?;
            if page.count() == 1 {
                let left = self.thin(divider.child, depth + 1)?;
                remains.pages.extend(left.pages);
                remains.rewritten.extend(left.rewritten);
                remains.is_thin = left.is_thin;
                break;
            }
            self.free(std::mem::take(&mut remains).pages);
            page.pop_child();
        }

        remains.pages.push(number);
        if page.count() < count {
            remains.rewritten.push((number, page));
        }
        Ok(remains)
    }

    fn free(&mut self, pages: Vec<u32>) {
        let header = &self.pages.header;
        if header.has_auto_vacuum {
            let places = pages.iter().filter_map(|page| pointer_map::locate(header, *page));
            self.maps.extend(places.map(|(map, _)| map));
        }
        self.freed.extend(pages);
    }

    fn collect_chains(
        &mut self,
        chains: impl IntoIterator<Item = Pointer>,
        found: &mut Vec<u32>,
    ) -> Result<(), DbError> {
        let before = found.len();
        for chain in chains {
            collect_chain(self.pages, chain.page, chain.chain_pages.unwrap_or(0), found)?;
        }
        self.chained.extend(&found[before..]);
        Ok(())
    }
}

//! Checks the whole file in one snapshot: every page is either referred to once, or free.
//!
//! Unlike `PRAGMA quick_check`, this needs none of the application's functions, collations and
//! virtual tables. It also shows that [`crate::pages::format`] finds every pointer of this file.
//!
//! If the application writes too much for so long a snapshot, [`check_in_steps`] takes over.
//!
//! Short reads cannot find a page that is referred to twice, or never.

use super::walk::Cursor;
use super::{CHECKING, in_snapshot};
use crate::job::error::Result;
use crate::job::upkeep::Upkeep;
use crate::pages::access::{DEPTH_MAX, Header, Pages};
use crate::pages::freelist::Freelist;

/// The pages between two reports of progress, and the most of one short snapshot.
const STEP_PAGES: u32 = 128;

/// Checks in many short snapshots that the pages in use are well-formed and not free. Pages change
/// their owners between snapshots, so this cannot find one that has two owners, or none.
pub(super) fn check_in_steps(job: &mut Upkeep<'_>) -> Result<()> {
    let (mut cursor, mut freelist) = (Cursor::default(), Freelist::default());
    let used = in_snapshot(job.session.conn(), |pages| Ok(pages.header.used_count()))?;
    job.pace.stage(CHECKING, 0, used.into());
    // The application may append pages faster than a slow disk reads them.
    let mut pages_left = 2 * u64::from(used);
    while !cursor.is_at_end && pages_left > 0 {
        job.before_snapshot()?;
        let count = in_snapshot(job.session.conn(), |pages| {
            freelist.refresh(pages)?;
            let visited = cursor.list_pages(pages, &freelist, STEP_PAGES.into())?;
            let find_free = |list: &Freelist| visited.iter().find(|page| list.contains(**page));
            if find_free(&freelist).is_none() {
                return Ok(visited.len() as u64);
            }
            // With `auto_vacuum`, or beside another shrink, the copy may be out of date.
            freelist = Freelist::default();
            freelist.refresh(pages)?;
            let damaged = |page: &u32| pages.damaged(*page, "is both in use and free").into();
            find_free(&freelist).map(damaged).map_or(Ok(visited.len() as u64), Err)
        })?;
        job.pace.passed(count);
        pages_left = pages_left.saturating_sub(count.max(1));
    }
    Ok(())
}

/// Refuses a damaged file. `on_progress` gets the number of pages that are checked.
pub(super) fn check(pages: &Pages<'_>, on_progress: &dyn Fn(u32) -> Result<()>) -> Result<()> {
    let header = &pages.header;
    let seen = vec![0; header.page_count as usize / 64 + 1];
    let mut census = Census { pages, seen, count: 0, on_progress };

    let mut freelist = Freelist::default();
    freelist.refresh(pages)?;
    for page in freelist.pages().chain(pointer_maps(header)) {
        census.mark(page)?;
    }

    census.check_tree(1, Some(true), 1)?;
    for (_, root) in pages.roots_after(0, i64::MIN, u32::MAX)? {
        census.check_tree(root, None, 1)?;
    }

    match (1..=header.page_count).find(|page| pages.exists(*page) && !census.has_seen(*page)) {
        Some(page) => {
            let problem = format!("page {page} is neither in use nor free");
            let remedy = "if `PRAGMA integrity_check` reports only pages that are never used, \
                          VACUUM repairs the file; otherwise restore it from a backup";
            Err(pages.refusal(&problem, remedy).into())
        }
        None => Ok(()),
    }
}

/// The pages in which a file with `auto_vacuum` records the parent of every other page.
fn pointer_maps(header: &Header) -> impl Iterator<Item = u32> {
    let last = if header.has_auto_vacuum { header.page_count } else { 0 };
    let maps = (2..=last).step_by(header.usable_bytes as usize / 5 + 1);
    maps.map(|page| page + u32::from(page == header.lock_page()))
}

struct Census<'p> {
    pages: &'p Pages<'p>,
    /// One bit for each page.
    seen: Vec<u64>,
    count: u32,
    on_progress: &'p dyn Fn(u32) -> Result<()>,
}

impl Census<'_> {
    fn has_seen(&self, page: u32) -> bool {
        self.seen[page as usize / 64] & (1 << (page % 64)) != 0
    }

    fn mark(&mut self, page: u32) -> Result<()> {
        if !self.pages.exists(page) {
            return Err(self.pages.damaged(page, "is referred to, but does not exist").into());
        }
        if self.has_seen(page) {
            return Err(self.pages.damaged(page, "is referred to twice").into());
        }

        self.seen[page as usize / 64] |= 1 << (page % 64);
        self.count += 1;
        if self.count.is_multiple_of(STEP_PAGES) { (self.on_progress)(self.count) } else { Ok(()) }
    }

    /// Returns the depth of the leaves. `has_rowids` is the kind of the page's parent.
    fn check_tree(&mut self, page: u32, has_rowids: Option<bool>, depth: usize) -> Result<usize> {
        self.mark(page)?;
        let (node, _) = self.pages.read_node(page)?;
        if depth > DEPTH_MAX || has_rowids.is_some_and(|expected| expected != node.has_rowids) {
            return Err(self.pages.damaged(page, "does not fit its b-tree").into());
        }

        let mut leaf_depth = None;
        for pointer in node.pointers {
            if let Some(length) = pointer.chain_pages {
                self.check_chain(pointer.page, length)?;
                continue;
            }
            let found = self.check_tree(pointer.page, Some(node.has_rowids), depth + 1)?;
            if *leaf_depth.get_or_insert(found) != found {
                return Err(self.pages.damaged(page, "has children of different depths").into());
            }
        }
        Ok(leaf_depth.unwrap_or(depth))
    }

    fn check_chain(&mut self, mut page: u32, length: u32) -> Result<()> {
        for pages_after in (0..length).rev() {
            self.mark(page)?;
            page = self.pages.read_overflow(page, pages_after)?.0;
        }
        Ok(())
    }
}

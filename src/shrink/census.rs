//! Checks the whole file in one snapshot: every page is either referred to once, or free.
//!
//! Unlike `PRAGMA quick_check`, this needs none of the application's functions, collations and
//! virtual tables. It also shows that [`crate::pages::format`] finds every pointer of this file.

use crate::job::error::Result;
use crate::pages::access::{DEPTH_MAX, Header, Pages};
use crate::pages::freelist::Freelist;

/// The pages between two reports of progress.
const REPORT_PAGES: u32 = 1024;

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
        Some(page) => Err(pages.damaged(page, "is neither in use nor free").into()),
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
        if self.count.is_multiple_of(REPORT_PAGES) {
            (self.on_progress)(self.count)
        } else {
            Ok(())
        }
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

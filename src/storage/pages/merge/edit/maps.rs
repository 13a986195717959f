//! Records the parents of the pages that a splice adds or moves, in a file with `auto_vacuum`.

use super::cursor::Interior;
use crate::db::DbError;
use crate::pages::access::Pages;
use crate::pages::format::Node;
use crate::pages::pointer_map::{self, Entry};

/// `parents` are the written pages that refer to others. Returns the written maps.
pub(super) fn record_parents(
    pages: &Pages<'_>,
    former: &[Interior],
    parents: &[(u32, &[u8])],
    allocated: &[u32],
) -> Result<Vec<u32>, DbError> {
    let former = former.iter().flat_map(|one| Entry::below(one.number, &one.page.node));
    let mut former: Vec<Entry> = former.collect();
    former.sort_unstable();

    let mut entries = Vec::new();
    for (number, bytes) in parents {
        let node = Node::parse(*number, bytes);
        let node = node.ok_or_else(|| pages.failed_audit("a new page cannot be decoded"))?;
        entries
            .extend(Entry::below(*number, &node).filter(|new| former.binary_search(new).is_err()));
    }
    let may_replace = |new: Entry, old: Entry| {
        old.role == new.role || old.is_free() && allocated.binary_search(&old.page).is_ok()
    };
    pointer_map::store(pages, entries, &may_replace)
}

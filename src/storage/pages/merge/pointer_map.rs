//! Brings the [pointer maps](crate::pages::pointer_map) up to date after a merge.

use crate::db::DbError;
use crate::pages::access::Pages;
use crate::pages::pointer_map::{CHILD, Entry, store};

/// Records what the `written` pages refer to, and which pages are `freed`. The parent of each of
/// those must have been among the `former` pages, which are in ascending order.
pub(super) fn update(
    pages: &Pages<'_>,
    former: &[u32],
    written: &[u32],
    freed: &[u32],
) -> Result<(), DbError> {
    let mut entries: Vec<Entry> = freed.iter().copied().map(Entry::free).collect();
    for parent in written {
        entries.extend(Entry::below(*parent, &pages.read_node(*parent)?.0));
    }
    let may_replace = |new: Entry, old: Entry| {
        old.role == if new.is_free() { CHILD } else { new.role }
            && former.binary_search(&old.parent).is_ok()
    };
    store(pages, entries, &may_replace).map(drop)
}

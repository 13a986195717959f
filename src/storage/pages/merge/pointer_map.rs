//! Updates the pointer maps, in which a file with `auto_vacuum` records the parent of every page.
//!
//! A map has five bytes for each of the pages that follow it: a kind, and the number of the parent.

use std::collections::BTreeMap;

use crate::db::DbError;
use crate::pages::access::{Header, Pages, write_u32};
use crate::pages::format::read_u32;

const ENTRY_BYTES: usize = 5;
const FREE: u8 = 2;
const FIRST_OVERFLOW: u8 = 3;
const CHILD: u8 = 5;

struct Entry {
    page: u32,
    offset: usize,
    kind: u8,
    parent: u32,
}

/// Records what the `written` pages refer to, and which pages are `freed`. The parent of each of
/// those must have been among the `former` pages, which are in ascending order.
pub(super) fn update(
    pages: &Pages<'_>,
    former: &[u32],
    written: &[u32],
    freed: &[u32],
) -> Result<(), DbError> {
    let mut maps = BTreeMap::<u32, Vec<Entry>>::new();
    let mut add = |page, kind, parent| {
        let place = locate(&pages.header, page);
        let (map, offset) = place.ok_or_else(|| pages.damaged(page, "is a pointer map"))?;
        maps.entry(map).or_default().push(Entry { page, offset, kind, parent });
        Ok::<_, DbError>(())
    };
    for parent in written {
        for pointer in pages.read_node(*parent)?.0.pointers {
            let kind = if pointer.chain_pages.is_some() { FIRST_OVERFLOW } else { CHILD };
            add(pointer.page, kind, *parent)?;
        }
    }
    freed.iter().try_for_each(|page| add(*page, FREE, 0))?;

    for (map, entries) in maps {
        let original = pages.read(map)?;
        let mut bytes = original.clone();
        for Entry { page, offset, kind, parent } in entries {
            let former_kind = if kind == FREE { CHILD } else { kind };
            let former_parent = read_u32(&original, offset + 1).unwrap_or(0);
            if original[offset] != former_kind || former.binary_search(&former_parent).is_err() {
                return Err(pages.damaged(page, "has a wrong entry in its pointer map"));
            }
            bytes[offset] = kind;
            write_u32(&mut bytes, offset + 1, parent);
        }
        if bytes != original {
            pages.write(map, bytes)?;
        }
    }
    Ok(())
}

/// The map that has the entry of `page`, and the offset in it; `None` if the page has no entry.
fn locate(header: &Header, page: u32) -> Option<(u32, usize)> {
    let map = page - page.checked_sub(2)? % (header.usable_bytes / 5 + 1);
    let map = map + u32::from(map == header.lock_page());
    Some((map, ENTRY_BYTES * page.checked_sub(map + 1)? as usize))
}

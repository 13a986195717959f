//! Writes the pointer maps, in which a file with `auto_vacuum` records the parent of every page.
//!
//! A map has five bytes for each of the pages that follow it: a role, and the number of the parent.
//! `SQLite` relies on those when it moves a page, so a wrong entry would damage the file later.

use std::collections::BTreeMap;

use super::access::{Header, Pages, write_u32};
use super::format::{Node, read_u32};
use crate::db::DbError;

const ENTRY_BYTES: usize = 5;
const FREE: u8 = 2;
const FIRST_OVERFLOW: u8 = 3;
const LATER_OVERFLOW: u8 = 4;
pub(super) const CHILD: u8 = 5;

/// What a map says about one page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    pub page: u32,
    pub role: u8,
    pub parent: u32,
}

impl Entry {
    pub fn free(page: u32) -> Self {
        Self { page, role: FREE, parent: 0 }
    }

    /// The entry of the page that follows `parent` in an overflow chain.
    pub fn later_overflow(page: u32, parent: u32) -> Self {
        Self { page, role: LATER_OVERFLOW, parent }
    }

    /// The entries of the pages to which the b-tree page `parent` refers.
    pub fn below(parent: u32, node: &Node) -> impl Iterator<Item = Self> {
        node.pointers.iter().map(move |pointer| {
            let role = if pointer.chain_pages.is_some() { FIRST_OVERFLOW } else { CHILD };
            Self { page: pointer.page, role, parent }
        })
    }

    pub fn is_free(self) -> bool {
        self.role == FREE
    }

    pub fn is_overflow(self) -> bool {
        [FIRST_OVERFLOW, LATER_OVERFLOW].contains(&self.role)
    }
}

/// Stores `entries`, and returns the maps that it has written. The file counts as damaged unless
/// `may_replace` accepts each new entry with the one that the map has had.
pub(super) fn store(
    pages: &Pages<'_>,
    entries: impl IntoIterator<Item = Entry>,
    may_replace: &dyn Fn(Entry, Entry) -> bool,
) -> Result<Vec<u32>, DbError> {
    let mut maps = BTreeMap::<u32, Vec<(usize, Entry)>>::new();
    for entry in entries {
        let place = locate(&pages.header, entry.page);
        let (map, offset) = place.ok_or_else(|| pages.damaged(entry.page, "is a pointer map"))?;
        maps.entry(map).or_default().push((offset, entry));
    }

    let mut written = Vec::new();
    for (map, entries) in maps {
        let original = pages.read(map)?;
        let mut bytes = original.clone();
        for (offset, new) in entries {
            let parent = read_u32(&original, offset + 1).unwrap_or(0);
            if !may_replace(new, Entry { role: original[offset], parent, ..new }) {
                return Err(pages.damaged(new.page, "has a wrong entry in its pointer map"));
            }
            bytes[offset] = new.role;
            write_u32(&mut bytes, offset + 1, new.parent);
        }
        if bytes != original {
            pages.write(map, &bytes);
            written.push(map);
        }
    }
    Ok(written)
}

/// The map that has the entry of `page`, and the offset in it; `None` if the page has no entry.
pub(super) fn locate(header: &Header, page: u32) -> Option<(u32, usize)> {
    let map = page - page.checked_sub(2)? % (header.usable_bytes / 5 + 1);
    let map = map + u32::from(map == header.lock_page());
    Some((map, ENTRY_BYTES * page.checked_sub(map + 1)? as usize))
}

//! Arranges the freelist of a file with `auto_vacuum`, so that `incremental_vacuum` keeps pages in order.
//!
//! The freelist is a chain of *trunks*: free pages that list other free pages, which are called the trunk's *leaves*.
//!
//! `SQLite` moves the last page of the file first. It moves that page into the first trunk page that will stay in the
//! file, and that trunk's first leaf then becomes the trunk. So a table's pages stay in ascending order only if that
//! trunk lists its pages in descending order.

use super::access::{FIRST_TRUNK, Header, Pages, write_u32};
use super::audit::is_same_set;
use super::format::read_u32;
use super::freelist::{encode_trunk, read_trunk};
use crate::db::DbError;

/// Finds the first trunk that has *places*, which are free pages that will stay in the file and so can receive moved
/// pages. Sorts those places, and returns their number. Returns `None` if no page has to move. After an error, the
/// caller must roll back.
pub fn sort_next_places(pages: &Pages<'_>) -> Result<Option<usize>, DbError> {
    let last_page = last_page_after_vacuum(&pages.header);
    // `link` is the page and the byte offset of the pointer to `trunk`.
    let (mut link, mut trunk) = ((1, FIRST_TRUNK), pages.header.first_trunk);
    for _ in 0..pages.header.free_count {
        if trunk == 0 {
            break;
        }
        let (next, members) = read_members(pages, trunk)?;
        let (mut places, others): (Vec<u32>, Vec<u32>) =
            members.iter().partition(|page| **page <= last_page);
        if places.is_empty() {
            (link, trunk) = ((trunk, 0), next);
            continue;
        }

        places.sort_unstable_by(|left, right| right.cmp(left));
        if places != members {
            let first = write_trunk(pages, &places, write_trunk(pages, &others, next));
            let mut bytes = pages.read(link.0)?;
            write_u32(&mut bytes, link.1, first);
            pages.write(link.0, &bytes);
            check_trunks(pages, link, &members, next)?;
            pages.flush()?;
        }
        return Ok(Some(places.len()));
    }
    Ok(None)
}

/// The last page that the file will have, computed as `SQLite` does. A wrong result would only spoil the order of the
/// pages.
fn last_page_after_vacuum(header: &Header) -> u32 {
    let entries = header.usable_bytes / 5;
    let after_last_map = header.page_count.saturating_sub(2) % (entries + 1);
    let maps = header.free_count.saturating_add(entries - after_last_map) / entries;
    let last = header.page_count.saturating_sub(header.free_count).saturating_sub(maps);
    let loses_lock_page = last < header.lock_page() && header.lock_page() < header.page_count;
    last.saturating_sub(loses_lock_page.into())
}

/// Reads `trunk`. Returns the number of the next trunk, and a list of `trunk` itself followed by the free pages that it
/// lists.
fn read_members(pages: &Pages<'_>, trunk: u32) -> Result<(u32, Vec<u32>), DbError> {
    let (next, mut members) = read_trunk(pages, trunk)?;
    members.insert(0, trunk);
    Ok((next, members))
}

/// Writes a trunk for `members` with the successor `next`, and returns its page. Without members, it returns `next`.
fn write_trunk(pages: &Pages<'_>, members: &[u32], next: u32) -> u32 {
    let Some((trunk, leaves)) = members.split_first() else { return next };
    pages.write(*trunk, &encode_trunk(next, leaves));
    *trunk
}

/// Follows the chain of trunks from the pointer at `link` (a page and a byte offset) to the trunk `end`. Fails unless
/// the trunks before `end`, with the pages that they list, are exactly the `expected` pages.
pub(super) fn check_trunks(
    pages: &Pages<'_>,
    link: (u32, usize),
    expected: &[u32],
    end: u32,
) -> Result<(), DbError> {
    let mut trunk = pages.inspect(link.0, |bytes| read_u32(bytes, link.1))?.unwrap_or(0);
    let mut listed = Vec::new();
    while listed.len() < expected.len() {
        let (next, members) = read_members(pages, trunk)?;
        listed.extend(members);
        trunk = next;
    }
    let is_sound = trunk == end && is_same_set(&[&listed], &[expected]);
    if is_sound { Ok(()) } else { Err(pages.failed_audit("the freelist is broken")) }
}

//! Finds unused pages for a [patch](super::patch): first those of the freelist, and then those after the end of the file.
//!
//! The freelist is a chain of *trunks*, which are free pages that list other free pages.
//!
//! Only the numbers of the pages are needed, so the allocated pages are not read. `SQLite` itself enforces
//! `max_page_count` when they are written.

use super::access::{FIRST_TRUNK, FREE_COUNT, PAGE_COUNT, Pages, write_u32};
use super::custody::Allocation;
use super::freelist::{encode_trunk, read_trunk};
use super::pointer_map::{self, Entry};
use crate::db::DbError;

/// The highest page number that the file format allows.
const PAGE_MAX: u32 = u32::MAX - 1;

/// Allocates `count` pages, which the caller must write. Returns a view of the database after the allocation, and the
/// allocated page numbers in ascending order. With `auto_vacuum`, the pointer maps list the allocated pages as free.
pub(super) fn allocate<'c>(
    before: &Pages<'c>,
    count: usize,
) -> Result<(Pages<'c>, Vec<u32>), DbError> {
    if count == 0 {
        return Ok((before.reopen()?, Vec::new()));
    }
    let audit = Allocation::begin(before, count)?;
    let mut taken = Vec::with_capacity(count);
    let first_trunk = take_free_pages(before, count, &mut taken)?;
    let free_count = u32::try_from(taken.len()).ok();
    let free_count = free_count
        .and_then(|taken| before.header.free_count.checked_sub(taken))
        .filter(|left| (*left == 0) == (first_trunk == 0))
        .ok_or_else(|| before.damaged(1, "has a wrong number of free pages"))?;

    let header = &before.header;
    let (mut last, mut maps) = (header.page_count, Vec::new());
    while taken.len() < count {
        if last == PAGE_MAX {
            return Err(before.refusal("it has as many pages as SQLite allows", "delete some rows"));
        }
        last += 1;
        if last != header.lock_page() {
            if is_map(before, last) { &mut maps } else { &mut taken }.push(last);
        }
    }
    taken.sort_unstable();

    let mut first = before.read(1)?;
    write_u32(&mut first, PAGE_COUNT, last);
    write_u32(&mut first, FIRST_TRUNK, first_trunk);
    write_u32(&mut first, FREE_COUNT, free_count);
    before.write(1, &first);
    let after = before.grow_to(last)?;
    if header.has_auto_vacuum {
        for map in maps {
            after.write(map, &[]);
        }
        // The last pointer map may still have entries for pages that were once removed from the file.
        let is_unused = |_, entry: Entry| entry.is_free() || entry.page > header.page_count;
        pointer_map::store(&after, taken.iter().copied().map(Entry::free), &is_unused)?;
    }
    audit.finish(&after, &taken)?;
    Ok((after, taken))
}

pub(super) fn is_map(pages: &Pages<'_>, page: u32) -> bool {
    pages.header.has_auto_vacuum && pointer_map::locate(&pages.header, page).is_none()
}

/// Moves pages from the top of the freelist to `taken`, until that has `count` of them. Returns the first trunk page
/// that stays in the freelist.
fn take_free_pages(pages: &Pages<'_>, count: usize, taken: &mut Vec<u32>) -> Result<u32, DbError> {
    let mut trunk = pages.header.first_trunk;
    while trunk != 0 && taken.len() < count {
        let (next, mut leaves) = read_trunk(pages, trunk)?;
        let wanted = count - taken.len();
        if wanted > leaves.len() {
            taken.extend(leaves.into_iter().chain([trunk]));
            trunk = next;
            continue;
        }
        // The lowest pages are taken first. Consecutive pages are checkpointed together, and low ones leave the end of
        // the file free.
        leaves.sort_unstable();
        taken.extend(leaves.drain(..wanted));
        pages.write(trunk, &encode_trunk(next, &leaves));
    }
    Ok(trunk)
}

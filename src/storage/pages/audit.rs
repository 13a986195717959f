//! Audits a transaction that moves pages, before the pages are written. It compares the pages as the database has them
//! with the pages as the patch has them.
//!
//! `shrink` has checked beforehand that each page of the file is either referred to exactly once or free. The audit
//! shows that the transaction preserves this, and changes nothing but pointers. It has its own decoder of pages, so
//! that it does not repeat a mistake of the code that moves them.
//!
//! The *claims* are the transaction's own list of what it changes. A *trunk* is a page of the freelist that lists other
//! free pages.

use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Node,
    Overflow,
}

/// A used page that the transaction writes. The page keeps its number if `from` equals `to`.
#[derive(Clone, Copy, Debug)]
pub struct Move {
    pub from: u32,
    pub to: u32,
    pub kind: Kind,
}

/// The changes that a transaction claims to make. The audit compares the pages with them.
#[derive(Debug, Default)]
pub struct Claims {
    /// The written pages, which always include page 1.
    pub moves: Vec<Move>,
    /// The moved pages that are roots of b-trees, so that `sqlite_schema` refers to them.
    pub roots: Vec<u32>,
    /// The trunks of the freelist that the transaction removes, and those that it adds. A changed trunk is in both
    /// lists.
    pub old_trunks: Vec<u32>,
    pub new_trunks: Vec<u32>,
}

/// A callback that reads a page, without its reserved bytes.
type Read<'r, E> = &'r dyn Fn(u32) -> Result<Vec<u8>, E>;

pub struct Audit<'c> {
    claims: &'c Claims,
    lock_page: u32,
    /// For each entry of `claims.moves`, the content that its page had before the transaction.
    originals: Vec<Vec<u8>>,
    before: FreeSpace,
}

impl<'c> Audit<'c> {
    /// Reads the pages that the `claims` concern. Call this before the first write.
    pub fn begin<E>(claims: &'c Claims, lock_page: u32, read: Read<'_, E>) -> Result<Self, E> {
        let originals =
            claims.moves.iter().map(|moved| read(moved.from)).collect::<Result<_, E>>()?;
        Ok(Self {
            claims,
            lock_page,
            originals,
            before: FreeSpace::read(&claims.old_trunks, read)?,
        })
    }

    /// Compares the written pages with the claims, and returns the problem if there is one. Call this after the last
    /// write.
    pub fn finish<E>(
        mut self,
        written: &[u32],
        read: Read<'_, E>,
    ) -> Result<Option<&'static str>, E> {
        let Claims { moves, roots, new_trunks, .. } = self.claims;
        let relocated = moves.iter().filter(|moved| moved.from != moved.to);
        let (sources, places): (Vec<u32>, Vec<u32>) =
            relocated.map(|moved| (moved.from, moved.to)).unzip();
        let place_of = sources.iter().copied().zip(places.iter().copied()).collect();

        let mut redirected = roots.clone();
        for (moved, mut expected) in moves.iter().zip(std::mem::take(&mut self.originals)) {
            let actual = read(moved.to)?;
            if moved.from == 1 {
                // These bytes of the file's header hold the page count and the freelist's start and size. They may
                // change, and are checked separately below.
                expected[28..40].copy_from_slice(&actual[28..40]);
            }
            match redirect(&mut expected, *moved, &place_of) {
                Some(pages) if expected == actual => redirected.extend(pages),
                _ => return Ok(Some("a page differs from its original")),
            }
        }

        let stored: Vec<u32> = moves.iter().map(|moved| moved.to).collect();
        Ok(if !is_same_set(&[&redirected], &[&sources]) {
            Some("a moved page is not referred to exactly once")
        } else if !is_same_set(&[written], &[&stored, new_trunks]) {
            Some("a page is written twice, or without a reason")
        } else {
            self.compare_free_space(&FreeSpace::read(new_trunks, read)?, &sources, &places)
        })
    }

    fn compare_free_space(
        &self,
        after: &FreeSpace,
        sources: &[u32],
        places: &[u32],
    ) -> Option<&'static str> {
        let (before, Claims { old_trunks, new_trunks, .. }) = (&self.before, self.claims);
        let removed = (after.page_count..before.page_count).map(|page| page + 1);
        let removed: Vec<u32> = removed.filter(|page| *page != self.lock_page).collect();

        if after.page_count > before.page_count
            || after.page_count == self.lock_page
            || after.free_count as usize + removed.len() != before.free_count as usize
        {
            Some("the header has a wrong count")
        } else if !is_same_set(&[&before.free, sources], &[&after.free, places, &removed]) {
            Some("a page is lost, or is both in use and free")
        } else if sorted(&[&before.links, new_trunks]) != sorted(&[&after.links, old_trunks]) {
            Some("the chain of the freelist is broken")
        } else {
            None
        }
    }
}

/// The free pages according to the file's header and some trunks of the freelist.
struct FreeSpace {
    page_count: u32,
    free_count: u32,
    /// The numbers of the trunks that were read, and of the pages that they list.
    free: Vec<u32>,
    /// The numbers of the trunks to which the header and the read trunks point.
    links: Vec<u32>,
}

impl FreeSpace {
    fn read<E>(trunks: &[u32], read: Read<'_, E>) -> Result<Self, E> {
        let header = words(&read(1)?[28..40]);
        let (mut free, mut links) = (Vec::new(), vec![header[1]]);
        for trunk in trunks {
            let page = read(*trunk)?;
            let start = words(&page[..8]);
            links.push(start[0]);
            // If the trunk's count does not fit its page, add the impossible page number 0, which makes the audit fail.
            free.extend(page[8..].get(..4 * start[1] as usize).map_or(vec![0], words));
            free.push(*trunk);
        }
        Ok(Self { page_count: header[0], free_count: header[2], free, links })
    }
}

fn words(bytes: &[u8]) -> Vec<u32> {
    bytes.as_chunks().0.iter().map(|word| u32::from_be_bytes(*word)).collect()
}

#[expect(clippy::stable_sort_primitive, reason = "it merges the sorted runs of the trunks")]
fn sorted(parts: &[&[u32]]) -> Vec<u32> {
    let mut all = parts.concat();
    all.sort();
    all
}

/// Whether `left` and `right` list the same pages, and list no page twice. Each side is the concatenation of its
/// slices.
pub(crate) fn is_same_set(left: &[&[u32]], right: &[&[u32]]) -> bool {
    let left = sorted(left);
    left.is_sorted_by(|page, next_page| page < next_page) && left == sorted(right)
}

/// Rewrites each pointer in `page` that refers to a moved page, so that it refers to the new place. Returns the former
/// numbers of those moved pages.
fn redirect(page: &mut [u8], moved: Move, place_of: &BTreeMap<u32, u32>) -> Option<Vec<u32>> {
    let offsets = match moved.kind {
        Kind::Node => pointer_offsets(moved.from, page)?,
        Kind::Overflow => vec![0],
    };

    let mut redirected = Vec::new();
    for offset in offsets {
        let pointer = page.get_mut(offset..)?.first_chunk_mut()?;
        if let Some((source, place)) = place_of.get_key_value(&u32::from_be_bytes(*pointer)) {
            *pointer = place.to_be_bytes();
            redirected.push(*source);
        }
    }
    Some(redirected)
}

/// The byte offsets of the pointers to other pages in b-tree page `number`, in key order.
pub(crate) fn pointer_offsets(number: u32, page: &[u8]) -> Option<Vec<usize>> {
    Some(pointers(number, page)?.into_iter().map(|(offset, _)| offset).collect())
}

/// As [`pointer_offsets`], but each offset comes with the kind of the page that it points to.
pub(crate) fn pointers(number: u32, page: &[u8]) -> Option<Vec<(usize, Kind)>> {
    let base = if number == 1 { 100 } else { 0 };
    let header: &[u8; 8] = page.get(base..)?.first_chunk()?;
    let (is_table, is_interior) = (header[0] & 1 != 0, header[0] & 8 == 0);
    let child_bytes = if is_interior { 4 } else { 0 };
    let cell_count = usize::from(u16::from_be_bytes([header[3], header[4]]));

    let mut offsets = Vec::new();
    for cell in page.get(base + 8 + child_bytes..)?.as_chunks().0.get(..cell_count)? {
        let cell = usize::from(u16::from_be_bytes(*cell));
        if is_interior {
            offsets.push((cell, Kind::Node));
        }
        if is_table && is_interior {
            continue;
        }
        let (payload, rest) = split_varint(page.get(cell + child_bytes..)?)?;
        if let Some(local) = bytes_before_overflow(payload, page.len(), is_table) {
            let rest = if is_table { split_varint(rest)?.1 } else { rest };
            offsets.push((page.len() - rest.len() + local, Kind::Overflow));
        }
    }
    offsets.extend(is_interior.then_some((base + 8, Kind::Node)));
    Some(offsets)
}

/// How many bytes of a payload stay in its cell. Returns `None` if the payload needs no overflow page.
#[inline]
pub(crate) fn bytes_before_overflow(
    payload: usize,
    usable: usize,
    is_table: bool,
) -> Option<usize> {
    // A payload of this size fits into its cell even on the smallest page.
    if payload <= 94 {
        return None;
    }
    let fraction = |of_255: usize| (usable - 12) * of_255 / 255 - 23;
    let most = if is_table { usable - 35 } else { fraction(64) };
    (payload > most).then(|| {
        let full_pages = (payload - fraction(32)) / (usable - 4);
        Some(payload - full_pages * (usable - 4))
            .filter(|left| *left <= most)
            .unwrap_or(fraction(32))
    })
}

#[expect(clippy::inline_always, reason = "a call costs more than a short varint")]
#[inline(always)]
pub(crate) fn split_varint(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let digit = |byte: &u8| usize::from(byte % 0x80);
    match bytes {
        [only @ ..0x80, rest @ ..] => Some((digit(only), rest)),
        [high, low @ ..0x80, rest @ ..] => Some((digit(high) << 7 | digit(low), rest)),
        [high, middle, low @ ..0x80, rest @ ..] => {
            Some((digit(high) << 14 | digit(middle) << 7 | digit(low), rest))
        }
        [highest, high, middle, low @ ..0x80, rest @ ..] => {
            Some((digit(highest) << 21 | digit(high) << 14 | digit(middle) << 7 | digit(low), rest))
        }
        _ => split_long_varint(bytes),
    }
}

fn split_long_varint(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let continued = bytes.iter().take(8).take_while(|byte| **byte >= 0x80).count();
    let (last, rest) = bytes[continued..].split_first()?;
    let high = bytes[..continued].iter().fold(0, |sum, byte| sum << 7 | usize::from(byte - 0x80));
    Some((high << if continued == 8 { 8 } else { 7 } | usize::from(*last), rest))
}

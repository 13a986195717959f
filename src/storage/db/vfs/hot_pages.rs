//! Keeps in memory the pages of a temporary file that are written again and again.
//!
//! `SQLite` gives an automatic index, a list for `IN` or the rows of an `UPDATE .. FROM` a cache of 2 MB, which no pragma
//! changes. Beyond it, each row in a random order writes a page. Sorted runs and loaded tables are written in order, and
//! take no memory here.
//!
//! All files of the process share one budget. A page stays until its file is closed or truncated: for random keys, no
//! other choice of pages would save more.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::db::threads;

/// The page size of `SQLite`'s temporary b-trees. A write of any other size goes to the file.
const PAGE_BYTES: u64 = 4096;
/// How often a page goes to the file before it may stay in memory.
const COLD_WRITES: u8 = 2;
/// The budget, unless an eighth of the process's memory limit is less.
const BYTES_MAX: u64 = 48 << 20;

static FREE_PAGES: LazyLock<AtomicU64> = LazyLock::new(|| {
    let bytes = threads::memory_limit().map_or(BYTES_MAX, |limit| BYTES_MAX.min(limit / 8));
    AtomicU64::new(bytes / PAGE_BYTES)
});

/// Pages that are newer than their file, by their offsets.
pub(super) struct HotPages {
    pages: BTreeMap<u64, Box<[u8]>>,
    /// How often each page was written out of order, up to [`COLD_WRITES`].
    writes: Vec<u8>,
    /// Where the last write has ended.
    end: u64,
    free_pages: &'static AtomicU64,
}

impl Default for HotPages {
    fn default() -> Self {
        Self::with_budget(&FREE_PAGES)
    }
}

/// The bytes that a page at `start` shares with `length` bytes at `offset`: their places in the page, and in the others.
#[expect(clippy::cast_possible_truncation, reason = "places in buffers")]
fn overlap(start: u64, offset: u64, length: usize) -> [std::ops::Range<usize>; 2] {
    let shared = start.max(offset)..(start + PAGE_BYTES).min(offset + length as u64);
    [start, offset].map(|first| (shared.start - first) as usize..(shared.end - first) as usize)
}

/// The offsets of the pages that have any of `length` bytes at `offset`.
fn pages_at(offset: u64, length: usize) -> std::ops::Range<u64> {
    offset / PAGE_BYTES * PAGE_BYTES..offset + length as u64
}

impl HotPages {
    fn with_budget(free_pages: &'static AtomicU64) -> Self {
        Self { pages: BTreeMap::new(), writes: Vec::new(), end: 0, free_pages }
    }

    /// Sees every write. Returns true if the file need not get it.
    pub fn write(&mut self, data: &[u8], offset: u64) -> bool {
        let is_in_order = std::mem::replace(&mut self.end, offset + data.len() as u64) == offset;
        let is_page = data.len() as u64 == PAGE_BYTES && offset.is_multiple_of(PAGE_BYTES);
        for (start, page) in self.pages.range_mut(pages_at(offset, data.len())) {
            let [to, from] = overlap(*start, offset, data.len());
            page[to].copy_from_slice(&data[from]);
            if is_page {
                return true;
            }
        }
        let is_kept = is_page
            && !is_in_order
            && self.count_write(offset)
            && self.free_pages.try_update(Relaxed, Relaxed, |free| free.checked_sub(1)).is_ok();
        if is_kept {
            self.pages.insert(offset, data.into());
        }
        is_kept
    }

    /// Returns whether the page at `offset` has had its cold writes.
    fn count_write(&mut self, offset: u64) -> bool {
        let Ok(number) = usize::try_from(offset / PAGE_BYTES) else { return false };
        if self.writes.len() <= number {
            self.writes.resize(number + 1, 0);
        }
        let is_hot = self.writes[number] == COLD_WRITES;
        self.writes[number] += u8::from(!is_hot);
        is_hot
    }

    /// Whether one of its pages has all of these bytes.
    pub fn has(&self, offset: u64, length: usize) -> bool {
        let wanted = pages_at(offset, length);
        wanted.end - wanted.start <= PAGE_BYTES && self.pages.contains_key(&wanted.start)
    }

    /// Overwrites those bytes of `to` that it has.
    pub fn read(&self, to: &mut [u8], offset: u64) {
        for (start, page) in self.pages.range(pages_at(offset, to.len())) {
            let [from, within] = overlap(*start, offset, to.len());
            to[within].copy_from_slice(&page[from]);
        }
    }

    pub fn truncate(&mut self, bytes: u64) {
        let removed = self.pages.split_off(&bytes);
        self.free_pages.fetch_add(removed.len() as u64, Relaxed);
        self.writes.truncate(usize::try_from(bytes / PAGE_BYTES).unwrap_or(usize::MAX));
        if let Some((start, page)) = self.pages.iter_mut().next_back() {
            let kept = usize::try_from(bytes - start).unwrap_or(usize::MAX);
            page.iter_mut().skip(kept).for_each(|byte| *byte = 0);
        }
    }
}

impl Drop for HotPages {
    fn drop(&mut self) {
        self.free_pages.fetch_add(self.pages.len() as u64, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pages_that_are_written_out_of_order_stay_and_only_within_the_budget() {
        static FREE: AtomicU64 = AtomicU64::new(6);
        let mut hot = HotPages::with_budget(&FREE);
        let mut reaching_the_file = |pages: &[u64]| {
            pages.iter().filter(|page| !hot.write(&[7; 4096], *page * PAGE_BYTES)).count()
        };
        assert_eq!(reaching_the_file(&(0..100).collect::<Vec<_>>()), 100);
        let scattered = [9, 7, 5, 3, 1, 8, 6, 4, 2, 0];
        assert_eq!([(); 4].map(|()| reaching_the_file(&scattered)), [10, 10, 4, 4]);

        hot.truncate(6 * PAGE_BYTES - 1);
        assert_eq!(FREE.load(Relaxed), 3);
        assert!(!hot.write(&[1, 2], 5 * PAGE_BYTES - 1));
        let (mut first, mut last) = ([9; 3], [9; 3]);
        hot.read(&mut first, 5 * PAGE_BYTES - 1);
        hot.read(&mut last, 6 * PAGE_BYTES - 2);
        assert_eq!((first, last), ([9, 2, 7], [7, 0, 9]));
        drop(hot);
        assert_eq!(FREE.load(Relaxed), 6);
    }
}

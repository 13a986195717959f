//! Remembers which pages dotfill has written to a WAL. Its checkpoints also copy the application's pages, which must not
//! count as bytes that dotfill writes.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// How many more copies of each page count, as two bitmaps for every 64 pages: at least one, and two. A page can be due
/// twice, because the writer may write it again while a checkpoint is copying its earlier frame.
#[derive(Default)]
pub(super) struct OwnPages(Mutex<BTreeMap<u32, [u64; 2]>>);

impl OwnPages {
    /// The pages of the WAL at `path`, which all connections of this process share.
    pub fn of(path: &CStr) -> Arc<Self> {
        static OPEN: Mutex<BTreeMap<CString, Weak<OwnPages>>> = Mutex::new(BTreeMap::new());
        let mut open = OPEN.lock();
        open.retain(|_, pages| pages.strong_count() > 0);
        let pages = open.get(path).and_then(Weak::upgrade).unwrap_or_default();
        open.insert(path.to_owned(), Arc::downgrade(&pages));
        pages
    }

    /// Takes one write to the WAL. The header of a frame begins with the number of its page.
    pub fn note_write(&self, data: &[u8]) {
        let is_header = data.len() == super::gather::FRAME_HEADER_BYTES;
        let Some(number) = data.first_chunk().filter(|_| is_header) else { return };
        let (page, mut blocks) = (u32::from_be_bytes(*number), self.0.lock());
        let ([once, twice], bit) = (blocks.entry(page / 64).or_default(), 1 << (page % 64));
        *twice |= *once & bit;
        *once |= bit;
    }

    /// Records that a checkpoint copies the page at `offset`. Returns whether dotfill has written that page.
    pub fn take(&self, offset: i64, page_bytes: i64) -> bool {
        let Ok(page) = u32::try_from(offset / page_bytes.max(1) + 1) else { return false };
        let (bit, mut blocks) = (1 << (page % 64), self.0.lock());
        let Some([once, twice]) = blocks.get_mut(&(page / 64)) else { return false };
        let is_own = *once & bit != 0;
        *once &= !bit | *twice;
        *twice &= !bit;
        if *once == 0 {
            blocks.remove(&(page / 64));
        }
        is_own
    }
}

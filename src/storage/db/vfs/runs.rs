//! Lets a checkpoint copy a *run* of consecutive pages with one write, and usually with one read. This module knows the
//! WAL's format, and nothing of `SQLite`'s C interface.
//!
//! A *checkpoint* copies pages from the WAL into the database file. A *frame* is one version of one page in the WAL.
//!
//! A checkpoint's writes cannot be buffered and made later, because `SQLite` would ignore an error of the last buffered
//! write. So they are made early instead: when `SQLite` writes the first page of a run, the other pages are written
//! with it.
//!
//! # Invariants
//! - A page is written early only from its newest frame, and only if this checkpoint may copy that frame. Every snapshot
//!   then reads the page from the WAL, and `SQLite` is about to copy it too.
//! - `SQLite`'s own write of a page is skipped only if the file has already received the same bytes.
//! - Once a write of several pages has failed, all pages are written singly. `LiteFS` accepts only writes of single
//!   pages.

use std::cell::Cell;
use std::ffi::c_int;

use super::gather::{FRAME_HEADER_BYTES, Sink};
use super::wal::{Copyable, frame_offset};

/// A write ends at a multiple of this size, so that the operating system can cache it in one piece.
const BLOCK_BYTES: usize = 64 << 10;
/// A checkpoint syncs the database each time it has copied so much. After a long read it may copy several GiB, and one sync
/// of those would keep the disk busy for a second, during which the application could read no page that is not cached.
const UNSYNCED_BYTES_MAX: usize = 48 << 20;

/// A callback that reads from the WAL: it fills a buffer from the given offset.
pub(super) type ReadWal<'r> = &'r mut dyn FnMut(&mut [u8], i64) -> Result<(), c_int>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    page: u32,
    /// The WAL frame that holds the page. Frames are numbered from 0.
    frame: u32,
}

/// The state of one checkpoint.
pub(super) struct Runs {
    /// The pages that may be written early, in the order in which `SQLite` copies them.
    sources: Vec<Source>,
    /// The position in `sources` of the next page that `SQLite` will read.
    next: usize,
    /// The positions in `sources` of the pages that `content` holds.
    held: std::ops::Range<usize>,
    content: Vec<u8>,
    is_written: bool,
    unsynced_bytes: usize,
}

impl Runs {
    pub fn new(wal: &Copyable) -> Self {
        let all = wal.pages.iter().zip(wal.frames.start..);
        let mut sources: Vec<_> = all.map(|(page, frame)| Source { page: *page, frame }).collect();
        sources.sort_unstable();
        sources.dedup_by(|newer, kept| {
            let is_same = newer.page == kept.page;
            kept.frame = if is_same { newer.frame } else { kept.frame };
            is_same
        });
        sources.retain(|source| {
            wal.frames.contains(&source.frame) && (1..=wal.page_count).contains(&source.page)
        });
        Self {
            sources,
            next: 0,
            held: 0..0,
            content: Vec::new(),
            is_written: false,
            unsynced_bytes: 0,
        }
    }

    /// Counts a page of so many `bytes` that `SQLite` has copied. Returns whether the caller must sync the database now.
    pub fn is_sync_due_after(&mut self, bytes: usize) -> bool {
        self.unsynced_bytes = (self.unsynced_bytes + bytes) % UNSYNCED_BYTES_MAX;
        self.unsynced_bytes == 0
    }

    /// Handles `SQLite`'s read of one page from the WAL. Returns false if the caller must fill `to` itself.
    pub fn read(&mut self, to: &mut [u8], offset: i64, wal: ReadWal<'_>) -> bool {
        let (at, page_bytes) = (self.next, to.len());
        let offset_of = |source: &Source| frame_offset(source.frame, page_bytes);
        if self.sources.get(at).map(offset_of)
            != offset.checked_sub_unsigned(FRAME_HEADER_BYTES as u64)
        {
            return false;
        }
        self.next += 1;
        // If loading fails, `SQLite`'s own read will report the error.
        if !self.held.contains(&at) && self.load(at, page_bytes, wal) != Ok(true) {
            return false;
        }
        to.copy_from_slice(&self.content[(at - self.held.start) * page_bytes..][..page_bytes]);
        true
    }

    /// Reads the run that begins at position `first`. Returns false if the run has only one page, or if a frame holds
    /// another page than expected.
    fn load(&mut self, first: usize, page_bytes: usize, wal: ReadWal<'_>) -> Result<bool, c_int> {
        (self.held, self.is_written) = (0..0, false);
        let block_pages = (BLOCK_BYTES / page_bytes).max(1);
        let rest = &self.sources[first..];
        let room = block_pages - (rest[0].page as usize - 1) % block_pages;
        let follows = |(source, page): &(&Source, u32)| source.page == *page;
        let run = &rest[..rest.iter().zip(rest[0].page..).take(room).take_while(follows).count()];
        if run.len() < 2 {
            return Ok(false);
        }

        let frame_bytes = FRAME_HEADER_BYTES + page_bytes;
        self.content.resize(block_pages * frame_bytes, 0);
        let mut end = 0;
        for adjacent in run.chunk_by(|source, next| source.frame + 1 == next.frame) {
            let start = end;
            let frames = &mut self.content[start..][..adjacent.len() * frame_bytes];
            wal(frames, frame_offset(adjacent[0].frame, page_bytes))?;
            for (source, header) in adjacent.iter().zip((start..).step_by(frame_bytes)) {
                if !self.content[header..].starts_with(&source.page.to_be_bytes()) {
                    return Ok(false);
                }
                self.content.copy_within(header + FRAME_HEADER_BYTES..header + frame_bytes, end);
                end += page_bytes;
            }
        }
        self.held = first..first + run.len();
        Ok(true)
    }

    /// Handles `SQLite`'s write of one `page` to the database file. Sets `is_refused` if a run cannot be written.
    pub fn write(
        &mut self,
        page: &[u8],
        offset: i64,
        file: Sink<'_>,
        is_refused: &Cell<bool>,
    ) -> Result<(), c_int> {
        let Some(at) = self.next.checked_sub(1).filter(|position| self.held.contains(position))
        else {
            return file(page, offset);
        };
        let rest = &self.content[..self.held.len() * page.len()];
        let rest = &rest[(at - self.held.start) * page.len()..];
        let place = u64::from(self.sources[at].page - 1) * page.len() as u64;
        if place != offset.unsigned_abs() || !rest.starts_with(page) {
            return file(page, offset);
        }
        if self.is_written || file(rest, offset).is_ok() {
            self.is_written = true;
            return Ok(());
        }
        is_refused.set(true);
        self.sources.clear();
        self.held = 0..0;
        file(page, offset)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    const PAGE: usize = 4096;
    const IO_ERROR: c_int = 10;

    /// A checkpoint that may copy the first `safe` frames, which have these `pages`. Each frame is filled with its number
    /// plus one.
    struct Checkpoint<'c> {
        pages: &'c [u32],
        safe: u32,
        page_count: u32,
        /// The most pages that the file accepts in one write.
        write_pages_max: usize,
    }

    impl Checkpoint<'_> {
        /// For each page that `SQLite` copies, the frame that it takes the page from.
        fn copied(&self) -> BTreeMap<u32, u32> {
            let mut newest: BTreeMap<_, _> = self.pages.iter().copied().zip(0..).collect();
            newest.retain(|page, frame| *frame < self.safe && *page <= self.page_count);
            newest
        }

        /// Returns the frame that each page of the file has got, and the number of writes.
        fn run(&self) -> (BTreeMap<u32, u32>, usize) {
            let mut wal = vec![0; 32];
            for (page, filler) in self.pages.iter().zip(1..) {
                wal.extend(page.to_be_bytes());
                wal.extend([filler; FRAME_HEADER_BYTES - 4 + PAGE]);
            }
            let read_wal = &mut |to: &mut [u8], at: i64| {
                to.copy_from_slice(&wal[at.try_into().expect("an offset")..][..to.len()]);
                Ok(())
            };
            let (mut file, mut writes) = (BTreeMap::new(), 0);
            let write_file = &mut |data: &[u8], at: i64| {
                writes += 1;
                if data.len() > self.write_pages_max * PAGE {
                    return Err(IO_ERROR);
                }
                let first = u32::try_from(at).expect("an offset") / 4096 + 1;
                for (content, page) in data.chunks(PAGE).zip(first..) {
                    assert_eq!(content, [content[0]; PAGE]);
                    file.insert(page, u32::from(content[0]) - 1);
                }
                Ok(())
            };

            let (pages, page_count) = (self.pages.to_vec(), self.page_count);
            let mut runs = Runs::new(&Copyable { frames: 0..self.safe, pages, page_count });
            for (page, frame) in self.copied() {
                let (mut content, offset) = ([0; PAGE], frame_offset(frame, PAGE) + 24);
                if !runs.read(&mut content, offset, read_wal) {
                    read_wal(&mut content, offset).expect("a page");
                }
                let place = i64::from(page - 1) * 4096;
                runs.write(&content, place, write_file, &Cell::new(false)).expect("written");
            }
            (file, writes)
        }
    }

    #[test]
    fn a_long_checkpoint_syncs_in_equal_steps_with_any_page_size() {
        for page_bytes in [512, PAGE, 1 << 16] {
            let mut runs = Runs::new(&Copyable { frames: 0..0, pages: Vec::new(), page_count: 0 });
            let copied = (page_bytes..=100 << 20).step_by(page_bytes);
            let synced: Vec<usize> =
                copied.filter(|_| runs.is_sync_due_after(page_bytes)).collect();
            assert_eq!(synced, [48 << 20, 96 << 20]);
        }
    }

    #[test]
    fn consecutive_pages_share_a_write_until_the_file_refuses_one() {
        let pages: Vec<u32> = (20..=40).chain(1..20).collect();
        for (write_pages_max, writes) in [(16, 3), (1, 41)] {
            let checkpoint =
                Checkpoint { pages: &pages, safe: 40, page_count: 40, write_pages_max };
            assert_eq!(checkpoint.run(), (checkpoint.copied(), writes));
        }
    }

    proptest! {
        #[test]
        fn the_file_gets_exactly_what_sqlite_copies(
            commits in prop::collection::vec((1..40_u32, 1..24_u32), 1..10),
            (safe, page_count, write_pages_max) in (0..200_u32, 1..70_u32, 1..30_usize),
        ) {
            let pages: Vec<u32> = commits.iter().flat_map(|(first, count)| *first..first + count).collect();
            let checkpoint = Checkpoint { pages: &pages, safe, page_count, write_pages_max };
            prop_assert_eq!(checkpoint.run().0, checkpoint.copied());
        }
    }
}

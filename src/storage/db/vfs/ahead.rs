//! Reads ahead in a file that is being read in order, forwards or backwards, so that a scan makes one system call for
//! eight pages. Knows nothing of `SQLite`'s C interface; the caller says when bytes may have changed.

use std::ffi::c_int;

/// How much is read at once. More is wasted at the end of each short snapshot, and saves little.
const WINDOW_BYTES: usize = 33 << 10;
/// Smaller reads are of headers, and larger ones gain nothing.
const PAGE_BYTES: std::ops::RangeInclusive<usize> = 512..=WINDOW_BYTES / 3;
/// Places that are followed at once. After page splits, a scan alternates between old pages and new ones.
const STREAMS: usize = 4;
/// Reads in order after which a stream reads ahead.
const RUN_MIN: u32 = 2;

/// Fills a buffer from an offset of the real file; returns `SQLite`'s result code, which is 0 for success.
pub(super) type ReadFile<'s> = &'s mut dyn FnMut(&mut [u8], i64) -> c_int;

/// One place in the file.
#[derive(Debug, Default)]
struct Stream {
    /// The offset of its last read, and how many of its reads came in order.
    last: i64,
    run: u32,
    /// The offset of `bytes`, while these are valid.
    start: Option<i64>,
    bytes: Vec<u8>,
}

impl Stream {
    fn held(&self, offset: i64, length: usize) -> Option<&[u8]> {
        self.bytes.get(usize::try_from(offset - self.start?).ok()?..)?.get(..length)
    }

    /// Whether a read at `offset` continues it, in either direction. It may skip a page or two.
    fn is_continued(&self, offset: i64, length: usize) -> bool {
        (1..4 * length as u64).contains(&offset.abs_diff(self.last))
    }
}

/// The streams of one file, the most recently used first.
#[derive(Debug, Default)]
pub(super) struct Ahead([Stream; STREAMS]);

impl Ahead {
    /// Reads as `source` would.
    pub(super) fn read(&mut self, to: &mut [u8], offset: i64, source: ReadFile<'_>) -> c_int {
        let length = to.len();
        if !PAGE_BYTES.contains(&length) {
            return source(to, offset);
        }
        let holds = self.0.iter().position(|stream| stream.held(offset, length).is_some());
        let found = holds.or_else(|| self.0.iter().position(|it| it.is_continued(offset, length)));
        self.0[..=found.unwrap_or(STREAMS - 1)].rotate_right(1);
        let stream = &mut self.0[0];
        stream.run = found.map_or(0, |_| stream.run.saturating_add(1));
        let is_backwards = offset < std::mem::replace(&mut stream.last, offset);
        if holds.is_none() && stream.run >= RUN_MIN {
            stream.bytes.resize(WINDOW_BYTES, 0);
            let before = if is_backwards { WINDOW_BYTES - length } else { 0 };
            let start = offset.saturating_sub_unsigned(before as u64).max(0);
            stream.start = (source(&mut stream.bytes, start) == 0).then_some(start);
            // The file ends within the window, or a page there cannot be read. Only the page asked for may fail.
            stream.run *= u32::from(stream.start.is_some());
        }
        let Some(bytes) = stream.held(offset, length) else { return source(to, offset) };
        to.copy_from_slice(bytes);
        0
    }

    /// Drops what was read ahead of these bytes, because they change.
    pub(super) fn forget_within(&mut self, changed: std::ops::Range<i64>) {
        for stream in &mut self.0 {
            stream.start.take_if(|start| {
                *start < changed.end
                    && changed.start < start.saturating_add_unsigned(WINDOW_BYTES as u64)
            });
        }
    }

    /// Drops what was read ahead, because the file may have changed.
    pub(super) fn forget(&mut self) {
        self.0.iter_mut().for_each(|stream| stream.start = None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: usize = 4096;
    const SHORT_READ: c_int = 522;

    /// A file whose pages are filled with their numbers, and which counts its reads.
    struct Disk(Vec<u8>, usize);

    impl Disk {
        fn new(pages: u8) -> Self {
            Self((0..pages).flat_map(|number| [number; PAGE]).collect(), 0)
        }

        fn page(&mut self, ahead: &mut Ahead, number: u8) -> Result<u8, c_int> {
            let mut page = [0; PAGE];
            let code = ahead.read(&mut page, i64::from(number) * 4096, &mut |to, at| {
                self.1 += 1;
                let at = usize::try_from(at).expect("an offset");
                self.0
                    .get(at..at + to.len())
                    .map(|from| to.copy_from_slice(from))
                    .map_or(SHORT_READ, |()| 0)
            });
            assert_eq!(page, [page[0]; PAGE]);
            if code == 0 { Ok(page[0]) } else { Err(code) }
        }
    }

    #[test]
    fn two_scans_in_turns_get_their_pages_from_few_reads() {
        let (mut disk, mut ahead) = (Disk::new(250), Ahead::default());
        for number in (10..108).flat_map(|number| [number, number + 120]) {
            assert_eq!(disk.page(&mut ahead, number), Ok(number));
        }
        assert_eq!(disk.1, 2 * (2 + 96 / 8));
    }

    #[test]
    fn a_scan_backwards_gets_its_pages_from_few_reads() {
        let (mut disk, mut ahead) = (Disk::new(100), Ahead::default());
        assert!((0..100).rev().all(|number| disk.page(&mut ahead, number) == Ok(number)));
        assert_eq!(disk.1, 2 + 98_usize.div_ceil(8));
    }

    #[test]
    fn only_a_page_beyond_the_end_fails() {
        let (mut disk, mut ahead) = (Disk::new(20), Ahead::default());
        assert!((0..20).all(|number| disk.page(&mut ahead, number) == Ok(number)));
        assert_eq!(disk.page(&mut ahead, 20), Err(SHORT_READ));
    }

    #[test]
    fn a_changed_page_is_read_again_once_it_is_forgotten() {
        let (mut disk, mut ahead) = (Disk::new(50), Ahead::default());
        assert!((10..14).all(|number| disk.page(&mut ahead, number) == Ok(number)));
        disk.0.fill(99);
        assert_eq!(disk.page(&mut ahead, 14), Ok(14), "premise: it was read ahead");
        ahead.forget();
        assert_eq!(disk.page(&mut ahead, 15), Ok(99));
    }
}

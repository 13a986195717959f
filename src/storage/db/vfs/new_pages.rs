//! Lets a checkpoint extend the database file by several pages with one write. Knows the WAL's
//! format, and nothing of `SQLite`'s C interface.
//!
//! A checkpoint's writes cannot wait, because `SQLite` would ignore an error of the last one. So
//! they happen early: a page that extends the file takes the next pages of its transaction along.
//! Those lie beyond the end of the file, so they replace nothing, and no reader looks for them
//! there. `SQLite`'s own write of such a page is left out only if it has the same bytes.

use std::ffi::c_int;

use super::gather::{FRAME_HEADER_BYTES, Sink};
use crate::db::written;

/// A write ends at a multiple of this, so that the system can cache it in one piece.
const BLOCK_BYTES: i64 = 64 << 10;

/// Fills a buffer from an offset of the WAL, with zeros beyond its end.
pub(super) type ReadWal<'r> = &'r mut dyn FnMut(&mut [u8], i64) -> Result<(), c_int>;

/// The state of one checkpoint that makes the file grow.
pub(super) struct NewPages {
    /// The size of the file, and the size that the checkpoint has announced.
    file_bytes: i64,
    final_bytes: i64,
    /// The offset in the WAL of the page that the checkpoint has read last.
    last_read: i64,
    frames: Vec<u8>,
    /// The pages of the last write, and the offsets of the first one in the WAL and in the file.
    pages: Vec<u8>,
    in_wal: i64,
    in_file: i64,
    /// The bytes that were written early, and those of them that `SQLite` has asked for since.
    early_bytes: usize,
    used_bytes: usize,
}

impl Drop for NewPages {
    /// The VFS counts only the writes that `SQLite` asks for.
    fn drop(&mut self) {
        written::add(self.early_bytes.saturating_sub(self.used_bytes));
    }
}

impl NewPages {
    pub fn new(file_bytes: i64, final_bytes: i64) -> Self {
        Self {
            file_bytes,
            final_bytes,
            last_read: 0,
            frames: Vec::new(),
            pages: Vec::new(),
            in_wal: 0,
            in_file: 0,
            early_bytes: 0,
            used_bytes: 0,
        }
    }

    /// Notes a read of the WAL. Returns true if it has filled `to`.
    pub fn read(&mut self, to: &mut [u8], offset: i64) -> bool {
        self.last_read = offset;
        let page = self.held(offset - self.in_wal, FRAME_HEADER_BYTES + to.len(), to.len());
        page.map(|page| to.copy_from_slice(page)).is_some()
    }

    /// The page at `distance` from the first one, where one begins every `stride` bytes.
    fn held(&self, distance: i64, stride: usize, page_bytes: usize) -> Option<&[u8]> {
        let distance = usize::try_from(distance).ok().filter(|at| at.is_multiple_of(stride))?;
        self.pages.chunks(page_bytes).nth(distance / stride)
    }

    /// Takes the write of one `page`. A checkpoint writes each page once, and ends at an error.
    pub fn write(
        &mut self,
        page: &[u8],
        offset: i64,
        wal: ReadWal<'_>,
        file: Sink<'_>,
    ) -> Result<(), c_int> {
        if self.held(offset - self.in_file, page.len(), page.len()) == Some(page) {
            self.used_bytes += page.len();
            return Ok(());
        }
        let end = ((offset / BLOCK_BYTES + 1) * BLOCK_BYTES).min(self.final_bytes);
        let count = usize::try_from(end - offset).unwrap_or(0) / page.len();
        let is_new = offset >= self.file_bytes;
        self.file_bytes = self.file_bytes.max(offset.saturating_add_unsigned(page.len() as u64));
        // Later transactions may have replaced many of those pages, which are then written twice.
        let is_wasteful = self.early_bytes > self.used_bytes + self.used_bytes / 8 + 4 * page.len();
        if !is_new || is_wasteful || count < 2 {
            return file(page, offset);
        }

        let frame_bytes = FRAME_HEADER_BYTES + page.len();
        self.frames.resize(count * frame_bytes, 0);
        wal(&mut self.frames, self.last_read.saturating_sub_unsigned(FRAME_HEADER_BYTES as u64))?;
        self.pages.clear();
        self.in_wal = self.last_read;
        self.in_file = offset;
        let numbers = offset.unsigned_abs() / page.len() as u64 + 1..;
        for (frame, number) in self.frames.chunks(frame_bytes).zip(numbers) {
            if frame[..4] != number.to_be_bytes()[4..] {
                break;
            }
            self.pages.extend_from_slice(&frame[FRAME_HEADER_BYTES..]);
            // The frames after a commit may belong to a transaction that is still open.
            if frame[4..8] != [0; 4] {
                break;
            }
        }
        if !self.pages.starts_with(page) {
            self.pages.clear();
            return file(page, offset);
        }
        self.file_bytes = offset.saturating_add_unsigned(self.pages.len() as u64);
        self.early_bytes += self.pages.len() - page.len();
        file(&self.pages, offset).inspect_err(|_| self.pages.clear())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const PAGE: usize = 4096;
    const FRAME: usize = FRAME_HEADER_BYTES + PAGE;

    fn offset(bytes: usize) -> i64 {
        bytes.try_into().expect("an offset")
    }

    /// Copies the first `committed` of some transactions to a file of two pages, as `SQLite` does.
    /// Returns the number of the transaction whose content each page has, and the number of writes.
    fn checkpoint(transactions: &[&[u8]], committed: u8, final_pages: usize) -> (Vec<u8>, usize) {
        let mut wal = Vec::new();
        let mut newest = BTreeMap::new();
        for (pages, number) in transactions.iter().zip(1..) {
            for page in *pages {
                if number <= committed && usize::from(*page) <= final_pages {
                    newest.insert(usize::from(*page), wal.len() + FRAME_HEADER_BYTES);
                }
                wal.extend([0, 0, 0, *page, 0, 0, 0, u8::from(Some(page) == pages.last())]);
                wal.extend([number; FRAME - 8]);
            }
        }
        wal.resize(wal.len() + 16 * FRAME, 0);

        let mut file = vec![0; 2 * PAGE];
        let mut writes = 0;
        let mut new = NewPages::new(offset(file.len()), offset(final_pages * PAGE));
        for (number, at) in newest {
            let page = &wal[at..at + PAGE];
            let mut read = [0; PAGE];
            assert!(!new.read(&mut read, offset(at)) || read == page);
            let read_wal = &mut |to: &mut [u8], at: i64| {
                to.copy_from_slice(&wal[at.try_into().expect("an offset")..][..to.len()]);
                Ok(())
            };
            let written =
                new.write(page, offset((number - 1) * PAGE), read_wal, &mut |data, at| {
                    let at = usize::try_from(at).expect("an offset");
                    file.resize(file.len().max(at + data.len()), 0);
                    file[at..at + data.len()].copy_from_slice(data);
                    writes += 1;
                    Ok(())
                });
            written.expect("written");
        }
        (file.into_iter().step_by(PAGE).collect(), writes)
    }

    #[test]
    fn only_new_pages_share_a_write() {
        assert_eq!(checkpoint(&[&(1..=40).collect::<Vec<_>>()], 1, 40), (vec![1; 40], 2 + 3));
    }

    #[test]
    fn a_page_ends_with_its_newest_content() {
        assert_eq!(checkpoint(&[&[3, 4, 5, 7], &[4, 6]], 2, 7), (vec![0, 0, 1, 2, 1, 2, 1], 4));
    }

    #[test]
    fn early_writes_end_once_many_pages_were_replaced() {
        let all: Vec<u8> = (3..=40).collect();
        let (pages, writes) = checkpoint(&[&all, &all[1..14]], 2, 40);
        assert_eq!(pages, [&[0, 0, 1][..], &[2; 13], &[1; 24]].concat());
        assert_eq!(writes, all.len());
    }

    #[test]
    fn nothing_is_written_of_a_later_transaction_or_beyond_the_final_size() {
        assert_eq!(checkpoint(&[&[3, 4], &[5, 6]], 1, 6), (vec![0, 0, 1, 1], 1));
        assert_eq!(checkpoint(&[&[3, 4, 5, 6]], 1, 4), (vec![0, 0, 1, 1], 1));
    }
}

//! Decides which writes to a WAL may wait, and holds them. Knows the WAL's format, and nothing of `SQLite`'s C
//! interface.
//!
//! A frame is written as a header of 24 bytes and then a page. Bytes 4 to 8 of the header are zero unless the frame
//! commits a transaction. Only frames that do not commit wait: no other connection reads them, and recovery ignores
//! them, until a commit frame follows.

use std::ffi::c_int;

/// The largest write. `SQLite`'s Unix VFS takes less than 128 KiB at once.
const WRITE_BYTES_MAX: usize = 120 << 10;

pub(super) const FRAME_HEADER_BYTES: usize = 24;

/// Writes bytes at an offset of the real file; the error is `SQLite`'s result code.
pub(super) type Sink<'s> = &'s mut dyn FnMut(&[u8], i64) -> Result<(), c_int>;

/// Consecutive bytes of a WAL that are not written yet.
#[derive(Debug, Default)]
pub(super) struct Gather {
    bytes: Vec<u8>,
    /// The offsets of the first byte, and after the last.
    start: i64,
    end: i64,
    /// Whether the last frame header was one of a frame that does not commit.
    may_wait: bool,
    /// Whether the last operation was a sync, at which `SQLite` may split a page in two writes.
    just_synced: bool,
}

impl Gather {
    /// Takes one write. After an error, the writes that succeeded before it are still held.
    pub(super) fn write(&mut self, data: &[u8], offset: i64, sink: Sink<'_>) -> Result<(), c_int> {
        if !std::mem::take(&mut self.just_synced) && data.len() == FRAME_HEADER_BYTES {
            self.may_wait = data[4..8] == [0; 4];
        }
        if offset != self.end || self.bytes.len() + data.len() > WRITE_BYTES_MAX {
            self.flush(sink)?;
        }
        let held = self.bytes.len();
        if held == 0 {
            if !self.may_wait {
                return sink(data, offset);
            }
            self.start = offset;
        }
        self.bytes.extend_from_slice(data);
        if self.may_wait {
            self.end = offset.saturating_add_unsigned(data.len() as u64);
            return Ok(());
        }
        self.flush(sink).inspect_err(|_| self.bytes.truncate(held))
    }

    /// Writes what is held. After an error it is still held: `SQLite` may continue the transaction, and believes
    /// that those frames are written.
    pub(super) fn flush(&mut self, sink: Sink<'_>) -> Result<(), c_int> {
        if !self.bytes.is_empty() {
            sink(&self.bytes, self.start)?;
            self.bytes.clear();
        }
        Ok(())
    }

    /// Records that the file was synced.
    pub(super) fn synced(&mut self) {
        (self.may_wait, self.just_synced) = (false, true);
    }

    /// Drops the frames of a transaction that ends without a commit. Once the write lock is released, their place
    /// belongs to the next writer.
    pub(super) fn discard(&mut self) {
        self.bytes.clear();
        self.may_wait = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: usize = 4096;
    const FULL: c_int = 13;

    /// A file that counts its writes, and refuses them while it is full.
    #[derive(Default)]
    struct Disk {
        file: Vec<u8>,
        writes: usize,
        is_full: bool,
    }

    impl Disk {
        fn put(&mut self, data: &[u8], offset: i64) -> Result<(), c_int> {
            if self.is_full {
                return Err(FULL);
            }
            let at = usize::try_from(offset).expect("an offset");
            self.file.resize(self.file.len().max(at + data.len()), 0);
            self.file[at..at + data.len()].copy_from_slice(data);
            self.writes += 1;
            Ok(())
        }

        fn frame(&mut self, gather: &mut Gather, number: u8, commits: bool) -> Result<(), c_int> {
            let mut header = [number; FRAME_HEADER_BYTES];
            header[4..8].copy_from_slice(&u32::from(commits).to_be_bytes());
            let at = i64::from(number) * 4120;
            gather.write(&header, at, &mut |data, at| self.put(data, at))?;
            gather.write(&[number; PAGE], at + 24, &mut |data, at| self.put(data, at))
        }

        fn pages(&self) -> Vec<u8> {
            self.file.chunks(4120).map(|frame| frame[4119]).collect()
        }
    }

    #[test]
    fn a_transaction_is_complete_on_disk_after_few_writes() {
        let (mut disk, mut gather) = (Disk::default(), Gather::default());
        for number in 0..100 {
            disk.frame(&mut gather, number, number == 99).expect("written");
        }
        assert_eq!(disk.pages(), (0..100).collect::<Vec<_>>());
        assert_eq!(disk.writes, 5);
    }

    #[test]
    fn the_commit_reports_a_full_disk_and_earlier_frames_are_kept() {
        let (mut disk, mut gather) = (Disk { is_full: true, ..Disk::default() }, Gather::default());
        disk.frame(&mut gather, 0, false).expect("held");
        disk.frame(&mut gather, 1, false).expect("held");
        assert_eq!(disk.frame(&mut gather, 2, true), Err(FULL));
        disk.is_full = false;
        gather.flush(&mut |data, at| disk.put(data, at)).expect("written");
        assert_eq!(disk.pages(), [0, 1]);
    }

    #[test]
    fn the_rest_of_a_page_after_a_sync_is_not_taken_for_a_header() {
        let (mut disk, mut gather) = (Disk::default(), Gather::default());
        gather.synced();
        gather.write(&[0; 24], 0, &mut |data, at| disk.put(data, at)).expect("written");
        assert_eq!(disk.file.len(), 24);
    }
}

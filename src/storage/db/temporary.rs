//! Writes a large temporary file to the disk, and frees its space, in steps.
//!
//! The kernel would write gigabytes at once, after half a minute. `SQLite` syncs the header of a restarted WAL under the
//! write lock, and would wait behind them.
//!
//! Closing a file without a name frees all of its blocks at once. A file system that discards freed blocks then keeps
//! the disk busy, for half a second in the case of 2 GiB, and the application's syncs wait behind that.
//!
//! A thread that holds a write lock closes the file at once: the application would wait for every step and every pause.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Deref;
use std::path::Path;
use std::time::Instant;

use super::free_space::{FreeSpace, Growth};
use super::vfs::holds_write_lock;

/// What one step frees, and what closing may free.
const STEP_BYTES: u64 = 4 << 20;
const AT_ONCE_BYTES: u64 = 16 << 20;

/// A smaller file is usually gone before the kernel writes it.
const LARGE_BYTES: u64 = 128 << 20;

/// Waits for the bytes before `start` that are being written, and begins to write the next step.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "only the C library has this call")]
fn write_back(file: &File, start: u64) {
    use std::ffi::{c_int, c_uint};
    use std::os::fd::AsRawFd;
    const WAIT: c_uint = 1;
    const WRITE: c_uint = 2;
    // SAFETY: this is Linux's declaration, and the call touches no memory.
    unsafe extern "C" {
        safe fn sync_file_range(fd: c_int, offset: i64, bytes: i64, flags: c_uint) -> c_int;
    }
    // After a failure the kernel writes the file when it sees fit.
    for (start, flags) in [(start.saturating_sub(STEP_BYTES), WAIT), (start, WRITE)] {
        sync_file_range(file.as_raw_fd(), start.cast_signed(), STEP_BYTES.cast_signed(), flags);
    }
}

#[cfg(not(target_os = "linux"))]
fn write_back(_: &File, _: u64) {}

/// Shrinks a file of `bytes` until closing it delays nobody, or `truncate` fails. Others get half of the time.
fn shrink(mut bytes: u64, mut truncate: impl FnMut(u64) -> bool) {
    while bytes > AT_ONCE_BYTES && !holds_write_lock() {
        let began = Instant::now();
        bytes = (bytes - 1) / STEP_BYTES * STEP_BYTES;
        if !truncate(bytes) {
            return;
        }
        std::thread::sleep(began.elapsed());
    }
}

/// A file without a name, which is shrunk before it is closed.
pub struct TemporaryFile {
    file: File,
    /// The bytes that were appended, and the offset up to which the kernel was asked to write.
    appended: u64,
    written_back: u64,
    growth: Growth,
}

impl TemporaryFile {
    pub fn create(folder: &Path) -> io::Result<Self> {
        tempfile::tempfile_in(folder).map(|file| Self {
            file,
            appended: 0,
            written_back: 0,
            growth: Growth::default(),
        })
    }

    /// Whether `bytes` more leave the application its reserve. Call this before each write.
    pub(crate) fn has_room_for(&mut self, bytes: usize) -> bool {
        self.growth.allows(bytes, || FreeSpace::of(&self.file))
    }

    /// Is called after a write that ends at the offset `end`.
    pub(crate) fn note_write(&mut self, end: u64) {
        // It begins at a large size, and gains on the writes until it is one step behind.
        let due = (end.saturating_sub(LARGE_BYTES) * 2).min(end.saturating_sub(STEP_BYTES));
        while self.written_back + STEP_BYTES <= due && !holds_write_lock() {
            write_back(&self.file, self.written_back);
            self.written_back += STEP_BYTES;
        }
    }
}

impl Deref for TemporaryFile {
    type Target = File;

    fn deref(&self) -> &File {
        &self.file
    }
}

impl Write for TemporaryFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.growth.check(bytes.len(), &self.file)?;
        let count = self.file.write(bytes)?;
        self.appended += count as u64;
        self.note_write(self.appended);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        let bytes = self.file.metadata().map_or(0, |meta| meta.len());
        shrink(bytes, |bytes| self.file.set_len(bytes).is_ok());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps_in_mib(bytes: u64, succeeds: bool) -> Vec<u64> {
        let mut steps = Vec::new();
        shrink(bytes, |bytes| {
            steps.push(bytes >> 20);
            succeeds
        });
        steps
    }

    #[test]
    fn only_a_large_file_is_shrunk_and_a_failure_ends_that() {
        assert_eq!(steps_in_mib(16 << 20, true), [0; 0]);
        assert_eq!(steps_in_mib(30 << 20, true), [28, 24, 20, 16]);
        assert_eq!(steps_in_mib(30 << 20, false), [28]);
    }

    #[test]
    fn nothing_is_shrunk_under_the_write_lock() {
        for mode in ["WAL", "DELETE"] {
            let folder = tempfile::tempdir().expect("a folder");
            let path = folder.path().join("t.db");
            let schema = format!("PRAGMA journal_mode = {mode}; CREATE TABLE t (x)");
            rusqlite::Connection::open(&path)
                .and_then(|conn| conn.execute_batch(&schema))
                .expect(mode);
            let conn = crate::db::open(&path, crate::db::Access::Write).expect(mode);
            for (sql, steps) in [
                ("BEGIN; SELECT * FROM t", 1),
                ("INSERT INTO t VALUES (1)", 0),
                ("COMMIT", 1),
                ("BEGIN IMMEDIATE", 0),
                ("ROLLBACK", 1),
                ("BEGIN EXCLUSIVE", 0),
            ] {
                conn.execute_batch(sql).expect(sql);
                assert_eq!(steps_in_mib(20 << 20, true).len(), steps, "{mode}: {sql}");
            }
            drop(conn);
            assert_eq!(steps_in_mib(20 << 20, true), [16], "{mode}");
        }
    }

    #[test]
    fn only_a_large_file_is_written_back_and_that_catches_up() {
        let mut file = TemporaryFile::create(&std::env::temp_dir()).expect("a file");
        for (end, written_back) in [(128, 0), (130, 4), (20, 4), (200, 144), (1000, 996)] {
            file.note_write(end << 20);
            assert_eq!(file.written_back >> 20, written_back);
        }
    }

    #[test]
    fn a_file_is_shrunk_before_it_is_closed() {
        let file = TemporaryFile::create(&std::env::temp_dir()).expect("a file");
        file.set_len(100 << 20).expect("a size");
        let same = file.try_clone().expect("a second descriptor");
        drop(file);
        assert_eq!(same.metadata().expect("its size").len(), AT_ONCE_BYTES);
    }
}

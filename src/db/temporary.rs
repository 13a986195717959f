//! Frees the disk space of a large temporary file in steps.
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

use super::vfs::holds_write_lock;

/// What one step frees, and what closing may free.
const STEP_BYTES: u64 = 4 << 20;
const AT_ONCE_BYTES: u64 = 16 << 20;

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
pub(crate) struct TemporaryFile(File);

impl TemporaryFile {
    pub fn create(folder: &Path) -> io::Result<Self> {
        tempfile::tempfile_in(folder).map(Self)
    }
}

impl Deref for TemporaryFile {
    type Target = File;

    fn deref(&self) -> &File {
        &self.0
    }
}

impl Write for TemporaryFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        let bytes = self.0.metadata().map_or(0, |meta| meta.len());
        shrink(bytes, |bytes| self.0.set_len(bytes).is_ok());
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
    fn a_file_is_shrunk_before_it_is_closed() {
        let file = TemporaryFile::create(&std::env::temp_dir()).expect("a file");
        file.set_len(100 << 20).expect("a size");
        let same = file.try_clone().expect("a second descriptor");
        drop(file);
        assert_eq!(same.metadata().expect("its size").len(), AT_ONCE_BYTES);
    }
}

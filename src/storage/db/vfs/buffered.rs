//! A temporary file that gathers consecutive writes, and reads ahead. The kernel takes about as long for one page as for
//! many. Results are `SQLite`'s codes.

use std::ffi::c_int;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rusqlite::ffi;

use super::ahead::Ahead;
use super::hot_pages::HotPages;
use super::nameless::Content;
use crate::db::temporary::TemporaryFile;
use crate::db::{scratch, written};

/// Gathered writes end at a multiple of this, which lets the kernel use large pages.
const WRITE_BYTES: u64 = 128 << 10;

/// `SQLite` reports only a code, and may report it on another thread.
static FAILED_IN: Mutex<Option<PathBuf>> = Mutex::new(None);

/// The folder in which a temporary file has failed since the last call.
pub(in crate::db) fn take_failed_folder() -> Option<PathBuf> {
    FAILED_IN.lock().take()
}

/// The code for an `error` in `folder`; `otherwise` for any failure but a full disk.
fn failure(folder: &Path, error: &io::Error, otherwise: c_int) -> c_int {
    *FAILED_IN.lock() = Some(folder.to_owned());
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => ffi::SQLITE_FULL,
        _ => otherwise,
    }
}

pub(super) struct BufferedFile {
    file: TemporaryFile,
    folder: PathBuf,
    size: u64,
    /// The bytes from the offset `start` on that are not written yet. They stay readable if writing them fails.
    pending: Vec<u8>,
    start: u64,
    ahead: Ahead,
    hot: HotPages,
}

impl BufferedFile {
    pub fn create() -> Result<Self, c_int> {
        let (folder, created) = scratch::create_with(TemporaryFile::create);
        let file = created.map_err(|error| failure(&folder, &error, ffi::SQLITE_CANTOPEN))?;
        let (ahead, hot) = Default::default();
        Ok(Self { file, folder, size: 0, pending: Vec::new(), start: 0, ahead, hot })
    }

    fn pending_end(&self) -> u64 {
        self.start + self.pending.len() as u64
    }

    fn flush(&mut self) -> Result<(), c_int> {
        self.ahead.forget_within(self.start.cast_signed()..self.pending_end().cast_signed());
        if !self.file.has_room_for(self.pending.len()) {
            return Err(failure(&self.folder, &ErrorKind::StorageFull.into(), ffi::SQLITE_FULL));
        }
        let stored = self.file.write_all_at(&self.pending, self.start);
        stored.map_err(|error| failure(&self.folder, &error, ffi::SQLITE_IOERR_WRITE))?;
        self.file.note_write(self.pending_end());
        self.pending.clear();
        Ok(())
    }
}

/// Reads `file` as if zeros followed its end.
fn read_padded(file: &TemporaryFile, mut to: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !to.is_empty() {
        match file.read_at(to, offset) {
            Ok(0) => break,
            Ok(more) => (to, offset) = (&mut to[more..], offset + more as u64),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    to.fill(0);
    Ok(())
}

impl Content for BufferedFile {
    #[expect(clippy::cast_possible_truncation, reason = "places in buffers")]
    fn read(&mut self, to: &mut [u8], offset: u64) -> Result<(), c_int> {
        let end = offset + to.len() as u64;
        let shared = offset.max(self.start)..end.min(self.pending_end());
        if shared != (offset..end) && !self.hot.has(offset, to.len()) {
            super::check(self.ahead.read(to, offset.cast_signed(), &mut |to, at| {
                let failed = read_padded(&self.file, to, at.unsigned_abs()).err();
                failed.map_or(0, |error| failure(&self.folder, &error, ffi::SQLITE_IOERR_READ))
            }))?;
        }
        if !shared.is_empty() {
            let from = |first| (shared.start - first) as usize..(shared.end - first) as usize;
            to[from(offset)].copy_from_slice(&self.pending[from(self.start)]);
        }
        self.hot.read(to, offset);
        if end > self.size { Err(ffi::SQLITE_IOERR_SHORT_READ) } else { Ok(()) }
    }

    #[expect(clippy::cast_possible_truncation, reason = "a small constant")]
    fn write(&mut self, data: &[u8], mut offset: u64) -> Result<(), c_int> {
        if self.hot.write(data, offset) {
            self.size = self.size.max(offset + data.len() as u64);
            return Ok(());
        }
        for part in data.chunks(WRITE_BYTES as usize) {
            if offset != self.pending_end() || offset / WRITE_BYTES != self.start / WRITE_BYTES {
                self.flush()?;
                self.start = offset;
            }
            written::add_temporary(part.len());
            self.pending.extend_from_slice(part);
            offset = self.pending_end();
            self.size = self.size.max(offset);
        }
        Ok(())
    }

    fn truncate(&mut self, bytes: u64) -> Result<(), c_int> {
        let cut = self.file.set_len(bytes);
        cut.map_err(|error| failure(&self.folder, &error, ffi::SQLITE_IOERR_TRUNCATE))?;
        self.pending.truncate(bytes.saturating_sub(self.start).try_into().unwrap_or(usize::MAX));
        self.ahead.forget();
        self.hot.truncate(bytes);
        self.size = bytes;
        Ok(())
    }

    fn size(&self) -> u64 {
        self.size
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_holds_what_a_vector_holds() {
        let (mut file, mut model) = (BufferedFile::create().expect("a file"), Vec::new());
        let mut places = [0; 2];
        for step in 0..20_000_u32 {
            let hash = blake3::hash(&step.to_le_bytes());
            let [kind, jump, place, length, value, ..] = *hash.as_bytes();
            let at = &mut places[usize::from(kind % 2)];
            *at = match jump {
                0..12 => usize::from(place) * 1000,
                12..120 => usize::from(place % 8) * 4096,
                _ => *at,
            };
            let mut bytes = vec![value; [24, 1024, 4096][usize::from(length % 3)]];
            let end = *at + bytes.len();
            if kind == 0 {
                file.truncate(*at as u64).expect("a size");
                model.resize(*at, 0);
            } else if kind % 2 == 0 {
                file.write(&bytes, *at as u64).expect("a write");
                model.resize(model.len().max(end), 0);
                model[*at..end].copy_from_slice(&bytes);
            } else {
                assert_eq!(file.read(&mut bytes, *at as u64).is_ok(), end <= model.len());
                let mut expected = model.get(*at..end.min(model.len())).unwrap_or(&[]).to_vec();
                expected.resize(bytes.len(), 0);
                assert_eq!(bytes, expected, "step {step}");
            }
            *at = end;
        }
    }
}

//! Reads a temporary file of our own through a memory map, without a copy.
//!
//! Only files without a name are mapped. Any other file can be truncated by another process, and reading the map would
//! then kill this one.

use std::io::{self, BufWriter, Write};
use std::ops::Deref;
use std::path::Path;

use memmap2::MmapOptions;

use super::temporary::TemporaryFile;

/// A file without a name, while it is written.
pub struct SpillWriter(BufWriter<TemporaryFile>);

/// The same file once it is complete. Nothing can change it any more.
pub struct SpillFile(TemporaryFile);

impl SpillWriter {
    /// Creates the file in `folder`.
    pub fn create(folder: &Path) -> io::Result<Self> {
        TemporaryFile::create(folder).map(|file| Self(BufWriter::new(file)))
    }

    pub fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        super::written::add_temporary(bytes.len());
        self.0.write_all(bytes)
    }

    pub fn finish(self) -> io::Result<SpillFile> {
        self.0.into_inner().map(SpillFile).map_err(io::IntoInnerError::into_error)
    }
}

impl SpillFile {
    /// Maps the bytes from `offset` on. The pages that are read count as memory of the process until the map is
    /// dropped, so callers map again for each batch.
    #[expect(unsafe_code, reason = "a map is sound only while nobody changes the file")]
    pub fn map_from(&self, offset: u64) -> io::Result<impl Deref<Target = [u8]>> {
        // SAFETY: the file has no name, and its only descriptor is private to this type, which does not write. The
        // result borrows it, so the file is not shrunk meanwhile.
        unsafe { MmapOptions::new().offset(offset).map(&*self.0) }
    }
}

//! Stores the pages that an overlay has of its own: the first ones in memory, the others in a sparse temporary file.

use std::collections::BTreeMap;
use std::ffi::c_int;

use rusqlite::ffi;

use crate::db::vfs::buffered::BufferedFile;
use crate::db::vfs::nameless::Content;

/// A small database needs no file.
const MEMORY_BYTES: u64 = 2 << 20;
/// So many neighbouring pages get their place in the file together. The map then takes a few bits for each page.
const GROUP_PAGES: u64 = u128::BITS as u64;

struct Group {
    /// Its place in the file, in pages.
    first: u64,
    /// One bit for each page that is stored.
    stored: u128,
}

#[derive(Default)]
pub(super) struct PageStore {
    in_memory: BTreeMap<u64, Vec<u8>>,
    groups: BTreeMap<u64, Group>,
    file: Option<BufferedFile>,
    bytes: u64,
    /// Beyond this it reports a full disk.
    pub bytes_max: Option<u64>,
    /// What it keeps in memory, if not [`MEMORY_BYTES`].
    memory_bytes: Option<u64>,
}

impl PageStore {
    /// A store that never uses a file.
    pub fn in_memory(bytes_max: u64) -> Self {
        Self { bytes_max: Some(bytes_max), memory_bytes: Some(bytes_max), ..Self::default() }
    }

    fn place(&self, page: u64) -> Option<u64> {
        let (group, at) = (self.groups.get(&(page / GROUP_PAGES))?, page % GROUP_PAGES);
        (group.stored >> at & 1 == 1).then_some(group.first + at)
    }

    pub fn has(&self, page: u64) -> bool {
        self.in_memory.contains_key(&page) || self.place(page).is_some()
    }

    /// Reads a whole page. Returns false if it is not stored.
    pub fn read(&mut self, page: u64, to: &mut [u8]) -> Result<bool, c_int> {
        if let Some((place, file)) = self.place(page).zip(self.file.as_mut()) {
            return file.read(to, place * to.len() as u64).map(|()| true);
        }
        Ok(self.in_memory.get(&page).map(|bytes| to.copy_from_slice(bytes)).is_some())
    }

    pub fn write(&mut self, page: u64, data: &[u8]) -> Result<(), c_int> {
        if let Some(stored) = self.in_memory.get_mut(&page) {
            stored.copy_from_slice(data);
            return Ok(());
        }
        self.bytes += if self.has(page) { 0 } else { data.len() as u64 };
        if self.bytes <= self.memory_bytes.unwrap_or(MEMORY_BYTES) {
            self.in_memory.insert(page, data.to_vec());
            return Ok(());
        }
        if self.bytes_max.is_some_and(|most| self.bytes > most) {
            return Err(ffi::SQLITE_FULL);
        }
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(BufferedFile::create()?),
        };
        let (first, at) = (self.groups.len() as u64 * GROUP_PAGES, page % GROUP_PAGES);
        let group = self.groups.entry(page / GROUP_PAGES).or_insert(Group { first, stored: 0 });
        file.write(data, (group.first + at) * data.len() as u64)?;
        group.stored |= 1 << at;
        Ok(())
    }
}

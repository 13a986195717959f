//! Fails a transaction that would take the application's reserve of disk: by its frames in the WAL,
//! or by the new pages that a checkpoint must then add to the database file.

use std::ffi::{CStr, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use super::gather::FRAME_HEADER_BYTES;
use crate::db::file::owed_bytes;
use crate::db::free_space::{FreeSpace, Growth};

#[derive(Default)]
pub(super) struct WalGrowth {
    wal: PathBuf,
    db: PathBuf,
    transaction: Growth,
    highest_page: u32,
}

impl WalGrowth {
    pub fn new(wal: &CStr) -> Self {
        let wal = wal.to_bytes();
        let db = wal.strip_suffix(b"-wal").unwrap_or(wal);
        Self {
            wal: OsStr::from_bytes(wal).into(),
            db: OsStr::from_bytes(db).into(),
            ..Self::default()
        }
    }

    pub fn end_transaction(&mut self) {
        (self.transaction, self.highest_page) = Default::default();
    }

    /// Takes one write to the WAL: the header of a frame, or its page.
    pub fn allows(&mut self, data: &[u8], offset: u64) -> bool {
        if let Some(page) = data.first_chunk().filter(|_| data.len() == FRAME_HEADER_BYTES) {
            self.highest_page = self.highest_page.max(u32::from_be_bytes(*page));
            return true;
        }

        self.transaction.allows(data.len(), || {
            let db_bytes = u64::from(self.highest_page) * data.len() as u64;
            let db = self.db.metadata().ok()?;
            let owed = db_bytes.saturating_sub(db.len() + owed_bytes(db.dev()));
            let grows = owed > 0 || offset >= self.wal.metadata().ok()?.len();
            FreeSpace::at(&self.db).filter(|_| grows).map(|space| space.without(owed))
        })
    }
}

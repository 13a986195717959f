//! Reads the pages of a database as one read transaction sees them.
//!
//! It follows `SQLite`'s documented rule: a page is in its last frame of the WAL, or else in the database file. Frames that
//! a checkpoint had copied when the transaction began are ignored, since the WAL may start again over them. The
//! transaction's lock keeps all other bytes as they are. The files are read through the connection's own VFS.

use std::collections::HashMap;
use std::ffi::{c_int, c_void};
use std::ops::Range;
use std::ptr::null_mut;

use rusqlite::Connection;
use rusqlite::ffi::{self, sqlite3_file};

use super::{WHAT, error};
use crate::db::vfs::check;
use crate::db::{DbError, Doing, Sql};

const WAL_HEADER_BYTES: u64 = 32;
const FRAME_HEADER_BYTES: usize = 24;
/// The first region of the WAL index, and its words that count the committed frames and the copied ones.
const INDEX_REGION_BYTES: c_int = 32 << 10;
const COMMITTED_WORD: usize = 4;
const COPIED_WORD: usize = 24;

/// An open read transaction.
pub(crate) struct Snapshot {
    pub(super) conn: Connection,
    pub(super) pages: u64,
    page_bytes: u64,
    /// The frames, numbered from 0, that are not in `in_wal` yet.
    unread_frames: Range<u64>,
    /// The offsets of pages in the WAL, by their numbers.
    in_wal: HashMap<u64, u64>,
}

impl Snapshot {
    /// Begins it on `conn`. Another connection of the caller must hold the write lock, so that nobody commits meanwhile.
    pub fn begin(conn: Connection) -> Result<Self, DbError> {
        crate::db::begin_snapshot(&conn)?;
        let (pages, page_bytes) = (conn.setting("page_count")?, conn.setting("page_size")?);
        let mut own = Self { conn, pages, page_bytes, unread_frames: 0..0, in_wal: HashMap::new() };
        if own.conn.setting::<String>("journal_mode")? == "wal" {
            own.unread_frames = own.uncopied_frames().map_err(error).doing(WHAT)?;
        }
        Ok(own)
    }

    /// Returns its connection.
    pub fn end(self) -> Result<Connection, DbError> {
        self.conn.execute_batch("ROLLBACK").doing(WHAT).map(|()| self.conn)
    }

    fn uncopied_frames(&self) -> Result<Range<u64>, c_int> {
        let (file, methods) = self.file(ffi::SQLITE_FCNTL_FILE_POINTER)?;
        let mut region = null_mut::<c_void>();
        // SAFETY: a file in WAL mode has these methods. The transaction has mapped that region, which is aligned, and which
        // stays mapped while the connection is open. Other processes write these words atomically.
        unsafe {
            let map = methods.xShmMap.ok_or(ffi::SQLITE_IOERR_SHMMAP)?;
            check(map(file, 0, INDEX_REGION_BYTES, 0, &raw mut region))?;
            if region.is_null() {
                return Err(ffi::SQLITE_IOERR_SHMMAP);
            }
            let word = |at| u64::from(region.cast::<u32>().add(at).read_volatile());
            Ok(word(COPIED_WORD)..word(COMMITTED_WORD))
        }
    }

    /// Finds the pages of the WAL. That need not happen under the write lock, but must precede [`Self::read`].
    pub(super) fn read_frames(&mut self) -> Result<(), c_int> {
        let (mut header, header_bytes) = ([0; FRAME_HEADER_BYTES], FRAME_HEADER_BYTES as u64);
        for frame in std::mem::take(&mut self.unread_frames) {
            let offset = WAL_HEADER_BYTES + frame * (header_bytes + self.page_bytes);
            self.read_file(ffi::SQLITE_FCNTL_JOURNAL_POINTER, &mut header, offset)?;
            let page = u32::from_be_bytes([header[0], header[1], header[2], header[3]]);
            self.in_wal.insert(page.into(), offset + header_bytes);
        }
        Ok(())
    }

    /// Reads a whole page. The first has number 1.
    pub(super) fn read(&self, page: u64, to: &mut [u8]) -> Result<(), c_int> {
        match self.in_wal.get(&page) {
            Some(offset) => self.read_file(ffi::SQLITE_FCNTL_JOURNAL_POINTER, to, *offset),
            None => {
                self.read_file(ffi::SQLITE_FCNTL_FILE_POINTER, to, (page - 1) * self.page_bytes)
            }
        }
    }

    fn read_file(&self, which: c_int, to: &mut [u8], offset: u64) -> Result<(), c_int> {
        let (file, methods) = self.file(which)?;
        let (read, length) =
            methods.xRead.zip(to.len().try_into().ok()).ok_or(ffi::SQLITE_IOERR)?;
        // SAFETY: the file is open, only this thread uses its connection, and `to` has `length` bytes.
        match unsafe { read(file, to.as_mut_ptr().cast(), length, offset.cast_signed()) } {
            // SQLite would take this for a page of zeros.
            ffi::SQLITE_IOERR_SHORT_READ => Err(ffi::SQLITE_IOERR_READ),
            code => check(code),
        }
    }

    /// The database file or its WAL, by the operation that asks for it.
    fn file(&self, which: c_int) -> Result<(*mut sqlite3_file, &ffi::sqlite3_io_methods), c_int> {
        let mut file = null_mut::<sqlite3_file>();
        // SAFETY: both operations write one pointer, to a file that stays open during the transaction.
        unsafe {
            let place = (&raw mut file).cast();
            check(ffi::sqlite3_file_control(self.conn.handle(), std::ptr::null(), which, place))?;
            let methods = file.as_ref().and_then(|file| file.pMethods.as_ref());
            Ok((file, methods.ok_or(ffi::SQLITE_IOERR)?))
        }
    }
}

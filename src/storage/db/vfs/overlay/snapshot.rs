//! Reads the pages of a database as one read transaction sees them.
//!
//! It follows `SQLite`'s documented rule: a page is in its last frame of the WAL, or else in the database file. Frames that
//! a checkpoint had copied when the transaction began are ignored, since the WAL may start again over them. The
//! transaction's lock keeps all other bytes as they are. The files are read through the connection's own VFS.

use std::collections::HashMap;
use std::ffi::c_int;
use std::ops::Range;

use rusqlite::{Connection, ffi};

use super::{WHAT, error};
use crate::db::vfs::wal::{Frame, read_file, uncopied_frames};
use crate::db::{DbError, Doing, Sql};

/// An open read transaction.
pub struct Snapshot {
    pub(super) conn: Connection,
    pub(super) pages: u64,
    page_bytes: u64,
    /// The frames, numbered from 0, that are not in `in_wal` yet.
    unread_frames: Range<u32>,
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
            own.unread_frames = uncopied_frames(&own.conn).map_err(error).doing(WHAT)?;
        }
        Ok(own)
    }

    /// Returns its connection.
    pub fn end(self) -> Result<Connection, DbError> {
        self.conn.execute_batch("ROLLBACK").doing(WHAT).map(|()| self.conn)
    }

    /// Finds the pages of the WAL. That need not happen under the write lock, but must precede [`Self::read`].
    pub(super) fn read_frames(&mut self) -> Result<(), c_int> {
        for number in std::mem::take(&mut self.unread_frames) {
            let frame = Frame::read(&self.conn, number, self.page_bytes)?;
            self.in_wal.insert(frame.page.into(), frame.offset);
        }
        Ok(())
    }

    /// Whether the database file has `page` as this snapshot sees it.
    pub(super) fn is_in_file(&self, page: u64) -> bool {
        (1..=self.pages).contains(&page) && !self.in_wal.contains_key(&page)
    }

    /// Reads a whole page. The first has number 1.
    pub(super) fn read(&self, page: u64, to: &mut [u8]) -> Result<(), c_int> {
        match self.in_wal.get(&page) {
            Some(offset) => read_file(&self.conn, ffi::SQLITE_FCNTL_JOURNAL_POINTER, to, *offset),
            None => read_file(
                &self.conn,
                ffi::SQLITE_FCNTL_FILE_POINTER,
                to,
                (page - 1) * self.page_bytes,
            ),
        }
    }
}

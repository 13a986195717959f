//! Appends the frames of a patch to the WAL itself. Passing a page through `sqlite_dbpage` and the cache of `SQLite` takes
//! longer, and all of that time is spent under the write lock.
//!
//! This module does what `SQLite` does when its cache spills: it writes frames that do not commit, enters them in the WAL's
//! index, and advances the connection's private copy of the index's header. So the frames belong to the open transaction.
//! Its later statements read them, `SQLite`'s own commit frame publishes them, and a rollback or a crash discards them.
//!
//! # Invariants
//! - `SQLite` writes the first frame. So it restarts the WAL, writes the WAL's header, and removes from the index what an
//!   aborted transaction has left there.
//! - The connection's cache has no page but the first when the frames are appended, so it cannot have an outdated one.
//! - No interface returns the private header, so [`Wal`] repeats a struct of `SQLite`. It is used only with the version that
//!   it was read from, and only if its pointers and its header are as expected. Otherwise the caller writes the pages.

mod checksum;

use std::cell::Cell;
use std::ffi::{c_char, c_int, c_void};

use rusqlite::ffi::{self, sqlite3_file, sqlite3_vfs};
use rusqlite::{Connection, TransactionState};

use self::checksum::PageSummer;
use super::gather::FRAME_HEADER_BYTES;
use super::wal::{WalMark, enter_frame, frame_offset};
use super::{check, main_file, methods, overwrite_pages};
use crate::db::{DbError, Doing};

const WHAT: &str = "write a page";
/// The version of `SQLite` whose `wal.c` the two structs below were compared with, without its patch level.
const KNOWN_VERSION: c_int = 3054;
/// The first word of the header of a WAL's index.
const INDEX_VERSION: u32 = 3_007_000;
/// Fewer pages save less time than the connection needs to fill its cache again.
const PAGES_MIN: usize = 16;

thread_local! {
    static APPENDED: Cell<u64> = const { Cell::new(0) };
}

/// The number of frames that this thread has appended. The counters of `SQLite` do not include them.
pub fn count_appended_frames() -> u64 {
    APPENDED.get()
}

/// The state of one connection's WAL. `SQLite` allocates it directly before that WAL's `sqlite3_file`.
#[repr(C)]
struct Wal {
    vfs: *mut sqlite3_vfs,
    db_file: *mut sqlite3_file,
    log_file: *mut sqlite3_file,
    frames_for_hook: u32,
    size_limit: i64,
    region_count: c_int,
    first_block_bytes: c_int,
    regions: *mut c_void,
    page_bytes: u32,
    read_mark: i16,
    sync_flags: u8,
    is_exclusive: u8,
    has_write_lock: u8,
    other_flags: [u8; 6],
    header: IndexHeader,
    first_needed_frame: u32,
    first_frame_to_sum_again: u32,
    name: *const c_char,
    checkpoints: u32,
}

/// The header of the WAL's index, as the open transaction sees it.
#[repr(C)]
#[derive(Clone, Copy)]
struct IndexHeader {
    version: u32,
    unused: u32,
    commits: u32,
    is_initialised: u8,
    has_big_endian_sums: u8,
    page_size: u16,
    frames: u32,
    pages: u32,
    last_sum: [u32; 2],
    salt: [u8; 8],
    own_sum: [u32; 2],
}

/// Replaces `pages`, which ascend and do not include the first page, within the write transaction of `conn`. Returns false
/// if the caller must write them instead. After an error, the caller must roll back.
pub(crate) fn append_frames(conn: &Connection, pages: &[(u32, &[u8])]) -> Result<bool, DbError> {
    let Some((last, others)) = pages.split_last().filter(|_| pages.len() >= PAGES_MIN) else {
        return Ok(false);
    };
    let Some(wal) = find_wal(conn) else { return Ok(false) };
    // The last page also tells SQLite the new size of the database, and is subject to `max_page_count`.
    overwrite_pages(conn, &[*last])?;
    conn.cache_flush().and_then(|()| conn.release_memory()).doing(WHAT)?;
    // SAFETY: the WAL stays open during a transaction, and only this thread uses its connection.
    let appended = unsafe { append(wal, WalMark::take(conn), others) };
    appended.map_err(|code| rusqlite::Error::SqliteFailure(ffi::Error::new(code), None)).doing(WHAT)
}

/// Returns `None` unless `conn` is in a write transaction on a shared WAL, and no statement keeps pages in its cache.
fn find_wal(conn: &Connection) -> Option<*mut Wal> {
    let db_file = main_file(conn)?;
    // SAFETY: our VFS has opened that file.
    let buffers = unsafe { &methods(db_file).buffers };
    let log_file = buffers.wal.get().filter(|_| {
        rusqlite::version_number() / 1000 == KNOWN_VERSION
            && buffers.has_shared_index.get()
            && conn.transaction_state(Some("main")) == Ok(TransactionState::Write)
            && !conn.is_busy()
    })?;
    // SAFETY: compile options only add fields to that struct, so these bytes are part of it. They were zeroed at first.
    unsafe {
        let wal = log_file.cast::<Wal>().sub(1);
        let is_known = ((*wal).db_file, (*wal).log_file) == (db_file, log_file);
        (is_known && ((*wal).has_write_lock, (*wal).is_exclusive) == (1, 0)).then_some(wal)
    }
}

/// Returns false, and does nothing, unless `SQLite` has written a frame after the `committed` ones.
///
/// # Safety
/// `wal` comes from [`find_wal`], and its transaction is still open.
unsafe fn append(wal: *mut Wal, committed: WalMark, pages: &[(u32, &[u8])]) -> Result<bool, c_int> {
    // SAFETY: see above. Neither the VFS nor the index uses that struct.
    unsafe {
        let Wal { db_file, log_file, page_bytes, read_mark, header, .. } = *wal;
        let page_bytes = page_bytes as usize;
        let is_ready = read_mark > 0
            && (header.version, Some(header.commits)) == (INDEX_VERSION, committed.commits())
            && committed.pages().is_some_and(|frames| frames < header.frames.into())
            && (header.has_big_endian_sums != 0) == cfg!(target_endian = "big")
            && pages.iter().all(|(page, bytes)| *page > 1 && bytes.len() == page_bytes);
        if !is_ready {
            return Ok(false);
        }

        let write = |bytes: &[u8], offset: i64| {
            let length = c_int::try_from(bytes.len()).map_err(|_| ffi::SQLITE_IOERR_WRITE)?;
            check(super::write(log_file, bytes.as_ptr().cast(), length, offset))
        };
        let (mut sum, summer) = (header.last_sum, PageSummer::new(page_bytes));
        for ((page, bytes), frame) in pages.iter().zip(header.frames..) {
            let mut head = [0; FRAME_HEADER_BYTES];
            head[..4].copy_from_slice(&page.to_be_bytes());
            sum = summer.extend(checksum::extend(sum, &head[..8]), bytes);
            head[8..16].copy_from_slice(&header.salt);
            head[16..].copy_from_slice(sum.map(u32::to_be_bytes).as_flattened());
            let offset = frame_offset(frame, page_bytes);
            write(&head, offset)?;
            write(bytes, offset.saturating_add_unsigned(FRAME_HEADER_BYTES as u64))?;
        }
        let mut frames = header.frames;
        for (page, _) in pages {
            enter_frame(db_file, frames, *page)?;
            frames += 1;
        }
        ((*wal).header.frames, (*wal).header.last_sum) = (frames, sum);
    }
    APPENDED.set(APPENDED.get() + pages.len() as u64);
    Ok(true)
}

#[cfg(test)]
mod tests;

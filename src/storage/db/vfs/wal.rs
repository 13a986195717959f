//! Accesses the WAL and its index through the files of a connection, as <https://sqlite.org/walformat.html> specifies them.

use std::ffi::{c_int, c_void};
use std::ops::Range;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering, fence};

use rusqlite::ffi::{self, sqlite3_file};
use rusqlite::{Connection, TransactionState};

use super::check;
use crate::db::Sql;

const WAL_HEADER_BYTES: u64 = 32;
const FRAME_HEADER_BYTES: usize = 24;
/// One region of the WAL index. The first begins with two copies of its header.
const INDEX_REGION_BYTES: c_int = 32 << 10;
/// Each region begins with the page numbers of so many frames. In the first, other words take the place of some.
const REGION_FRAMES: u32 = 4096;
const WORDS_BEFORE_FRAMES: u32 = 34;
/// A hash table follows those page numbers. It has this many slots, and multiplies a page's number by that factor.
const HASH_SLOTS: usize = 8192;
const HASH_FACTOR: u32 = 383;
const HEADER_WORDS: usize = 12;
/// The words that count the transactions, the committed frames and the copied ones.
const TRANSACTIONS_WORD: usize = 2;
const COMMITTED_WORD: usize = 4;
const COPIED_WORD: usize = 24;
/// The size of the database after the last commit, and the frames that the running checkpoint may copy.
const PAGE_COUNT_WORD: usize = 5;
const ATTEMPTED_WORD: usize = 32;
/// These words change whenever the WAL starts again.
const SALT_WORDS: Range<usize> = 8..10;
/// The most frames that are read under the write lock.
const FRAMES_MAX: usize = 4096;
/// The most frames that are looked up in the index.
const INDEXED_FRAMES_MAX: usize = 16_384;
/// The same for a checkpoint, which needs 12 bytes for each.
const COPYABLE_FRAMES_MAX: usize = 1 << 20;

/// The end of the WAL at one moment. Every write of any connection adds a frame, whatever its statement.
#[derive(Clone, Copy, Debug, Default)]
pub struct WalMark(Option<[u32; HEADER_WORDS]>);

impl WalMark {
    /// `conn` must have read its database in WAL mode. A snapshot that begins afterwards has every earlier write.
    pub fn take(conn: &Connection) -> Self {
        // The copies differ while somebody commits.
        let is_whole = |words: &[u32; COPIED_WORD + 1]| {
            words[..HEADER_WORDS] == words[HEADER_WORDS..COPIED_WORD]
        };
        Self(read_index(conn).ok().filter(is_whole).and_then(|words| words.first_chunk().copied()))
    }

    /// A mark that precedes the next read of `conn`. If its snapshot has begun, the mark knows nothing.
    pub fn before_snapshot(conn: &Connection) -> Self {
        let is_idle = conn.transaction_state(Some("main")) == Ok(TransactionState::None);
        if is_idle { Self::take(conn) } else { Self::default() }
    }

    /// The pages in the WAL. As the next two, `None` if the mark was taken during a commit.
    pub fn pages(self) -> Option<u64> {
        self.0.map(|words| words[COMMITTED_WORD].into())
    }

    /// Counts the commits of all connections, and wraps around.
    pub fn commits(self) -> Option<u32> {
        self.0.map(|words| words[TRANSACTIONS_WORD])
    }

    /// A number that changes whenever the WAL restarts.
    pub fn generation(self) -> Option<u32> {
        self.0.map(|words| words[SALT_WORDS.start])
    }

    /// Whether the WAL is known to end at this mark still. It takes no lock.
    pub fn is_current(self, conn: &Connection) -> bool {
        self.0.is_some() && self.0 == Self::take(conn).0
    }

    /// The pages that were written since the mark; `None` if that is unknown. The answer is certain only if `conn`
    /// holds the write lock.
    pub fn pages_written(self, conn: &Connection) -> Option<Vec<u32>> {
        let (then, now) = (self.0?, Self::take(conn).0?);
        let has_restarted = then[SALT_WORDS] != now[SALT_WORDS];
        let numbers = if has_restarted { 0 } else { then[COMMITTED_WORD] }..now[COMMITTED_WORD];
        if numbers.start > numbers.end || numbers.len() > FRAMES_MAX {
            return None;
        }
        if !has_restarted {
            return self.pages_appended(conn);
        }
        let page_bytes = conn.setting("page_size").ok()?;
        let frames = numbers.map(|number| Frame::read(conn, number, page_bytes).ok());
        let mut frames = frames.collect::<Option<Vec<_>>>()?;

        // A restart may have discarded frames, unless every later transaction is still there.
        // SQLite may repeat a transaction's last frame to fill a sector.
        frames.dedup_by_key(|frame| (frame.page, frame.is_commit));
        let commits = frames.iter().filter(|frame| frame.is_commit).count();
        let expected = now[TRANSACTIONS_WORD].wrapping_sub(then[TRANSACTIONS_WORD]);
        (commits == expected as usize).then(|| frames.iter().map(|frame| frame.page).collect())
    }

    /// The pages that were written since a snapshot that began after the mark and is still open, and maybe more. It takes no
    /// lock, and returns `None` during a commit or a recovery.
    ///
    /// No checkpoint copies a frame that is newer than an open snapshot, so a restart has discarded only older ones.
    pub fn pages_after_snapshot(self, conn: &Connection) -> Option<Vec<u32>> {
        let (then, now) = (self.0?, Self::take(conn).0?);
        let first = if then[SALT_WORDS] == now[SALT_WORDS] { then[COMMITTED_WORD] } else { 0 };
        let pages = read_page_numbers(conn, first..now[COMMITTED_WORD]).ok()?;
        let is_same_wal = Self::take(conn).0?[SALT_WORDS] == now[SALT_WORDS];
        (is_same_wal && first <= now[COMMITTED_WORD] && !pages.contains(&0)).then_some(pages)
    }

    /// As [`Self::pages_written`], but `None` after any restart. It reads no file and needs no lock: the answer has
    /// every commit from before the call.
    pub(crate) fn pages_appended(self, conn: &Connection) -> Option<Vec<u32>> {
        let then = self.0?;
        let in_same_wal = || Self::take(conn).0.filter(|now| now[SALT_WORDS] == then[SALT_WORDS]);
        let frames = then[COMMITTED_WORD]..in_same_wal()?[COMMITTED_WORD];
        if frames.start > frames.end || frames.len() > INDEXED_FRAMES_MAX {
            return None;
        }
        let pages = read_page_numbers(conn, frames).ok()?;
        // A restart changes the header before it reuses these places. A recovery may clear them for a moment.
        (in_same_wal().is_some() && !pages.contains(&0)).then_some(pages)
    }
}

/// Shortens the WAL's file to `bytes`, as `journal_size_limit` does. Returns false, and does nothing,
/// if a committed frame lies beyond that, or `conn` does not hold the write lock.
pub fn truncate_wal(conn: &Connection, bytes: u64, page_bytes: u64) -> rusqlite::Result<bool> {
    let is_locked = conn.transaction_state(Some("main"))? == TransactionState::Write;
    let pages = WalMark::take(conn).pages().unwrap_or(0);
    let used_bytes = WAL_HEADER_BYTES + pages * (FRAME_HEADER_BYTES as u64 + page_bytes);
    // Under the header of the former generation, a recovery would replay only the first of its
    // frames. So the new header, which is written with the first frame, must be on the disk.
    if !is_locked || pages == 0 || bytes < used_bytes {
        return Ok(false);
    }
    let cut = || {
        let (file, methods) = find_file(conn, ffi::SQLITE_FCNTL_JOURNAL_POINTER)?;
        let mut size = 0;
        // SAFETY: the file is open, and only this thread uses its connection.
        unsafe {
            check(methods.xFileSize.ok_or(ffi::SQLITE_IOERR)?(file, &raw mut size))?;
            check(methods.xSync.ok_or(ffi::SQLITE_IOERR)?(file, ffi::SQLITE_SYNC_NORMAL))?;
            check(methods.xTruncate.ok_or(ffi::SQLITE_IOERR)?(file, size.min(bytes.cast_signed())))
        }
    };
    cut().map(|()| true).map_err(|code| rusqlite::Error::SqliteFailure(ffi::Error::new(code), None))
}

/// The header of one frame.
pub(super) struct Frame {
    pub page: u32,
    /// The offset of that page's content in the WAL.
    pub offset: u64,
    is_commit: bool,
}

impl Frame {
    /// Frames are numbered from 0.
    pub fn read(conn: &Connection, number: u32, page_bytes: u64) -> Result<Self, c_int> {
        let (mut header, header_bytes) = ([0; FRAME_HEADER_BYTES], FRAME_HEADER_BYTES as u64);
        let page_bytes = usize::try_from(page_bytes).map_err(|_| ffi::SQLITE_CORRUPT)?;
        let start = frame_offset(number, page_bytes).unsigned_abs();
        read_file(conn, ffi::SQLITE_FCNTL_JOURNAL_POINTER, &mut header, start)?;
        let page = u32::from_be_bytes([header[0], header[1], header[2], header[3]]);
        Ok(Self { page, offset: start + header_bytes, is_commit: header[4..8] != [0; 4] })
    }
}

/// Where the header of frame `number` begins.
pub(super) fn frame_offset(number: u32, page_bytes: usize) -> i64 {
    (WAL_HEADER_BYTES + u64::from(number) * (FRAME_HEADER_BYTES + page_bytes) as u64).cast_signed()
}

/// What the index says to a checkpoint that has begun to copy.
pub(super) struct Copyable {
    /// The frames that it may copy.
    pub frames: Range<u32>,
    /// The page of each of those, and of each later frame that is committed.
    pub pages: Vec<u32>,
    /// The size of the database after the last commit.
    pub page_count: u32,
}

impl Copyable {
    /// # Safety
    /// `db` is an open database file with a shared WAL index. Its connection holds the checkpoint lock, and has frames to copy,
    /// so that the WAL neither restarts nor is recovered.
    pub unsafe fn read(db: *mut sqlite3_file) -> Option<Self> {
        // SAFETY: see above.
        let map = &|region| unsafe { map_file_region(db, region) };
        let words = &map(0).ok()?.pages;
        let word = |at: usize| words[at].load(Ordering::Relaxed);
        let frames = word(COPIED_WORD)..word(ATTEMPTED_WORD);
        let (known, page_count) = (frames.start..word(COMMITTED_WORD), word(PAGE_COUNT_WORD));
        // A commit enters its frames before it changes the header.
        fence(Ordering::Acquire);
        if frames.is_empty() || known.end < frames.end || known.len() > COPYABLE_FRAMES_MAX {
            return None;
        }
        Some(Self { frames, pages: collect_page_numbers(map, known).ok()?, page_count })
    }
}

/// The committed frames that no checkpoint has copied.
pub(super) fn uncopied_frames(conn: &Connection) -> Result<Range<u32>, c_int> {
    read_index(conn).map(|words| words[COPIED_WORD]..words[COMMITTED_WORD])
}

/// Returns false only if no committed frame has `page`. It searches the index as a reader of `SQLite` does.
pub(super) fn may_have_frame(conn: &Connection, page: u32) -> Result<bool, c_int> {
    let committed = map_region(conn, 0)?.pages[COMMITTED_WORD].load(Ordering::Relaxed);
    fence(Ordering::Acquire);
    let end = committed.checked_add(WORDS_BEFORE_FRAMES).ok_or(ffi::SQLITE_CORRUPT)?;
    for number in 0..end.div_ceil(REGION_FRAMES) {
        let Region { pages, slots } = map_region(conn, number)?;
        // The later places may still have frames of a transaction that was rolled back, or of a former generation.
        let used = (end - number * REGION_FRAMES).min(REGION_FRAMES) as usize;
        let pages = &pages[if number == 0 { WORDS_BEFORE_FRAMES as usize } else { 0 }..used];
        let first = page.wrapping_mul(HASH_FACTOR) as usize;
        // A slot has the place of a frame, counted from 1. An empty slot ends the search.
        let places = (0..HASH_SLOTS).map_while(|step| {
            let slot = &slots[first.wrapping_add(step) % HASH_SLOTS];
            usize::from(slot.load(Ordering::Relaxed)).checked_sub(1)
        });
        if places.filter_map(|at| pages.get(at)).any(|own| own.load(Ordering::Relaxed) == page) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Enters `frame`, which has `page` and is numbered from 0, in the index. Readers ignore it until a commit counts it.
///
/// # Safety
/// `db` is an open database file with a writable WAL index. Its connection holds the write lock, and the frame before this one
/// is the last of its transaction.
pub(super) unsafe fn enter_frame(
    db: *mut sqlite3_file,
    frame: u32,
    page: u32,
) -> Result<(), c_int> {
    let place = frame.checked_add(WORDS_BEFORE_FRAMES).ok_or(ffi::SQLITE_FULL)?;
    let (number, at) = (place / REGION_FRAMES, place % REGION_FRAMES);
    // SAFETY: see above.
    let Region { pages, slots } = unsafe { map_or_add_region(db, number, true) }?;
    if at == 0 {
        for word in pages {
            word.store(0, Ordering::Relaxed);
        }
        for slot in slots {
            slot.store(0, Ordering::Relaxed);
        }
    }
    let first = page.wrapping_mul(HASH_FACTOR) as usize;
    let free = (0..HASH_SLOTS)
        .map(|step| &slots[first.wrapping_add(step) % HASH_SLOTS])
        .find(|slot| slot.load(Ordering::Relaxed) == 0);
    let word = &pages[at as usize];
    let free = free.filter(|_| word.load(Ordering::Relaxed) == 0).ok_or(ffi::SQLITE_CORRUPT)?;
    let counted = u16::try_from(1 + if number == 0 { frame } else { at });
    word.store(page, Ordering::Relaxed);
    free.store(counted.map_err(|_| ffi::SQLITE_CORRUPT)?, Ordering::Relaxed);
    Ok(())
}

/// If all frames count as copied, lowers that count by `frames`, at most to 0.
///
/// # Safety
/// `db` is an open database file with a writable WAL index, and its connection holds the checkpoint lock.
pub(super) unsafe fn uncopy_frames(db: *mut sqlite3_file, frames: u32) {
    // SAFETY: see above. A checkpoint has mapped the first region already.
    let Ok(Region { pages: words, .. }) = (unsafe { map_file_region(db, 0) }) else { return };
    let copied = words[COPIED_WORD].load(Ordering::Acquire);
    if copied == words[COMMITTED_WORD].load(Ordering::Acquire) {
        words[COPIED_WORD].fetch_min(copied.saturating_sub(frames), Ordering::SeqCst);
    }
}

/// Reads the first words of the WAL index, in ascending order.
fn read_index(conn: &Connection) -> Result<[u32; COPIED_WORD + 1], c_int> {
    let words = &map_region(conn, 0)?.pages;
    Ok(std::array::from_fn(|at| {
        fence(Ordering::Acquire);
        words[at].load(Ordering::Relaxed)
    }))
}

/// The page of each of these committed `frames`.
fn read_page_numbers(conn: &Connection, frames: Range<u32>) -> Result<Vec<u32>, c_int> {
    collect_page_numbers(&|region| map_region(conn, region), frames)
}

fn collect_page_numbers<'f>(
    map: &dyn Fn(u32) -> Result<&'f Region, c_int>,
    mut frames: Range<u32>,
) -> Result<Vec<u32>, c_int> {
    let mut pages = Vec::with_capacity(frames.len());
    while !frames.is_empty() {
        let place = frames.start.checked_add(WORDS_BEFORE_FRAMES).ok_or(ffi::SQLITE_CORRUPT)?;
        let first = place % REGION_FRAMES;
        let words = &map(place / REGION_FRAMES)?.pages[first as usize..];
        pages.extend(words.iter().zip(&mut frames).map(|(word, _)| word.load(Ordering::Relaxed)));
    }
    Ok(pages)
}

/// One region of the WAL index. The mapping may be read-only, which allows only relaxed loads.
#[repr(C)]
struct Region {
    pages: [AtomicU32; REGION_FRAMES as usize],
    slots: [AtomicU16; HASH_SLOTS],
}

fn map_region(conn: &Connection, number: u32) -> Result<&Region, c_int> {
    let (file, _) = find_file(conn, ffi::SQLITE_FCNTL_FILE_POINTER)?;
    // SAFETY: the file stays open as long as the connection.
    unsafe { map_file_region(file, number) }
}

/// # Safety
/// `file` is a database file with methods, and stays open while the result is used.
unsafe fn map_file_region<'f>(file: *mut sqlite3_file, number: u32) -> Result<&'f Region, c_int> {
    // SAFETY: see above.
    unsafe { map_or_add_region(file, number, false) }
}

/// # Safety
/// See [`map_file_region`]. Only the holder of the write lock may say that the index `extends`.
unsafe fn map_or_add_region<'f>(
    file: *mut sqlite3_file,
    number: u32,
    extends: bool,
) -> Result<&'f Region, c_int> {
    let mut region = null_mut::<c_void>();
    // SAFETY: a file in WAL mode has these methods. A region is aligned, and stays mapped while the connection is in
    // that mode. Other processes write these words atomically.
    unsafe {
        let map = (*(*file).pMethods).xShmMap.ok_or(ffi::SQLITE_IOERR_SHMMAP)?;
        check(map(
            file,
            number.cast_signed(),
            INDEX_REGION_BYTES,
            extends.into(),
            &raw mut region,
        ))?;
        region.cast::<Region>().as_ref().ok_or(ffi::SQLITE_IOERR_SHMMAP)
    }
}

/// Fills `to` from the database file or its WAL. `which` is the operation that asks for that file.
pub(super) fn read_file(
    conn: &Connection,
    which: c_int,
    to: &mut [u8],
    offset: u64,
) -> Result<(), c_int> {
    let (file, methods) = find_file(conn, which)?;
    let (read, length) = methods.xRead.zip(to.len().try_into().ok()).ok_or(ffi::SQLITE_IOERR)?;
    // SAFETY: the file is open, only this thread uses its connection, and `to` has `length` bytes.
    match unsafe { read(file, to.as_mut_ptr().cast(), length, offset.cast_signed()) } {
        // SQLite would take this for a page of zeros.
        ffi::SQLITE_IOERR_SHORT_READ => Err(ffi::SQLITE_IOERR_READ),
        code => check(code),
    }
}

/// The open database file of `conn`, or its WAL.
pub(super) fn find_file(
    conn: &Connection,
    which: c_int,
) -> Result<(*mut sqlite3_file, &ffi::sqlite3_io_methods), c_int> {
    let mut file = null_mut::<sqlite3_file>();
    // SAFETY: both operations write one pointer, to a file that stays open until the next statement at least.
    unsafe {
        let place = (&raw mut file).cast();
        check(ffi::sqlite3_file_control(conn.handle(), std::ptr::null(), which, place))?;
        let methods = file.as_ref().and_then(|file| file.pMethods.as_ref());
        Ok((file, methods.ok_or(ffi::SQLITE_IOERR)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_names_the_pages_of_the_frames_across_its_regions_until_a_restart() {
        let folder = tempfile::tempdir().expect("a folder");
        let conn = Connection::open(folder.path().join("a.db")).expect("a database");
        let run = |sql: &str| conn.execute_batch(sql).expect(sql);
        run(
            "PRAGMA page_size = 512; PRAGMA journal_mode = WAL; PRAGMA wal_autocheckpoint = 0; CREATE TABLE t (x)",
        );
        let frames = |mark: WalMark| mark.0.expect("a header")[COMMITTED_WORD];
        let first = WalMark::take(&conn);
        for pages in [1, 4000, 100, 9000] {
            let mark = WalMark::take(&conn);
            assert_eq!(mark.pages_appended(&conn), Some(Vec::new()));
            run(&format!("INSERT INTO t VALUES (zeroblob({pages} * 508))"));
            let in_file = (frames(mark)..frames(WalMark::take(&conn)))
                .map(|number| Frame::read(&conn, number, 512).expect("a frame").page);
            assert_eq!(mark.pages_appended(&conn), Some(in_file.collect()));
        }
        run("PRAGMA wal_checkpoint(RESTART); INSERT INTO t VALUES (zeroblob(9000))");
        assert_eq!(first.pages_appended(&conn), None);
    }
}

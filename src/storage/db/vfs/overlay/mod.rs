//! A private database that shares b-trees with a snapshot of another one, and copies a page only when it is written.
//!
//! It begins empty, and gets a schema of its own. [`Overlay::attach`] then points tables and indexes at the root pages of
//! the snapshot. So their rows are exactly as they are stored, and reading them costs no copy. A snapshot keeps the WAL from
//! starting again; [`Overlay::detach`] ends it early, at any moment. Nothing is ever written to the other database.

mod file;
mod pieces;
mod snapshot;
mod store;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int};
use std::sync::{Arc, Once};

use parking_lot::Mutex;
use rusqlite::ffi::{self, sqlite3_file, sqlite3_vfs};
use rusqlite::{Connection, OpenFlags};

use self::file::OverlayFile;
pub use self::pieces::Piece;
pub use self::snapshot::Snapshot;
use self::store::PageStore;
use super::nameless;
use super::wal::read_file;
use crate::db::quote::ident;
use crate::db::{DbError, Doing, Sql};

const WHAT: &str = "read a snapshot in a private database";
const NAME: &CStr = c"dotfill-overlay";
/// No file of this name is opened or created.
const PATH: &str = "/dotfill-overlay";

thread_local! {
    /// The database file of the connection that this thread is opening.
    static OPENING: Cell<Option<nameless::Shared>> = const { Cell::new(None) };
}

/// Reads a whole page of the other database. Returns whether it could.
pub type ReadShared = Box<dyn FnMut(u32, &mut [u8]) -> bool + Send>;

/// Controls the file of such a database, from any thread.
#[derive(Clone)]
pub struct Overlay(Arc<Mutex<OverlayFile>>);

impl Overlay {
    /// An empty database for the b-trees of `live`, and its only connection.
    pub fn open(live: &Connection) -> Result<(Self, Connection), DbError> {
        let overlay = Self(Arc::new(Mutex::new(OverlayFile::like(live)?)));
        overlay.connect().map(|conn| (overlay, conn))
    }

    /// A database that begins with the committed pages of this one, which must not change while it
    /// is used. It keeps up to `bytes_max` of its own pages, all in memory.
    pub fn fork(&self, bytes_max: u64) -> Self {
        let file = self.0.lock().fork(self.clone(), PageStore::in_memory(bytes_max));
        Self(Arc::new(Mutex::new(file)))
    }

    /// As [`Self::fork`], with all but its first own pages in a temporary file.
    pub fn fork_with_file(&self, bytes_max: u64) -> Self {
        let file = self.0.lock().fork(self.clone(), PageStore::default());
        let fork = Self(Arc::new(Mutex::new(file)));
        fork.limit(bytes_max);
        fork
    }

    /// Divides the rowid table at `root` into about `wanted` pieces.
    pub fn divide(&self, root: u64, wanted: usize) -> Result<Vec<Piece>, DbError> {
        self.0.lock().divide(root, wanted).map_err(error).doing(WHAT)
    }

    /// Leaves only `piece` in the table at `root`, in a fork that has no connection yet.
    pub fn restrict(&self, root: u64, piece: &Piece) -> Result<(), DbError> {
        self.0.lock().restrict(root, piece).map_err(error).doing(WHAT)
    }

    /// Has a fork read the pages of the other database by `read`, or from the snapshot again.
    pub fn read_shared_by(&self, read: Option<ReadShared>) {
        self.0.lock().read_shared = read;
    }

    /// Whether the other database can still be read if it has so many `pages`.
    pub fn can_share(&self, pages: u64) -> bool {
        self.0.lock().can_share(pages)
    }

    /// Reads a page as its connection has last committed it.
    pub fn read_page(&self, page: u32, to: &mut [u8]) -> Result<(), DbError> {
        self.0.lock().read_page(page.into(), to).map_err(error).doing(WHAT)
    }

    /// As [`Self::read_page`], for several threads at once. Each passes its own connection to the other database, in a read
    /// transaction that began after the snapshot. The snapshot's lock keeps the page as it is, whoever reads it.
    pub fn read_page_by(&self, live: &Connection, page: u32, to: &mut [u8]) -> Result<(), DbError> {
        let is_in_file = || self.0.lock().reads_from_file(page.into());
        let offset = u64::from(page.saturating_sub(1)) * to.len() as u64;
        // The second question finds out whether the snapshot has ended meanwhile.
        let is_read = is_in_file()
            && read_file(live, ffi::SQLITE_FCNTL_FILE_POINTER, to, offset).is_ok()
            && is_in_file();
        if is_read { Ok(()) } else { self.read_page(page, to) }
    }

    /// Replaces a page of a fork that has no connection yet.
    pub fn write_page(&self, page: u32, bytes: &[u8]) -> Result<(), DbError> {
        self.0.lock().store.write(page.into(), bytes).map_err(error).doing(WHAT)
    }

    /// Adds a page to such a fork, and returns its number.
    pub fn add_page(&self) -> Result<u32, DbError> {
        let page = self.0.lock().add_page();
        let page = page.and_then(|page| page.try_into().or(Err(ffi::SQLITE_FULL)));
        page.map_err(error).doing(WHAT)
    }

    /// Opens its only connection.
    pub fn connect(&self) -> Result<Connection, DbError> {
        register();
        OPENING.set(Some(self.0.clone()));
        let conn = Connection::open_with_flags_and_vfs(PATH, OpenFlags::default(), NAME);
        OPENING.take();
        let conn = conn.map(crate::db::without_raw_pages).doing(WHAT)?;
        conn.execute_batch("PRAGMA synchronous = OFF; PRAGMA journal_mode = MEMORY").doing(WHAT)?;
        Ok(conn)
    }

    /// Gives the tables and indexes of `conn` that `trees` names the b-trees and definitions that they have in `snapshot`.
    pub fn attach(
        &self,
        conn: &Connection,
        snapshot: Snapshot,
        trees: Vec<String>,
    ) -> Result<(), DbError> {
        let changed = |what: &str| {
            DbError::unusable("", format!("{what} has changed meanwhile"), "repeat the command")
        };
        let find = "SELECT rootpage, sql FROM sqlite_schema WHERE name = ?1 AND rootpage";
        let point =
            "UPDATE main.sqlite_schema SET rootpage = ?2, sql = ?3 WHERE name = ?1 AND rootpage";
        conn.execute_batch("PRAGMA writable_schema = ON; BEGIN").doing(WHAT)?;
        for name in &trees {
            let found = snapshot.conn.first(WHAT, find, [name], |row| row.try_into())?;
            let (root, sql): (i64, Option<String>) = found.ok_or_else(|| changed(&ident(name)))?;
            conn.run(WHAT, point, (name, root, sql))?;
        }
        // Another version ends the use of statements that were compiled for the former roots.
        conn.pragma_update(None, "schema_version", conn.setting::<i32>("schema_version")? + 1)
            .doing(WHAT)?;
        conn.execute_batch("COMMIT").doing(WHAT)?;
        if !self.0.lock().attach(snapshot, trees).map_err(error).doing(WHAT)? {
            return Err(changed("the size or the format of the database"));
        }
        conn.execute_batch("PRAGMA writable_schema = RESET").doing(WHAT)
    }

    /// Copies the pages that only the snapshot has, and ends it. The connection waits meanwhile.
    pub fn detach(&self) -> Result<(), DbError> {
        self.0.lock().detach()
    }

    /// Spares [`Self::detach`] the b-trees that are `unused`. Reading them fails after it.
    pub fn leave_out(&self, unused: &[&str]) {
        self.0.lock().leave_out(unused);
    }

    /// Ends the snapshot without copying it. Its pages can no longer be read.
    pub fn abandon(&self) {
        self.0.lock().abandon();
    }

    /// Reports a full disk once its own pages take more than `bytes`.
    pub fn limit(&self, bytes: u64) {
        self.0.lock().store.bytes_max = Some(bytes);
    }

    /// Commits for the last time, which checks deferred constraints. The pages are not stored, and the snapshot ends.
    pub fn finish(&self, conn: &Connection) -> rusqlite::Result<()> {
        // Virtual tables write what they hold in memory at a savepoint, and may read it again.
        conn.execute_batch("SAVEPOINT flush; RELEASE flush; PRAGMA cache_spill = 1000000")?;
        self.0.lock().ignores_writes = true;
        let committed = conn.execute_batch("COMMIT");
        self.abandon();
        committed
    }
}

fn error(code: c_int) -> rusqlite::Error {
    rusqlite::Error::SqliteFailure(ffi::Error::new(code), None)
}

/// Registers a VFS that has the overlay as its only database. All of its other files are nameless, also the journal.
fn register() {
    static REGISTERED: Once = Once::new();
    // SAFETY: both calls are thread-safe. A registered VFS lives as long as the process, and so does the leaked copy.
    REGISTERED.call_once(|| unsafe {
        let Some(unix) = ffi::sqlite3_vfs_find(super::UNIX.as_ptr()).as_ref() else { return };
        let ours = sqlite3_vfs {
            zName: NAME.as_ptr(),
            xOpen: Some(open),
            xDelete: Some(delete),
            xAccess: Some(access),
            xCurrentTimeInt64: Some(super::clock::current_time),
            ..*unix
        };
        ffi::sqlite3_vfs_register(Box::into_raw(Box::new(ours)), 0);
    });
}

unsafe extern "C" fn open(
    _: *mut sqlite3_vfs,
    _: *const c_char,
    file: *mut sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    let content = if flags & ffi::SQLITE_OPEN_MAIN_DB == 0 {
        nameless::empty()
    } else {
        OPENING.take().ok_or(ffi::SQLITE_CANTOPEN)
    };
    // SAFETY: the arguments are SQLite's own.
    unsafe { nameless::open(content, file, flags, out_flags) }
}

extern "C" fn delete(_: *mut sqlite3_vfs, _: *const c_char, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

unsafe extern "C" fn access(
    _: *mut sqlite3_vfs,
    _: *const c_char,
    _: c_int,
    exists: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes a place for the answer.
    unsafe { exists.write(0) };
    ffi::SQLITE_OK
}

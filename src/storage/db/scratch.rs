//! Chooses the folder for temporary files: sorted rows, large slices, scratch databases and the samples of `plan`.
//!
//! A service often has a large volume for its database, and a temporary folder that is small, read-only or in memory.
//! The first of these that can be written is used:
//!
//! 1. the folder of `--temp-dir`;
//! 2. `SQLITE_TMPDIR`;
//! 3. the folder of the database, or `TMPDIR` if that is on another file system with more free space;
//! 4. the system's temporary folders.
//!
//! `SQLite` does not say for which connection it wants a temporary file. "The database" is therefore the one that this
//! thread has opened last, or else this process.
//!
//! If a program that uses the library has made another VFS the default, `SQLite`'s own rules hold.
//! Only `plan` of a TOML file uses a named folder, `.dotfill-plan-*`; after a kill, a `plan` an
//! hour or more later removes it.

use std::cell::RefCell;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use parking_lot::Mutex;
use rustix::fs::Access;

use super::temporary::TemporaryFile;
use super::{DbError, beside};

/// Ends every message about a temporary file.
pub const REMEDY: &str = "--temp-dir names another folder";

static NAMED: OnceLock<PathBuf> = OnceLock::new();
static OF_PROCESS: Mutex<Option<PathBuf>> = Mutex::new(None);

thread_local! {
    static OF_THREAD: RefCell<Option<PathBuf>> = const { RefCell::new(None) };
}

/// Puts all temporary files of this process into `folder`. Refuses one in which no file can be created.
pub fn use_folder(folder: &Path) -> Result<(), DbError> {
    TemporaryFile::create(folder).map_err(|error| {
        let problem = format!("cannot create a temporary file there: {}", error.kind());
        DbError::unusable(
            folder,
            problem,
            "give --temp-dir an existing folder that this user can write",
        )
    })?;
    NAMED.get_or_init(|| folder.to_owned());
    Ok(())
}

/// Notes that `db` is being opened.
pub(super) fn note_database(db: &Path) {
    let folder = folder_of(db);
    *OF_PROCESS.lock() = Some(folder.clone());
    OF_THREAD.set(Some(folder));
}

/// The folder for a file that may become as large as a table of `db`, which is being written. Only `--temp-dir` moves
/// such a file away from the database.
pub fn folder_for_rows(db: &Path) -> PathBuf {
    NAMED.get().cloned().unwrap_or_else(|| folder_of(db))
}

/// The folder for any other temporary file.
pub fn folder() -> PathBuf {
    if let Some(named) = NAMED.get() {
        return named.clone();
    }
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|one| is_writable(one));
    if let Some(folder) = variable("SQLITE_TMPDIR") {
        return folder;
    }
    match (database_folder().filter(|one| is_writable(one)), variable("TMPDIR")) {
        (Some(ours), Some(other)) if has_more_space(&other, &ours) => other,
        (Some(folder), _) | (None, Some(folder)) => folder,
        (None, None) => {
            let mut usual = ["/var/tmp", "/tmp", "."].map(PathBuf::from).into_iter();
            usual.find(|one| is_writable(one)).unwrap_or_else(std::env::temp_dir)
        }
    }
}

pub(super) fn database_folder() -> Option<PathBuf> {
    let of_thread = OF_THREAD.try_with(|folder| folder.borrow().clone()).ok().flatten();
    of_thread.or_else(|| OF_PROCESS.lock().clone())
}

/// Calls `create` with [`folder`], and returns that too.
pub fn create_with<T>(create: impl Fn(&Path) -> io::Result<T>) -> (PathBuf, io::Result<T>) {
    let attempt = || {
        let folder = folder();
        let created = create(&folder);
        (folder, created)
    };
    match attempt() {
        // The folder was that of another thread's database, and has just been removed.
        (_, Err(error)) if error.kind() == ErrorKind::NotFound => attempt(),
        done => done,
    }
}

fn folder_of(db: &Path) -> PathBuf {
    let real = beside(db, "");
    let folder = real.parent().filter(|folder| !folder.as_os_str().is_empty());
    folder.unwrap_or(Path::new(".")).to_owned()
}

fn is_writable(folder: &Path) -> bool {
    folder.is_dir() && rustix::fs::access(folder, Access::WRITE_OK | Access::EXEC_OK).is_ok()
}

/// The free bytes of the file system of `path`, if it tells.
pub fn free_bytes(path: &Path) -> Option<u64> {
    super::free_space::FreeSpace::at(path).map(|space| space.free)
}

fn has_more_space(folder: &Path, than: &Path) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|meta| meta.dev());
    device(folder) != device(than) && free_bytes(folder) > free_bytes(than)
}

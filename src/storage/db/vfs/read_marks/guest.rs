//! Pauses in a process that dotfill shares with an application, as the library does. They need Linux.
//!
//! The application's connections do not use our VFS, so the marks cannot be locks of the process. They are locks of one open
//! file description instead, which conflict with those connections as with another process. A guest starts no process and
//! handles no signal.
//!
//! # Invariants
//! - Closing any descriptor of a WAL index would release the application's locks on it. So one is closed only after
//!   `SQLite` has deleted that file.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::OPEN;
use super::locks::has_description_locks;
use crate::db::file;

static INDEXES: Mutex<Vec<Arc<File>>> = Mutex::new(Vec::new());

/// Whether the file system of `db` has the locks that a guest needs.
pub(super) fn is_possible(db: &Path) -> bool {
    file::open(db).is_ok_and(|file| has_description_locks(&file))
}

/// A description of the WAL index that nothing else uses.
pub(super) fn open_index(shm: &Path) -> io::Result<Arc<File>> {
    let mut indexes = INDEXES.lock();
    let is_deleted = |index: &File| index.metadata().is_ok_and(|it| it.nlink() == 0);
    indexes.retain(|index| Arc::strong_count(index) > 1 || !is_deleted(index));

    let wanted = shm.metadata()?;
    let is_spare = |index: &&Arc<File>| {
        Arc::strong_count(index) == 1
            && index.metadata().is_ok_and(|it| (it.dev(), it.ino()) == (wanted.dev(), wanted.ino()))
    };
    if let Some(index) = indexes.iter().find(is_spare) {
        return Ok(Arc::clone(index));
    }
    let index = Arc::new(File::options().read(true).write(true).open(shm)?);
    indexes.push(Arc::clone(&index));
    Ok(index)
}

/// For a read mark of `db` whose holder has no process id, like ours: the other process that holds it, if there is one.
/// 0 stands for an unknown process.
pub(in crate::db) fn find_other_reader(db: &File, byte: usize) -> Option<i32> {
    let open = OPEN.lock();
    let database = db.metadata().ok().and_then(|it| open.get(&(it.dev(), it.ino())));
    let Some(database) = database else { return Some(0) };
    let locks = database.locks.lock();
    locks.as_ref().map_or(Some(0), |locks| locks.find_other_holder(byte))
}

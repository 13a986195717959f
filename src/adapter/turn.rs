//! Lets the frameworks' commands on one database take turns, so that each finds the history that the last one has left.
//!
//! A turn is a `flock` on a file beside the database, which has the framework's process id. The process that takes
//! it needs the exclusive lock, and then keeps a shared one.
//! The process that runs the migrations shares it, so the turn of a killed command lasts until that
//! process has stopped too. The last to leave deletes the file. A file that a kill has left is not locked, and is reused.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::protocol::Answer;
use super::session::Session;
use crate::db::{self, holders};
use crate::ending::Failure;
use crate::ending::outcome::Outcome;

/// What the name of the file adds to that of its database.
pub(crate) const TURN_SUFFIX: &str = "-dotfill-turn";

const POLL: Duration = Duration::from_millis(25);

pub(super) struct Turn {
    path: PathBuf,
    file: File,
}

impl Turn {
    /// Returns `None` while another command has the turn.
    fn try_take(path: &Path) -> io::Result<Option<Self>> {
        // A file of another user can be locked without the right to write it.
        let file = File::options().create(true).append(true).read(true).open(path);
        let mut file = file.or_else(|error| File::open(path).map_err(|_| error))?;
        match file.try_lock() {
            Ok(()) if is_at(&file, path) => {
                // Only a command that a migration starts needs the id.
                let _ = file.set_len(0).and_then(|()| write!(file, "{}", parent_id()));
                // The kernel converts the lock without releasing it to others.
                file.lock_shared()?;
                Ok(Some(Self { path: path.to_owned(), file }))
            }
            Ok(()) | Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Shares the turn that another process has taken for this command, if there is one.
    pub fn join(db: &Path) -> Option<Self> {
        let path = db::beside(db, TURN_SUFFIX);
        let file = File::open(&path).ok()?;
        file.try_lock_shared().ok()?;
        Some(Self { path, file })
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if self.file.try_lock().is_ok() && is_at(&self.file, &self.path) {
            // The next command reuses a file that stays.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Whether `path` still names `file`, which the end of a turn may have deleted.
fn is_at(file: &File, path: &Path) -> bool {
    let identify = |meta: fs::Metadata| (meta.dev(), meta.ino());
    let named = fs::metadata(path).map(identify);
    file.metadata().map(identify).is_ok_and(|own| named.is_ok_and(|named| named == own))
}

impl Session<'_> {
    /// Takes the turn for the rest of this process. Unless it `waits`, the answer may be that another command has it.
    pub(super) fn take_turn(&mut self, waits: bool) -> Result<Answer, Failure> {
        let path = db::beside(&self.context.db, TURN_SUFFIX);
        let mut is_announced = false;
        while self.turn.lock().is_none() {
            match Turn::try_take(&path) {
                Ok(Some(turn)) => *self.turn.lock() = Some(turn),
                Ok(None) if !waits => return Ok(Answer::Turn { is_taken: false }),
                Ok(None) if self.context.is_cancelled() => {
                    return Err(Failure::new(Outcome::Stopped, "interrupted by a signal"));
                }
                Ok(None) if is_announced => std::thread::sleep(POLL),
                // A command that a migration has started is part of that migration's turn.
                Ok(None) if is_of_ancestor(&path) => break,
                Ok(None) => {
                    log::warn!("waiting for another command that migrates this database");
                    is_announced = true;
                }
                // A command that cannot write there migrates nothing, and may still find that nothing is pending.
                Err(error) if is_read_only(&error) && !path.exists() => break,
                Err(error) => {
                    return Err(Failure::failed(format!(
                        "cannot lock {}: {error}; let this user read that file, on a file system with locks",
                        path.display()
                    )));
                }
            }
        }
        // `dotfill run` may be finishing an attempt, and takes no turn.
        if waits && db::file_bytes(&self.context.db) > 0 {
            let attempts = self.attempts();
            attempts.list()?.iter().try_for_each(|attempt| attempts.wait_for(&attempt.id))?;
        }
        Ok(Answer::Turn { is_taken: true })
    }
}

fn is_of_ancestor(path: &Path) -> bool {
    let framework = fs::read_to_string(path).ok().and_then(|text| text.parse().ok());
    framework.is_some_and(|pid| holders::is_held_for_ancestor(path, pid))
}

fn is_read_only(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem)
}

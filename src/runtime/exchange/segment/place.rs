//! Where the files of a chain go to and come from: a folder, or one continuous stream of the same bytes.
//! Knows names and lengths; whether bytes are sound is the reader's to tell.
//!
//! # Invariants
//! In a folder a file is complete and synced before it has its name, and the folder is synced
//! before [`Sink::put`] returns: after a power cut there is the whole file or none.

use std::fs::{self, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};

use super::file::{File, FileKind, LENGTH_PREFIX, claimed_length, file_name, ordinal_of};
use super::{ChainStats, DeltaError, FILE_BYTES_MAX};
use crate::db::DbError;
use crate::db::output::{self, NewFile, unfinished};
use crate::db::threads;
use crate::text::input;

/// Takes the files of a chain, in order.
pub trait Sink: Send {
    /// The folder or stream, for messages.
    fn place(&self) -> String;

    /// Takes the file that has this name in a folder, which keeps it even if the power fails once this has
    /// returned.
    fn put(&mut self, name: &str, bytes: &[u8]) -> Result<(), DeltaError>;
}

/// A folder.
///
/// Whoever writes into it holds an advisory lock on the folder itself, which leaves nothing behind
/// and ends with the process; on a file system without such locks nobody is kept out.
#[derive(Debug)]
pub struct DirectorySink {
    dir: PathBuf,
    /// The database whose permissions the files get.
    db: Option<PathBuf>,
    _lock: Option<fs::File>,
}

impl DirectorySink {
    /// Opens a folder, which is made if it is absent and may hold a chain already, for data of the database
    /// `db`. Removes what a kill left half written.
    pub fn open(dir: &Path, db: Option<&Path>) -> Result<Self, DeltaError> {
        let io = |doing| DeltaError::io(doing, show(dir));
        let is_taken = dir.symlink_metadata().is_ok() && !dir.is_dir();
        if is_taken || output::is_beside_database(dir) {
            let problem = "is a file, or belongs to a database; name a folder for the deltas";
            return Err(DeltaError::Place { place: show(dir), problem: problem.to_owned() });
        }
        output::make_folder(dir, db).map_err(io("make the folder"))?;
        let folder = fs::File::open(dir).map_err(io("open the folder"))?;
        let lock = match folder.try_lock() {
            Ok(()) => Some(folder),
            Err(TryLockError::WouldBlock) => return Err(DeltaError::Busy(show(dir))),
            // If folders cannot be locked, a second writer is found when it names its first file.
            Err(TryLockError::Error(_)) => None,
        };
        for name in names(dir)? {
            if unfinished(&name).and_then(ordinal_of).is_some() {
                fs::remove_file(dir.join(name)).map_err(io("remove half written files from"))?;
            }
        }
        Ok(Self { dir: dir.to_owned(), db: db.map(Path::to_owned), _lock: lock })
    }
}

impl Sink for DirectorySink {
    fn place(&self) -> String {
        show(&self.dir)
    }

    fn put(&mut self, name: &str, bytes: &[u8]) -> Result<(), DeltaError> {
        let path = self.dir.join(name);
        if path.exists() {
            // Two writers: the other one's chain goes on from here.
            let problem =
                "already holds deltas; name another folder, or remove that one".to_owned();
            return Err(DeltaError::Place { place: show(&path), problem });
        }
        NewFile::create(&path, self.db.as_deref())
            .and_then(|mut new| new.write_all(bytes).and_then(|()| new.finish()))
            .map_err(DeltaError::io("write", show(&path)))
    }
}

/// A path in messages.
pub(super) fn show(path: &Path) -> String {
    path.display().to_string()
}

/// The names of all files in a folder.
fn names(dir: &Path) -> Result<Vec<String>, DeltaError> {
    let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into());
    let names = fs::read_dir(dir).and_then(|entries| entries.map(name).collect());
    names.map_err(DeltaError::io("list the folder", show(dir)))
}

/// How often a writer that waits for a slow stream looks whether it is to end.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How long a stream that takes nothing is waited for once its writer is to end.
const PATIENCE: Duration = Duration::from_secs(2);

/// A stream: the files one after the other, each flushed when it is whole.
///
/// It may take nothing for as long as it likes, as a pipe does whose reader sleeps: who writes to it can be told
/// to end, and then leaves it behind.
pub struct StreamSink {
    place: String,
    files: Sender<Vec<u8>>,
    done: Receiver<io::Result<()>>,
    cancel: Arc<AtomicBool>,
}

impl StreamSink {
    /// Writes to `out`, called `place` in messages, on a thread of its own, until `cancel` is set.
    pub fn new(
        place: &str,
        mut out: impl Write + Send + 'static,
        cancel: Arc<AtomicBool>,
    ) -> Result<Self, DbError> {
        let (files, puts) = bounded::<Vec<u8>>(1);
        let (send, done) = bounded(1);
        // Nobody waits for this thread: it may be writing to a pipe that nobody reads.
        threads::detached(move || {
            let mut put = |bytes: Vec<u8>| out.write_all(&bytes).and_then(|()| out.flush());
            puts.into_iter().all(|bytes| send.send(put(bytes)).is_ok())
        })?;
        Ok(Self { place: place.to_owned(), files, done, cancel })
    }
}

impl Sink for StreamSink {
    fn place(&self) -> String {
        self.place.clone()
    }

    fn put(&mut self, _: &str, bytes: &[u8]) -> Result<(), DeltaError> {
        let gone = || DeltaError::Latched(self.place.clone());
        self.files.send(bytes.to_vec()).map_err(|_| gone())?;
        let mut cancelled: Option<Instant> = None;
        loop {
            match self.done.recv_timeout(LOOK_EVERY) {
                Ok(result) => return result.map_err(DeltaError::io("write to", &self.place)),
                Err(RecvTimeoutError::Disconnected) => return Err(gone()),
                Err(RecvTimeoutError::Timeout) => {}
            }
            if self.cancel.load(Ordering::Relaxed)
                && cancelled.get_or_insert_with(Instant::now).elapsed() >= PATIENCE
            {
                return Err(DeltaError::Stuck(self.place.clone()));
            }
        }
    }
}

/// Gives the files of a chain, in order.
pub(super) enum ChainInput {
    /// A folder, which may still grow.
    Folder(PathBuf),
    /// A stream of files, and what it is called in messages.
    Stream(String, Box<dyn Read + Send>),
}

impl ChainInput {
    /// The folder or stream, for messages.
    pub fn place(&self) -> String {
        match self {
            Self::Folder(dir) => show(dir),
            Self::Stream(place, _) => place.clone(),
        }
    }

    /// The file is not there.
    pub fn lacks(&self, ordinal: u32) -> DeltaError {
        let kind = if ordinal == 0 { FileKind::Header } else { FileKind::Segment };
        let file = file_name(ordinal, kind);
        let problem = format!("has no {file}; copy it from the exporting replica");
        DeltaError::Place { place: self.place(), problem }
    }

    /// The file after those that were counted; `None` if there is none at present.
    pub fn next(&mut self, before: &ChainStats) -> Result<Option<File>, DeltaError> {
        let (ordinal, mut bytes) = (before.files, Vec::new());
        let dir = match self {
            Self::Folder(dir) => dir,
            Self::Stream(place, stream) => {
                fill(&mut bytes, &mut *stream, LENGTH_PREFIX, place)?;
                if bytes.is_empty() {
                    return Ok(None);
                }
                let from = before.bytes;
                let name = format!("{place}, file {ordinal} (from byte {from} of the stream)");
                let rest = claimed_length(&name, &bytes)? - LENGTH_PREFIX;
                fill(&mut bytes, stream, rest, place)?;
                return File::open(name, bytes).map(Some);
            }
        };
        for _ in 0..2 {
            for kind in FileKind::ALL {
                let path = dir.join(file_name(ordinal, kind));
                let file = match input::open(&path) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    other => other.map_err(DeltaError::io("open", show(&path)))?,
                };
                fill(&mut bytes, file, FILE_BYTES_MAX + 1, &show(&path))?;
                return File::open(show(&path), bytes).map(Some);
            }
            // A later one may have come, and this one before it, since this one was looked for.
            if !names(dir)?.iter().any(|name| ordinal_of(name) >= Some(ordinal)) {
                return Ok(None);
            }
        }
        Err(self.lacks(ordinal))
    }
}

/// Reads up to `most` further bytes. Memory grows with what arrives, not with what was claimed.
fn fill(bytes: &mut Vec<u8>, input: impl Read, most: usize, place: &str) -> Result<(), DeltaError> {
    let read = input.take(most as u64).read_to_end(bytes);
    read.map(drop).map_err(DeltaError::io("read", place))
}

//! Opening the files that a command reads. What is not a regular file is refused, and never waited
//! for: a pipe to which nobody writes would stop the program, signals and all.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Error, ErrorKind};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc::channel;
use std::time::Duration;

/// How long a pipe may have nobody who writes to it.
const PATIENCE: Duration = Duration::from_secs(1);

/// Opens a regular file.
///
/// # Errors
/// When it cannot be opened, or is something else.
pub fn open(path: &Path) -> io::Result<File> {
    check(&std::fs::metadata(path)?)?;
    // Whoever may write in the folder can have put a pipe there since.
    let flags = rustix::fs::OFlags::NONBLOCK.bits().cast_signed();
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    check(&file.metadata()?)?;
    Ok(file)
}

/// Opens what is read once, from its beginning to its end: a regular file or a pipe.
///
/// # Errors
/// As [`open`]; and when nobody writes to the pipe.
pub fn open_stream(path: &Path) -> io::Result<File> {
    if !std::fs::metadata(path)?.file_type().is_fifo() {
        return open(path);
    }
    let (send, opened) = channel();
    let pipe = path.to_owned();
    // Opening waits for a writer, and cannot be told to end.
    std::thread::Builder::new().spawn(move || send.send(File::open(pipe)))?;
    let nobody = |_| Error::new(ErrorKind::TimedOut, "no program writes to this pipe");
    opened.recv_timeout(PATIENCE).map_err(nobody)?
}

fn check(meta: &Metadata) -> io::Result<()> {
    if meta.is_file() {
        Ok(())
    } else if meta.is_dir() {
        Err(ErrorKind::IsADirectory.into())
    } else {
        Err(Error::new(ErrorKind::InvalidInput, "it is not a regular file"))
    }
}

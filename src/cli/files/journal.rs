//! The journal of finished databases, kept in the working directory: the same command does not
//! reopen them while they are unchanged.
//!
//! # Format
//! Lines of text. The first names the work; each of the others is the [`File::look`] of a database
//! after its last connection was closed. An incomplete last line is ignored.
//!
//! # Invariants
//! A line describes a state of the file that was verified and durable. The caller takes the look
//! first, then confirms that the database has no pending work. A write in the same clock tick as
//! the previous one leaves no trace in the file's times, so the line is written only if the file
//! still has that look after the tick has passed.

use std::collections::{HashSet, VecDeque};
use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

use parking_lot::Mutex;

use super::file::{File, moment};
use crate::text::input;

/// A journal above this size (about four million entries) is started again.
const BYTES_MAX: u64 = 256 << 20;
/// The start of every journal's first line.
const MARKER: &str = "dotfill ";

/// The journal of one command.
#[derive(Debug)]
pub(crate) struct Journal {
    pub path: PathBuf,
    known: HashSet<String>,
    writer: Mutex<Writer>,
}

#[derive(Debug)]
struct Writer {
    file: io::Result<fs::File>,
    /// Files that have just been closed.
    fresh: VecDeque<(Instant, File)>,
}

impl Journal {
    /// Continues the journal at `path` if it belongs to `work`, and otherwise starts it again.
    /// Refuses to overwrite a file that is not a journal.
    pub fn open(path: &Path, work: &str) -> io::Result<Self> {
        let mut text = String::new();
        match input::open(path).and_then(|file| file.take(BYTES_MAX).read_to_string(&mut text)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ if !text.starts_with(MARKER) && !MARKER.starts_with(&text) => {
                return Err(io::Error::other("another file has this name"));
            }
            _ => {}
        }
        let work = &*format!("{MARKER}{work}");
        let whole = text.rsplit_once('\n').map_or("", |(lines, _)| lines);
        let mut lines = whole.lines();
        let continues = lines.next() == Some(work) && (text.len() as u64) < BYTES_MAX;
        let known = lines.filter(|_| continues).map(str::to_owned).collect();
        let mut file = fs::OpenOptions::new().create(true).append(true).open(path)?;
        if continues {
            file.set_len(whole.len() as u64 + 1)?;
        } else {
            file.set_len(0)?;
            writeln!(file, "{work}")?;
        }
        let writer = Mutex::new(Writer { file: Ok(file), fresh: VecDeque::new() });
        Ok(Self { path: path.to_owned(), known, writer })
    }

    /// Whether the file was done and nobody has written it since.
    pub fn has(&self, file: &File) -> bool {
        self.known.contains(&file.look) && !has_wal(&file.path)
    }

    /// Records the file at `path` if `is_finished` confirms that its current state needs no work.
    /// Returns that state.
    pub fn add(&self, path: &Path, is_finished: impl FnOnce(&File) -> bool) -> Option<File> {
        let file = File::at(path).filter(|file| !has_wal(path) && is_finished(file))?;
        let mut writer = self.writer.lock();
        writer.fresh.push_back((Instant::now(), file.clone()));
        writer.write(|at| at.elapsed() > moment());
        Some(file)
    }

    /// Writes the remaining entries.
    ///
    /// # Errors
    /// The first failure to write: later files are not remembered.
    pub fn finish(self) -> io::Result<()> {
        let mut writer = self.writer.into_inner();
        if let Some((last, ..)) = writer.fresh.back() {
            std::thread::sleep(moment().saturating_sub(last.elapsed()));
        }
        writer.write(|_| true);
        writer.file.map(drop)
    }
}

impl Writer {
    fn write(&mut self, is_due: impl Fn(&Instant) -> bool) {
        let mut lines = Vec::new();
        while let Some((_, file)) = self.fresh.pop_front_if(|(at, _)| is_due(at)) {
            if File::at(&file.path).is_some_and(|now| now.look == file.look) && !has_wal(&file.path)
            {
                lines.push(file.look + "\n");
            }
        }
        if let Ok(file) = &mut self.file
            && let Err(error) = file.write_all(lines.concat().as_bytes())
        {
            self.file = Err(error);
        }
    }
}

/// Whether there is a WAL, which may hold more than the file. One beside the file that a link leads to is
/// not found: such a file is opened again.
fn has_wal(path: &Path) -> bool {
    let mut name = path.as_os_str().to_owned();
    name.push("-wal");
    fs::symlink_metadata(name).is_ok()
        || fs::symlink_metadata(path).is_ok_and(|meta| meta.file_type().is_symlink())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_state_that_was_confirmed_is_recorded() {
        let folder = tempfile::tempdir().expect("a folder");
        let [quiet, pending, late, list] =
            ["a", "b", "c", "list"].map(|name| folder.path().join(name));
        let journal = Journal::open(&list, "work").expect("a journal");
        for db in [&quiet, &pending, &late] {
            fs::write(db, "verified").expect("a file");
        }
        journal.add(&quiet, |_| true);
        journal.add(&pending, |_| false);
        journal.add(&late, |_| fs::write(&late, "written after the check").is_ok());
        journal.finish().expect("written");
        let journal = Journal::open(&list, "work").expect("a journal");
        let recorded =
            [quiet, pending, late].map(|db| journal.has(&File::at(&db).expect("a file")));
        assert_eq!(recorded, [true, false, false]);
    }
}

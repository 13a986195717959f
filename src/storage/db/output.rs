//! Files and folders that we write: each is durable once it has its name, is as private as the
//! database that its data is from, and never takes the place of something that is not ours.

use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{
    DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown,
};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use super::file::{self, sync, sync_name};
use super::free_space::Growth;
use super::{DbError, is_database};

/// The beginning of names of files that are being written.
const TEMPORARY: &str = ".dotfill-";
/// Bytes by which a file is recognised.
const HEAD_BYTES: usize = 64 << 10;

/// A file that is being written, under another name; without [`Self::finish`] it goes.
#[derive(Debug)]
pub struct NewFile {
    path: PathBuf,
    file: NamedTempFile,
    growth: Growth,
}

impl NewFile {
    /// Begins a file that will be at `path`, with the permissions of the database `db` if its data
    /// is from one.
    pub fn create(path: &Path, db: Option<&Path>) -> io::Result<Self> {
        // A link to an earlier one stays a link.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let mut name = OsString::from(TEMPORARY);
        name.push(path.file_name().unwrap_or_default());
        name.push("~");
        let mode = Permissions::from_mode(if db.is_some() { 0o600 } else { 0o666 });
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
        let file = tempfile::Builder::new()
            .prefix(&name)
            .permissions(mode)
            .tempfile_in(folder.unwrap_or(Path::new(".")))?;
        db.map_or(Ok(()), |db| permit(file.as_file(), db))?;
        Ok(Self { path, file, growth: Growth::default() })
    }

    /// Gives the file its name, in the place of an earlier one; both are durable on return.
    pub fn finish(self) -> io::Result<()> {
        sync(self.file.as_file())?;
        fs::rename(self.file.path(), &self.path)?;
        sync_name(&self.path)
    }
}

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.growth.check(bytes.len(), self.file.as_file())?;
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// The name that a file of this name was to get; `None` where it is not one that was being written.
pub fn unfinished(name: &str) -> Option<&str> {
    let name = name.strip_prefix(TEMPORARY)?;
    Some(name.split_once('~').map_or(name, |(name, _)| name))
}

/// Opens a file of ours at `path` to add to it, or makes one with the permissions of the database
/// `db`; its name is durable on return.
pub fn append(path: &Path, db: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let file = options.create(true).read(true).append(true).mode(0o600).open(path)?;
    if file.metadata()?.len() == 0 {
        permit(&file, db)?;
    }
    sync_name(&fs::canonicalize(path)?)?;
    Ok(file)
}

/// Makes a folder and those above it, if they are absent, durably; with the permissions of the
/// database `db` where its data goes there.
pub fn make_folder(folder: &Path, db: Option<&Path>) -> io::Result<()> {
    let is_absent = |folder: &&Path| !folder.as_os_str().is_empty() && !folder.exists();
    let absent: Vec<&Path> = folder.ancestors().take_while(is_absent).collect();
    for folder in absent.into_iter().rev() {
        let mode = if db.is_some() { 0o700 } else { 0o777 };
        match DirBuilder::new().mode(mode).create(folder) {
            // Somebody else has made it meanwhile.
            Err(error) if error.kind() == ErrorKind::AlreadyExists && folder.is_dir() => continue,
            result => result?,
        }
        if let Some(db) = db {
            permit(&File::open(folder)?, db)?;
        }
        sync_name(folder)?;
    }
    Ok(())
}

/// Gives a file or folder that we have made the permissions of a database, as `SQLite` gives them
/// to a WAL: whoever may read the one may read the other, and nobody else.
fn permit(output: &File, db: &Path) -> io::Result<()> {
    let (from, is_folder) = (fs::metadata(db)?, output.metadata()?.is_dir());
    // Only root can give a file away.
    let owner = rustix::process::geteuid().is_root().then(|| from.uid());
    let is_shared = fchown(output, owner, Some(from.gid())).is_ok();
    // The same bits for another group would let others in.
    let mut mode = 0o600 | from.mode() & if is_shared { 0o666 } else { 0o606 };
    if is_folder {
        mode |= (mode & 0o444) >> 2;
    }
    match output.set_permissions(Permissions::from_mode(mode)) {
        // A file system without permissions.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        other => other,
    }
}

/// Refuses to write to `path`, which `flag` names, what is not ours: whatever is there and has not
/// been written by the same command before, as `is_ours` tells by its first bytes, and what
/// `SQLite` keeps, or will look for, beside a database.
pub fn check_output(
    path: &Path,
    flag: &str,
    is_ours: impl FnOnce(&str) -> bool,
) -> Result<(), DbError> {
    let refused = |problem: &str| {
        Err(DbError::unusable(path, problem, format!("name another file with {flag}")))
    };
    if is_beside_database(path) {
        return refused("it belongs to a database");
    }
    let meta = match fs::metadata(path) {
        Err(_) if path.is_symlink() => return refused("it is a dangling symbolic link"),
        // A folder that is not there is told of when the file is made.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        other => other.map_err(DbError::io(path, "look at it"))?,
    };
    if meta.is_dir() {
        return refused("it is a folder");
    }
    if !meta.is_file() {
        return refused("it is not a regular file");
    }
    if meta.len() == 0 {
        return Ok(());
    }
    if is_database(path)? {
        return refused("it is a database, which would be overwritten");
    }
    let mut head = vec![0; HEAD_BYTES];
    let read = file::open(path).and_then(|file| file.read_at(&mut head, 0));
    head.truncate(read.map_err(DbError::io(path, "look at it"))?);
    if is_ours(&String::from_utf8_lossy(&head)) {
        return Ok(());
    }
    refused("it holds something that this command did not write, and would be overwritten")
}

/// True for the names that `SQLite` gives to what it keeps beside a database.
pub fn is_beside_database(path: &Path) -> bool {
    let real = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    [path, &real].into_iter().any(|path| {
        let name = path.as_os_str().as_bytes();
        let of = |suffix: &str| name.strip_suffix(suffix.as_bytes());
        let db = ["-wal", "-shm", "-journal"].into_iter().find_map(of);
        db.is_some_and(|db| Path::new(OsStr::from_bytes(db)).is_file())
    })
}

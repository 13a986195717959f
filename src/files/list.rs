//! Which databases an argument names: a file, a quoted glob, a folder, or a list of paths.

use std::cmp::Reverse;
use std::ffi::OsString;
use std::fs::Metadata;
use std::io::Read;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::db::{self, DbError};

/// What `--db` names if that can be several files.
#[derive(Clone, Debug)]
pub(crate) struct Files {
    /// A pattern such as `tenants/**/*.db`, a folder, `@LIST`, or `-` for standard input.
    pub name: PathBuf,
    /// The paths, if they are known already.
    these: Option<Vec<PathBuf>>,
}

/// A database, as it was when it was listed.
#[derive(Clone, Debug, Default)]
pub(crate) struct File {
    pub path: PathBuf,
    /// Which file it is, whatever its name: its device and its inode.
    pub identity: (u64, u64),
    /// In bytes.
    pub size: u64,
    /// What tells whether it has changed: `DEVICE INODE SIZE MODIFIED CHANGED`, both times in nanoseconds since
    /// 1970.
    pub look: String,
}

/// What was found.
#[derive(Debug, Default)]
pub(crate) struct Listed {
    /// Each database once, the largest first.
    pub files: Vec<File>,
    /// Files without content.
    pub empty: usize,
}

impl Files {
    /// What `argument` names; `None` if it is the path of one file.
    pub fn named_by(argument: &Path) -> Result<Option<Self>, DbError> {
        let text = argument.to_string_lossy();
        let these = match text.as_ref() {
            "-" => Some(paths(std::io::stdin().lock(), argument)?),
            _ if argument.is_dir() => None,
            _ if argument.exists() => return Ok(None),
            // A pipe can be read only once.
            text if text.starts_with('@') && !Path::new(&text[1..]).is_file() => {
                Some(read_list(Path::new(&text[1..]))?)
            }
            text if text.starts_with('@') || text.contains(['*', '?', '[']) => None,
            _ => return Ok(None),
        };
        Ok(Some(Self { name: argument.to_owned(), these }))
    }

    /// The databases that are there now.
    pub fn list(&self) -> Result<Listed, DbError> {
        let name = self.name.to_string_lossy();
        let list = name.strip_prefix('@').filter(|_| !self.name.is_dir());
        let paths = match (&self.these, list) {
            (Some(these), _) => these.clone(),
            (None, Some(list)) => read_list(Path::new(list))?,
            (None, None) if self.name.is_dir() => walk(&self.name)?,
            (None, None) => self.matching(&name)?,
        };
        let is_list = self.these.is_some() || list.is_some();
        let mut listed = Listed::default();
        for path in paths {
            match std::fs::metadata(&path) {
                Ok(meta) if meta.is_file() && meta.len() == 0 => listed.empty += 1,
                Ok(meta) if meta.is_file() || is_list => listed.files.push(File::new(path, &meta)),
                // One that a list names and that is gone is counted when it is its turn.
                Err(_) if is_list => {
                    let identity = (u64::MAX, listed.files.len() as u64);
                    listed.files.push(File { path, identity, ..File::default() });
                }
                Ok(_) | Err(_) => {}
            }
        }
        listed.files.sort_by_key(|file| Reverse(file.size));
        Ok(listed)
    }

    fn matching(&self, pattern: &str) -> Result<Vec<PathBuf>, DbError> {
        let found = glob::glob(pattern).map_err(|error| {
            let remedy = "write it as tenants/*.db, or tenants/**/*.db with all folders below";
            DbError::unusable(&self.name, format!("not a pattern: {error}"), remedy)
        })?;
        // What cannot be looked into is the caller's affair, as in a shell.
        Ok(found.filter_map(Result::ok).filter(|path| !is_beside(path)).collect())
    }
}

impl Listed {
    /// Keeps at most `files` files, the same ones every time, and returns what names them.
    pub fn sample(&mut self, files: usize) -> Files {
        self.files.sort_by_cached_key(File::place);
        self.files.truncate(files);
        let these = self.files.iter().map(|file| file.path.clone()).collect();
        Files { name: PathBuf::from("-"), these: Some(these) }
    }
}

impl File {
    fn new(path: PathBuf, meta: &Metadata) -> Self {
        let time = |seconds, nanos| i128::from(seconds) * 1_000_000_000 + i128::from(nanos);
        let (device, inode, size) = (meta.dev(), meta.ino(), meta.len());
        let modified = time(meta.mtime(), meta.mtime_nsec());
        let changed = time(meta.ctime(), meta.ctime_nsec());
        let look = format!("{device} {inode} {size} {modified} {changed}");
        Self { path, identity: (device, inode), size, look }
    }

    /// The file at `path` as it is now.
    pub fn at(path: &Path) -> Option<Self> {
        std::fs::metadata(path).ok().map(|meta| Self::new(path.to_owned(), &meta))
    }

    /// A hash of the name: an order that is the same every time, and has nothing to do with what is inside.
    pub fn place(&self) -> [u8; 32] {
        *blake3::hash(self.path.as_os_str().as_encoded_bytes()).as_bytes()
    }
}

/// Whether it is one of the files that `SQLite` keeps beside a database.
fn is_beside(path: &Path) -> bool {
    let name = path.as_os_str().as_encoded_bytes();
    [&b"-wal"[..], b"-shm", b"-journal"].iter().any(|suffix| name.ends_with(suffix))
}

/// Every database in a folder and in those below it.
fn walk(folder: &Path) -> Result<Vec<PathBuf>, DbError> {
    let failed = DbError::io(folder, "list it");
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(&failed)? {
        let entry = entry.map_err(&failed)?;
        let path = entry.path();
        if entry.file_type().map_err(&failed)?.is_dir() {
            found.extend(walk(&path)?);
        } else if !is_beside(&path) && db::begins_as_database(&path) {
            found.push(path);
        }
    }
    Ok(found)
}

fn read_list(list: &Path) -> Result<Vec<PathBuf>, DbError> {
    paths(crate::input::open_stream(list).map_err(DbError::io(list, "read it"))?, list)
}

/// Reads paths that are separated by NUL if there is any, else by line breaks.
fn paths(mut from: impl Read, name: &Path) -> Result<Vec<PathBuf>, DbError> {
    let mut bytes = Vec::new();
    from.read_to_end(&mut bytes).map_err(DbError::io(name, "read it"))?;
    let end = if bytes.contains(&0) { 0 } else { b'\n' };
    let path = |part: &[u8]| PathBuf::from(OsString::from_vec(part.to_vec()));
    Ok(bytes.split(|byte| *byte == end).filter(|part| !part.is_empty()).map(path).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_lines_or_end_with_nul() {
        let paths = |bytes: &[u8]| paths(bytes, Path::new("-")).expect("paths");
        assert_eq!(paths(b"a b.db\nc.db\n"), ["a b.db", "c.db"].map(PathBuf::from));
        assert_eq!(paths(b"a\nb.db\0c.db\0"), ["a\nb.db", "c.db"].map(PathBuf::from));
    }
}

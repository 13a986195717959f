//! Which databases `--db` names: files, patterns, folders, or lists of paths.

use std::cmp::Reverse;
use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::file::Identity;
use super::search::{Listed, Search};
use crate::db::DbError;
use crate::text::input;

/// The size limit of a list: room for a million paths.
const LIST_BYTES_MAX: u64 = 64 << 20;
/// The longest path that Linux accepts.
const PATH_BYTES_MAX: usize = 4096;

/// The arguments of `--db`, when they can name several databases.
#[derive(Clone, Debug)]
pub(crate) struct Files {
    /// The first argument, for messages.
    pub name: PathBuf,
    sources: Vec<Listing>,
}

#[derive(Clone, Debug)]
enum Listing {
    Folder(PathBuf),
    Pattern(PathBuf),
    /// A regular file with paths; read again for each listing.
    List(PathBuf),
    /// Paths from the command line or from a pipe.
    Paths(Vec<PathBuf>),
}

impl Files {
    /// Interprets the arguments; `None` if they are the path of a single file.
    pub fn named_by(arguments: &[PathBuf]) -> Result<Option<Self>, DbError> {
        let Some(name) = arguments.first().cloned() else { return Ok(None) };
        let mut sources = Vec::new();
        for argument in arguments {
            match Listing::named_by(argument)? {
                None if arguments.len() == 1 => return Ok(None),
                None => sources.push(Listing::Paths(vec![argument.clone()])),
                Some(source) => sources.push(source),
            }
        }
        Ok(Some(Self { name, sources }))
    }

    /// Lists the databases that exist now. Files for which `is_known` is true are not opened:
    /// closing a descriptor would release the locks that this process holds on the file.
    pub fn list(&self, is_known: &dyn Fn(&Identity) -> bool) -> Result<Listed, DbError> {
        let mut search = Search::new(is_known);
        for source in &self.sources {
            match source {
                Listing::Folder(folder) => search.add_folder(folder),
                Listing::Pattern(pattern) => search.add_matches(pattern)?,
                Listing::List(list) => search.add_named(read_list(list)?),
                Listing::Paths(paths) => search.add_named(paths.clone()),
            }
        }
        let mut listed = search.finish();
        listed.files.sort_by_key(|file| Reverse(file.size));
        Ok(listed)
    }
}

impl Listing {
    fn named_by(argument: &Path) -> Result<Option<Self>, DbError> {
        let bytes = argument.as_os_str().as_bytes();
        Ok(match bytes {
            b"-" => Some(Self::Paths(read_paths(std::io::stdin().lock(), argument)?)),
            _ if argument.is_dir() => Some(Self::Folder(argument.to_owned())),
            _ if argument.symlink_metadata().is_ok() => None,
            [b'@', list @ ..] if path(list).is_file() => Some(Self::List(path(list))),
            // A pipe can be read only once.
            [b'@', list @ ..] => Some(Self::Paths(read_list(&path(list))?)),
            _ if super::search::is_pattern(argument.as_os_str()) => {
                Some(Self::Pattern(argument.to_owned()))
            }
            _ => None,
        })
    }
}

fn path(bytes: &[u8]) -> PathBuf {
    PathBuf::from(OsStr::from_bytes(bytes))
}

fn read_list(list: &Path) -> Result<Vec<PathBuf>, DbError> {
    read_paths(input::open_stream(list).map_err(DbError::io(list, "read it"))?, list)
}

/// Reads paths that are separated by NUL if there is any, and otherwise by line breaks.
fn read_paths(from: impl Read, name: &Path) -> Result<Vec<PathBuf>, DbError> {
    let refuse = |problem: String| {
        DbError::unusable(name, problem, "give a list of database paths, one per line")
    };
    let text = input::read_text(from, LIST_BYTES_MAX).map_err(|error| refuse(error.to_string()))?;
    if text.starts_with(b"SQLite format 3\0") {
        return Err(refuse("this is a database, not a list".to_owned()));
    }
    let parts: Vec<&[u8]> = if text.contains(&0) {
        text.split(|byte| *byte == 0).collect()
    } else {
        text.split(|byte| matches!(byte, b'\n' | b'\r')).map(clean).collect()
    };
    if parts.iter().any(|part| part.len() > PATH_BYTES_MAX) {
        return Err(refuse(format!("a path is longer than the limit of {PATH_BYTES_MAX} bytes")));
    }
    if let Some(problem) =
        parts.iter().find_map(|part| super::url::names_server(str::from_utf8(part).ok()?))
    {
        return Err(refuse(problem));
    }
    Ok(parts.into_iter().filter(|part| !part.is_empty()).map(path).collect())
}

/// Removes the spaces and quotes that editors and CSV exports put around a path, unless a file has
/// exactly that name.
fn clean(line: &[u8]) -> &[u8] {
    let trimmed = input::without_bom(line).trim_ascii();
    let bare = trimmed.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
    let bare = bare.unwrap_or(trimmed);
    if bare.len() < line.len() && path(line).exists() { line } else { bare }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_read_as_people_save_them() {
        let paths = |bytes: &[u8]| read_paths(bytes, Path::new("-")).expect("paths");
        for saved in [
            &b"a b.db\nc.db\n"[..],
            b"\xef\xbb\xbfa b.db\r\nc.db",
            b"a b.db\r\rc.db\r",
            b"\"a b.db\"\n \n c.db\t\n",
        ] {
            assert_eq!(paths(saved), ["a b.db", "c.db"].map(PathBuf::from));
        }
        assert_eq!(paths(b"a\nb.db\0c.db\0"), ["a\nb.db", "c.db"].map(PathBuf::from));
    }
}
